"""Whose entries a node of a fleet stores, and from whom: real trust and engines, no links."""

from dataclasses import replace

import pytest

from akshi_mesh.features.journal.keepers import KeeperPolicy
from akshi_mesh.features.journal.reader import JournalReader
from akshi_mesh.features.trust.members import MemberBook
from akshi_mesh.features.trust.permissions import PeerPolicy, TrustManager
from akshi_mesh.process.home import Home
from identity.attestation import attest
from identity.cid import wasm_cid
from identity.envelope import Author
from identity.keys import SigningKey
from identity.membership import LIFE_MS, appoint, make_membership, make_revocations
from identity.trust import Right, TagLine
from sync.journal import messages
from sync.journal.check import check_journals, repair_journals, salvage_journals
from sync.journal.messages import LevelAsked, Misbehaved, PeerSupports, PolicyChanged, Received
from sync.journal.store import JOURNALS_SCHEMA, JournalStore
from sync.storage.database import Database
from tests.forging import one_bit_off
from tests.sync.journal_mesh import NETWORK, START_MS, Mesh

FLEET, REGISTRAR, AGENT, OTHER = (SigningKey.from_seed(bytes([n]) * 32) for n in range(101, 105))
SIGNED = {"network": NETWORK, "nonce": bytes(16)}
WRITES = frozenset({Right("journal", "notes")})
KEEPS = WRITES | {Right("keeper", "notes")}


def appointed(fleet=FLEET):
    return appoint(fleet, REGISTRAR.public_key, name="acme", issued_ms=START_MS, **SIGNED)


class Fleet(Mesh):
    """Two writers and three keepers; every node has the line for keepers."""

    def __init__(self, directory):
        super().__init__(5)
        self.ann, self.bob, self.one, self.two, self.late = self.nodes
        self.trust, self.chains = {}, {}
        for node, name in zip(self.nodes, ("ann", "bob", "one", "two", "late"), strict=True):
            home = Home(directory / name)
            home.create()
            trust = self.trust[node] = TrustManager(home.path, now_ms=lambda: self.now.wall_ms)
            trust.members = MemberBook(
                node.database,
                trust,
                me=lambda node=node: node.id,
                network=lambda: NETWORK,
                note=lambda *_: None,
            )
            node.name, node.tag = name, "ci" if name in ("ann", "bob") else "keeper"
            self.admit(node)
            node.policy = PeerPolicy({}, journals=(), me=node.id, trust=trust)
            node.members = KeeperPolicy(trust, network=NETWORK)
            node.start(self.now)
            self.line(node, "keeper", KEEPS)
            if node.tag == "keeper":
                self.line(node, "ci", WRITES)

    def admit(self, node):
        self.chains[node] = self.chain(node)
        self.trust[node].members.join(self.chains[node])

    def chain(self, node, fleet=FLEET):
        return make_membership(
            *(REGISTRAR, appointed(fleet), node.id),
            **{"name": node.name, "tags": [node.tag], "issued_ms": self.now.wall_ms, **SIGNED},
        ).raw

    def line(self, node, tag, rights):
        trust = self.trust[node]
        fleet = trust.store.fleets[FLEET.public_key].with_line(TagLine(tag, frozenset(rights)))
        trust.replace(trust.store.with_fleet(fleet))
        self.perform(node, node.handle(PolicyChanged(), self.now))

    def connect(self, one, two, *, reads_members=True):
        for here, there in ((one, two), (two, one)):
            assert self.trust[here].members.take(there.id, self.chains[there]) is None
        super().connect(one, two)
        for here, there in ((one, two), (two, one)):
            here.handle(PeerSupports(there.id, True, True, reads_members), self.now)

    def meet(self, one, two):
        """Link two nodes; return whether the first hears that both are level."""
        self.connect(one, two)
        self.settle(12)
        self.perform(one, one.handle(LevelAsked(two.id), self.now))
        self.settle()
        is_level = one.engine.is_level(two.id, "notes")
        self.cut(one, two)
        return is_level

    def revoke(self, node):
        out = make_revocations(
            *(REGISTRAR, appointed()),
            **{"number": 1, "keys": [node.id], "invitations": [], **SIGNED},
            issued_ms=self.now.wall_ms,
        )
        for other in self.nodes:
            if other is not node:
                assert self.trust[other].members.apply(out.raw)

    def expire(self, node):
        """Let so much time pass that all memberships end; the others are renewed."""
        self.now_s += LIFE_MS / 1_000 + 1
        for other in self.nodes:
            if other is not node:
                self.admit(other)

    def add_agent(self, node):
        node.keys[AGENT.public_key] = Author(AGENT, network=NETWORK, nonce=lambda: bytes(16))
        word = attest(
            *(node.key, AGENT),
            **{"name": "clerk", "wasm_cid": wasm_cid(bytes(32)), "capabilities": [], **SIGNED},
            issued_ms=self.now.wall_ms,
            until_ms=self.now.wall_ms + 3_600_000,
        )
        with node.database.transaction():
            node.engine.introduce(AGENT.public_key, node=node.id, attestation=word)

    def at(self, node):
        return sorted(node.texts(self.now))

    def reader(self, node):
        store = self.trust[node].store
        return JournalReader(
            node.database,
            network=NETWORK,
            scopes={},
            now_ms=self.now.wall_ms,
            name_of=store.name_of,
            fleets=store.fleets,
        )

    def last_entries(self, source):
        bodies = (messages.parse(body) for sender, _, body in self.sent if sender == source.id)
        return [one for one in bodies if isinstance(one, messages.Entries)][-1]


