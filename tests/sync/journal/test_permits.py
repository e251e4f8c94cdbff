"""A permit lets one peer supply one author's entries, and nothing more."""

import pytest

from sync.journal.link import TallyVerdict
from sync.journal.messages import Informed
from sync.journal.tables.permits import PERMIT_MS
from sync.journal.terms import JournalNode
from tests.sync.journal.staging import agent_of
from tests.sync.journal.tallying import (
    QUIET_S,
    bar,
    differences,
    erase,
    notes_of,
    permit,
    split_mesh,
    verdicts,
    visit,
)
from tests.sync.journal_mesh import Mesh, Node


def test_the_owners_permit_heals_a_split_and_then_ends():
    mesh, top, depot, laptop = split_mesh()
    mesh.connect(top, depot)
    mesh.settle(1)
    permit(mesh, top, depot, laptop, 3)
    mesh.settle(QUIET_S)
    assert len(top.texts(mesh.now)) == 5
    assert verdicts(top, depot) == {TallyVerdict.SAME}
    assert top.store.permits.of(depot.id) == []
    assert top.store.received_bytes(depot.id + b"relayed")


def test_a_permit_survives_a_restart():
    mesh, top, depot, laptop = split_mesh()
    permit(mesh, top, depot, laptop, 3)
    top.start(mesh.now)
    visit(mesh, top, depot)
    assert len(top.texts(mesh.now)) == 5


def test_erased_entries_do_not_count_against_a_permit():
    mesh, top, depot, laptop = split_mesh()
    erase(mesh, depot, "edit 3", "edit 4")
    mesh.connect(top, depot)
    mesh.settle(1)
    assert differences(top, depot) == {laptop.id: (2, 3, 1)}
    permit(mesh, top, depot, laptop, 1)
    mesh.settle(QUIET_S)
    assert top.texts(mesh.now) == ["edit 0", "edit 1", "edit 2"]
    assert verdicts(top, depot) == {TallyVerdict.SAME}


def test_more_entries_than_the_owner_permitted_are_refused():
    mesh, top, depot, laptop = split_mesh()
    mesh.connect(top, depot)
    permit(mesh, top, depot, laptop, 2)
    mesh.settle(QUIET_S)
    assert len(top.texts(mesh.now)) == 2
    assert top.store.permits.of(depot.id) == []


def test_a_thief_cannot_follow_the_permitted_entries():
    mesh, top, depot, laptop = split_mesh()
    depot.policy.strangers.clear()
    mesh.connect(top, depot)
    mesh.connect(depot, laptop)
    mesh.settle(15)
    permit(mesh, top, depot, laptop, 3)
    mesh.settle()
    mesh.write(laptop, "stolen")
    mesh.settle(QUIET_S)
    assert len(top.texts(mesh.now)) == 5
    assert differences(top, depot) == {laptop.id: (5, 6, 1)}


def test_a_permit_is_for_one_peer():
    mesh, top, depot, laptop = split_mesh()
    permit(mesh, top, depot, laptop, 3)
    visit(mesh, top, laptop)
    assert len(top.texts(mesh.now)) == 2


def test_a_permit_is_for_one_author():
    mesh = Mesh(4)
    top, depot, laptop, stranger = mesh.nodes
    mesh.write(stranger, "unwanted")
    visit(mesh, depot, stranger)
    bar(mesh, top, stranger)
    permit(mesh, top, depot, laptop, 3)
    visit(mesh, top, depot)
    assert top.texts(mesh.now) == []


def test_an_unused_permit_expires():
    mesh, top, depot, laptop = split_mesh()
    permit(mesh, top, depot, laptop, 3)
    mesh.now_s += PERMIT_MS / 1000 + 1
    visit(mesh, top, depot)
    assert (len(top.texts(mesh.now)), top.store.permits.of(depot.id)) == (2, [])


@pytest.mark.parametrize("counts", [(3, 3), (3, 5)])
def test_repeated_permits_heal_nodes_that_each_have_a_log_of_their_own(counts):
    mesh = Mesh(3)
    top, depot, laptop = mesh.nodes
    image = laptop.database.image()
    for site, count in zip((top, depot), counts, strict=True):
        laptop.database.restore(image)
        laptop.start(mesh.now)
        for number in range(count):
            mesh.write(laptop, f"{site.id.hex()} {number}")
        visit(mesh, site, laptop)
        bar(mesh, site, laptop)
    mesh.connect(top, depot)
    for _ in range(3):
        for node, peer in ((top, depot), (depot, top)):
            mesh.settle(QUIET_S)
            for _, _, lacking in differences(node, peer).values():
                if lacking:
                    permit(mesh, node, peer, laptop, lacking)
    assert len(top.texts(mesh.now)) == len(depot.texts(mesh.now)) == sum(counts)


