"""A station stores what the base relays from a writer with which it does not share the journal."""

from dataclasses import replace

import pytest

from akshi_mesh.features.journal.limits import quota_warnings
from identity.envelope import Author
from identity.errors import Malformed
from identity.trust import Right
from sync.errors import JournalError
from sync.journal import messages
from sync.journal.messages import (
    EntryNotKept,
    Misbehaved,
    Names,
    Received,
)
from sync.keep import Keep
from tests.akshi_mesh.features.journal.fleet import Fleet
from tests.akshi_mesh.features.journal.trio_of_nodes import Trio
from tests.sync.journal.aging import sent_bytes, write_runs
from tests.sync.journal.staging import introduce, word_of
from tests.sync.journal_mesh import NETWORK

WRITES = "journal:notes"
RELAYS = "writers:notes"
BOTH = ["agent", "node"]


def link(mesh, first, second):
    mesh.connect(first, second)
    mesh.settle(30)


class Star(Trio):
    def __init__(self, directory):
        super().__init__(directory)
        self.base, self.station, self.writer = self.nodes
        for node in (self.station, self.writer):
            self.give(self.base, node, WRITES)
            self.give(node, self.base, WRITES)
        self.give(self.station, self.base, RELAYS)
        key = self.writer.key.derive_agent("scribe", 0)
        self.agent = key.public_key
        self.writer.keys[self.agent] = Author(key, network=NETWORK, nonce=lambda: bytes(16))
        introduce(self.writer, self.agent, word_of(self.writer, key, self.now.wall_ms))
        link(self, self.base, self.writer)

    def take(self, node, other, right):
        self.change(node, self.trust[node].store.without_right(other.id, Right.parse(right)))

    def join(self, **options):
        link(self, self.base, self.station, **options)

    def write_both(self, *, wait_s=30):
        self.write(self.writer, "node")
        self.write(self.writer, "agent", author=self.agent)
        self.settle(wait_s)

    def at(self, node):
        return sorted(node.texts(self.now))

    def assert_idle(self):
        self.cut(self.base, self.writer)
        self.sent.clear()
        self.settle(30)
        assert sent_bytes(self) < 200, "only matching digests are sent"

    def remove_all(self, node):
        with node.database.transaction():
            node.engine.retention.trim("notes", Keep(size_bytes=1), now_ms=self.now.wall_ms)

    def quotas(self):
        return dict(self.station.database.rows("SELECT * FROM journal_received WHERE bytes"))


@pytest.fixture
def star(tmp_path):
    return Star(tmp_path)


def test_entries_of_a_stranger_and_its_agent_are_pushed(star):
    star.join()
    star.write_both(wait_s=0)
    assert star.at(star.station) == BOTH
    assert star.station.store.authors.node_of(star.agent) == star.writer.id
    star.assert_idle()


@pytest.mark.parametrize("runs", [0, 40])
def test_former_writer_is_offered_only_to_a_peer_that_asks(star, runs):
    write_runs(star, star.writer, runs)
    star.write_both()
    star.take(star.base, star.writer, WRITES)
    star.take(star.station, star.base, RELAYS)
    star.now_s += 7_200  # the agent's attestation expires
    star.join()
    assert star.at(star.station) == []
    assert not star.station.engine.peers.rejected_authors("notes")
    star.give(star.station, star.base, RELAYS)
    star.settle(30)
    assert len(star.at(star.station)) == runs + 2
    star.assert_idle()


def test_asking_for_all_writers_does_not_let_a_peer_supply_a_former_writer(star):
    star.join()
    star.write_both()
    star.take(star.base, star.writer, WRITES)
    star.remove_all(star.base)
    with star.base.database.transaction():
        for log in star.base.view.logs("notes"):
            star.base.store.want_again(star.base.store.log(log.log))
    star.settle(30)
    star.give(star.station, star.writer, WRITES)
    star.give(star.writer, star.station, WRITES)
    link(star, star.station, star.writer)
    star.write_both()
    assert (len(star.at(star.station)), star.at(star.base)) == (4, [])
    star.cut(star.station, star.writer)
    star.assert_idle()


def test_author_gains_nothing_on_another_link(star):
    star.join()
    star.write_both()
    other = star.add_node()
    for node in (star.station, star.writer):
        star.give(node, other, WRITES)
        star.give(other, node, WRITES)
    link(star, star.station, other)
    assert star.at(other) == [], "it did not ask for all writers"
    star.cut(star.base, star.writer)
    link(star, star.writer, other)
    star.write_both()
    assert (len(star.at(other)), star.at(star.station)) == (4, BOTH)
    assert star.station.engine.peers.rejected_authors("notes") == {}
    assert not star.station.policy.may_sync(star.writer.id, "notes")


def test_entries_pass_through_two_relays(star):
    other = star.add_node()
    star.give(star.station, other, "reader:notes")
    star.give(other, star.station, WRITES, RELAYS)
    link(star, star.station, other)
    star.join()
    star.write_both(wait_s=0)
    assert star.at(other) == BOTH