@pytest.fixture
def fleet(tmp_path):
    return Fleet(tmp_path)


@pytest.fixture
def written(fleet):
    """The keeper `one` has an entry of ann, and one of her agent."""
    fleet.add_agent(fleet.ann)
    fleet.write(fleet.ann, "ann")
    fleet.write(fleet.ann, "clerk", author=AGENT.public_key)
    assert fleet.meet(fleet.ann, fleet.one)
    return fleet


def test_keepers_converge_on_authors_that_they_never_met(written):
    fleet = written
    fleet.connect(fleet.one, fleet.two)
    fleet.write(fleet.bob, "bob")
    assert fleet.meet(fleet.bob, fleet.two)
    assert fleet.at(fleet.one) == fleet.at(fleet.two) == ["ann", "bob", "clerk"]
    assert fleet.trust[fleet.two].members.last_of(fleet.ann.id) is None


def test_a_writer_hears_of_other_writers_only_while_it_reads(written):
    fleet = written
    fleet.connect(fleet.bob, fleet.one)
    fleet.write(fleet.bob, "bob")
    fleet.write(fleet.ann, "more")
    fleet.meet(fleet.ann, fleet.one)
    told = b"".join(body for _, target, body in fleet.sent if target == fleet.bob.id)
    assert not any(log.log in told for log in fleet.ann.view.logs("notes"))
    assert fleet.at(fleet.bob) == ["bob"]
    fleet.bob.members.read_until["notes"] = 1.0
    fleet.perform(fleet.bob, fleet.bob.handle(PolicyChanged(), fleet.now))
    fleet.settle()
    assert fleet.at(fleet.bob) == ["ann", "bob", "clerk", "more"]


@pytest.mark.parametrize("end", [Fleet.revoke, Fleet.expire])
def test_entries_outlast_the_membership_a_restart_and_reach_a_later_keeper(written, end):
    fleet = written
    end(fleet, fleet.ann)
    fleet.one.start(fleet.now)
    assert fleet.meet(fleet.late, fleet.one)
    reader = fleet.reader(fleet.late)
    page = reader.read("notes", after=None, limit=10)
    assert [one["writer"] for one in page["entries"]] == ["ann@acme", "ann@acme/clerk"]
    report = reader.verify("notes")
    assert report["ok"]
    assert ["member ann@acme (ci)" in one["why"] for one in report["findings"]] == [True, True]


@pytest.mark.parametrize("end", [Fleet.revoke, Fleet.expire])
@pytest.mark.parametrize("author", [None, AGENT.public_key])
def test_a_past_member_adds_nothing_through_a_writer(written, end, author):
    fleet = written
    for here, there in ((fleet.ann, fleet.bob), (fleet.bob, fleet.ann)):
        fleet.line(here, there.tag, WRITES)
    fleet.write(fleet.ann, "smuggled", author=author)
    fleet.meet(fleet.bob, fleet.ann)
    assert "smuggled" in fleet.at(fleet.bob)
    end(fleet, fleet.ann)
    fleet.bob.members.read_until["notes"] = 1.0  # so it offers all that it has
    for keeper, kept in ((fleet.one, ["ann", "clerk"]), (fleet.late, [])):
        assert fleet.meet(keeper, fleet.bob), "both leave the refused logs out"
        assert fleet.at(keeper) == kept


def test_the_agent_of_a_revoked_member_cannot_go_on_under_another_member(written):
    fleet = written
    fleet.revoke(fleet.ann)
    fleet.add_agent(fleet.bob)
    fleet.write(fleet.bob, "moved", author=AGENT.public_key)
    assert not fleet.meet(fleet.bob, fleet.one)
    assert fleet.at(fleet.one) == ["ann", "clerk"]
    assert fleet.one.store.vouched_by(AGENT.public_key) == fleet.ann.id