@pytest.mark.parametrize("may_relay", [True, False])
def test_the_informant_supplies_its_entries_if_it_may_relay(may_relay):
    mesh, top, depot, laptop = split_mesh()
    top.policy.takes_all_writers = lambda _peer, _journal: may_relay
    mesh.connect(top, depot)
    mesh.perform(top, top.handle(Informed(depot.id, laptop.id, ("notes",)), mesh.now))
    mesh.settle(QUIET_S)
    assert len(top.texts(mesh.now)) == (5 if may_relay else 2)
    assert bool(top.store.permits.of(depot.id)) != may_relay


def test_a_thiefs_new_logs_cannot_take_the_place_of_the_reported_entries():
    mesh, top, depot, laptop = split_mesh()
    depot.policy.strangers.clear()
    visit(mesh, top, depot)
    permit(mesh, top, depot, laptop, 3)
    for number in range(12):
        laptop.start(mesh.now)
        mesh.write(laptop, f"stolen {number}")
    visit(mesh, depot, laptop)
    mesh.connect(top, depot)
    mesh.settle(QUIET_S)
    assert top.texts(mesh.now) == ["edit 0", "edit 1"]
    assert top.store.permits.of(depot.id) == []
    assert differences(top, depot) == {laptop.id: (2, 17, 15)}


@pytest.mark.parametrize("is_revoked", [True, False])
def test_a_permit_covers_an_agent_unless_its_own_key_is_revoked(is_revoked):
    mesh = Mesh(3)
    top, depot, laptop = mesh.nodes
    agent = agent_of(mesh, laptop).public_key
    mesh.write(laptop, "by the agent", author=agent)
    visit(mesh, depot, laptop)
    if is_revoked:
        top.policy.blocked.add(agent)
    bar(mesh, top, laptop)
    mesh.connect(top, depot)
    mesh.settle(QUIET_S)
    permit(mesh, top, depot, laptop, 1)
    mesh.settle(QUIET_S)
    assert top.texts(mesh.now) == ([] if is_revoked else ["by the agent"])


def test_a_permit_that_a_wrong_clock_dated_too_late_ends():
    mesh, top, depot, laptop = split_mesh()
    next_month_ms = mesh.now.wall_ms + 30 * PERMIT_MS
    with top.database.transaction():
        top.store.permits.grant(depot.id, notes_of(laptop), 3, stored_there=5, now_ms=next_month_ms)
    visit(mesh, top, depot)
    assert (len(top.texts(mesh.now)), top.store.permits.of(depot.id)) == (2, [])


def test_a_permit_ends_if_the_peer_has_gained_a_single_entry():
    mesh, top, depot, laptop = split_mesh()
    depot.policy.strangers.clear()
    visit(mesh, top, depot)
    permit(mesh, top, depot, laptop, 3)
    laptop.start(mesh.now)
    mesh.write(laptop, "stolen")
    visit(mesh, depot, laptop)
    mesh.connect(top, depot)
    mesh.settle(QUIET_S)
    assert top.texts(mesh.now) == ["edit 0", "edit 1"]


def test_an_informant_that_never_finishes_its_tally_loses_its_permit():
    mesh, top, depot, laptop = split_mesh()
    top.policy.takes_all_writers = lambda _peer, _journal: True
    depot.engine.tallies.hash_for = lambda _link, _comparison: b""
    mesh.connect(top, depot)
    mesh.perform(top, top.handle(Informed(depot.id, laptop.id, ("notes",)), mesh.now))
    mesh.settle(QUIET_S)
    assert top.store.permits.of(depot.id)
    mesh.now_s += PERMIT_MS / 1000
    mesh.settle(QUIET_S)
    assert top.store.permits.of(depot.id) == []


def test_informant_cannot_fill_the_table_with_made_up_keys(monkeypatch):
    monkeypatch.setattr("sync.journal.tables.permits.INFORMED_MAX", 2)
    node = Node(1)
    peer = b"p" * 32
    with node.database.transaction():
        for number in range(3):
            node.store.permits.inform(peer, [JournalNode("notes", bytes([number]) * 32)])
    assert len(list(node.store.permits.of(peer))) == 2
