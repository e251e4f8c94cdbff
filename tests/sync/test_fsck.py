"""Journal corruption is detected, truncated, reported, and fetched again from a peer."""

import pytest

from sync.journal.check import check_journals, repair_journals, salvage_journals
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.journal.view import JournalView
from sync.storage.database import Database
from tests.sync.journal.erasing import ErasingMesh
from tests.sync.journal_mesh import NETWORK, Mesh, Node

ENTRIES = 600


def pair() -> tuple[Mesh, Node, Node]:
    """Two nodes that hold the same log, with a checkpoint every 100 entries or so."""
    mesh = Mesh(2)
    one, two = mesh.nodes
    mesh.connect_all()
    for start in range(0, ENTRIES, 50):
        mesh.now_s += 0.01
        with one.database.transaction():
            for number in range(start, start + 50):
                one.engine.append(
                    "notes", one.id, tag="", text=f"{number}", originator="me", now=mesh.now
                )
            mesh.perform(one, one.engine.flush(mesh.now))
        mesh.settle(0)
    return mesh, one, two


DAMAGES = [
    "UPDATE journal_entries SET data = (SELECT data FROM journal_entries WHERE seq = 1)"
    " WHERE seq = 320",
    "DELETE FROM journal_entries WHERE seq = 320",
    "UPDATE journal_entries SET time = time + 1 WHERE seq = 320",
    "UPDATE journal_checkpoints SET data = x'00' WHERE size > 320",
    "DELETE FROM journal_checkpoints WHERE size > 320",
    "UPDATE journal_subtrees SET hash = zeroblob(32) WHERE number = 1",
    "UPDATE journal_logs SET frontier = zeroblob(length(frontier))",
]


@pytest.mark.job("long")
@pytest.mark.parametrize("damage", DAMAGES)
def test_damage_is_found_repaired_and_fetched_back(damage: str) -> None:
    mesh, _, two = pair()
    mesh.cut_all()
    with two.database.transaction():
        two.database.execute(damage)
    (found,) = check_journals(two.database, network=NETWORK).logs
    assert not found.is_sound
    assert found.proven <= ENTRIES
    with two.database.transaction():
        assert repair_journals(two.database, network=NETWORK).logs == (found,)
    report = check_journals(two.database, network=NETWORK)
    assert report.is_sound
    assert report.entries == ENTRIES - found.lost
    two.start(mesh.now)
    mesh.connect_all()
    mesh.settle(20)
    mesh.assert_converged()
    assert len(two.texts(mesh.now)) == ENTRIES
    assert check_journals(two.database, network=NETWORK).is_sound


def test_check_counts_only_the_damaged_batch_as_lost() -> None:
    _, _, two = pair()
    with two.database.transaction():
        two.database.execute(DAMAGES[0])
    (found,) = check_journals(two.database, network=NETWORK).logs
    assert found.lost == 512 - 250  # up to the first stored hash after the damage
    assert found.lost == ENTRIES - found.proven
    assert "do not match the signed root" in str(found.why)


def test_check_reports_an_intact_store_as_sound() -> None:
    _, one, two = pair()
    for node in (one, two):
        report = check_journals(node.database, network=NETWORK)
        assert report.is_sound
        assert (report.entries, report.lost) == (ENTRIES, 0)
    assert check_journals(one.database, network=NETWORK, journal="other").logs == ()


def test_writer_opens_a_new_log_after_repair_truncates_its_own() -> None:
    """Otherwise it would sign new entries at used indexes, and fork its own log."""
    mesh, one, _ = pair()
    mesh.cut_all()
    with one.database.transaction():
        one.database.execute(DAMAGES[0])
        repair_journals(one.database, network=NETWORK)
    mesh.write(one, "after the repair")
    mesh.connect_all()
    mesh.settle(20)
    mesh.assert_converged()
    assert len(one.view.logs("notes")) == 2
    assert one.view.counts("notes")["frozen"] == 0


def test_repair_copies_valid_data_to_a_new_file() -> None:
    _, _, two = pair()
    with two.database.transaction():
        two.database.execute(DAMAGES[1])
    fresh = Database.open(":memory:", schemas=JOURNALS_SCHEMA)
    with fresh.transaction():
        report = salvage_journals(two.database, fresh, network=NETWORK)
    assert report.lost == ENTRIES - report.entries > 0
    assert check_journals(fresh, network=NETWORK).is_sound
    assert JournalView(fresh).counts("notes")["entries"] == report.entries


@pytest.mark.parametrize("seqs", [(0,), (320,), (10, 330), (515,)])
@pytest.mark.parametrize("in_place", [False, True])
def test_repair_keeps_the_batches_after_a_damaged_one(
    seqs: tuple[int, ...], in_place: bool
) -> None:
    mesh, _, two = pair()
    mesh.cut_all()
    with two.database.transaction():
        for seq in seqs:
            two.database.execute("UPDATE journal_entries SET data = x'00' WHERE seq = ?", (seq,))
    repaired = two.database if in_place else Database.open(":memory:", schemas=JOURNALS_SCHEMA)
    with repaired.transaction():
        if in_place:
            report = repair_journals(repaired, network=NETWORK)
        else:
            report = salvage_journals(two.database, repaired, network=NETWORK)
    kept = {seq for (seq,) in repaired.rows("SELECT seq FROM journal_entries")}
    assert ENTRIES - 1 in kept
    assert kept.isdisjoint(seqs)
    assert report.entries == len(kept)
    assert check_journals(repaired, network=NETWORK).is_sound
    if in_place:
        two.start(mesh.now)
        mesh.connect_all()
        mesh.settle(20)
        assert two.texts(mesh.now) == [str(number) for number in range(ENTRIES)]
        assert check_journals(repaired, network=NETWORK).is_sound


def test_gap_that_a_repair_leaves_in_an_erasure_log_is_filled() -> None:
    mesh = ErasingMesh(2)
    ann, bob = mesh.nodes
    places = mesh.append(ann)
    mesh.link(ann, bob)
    mesh.erase(ann, *places)
    mesh.settle(20)
    mesh.cut_all()
    count = "SELECT count(*) FROM journal_entries"  # only erasures are left
    assert bob.database.value(count) == 3
    with bob.database.transaction():
        bob.database.execute("DELETE FROM journal_entries WHERE seq = 0")
        repair_journals(bob.database, network=NETWORK)
    assert bob.database.value(count) == 1
    bob.start(mesh.now)
    mesh.link(ann, bob)
    mesh.settle(20)
    assert bob.database.value(count) == 3
    mesh.assert_has(bob, [], erased=3)