def test_a_revoked_member_cannot_hide_its_entries_by_a_fork(fleet):
    image, run = fleet.bob.database.image(), fleet.ann.run
    fleet.write(fleet.ann, "ann")
    fleet.meet(fleet.ann, fleet.one)
    fleet.line(fleet.bob, "ci", WRITES)
    fleet.bob.become(fleet.ann.key, image, run, fleet.now)
    fleet.write(fleet.bob, "other", author=fleet.ann.id)
    with fleet.bob.database.transaction():
        fleet.bob.store.keep_membership(fleet.ann.id, fleet.chains[fleet.ann])
    fleet.bob.start(fleet.now)
    fleet.bob.members.read_until["notes"] = 1.0
    fleet.revoke(fleet.ann)
    fleet.meet(fleet.bob, fleet.one)
    assert fleet.at(fleet.one) == ["ann"]


def test_without_the_right_of_a_keeper_a_peer_brings_only_members_with_a_line(written):
    fleet = written
    for node in (fleet.two, fleet.late):
        fleet.line(node, "keeper", WRITES)
    fleet.line(fleet.late, "ci", [Right("journal", "other")])
    fleet.meet(fleet.two, fleet.one)
    fleet.meet(fleet.late, fleet.one)
    assert (fleet.at(fleet.two), fleet.at(fleet.late)) == (["ann", "clerk"], [])


def test_a_member_without_a_line_neither_writes_nor_reads(written):
    fleet = written
    fleet.bob.tag = "guest"
    fleet.admit(fleet.bob)
    fleet.bob.members.read_until["notes"] = 1.0
    fleet.write(fleet.bob, "bob")
    assert not fleet.meet(fleet.bob, fleet.one)
    assert (fleet.at(fleet.one), fleet.at(fleet.bob)) == (["ann", "clerk"], ["bob"])


@pytest.mark.parametrize("kind", ["none", "forged", "of another node", "of another fleet", "true"])
def test_even_a_keeper_needs_the_true_membership_of_an_author(fleet, kind):
    fleet.write(fleet.ann, "ann")
    fleet.meet(fleet.ann, fleet.one)
    chain = {
        "none": None,
        "forged": one_bit_off(fleet.chains[fleet.ann]),
        "of another node": fleet.chains[fleet.bob],
        "of another fleet": fleet.chain(fleet.ann, OTHER),
        "true": fleet.chains[fleet.ann],
    }[kind]
    fleet.connect(fleet.two, fleet.late)
    fleet.settle()
    body = messages.encode(replace(fleet.last_entries(fleet.ann), membership=chain))
    fleet.late.handle(Received(fleet.two.id, body), fleet.now)
    assert fleet.at(fleet.late) == (["ann"] if kind == "true" else [])
    assert (fleet.late.store.membership(fleet.ann.id) is not None) == (kind == "true")


def test_an_older_node_gets_no_field_that_it_cannot_read(written):
    fleet = written
    fleet.connect(fleet.one, fleet.two, reads_members=False)
    fleet.settle()
    assert fleet.last_entries(fleet.one).membership is None
    assert fleet.one.handle(LevelAsked(fleet.two.id), fleet.now) == []


def test_own_logs_of_a_journal_that_is_not_named_break_the_protocol(fleet):
    fleet.connect(fleet.ann, fleet.one)
    body = messages.encode(messages.Names(("notes",), ("notes",))).replace(b"notes", b"other", 1)
    (effect,) = fleet.one.handle(Received(fleet.ann.id, body), fleet.now)
    assert isinstance(effect, Misbehaved)


def test_fsck_keeps_a_sound_membership_and_names_a_damaged_one(written):
    fleet, database = written, written.one.database
    fresh = Database.open(":memory:", schemas=JOURNALS_SCHEMA)
    with fresh.transaction():
        assert salvage_journals(database, fresh, network=NETWORK).is_sound
    assert JournalStore(fresh, network=NETWORK).membership(fleet.ann.id) == fleet.chains[fleet.ann]
    with database.transaction():
        fleet.one.store.keep_membership(fleet.ann.id, one_bit_off(fleet.chains[fleet.ann]))
    assert {log.why for log in check_journals(database, network=NETWORK).logs} == {
        "the author's membership is corrupt"
    }
    with database.transaction():
        assert repair_journals(database, network=NETWORK).lost == 0
    assert check_journals(database, network=NETWORK).is_sound
    assert fleet.at(fleet.one) == ["ann", "clerk"]
