"""Erasures of another author's entries are void until each node's owner releases them."""

from types import SimpleNamespace

import pytest

from sync.journal.entry import EntryPlace
from sync.journal.erasures import ERASED_MAX
from sync.journal.link import TallyVerdict
from sync.journal.members import NoFleets
from sync.journal.messages import PolicyChanged
from sync.journal.rejections import void_places
from sync.journal.remedies import Remedy
from tests.sync.journal.tallying import (
    QUIET_S,
    bar,
    permit,
    places,
    split_mesh,
    verdicts,
    visit,
)
from tests.sync.journal_mesh import Mesh

HONEST = ["edit 0", "edit 1"]


def reject(mesh, node, *texts):
    shown = places(mesh, node)
    erase_everywhere(mesh, node, [shown[text] for text in texts])


def erase_everywhere(mesh, node, targets):
    with node.database.transaction():
        effects = node.engine.erase_everywhere("notes", targets, mesh.now)
    mesh.perform(node, effects)


def release(mesh, node, signer, **options):
    with node.database.transaction():
        count, effects = node.engine.release_erasures_of_others("notes", signer.id, **options)
    mesh.perform(node, effects)
    return count


def advice(node, peer):
    found = node.engine.remedies.advise(node.engine.tallies.with_peer(peer.id))
    return [(item.remedy, item.signer) for item in found]


def rejected_at_depot():
    """Both sites have all four edits, and the depot has rejected the last two."""
    mesh = Mesh(3)
    top, depot, laptop = mesh.nodes
    for number in range(4):
        mesh.write(laptop, f"edit {number}")
    for site in (top, depot):
        visit(mesh, site, laptop)
        bar(mesh, site, laptop)
    reject(mesh, depot, "edit 2", "edit 3")
    mesh.connect(top, depot)
    mesh.settle(QUIET_S)
    return mesh, top, depot


def test_rejected_entries_stay_on_a_peer_until_its_owner_releases_the_erasures():
    mesh, top, depot = rejected_at_depot()
    assert depot.texts(mesh.now) == HONEST
    assert len(top.texts(mesh.now)) == 4
    assert advice(top, depot) == [(Remedy.APPLY_ERASURES_OF_OTHERS, depot.id)]

    assert [release(mesh, top, depot), release(mesh, top, depot)] == [2, 0]
    mesh.settle(QUIET_S)
    assert top.texts(mesh.now) == HONEST
    assert verdicts(top, depot) == {TallyVerdict.SAME}


def test_the_ordinary_release_does_not_apply_erasures_of_others():
    mesh, top, depot = rejected_at_depot()
    assert top.engine.erasures.waiting() == {}
    with top.database.transaction():
        assert top.engine.release_erasures("notes", depot.id)[0] == 0
    assert len(top.texts(mesh.now)) == 4


def test_rejecting_twice_signs_once():
    mesh, _, depot, _ = split_mesh()
    place = places(mesh, depot)["edit 4"]
    erase_everywhere(mesh, depot, [place, place])
    erase_everywhere(mesh, depot, [place])
    assert depot.database.value("SELECT count(*) FROM erasures WHERE eraser = ?", (depot.id,)) == 1


def test_a_release_applies_only_the_reviewed_places_that_the_signer_named():
    mesh, top, depot = rejected_at_depot()
    shown = places(mesh, top)
    assert release(mesh, top, depot, only=[shown["edit 0"], shown["edit 3"]]) == 1
    assert top.texts(mesh.now) == [*HONEST, "edit 2"]


@pytest.mark.parametrize("standing", ["reader", "blocked", "blocked behind a relay"])
def test_a_signer_that_may_not_write_cannot_be_released(standing):
    mesh, top, depot = rejected_at_depot()
    top.policy.strangers.add(depot.id)
    if standing != "reader":
        top.policy.blocked.add(depot.id)
    top.policy.takes_all_writers = lambda *_: standing == "blocked behind a relay"
    assert release(mesh, top, depot) == 0
    assert len(top.texts(mesh.now)) == 4
    assert Remedy.APPLY_ERASURES_OF_OTHERS not in dict(advice(top, depot))