@pytest.mark.parametrize("is_known", [True, False])
@pytest.mark.parametrize("reason", ["revoked", "reader", "expired reader", "device"])
def test_local_decision_against_a_node_wins_also_for_its_agent(star, reason, is_known):
    star.join()
    if is_known:
        star.write_both()
    trust = star.trust[star.station]
    if reason == "revoked":
        star.change(star.station, trust.store.revoke(star.writer.id))
    elif reason == "device":
        star.station.policy.is_barred_device = lambda key: key == star.writer.id
    else:
        until_ms = None if reason == "reader" else 1
        rights = [Right("reader", "notes")]
        star.change(star.station, trust.store.add(star.writer.id, rights=rights, until_ms=until_ms))
    star.write_both()
    assert star.at(star.station) == (BOTH if is_known else [])
    star.assert_idle()


def test_agent_of_a_revoked_node_is_refused_in_a_second_journal(star):
    for node, peer in ((star.base, star.writer), (star.base, star.station)):
        star.give(node, peer, "journal:more")
        star.give(peer, node, "journal:more", "writers:more")
    star.change(star.station, star.trust[star.station].store.revoke(star.writer.id))
    star.join()
    star.write_both()
    star.perform(star.writer, star.writer.write("x", star.now, journal="more", author=star.agent))
    star.settle(30)
    assert star.base.texts(star.now, "more") == ["x"]
    assert star.station.texts(star.now, "more") == []


@pytest.mark.parametrize("state", ["valid", "revoked", "revoked invitation", "reader"])
def test_fleet_member_is_relayed_unless_it_is_revoked_or_a_reader(tmp_path, state):
    fleet = Fleet(tmp_path)
    invitation = b"i" * 32
    fleet.chains[fleet.ann] = fleet.chain(fleet.ann, invitation=invitation)
    fleet.write(fleet.ann, "ann")
    fleet.meet(fleet.ann, fleet.one)
    fleet.line(fleet.bob, "keeper", map(Right.parse, [WRITES, RELAYS]))
    if state == "revoked":
        fleet.revoke(fleet.ann)
    elif state == "revoked invitation":
        fleet.revoke(fleet.late, invitations=[invitation])
    elif state == "reader":
        fleet.line(fleet.bob, "ci", [Right("reader", "notes")])
    link(fleet, fleet.bob, fleet.one)
    assert fleet.at(fleet.bob) == (["ann"] if state == "valid" else [])
    assert fleet.bob.store.authors.membership(fleet.ann.id) is None


def test_permission_has_no_effect_while_the_peer_may_only_read(star):
    star.join()
    star.give(star.station, star.base, "reader:notes")
    star.take(star.station, star.base, WRITES)
    star.write_both()
    assert star.at(star.station) == []
    star.give(star.station, star.base, WRITES)
    star.settle(30)
    assert star.at(star.station) == BOTH


@pytest.mark.parametrize("altered", ["text", "signature"])
def test_relayed_entries_are_verified(star, altered):
    star.join()
    push = messages.parse(star.writer.write("true", star.now)[0].body)
    if altered == "text":
        push = replace(push, entries=(push.entries[0].replace(b"true", b"fake"),))
    else:
        push = replace(push, checkpoint=push.checkpoint[:-8] + bytes(8))
    (effect,) = star.station.handle(Received(star.base.id, messages.encode(push)), star.now)
    assert isinstance(effect, Misbehaved)
    assert star.at(star.station) == []


def test_relayed_authors_share_one_quota_that_spares_the_peers_own(star):
    other = star.add_node()
    star.give(star.base, other, WRITES)
    star.give(other, star.base, WRITES)
    link(star, star.base, other)
    star.station.start(star.now, quota_mb=1)
    star.join()
    for node in [star.writer, other] * 35 + [star.base]:
        star.write(node, "x" * 16_000)
        star.settle()
    assert len(star.at(star.station)) == 64 + 1
    assert any(isinstance(effect, EntryNotKept) for effect in star.station.effects)
    (warning,) = quota_warnings(star.station.database, 1, {star.base.id: "base"}.get)
    assert "relayed by base" in warning


def test_removal_refunds_the_quota_that_a_log_uses(star):
    star.join()
    star.write_both()
    (relayed,) = star.quotas()
    star.give(star.station, star.writer, WRITES)
    star.write(star.writer, "moves the node's log, but not the agent's")
    star.settle(30)
    star.remove_all(star.station)
    assert star.quotas() == {relayed: 1024, star.writer.id: 1024}


def test_permission_is_not_portable():
    with pytest.raises(Malformed, match="--all-writers"):
        Right.parse_portable(RELAYS)


def test_request_for_an_unlisted_journal_is_malformed():
    body = messages.encode(Names(("notes",), all_writers=("notes",)))
    with pytest.raises(JournalError, match="all_writers"):
        messages.parse(body.replace(b"notes", b"other", 1))
