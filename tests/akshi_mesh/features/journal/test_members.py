"""Which entries a fleet node stores, and from whom. Uses real trust and engines, without links."""

from dataclasses import replace

import pytest

from identity.trust import Right
from sync.journal import messages
from sync.journal.check import check_journals, repair_journals, salvage_journals
from sync.journal.messages import Misbehaved, PolicyChanged, Received
from sync.journal.store import JournalStore
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.storage.database import Database
from tests.akshi_mesh.features.journal.fleet import AGENT, OTHER, WRITES, Fleet
from tests.forging import one_bit_off
from tests.sync.journal_mesh import NETWORK


@pytest.fixture
def fleet(tmp_path):
    return Fleet(tmp_path)


@pytest.fixture
def written(fleet):
    """Keeper `one` holds an entry by ann and one by her agent."""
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


def test_writer_receives_other_logs_only_while_reading(written):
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
def test_entries_outlast_membership_and_reach_later_keeper(written, end):
    fleet = written
    end(fleet, fleet.ann)
    fleet.one.start(fleet.now)
    assert fleet.meet(fleet.late, fleet.one)
    reader = fleet.reader(fleet.late)
    page = reader.read("notes", after=None, limit=10)
    assert [entry["writer"] for entry in page["entries"]] == ["ann@acme", "ann@acme/clerk"]
    report = reader.verify("notes")
    assert report["ok"]
    assert ["member ann@acme (ci)" in finding["why"] for finding in report["findings"]] == [
        True,
        True,
    ]


@pytest.mark.parametrize("end", [Fleet.revoke, Fleet.expire])
@pytest.mark.parametrize("author", [None, AGENT.public_key])
def test_former_member_cannot_add_entries_through_another_writer(written, end, author):
    fleet = written
    for here, there in ((fleet.ann, fleet.bob), (fleet.bob, fleet.ann)):
        fleet.line(here, there.tag, WRITES)
    fleet.write(fleet.ann, "smuggled", author=author)
    fleet.meet(fleet.bob, fleet.ann)
    assert "smuggled" in fleet.at(fleet.bob)
    end(fleet, fleet.ann)
    fleet.bob.members.read_until["notes"] = 1.0  # so that it offers all of its logs
    for keeper, kept in ((fleet.one, ["ann", "clerk"]), (fleet.late, [])):
        assert fleet.meet(keeper, fleet.bob), "both leave the refused logs out"
        assert fleet.at(keeper) == kept


def test_agent_of_revoked_member_cannot_move_to_another_member(written):
    fleet = written
    fleet.revoke(fleet.ann)
    fleet.add_agent(fleet.bob)
    fleet.write(fleet.bob, "moved", author=AGENT.public_key)
    assert not fleet.meet(fleet.bob, fleet.one)
    assert fleet.at(fleet.one) == ["ann", "clerk"]
    assert fleet.one.store.authors.vouched_by(AGENT.public_key) == fleet.ann.id


def test_a_revoked_member_cannot_hide_its_entries_by_a_fork(fleet):
    image, run = fleet.bob.database.image(), fleet.ann.run
    fleet.write(fleet.ann, "ann")
    fleet.meet(fleet.ann, fleet.one)
    fleet.line(fleet.bob, "ci", WRITES)
    fleet.bob.become(fleet.ann.key, image, run, fleet.now)
    fleet.write(fleet.bob, "other", author=fleet.ann.id)
    with fleet.bob.database.transaction():
        fleet.bob.store.authors.keep_membership(fleet.ann.id, fleet.chains[fleet.ann])
    fleet.bob.start(fleet.now)
    fleet.bob.members.read_until["notes"] = 1.0
    fleet.revoke(fleet.ann)
    fleet.meet(fleet.bob, fleet.one)
    assert fleet.at(fleet.one) == ["ann"]


def test_non_keeper_relays_only_authors_with_trust_entry(written):
    fleet = written
    for node in (fleet.two, fleet.late):
        fleet.line(node, "keeper", WRITES)
    fleet.line(fleet.late, "ci", [Right("journal", "other")])
    fleet.meet(fleet.two, fleet.one)
    fleet.meet(fleet.late, fleet.one)
    assert (fleet.at(fleet.two), fleet.at(fleet.late)) == (["ann", "clerk"], [])


def test_member_without_trust_entry_cannot_write_or_read(written):
    fleet = written
    fleet.bob.tag = "guest"
    fleet.admit(fleet.bob)
    fleet.bob.members.read_until["notes"] = 1.0
    fleet.write(fleet.bob, "bob")
    assert not fleet.meet(fleet.bob, fleet.one)
    assert (fleet.at(fleet.one), fleet.at(fleet.bob)) == (["ann", "clerk"], ["bob"])


@pytest.mark.parametrize("kind", ["none", "forged", "of another node", "of another fleet", "true"])
def test_entries_from_keeper_need_valid_author_membership(fleet, kind):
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
    assert (fleet.late.store.authors.membership(fleet.ann.id) is not None) == (kind == "true")


def test_own_logs_for_unlisted_journal_are_protocol_violation(fleet):
    fleet.connect(fleet.ann, fleet.one)
    body = messages.encode(messages.Names(("notes",), ("notes",))).replace(b"notes", b"other", 1)
    (effect,) = fleet.one.handle(Received(fleet.ann.id, body), fleet.now)
    assert isinstance(effect, Misbehaved)


def test_fsck_keeps_valid_membership_and_reports_corrupt_one(written):
    fleet, database = written, written.one.database
    fresh = Database.open(":memory:", schemas=JOURNALS_SCHEMA)
    with fresh.transaction():
        assert salvage_journals(database, fresh, network=NETWORK).is_sound
    assert (
        JournalStore(fresh, network=NETWORK).authors.membership(fleet.ann.id)
        == fleet.chains[fleet.ann]
    )
    with database.transaction():
        fleet.one.store.authors.keep_membership(fleet.ann.id, one_bit_off(fleet.chains[fleet.ann]))
    assert {log.why for log in check_journals(database, network=NETWORK).logs} == {
        "the author's membership is corrupt"
    }
    with database.transaction():
        assert repair_journals(database, network=NETWORK).lost == 0
    assert check_journals(database, network=NETWORK).is_sound
    assert fleet.at(fleet.one) == ["ann", "clerk"]


@pytest.mark.parametrize("by_tag", [False, True])
def test_keeper_cannot_supply_the_entries_of_a_reader(written, by_tag):
    fleet = written
    reads = {Right("reader", "notes")}
    trust = fleet.trust[fleet.two]
    if not by_tag:
        trust.replace(trust.store.add(fleet.ann.id, rights=reads))
    fleet.line(fleet.two, "ci", reads if by_tag else ())
    fleet.write(fleet.one, "keeper")
    fleet.meet(fleet.one, fleet.two)
    assert fleet.at(fleet.two) == ["keeper"]

    fleet.line(fleet.two, "ci", reads | WRITES)
    fleet.meet(fleet.one, fleet.two)
    assert fleet.at(fleet.two) == ["ann", "clerk", "keeper"]