def test_a_signer_that_writes_through_a_relay_can_be_released():
    mesh = Mesh(4)
    top, region, depot, laptop = mesh.nodes
    top.policy.strangers |= {depot.id, laptop.id}
    top.policy.takes_all_writers = lambda peer, _journal: peer == region.id
    top.handle(PolicyChanged(), mesh.now)
    mesh.write(laptop, "stolen")
    for pair in ((depot, laptop), (region, depot), (top, region)):
        visit(mesh, *pair)
    reject(mesh, depot, "stolen")
    for pair in ((region, depot), (top, region)):
        visit(mesh, *pair)
    assert top.texts(mesh.now) == ["stolen"]
    assert release(mesh, top, depot) == 1
    assert top.texts(mesh.now) == []


@pytest.mark.parametrize("is_current", [True, False])
def test_a_fleet_member_can_be_released_only_while_it_may_write(is_current):
    mesh, top, depot = rejected_at_depot()
    top.policy.strangers.add(depot.id)
    top.members = NoFleets()
    top.members.open = lambda _chain, _node: SimpleNamespace(issued_ms=0)
    top.members.may_write = lambda _membership, _journal: is_current
    top.members.is_keeper = lambda _peer, _journal: True
    with top.database.transaction():
        top.store.authors.keep_membership(depot.id, b"chain")
    top.start(mesh.now)
    assert release(mesh, top, depot) == (2 if is_current else 0)


def test_a_release_settles_the_tombstones_that_a_refetch_brought():
    mesh, top, depot, laptop = split_mesh(at_top=1)
    reject(mesh, depot, "edit 2", "edit 3", "edit 4")
    mesh.connect(top, depot)
    mesh.settle(QUIET_S)
    permit(mesh, top, depot, laptop, 1)
    mesh.settle(QUIET_S)
    assert top.texts(mesh.now) == HONEST
    assert top.engine.rejections.signers_of_withheld("notes") == [depot.id]

    assert release(mesh, top, depot) == 3
    mesh.settle(QUIET_S)
    assert top.database.value("SELECT sum(withheld) FROM journal_logs") == 0
    assert top.engine.rejections.signers_of_withheld("notes") == []
    assert verdicts(top, depot) == {TallyVerdict.SAME}


def test_an_entry_that_arrives_after_a_release_needs_its_own_review():
    mesh = Mesh(3)
    top, depot, laptop = mesh.nodes
    mesh.write(laptop, "early")
    visit(mesh, top, laptop)
    mesh.write(laptop, "late")
    visit(mesh, depot, laptop)
    late = places(mesh, depot)["late"]
    reject(mesh, depot, "early", "late")
    bar(mesh, depot, laptop)
    visit(mesh, top, depot)
    assert release(mesh, top, depot) == 1
    assert release(mesh, top, depot, only=[late, EntryPlace(late.log, 99)]) == 0

    visit(mesh, top, laptop)
    assert top.texts(mesh.now) == ["late"]
    assert list(void_places(top.database, "notes", depot.id)) == [late]


def test_a_released_tombstone_is_not_filled_by_another_peer():
    mesh = Mesh(3)
    top, depot, laptop = mesh.nodes
    mesh.write(laptop, "stolen")
    visit(mesh, depot, laptop)
    reject(mesh, depot, "stolen")
    visit(mesh, top, depot)
    assert release(mesh, top, depot) == 1
    visit(mesh, top, laptop)
    assert top.texts(mesh.now) == []


def test_a_release_works_in_batches():
    mesh = Mesh(3)
    top, depot, laptop = mesh.nodes
    for number in range(ERASED_MAX + 1):
        mesh.write(laptop, f"edit {number}")
    visit(mesh, top, laptop)
    visit(mesh, depot, laptop)
    first, *others = places(mesh, depot).values()
    erase_everywhere(mesh, depot, [first])
    erase_everywhere(mesh, depot, others)
    visit(mesh, top, depot)
    assert [release(mesh, top, depot) for _ in range(3)] == [ERASED_MAX, 1, 0]
