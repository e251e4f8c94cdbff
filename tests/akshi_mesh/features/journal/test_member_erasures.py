"""Whose erasures a fleet node obeys. Uses real trust and engines, without links."""

import pytest

from identity.trust import Right
from tests.akshi_mesh.features.journal.fleet import AGENT, WRITES, Fleet


@pytest.fixture
def fleet(tmp_path):
    """Keeper `one` holds an entry by ann and one by her agent."""
    fleet = Fleet(tmp_path)
    fleet.add_agent(fleet.ann)
    fleet.write(fleet.ann, "ann")
    fleet.write(fleet.ann, "clerk", author=AGENT.public_key)
    assert fleet.meet(fleet.ann, fleet.one)
    return fleet


def assert_erased(fleet, node):
    assert (fleet.at(node), node.view.erased("notes")) == ([], 2)


@pytest.mark.parametrize("has_keepers", [True, False])
def test_a_node_obeys_a_member_that_it_never_met(fleet, has_keepers):
    if not has_keepers:
        fleet.line(fleet.two, "keeper", WRITES)
    assert fleet.meet(fleet.one, fleet.two)
    assert fleet.at(fleet.two) == ["ann", "clerk"]
    fleet.erase_first_entries(fleet.ann)
    assert fleet.meet(fleet.ann, fleet.one)
    assert fleet.meet(fleet.one, fleet.two)
    assert_erased(fleet, fleet.two)


@pytest.mark.parametrize(("end", "kept"), [(Fleet.expire, []), (Fleet.revoke, ["ann", "clerk"])])
def test_a_late_erasure_deletes_unless_the_member_was_revoked(fleet, end, kept):
    assert fleet.meet(fleet.one, fleet.two)
    fleet.erase_first_entries(fleet.ann)
    assert fleet.meet(fleet.ann, fleet.one)
    end(fleet, fleet.ann)
    assert fleet.meet(fleet.one, fleet.two)
    assert fleet.at(fleet.two) == kept
    assert fleet.meet(fleet.late, fleet.one)
    assert fleet.meet(fleet.late, fleet.two)
    assert_erased(fleet, fleet.one)
    assert_erased(fleet, fleet.late)


def test_a_member_that_became_a_reader_erases_on_every_keeper(fleet):
    assert fleet.meet(fleet.one, fleet.two)
    for keeper in (fleet.one, fleet.two, fleet.late):
        fleet.line(keeper, "ci", {Right("reader", "notes")})
    fleet.erase_first_entries(fleet.ann)
    for node in (fleet.ann, fleet.two, fleet.late, fleet.bob):
        assert fleet.meet(node, fleet.one), node.name
    assert_erased(fleet, fleet.two)


def test_a_writer_erases_what_it_once_read(fleet):
    fleet.bob.members.read_until["notes"] = 1.0
    assert fleet.meet(fleet.bob, fleet.one)
    fleet.bob.members.read_until.clear()
    fleet.erase_first_entries(fleet.ann)
    assert fleet.meet(fleet.ann, fleet.one)
    assert fleet.meet(fleet.bob, fleet.one)
    assert_erased(fleet, fleet.bob)


def test_keepers_do_not_let_a_removed_outsider_erase(fleet):
    assert not fleet.one.engine.erasures.may_erase("notes", bytes(range(32)))


@pytest.mark.parametrize("journal", ["notes", None])
def test_verify_reports_an_erasure_log_only_if_it_is_damaged(fleet, journal):
    def verified():
        report = fleet.reader(fleet.ann).checked(journal)
        return report["ok"], {finding["what"] for finding in report["findings"]}

    _, logs = verified()
    fleet.erase_first_entries(fleet.ann)
    assert verified() == (True, logs)
    fleet.ann.database.execute("DELETE FROM journal_entries")
    is_ok, found = verified()
    (damaged,) = found - logs
    assert not is_ok
    assert damaged.startswith("journal notes, erasure log of did:")
