"""`journal remove` deletes the IDs of records, and no reader misses a change because of it."""

import pytest

from akshi_mesh.features.journal.retention import JournalTrimmer
from sync import record_tables
from sync.clock import Moment
from sync.errors import UnknownPosition
from sync.journal.view import JournalView
from sync.records import positions
from tests.akshi_mesh.features.records.desk import Desk


@pytest.fixture
def desk():
    desk = Desk()
    unused = dict.fromkeys(("settled_ms", "is_shared", "is_read_only", "on_expiry"))
    view = JournalView(desk.database)
    desk.trimmer = JournalTrimmer(desk.journals.mesh, view, journals=list, on_drop=(), **unused)
    return desk


async def remove(desk, *, later_ms=1_000):
    now = desk.journals.clock()
    desk.trimmer.clock = lambda: Moment(now.mono_s, now.wall_ms + later_ms)
    await desk.trimmer.drop("notes")


def stored_ids(desk):
    return desk.database.rows("SELECT journal, id FROM journal_records")


async def test_all_ids_go_in_several_steps_and_other_journals_stay(
    desk, monkeypatch, autojump_clock
):
    monkeypatch.setattr(record_tables, "FORGOTTEN_MAX", 2)
    for number in range(7):
        await desk.update(str(number), {"n": number})
    desk.database.execute("INSERT INTO journal_records (journal, id) VALUES ('other', 'kept')")
    await remove(desk)
    assert stored_ids(desk) == [("other", "kept")]


async def test_old_position_stays_lost_when_its_number_is_used_again(desk, autojump_clock):
    for _ in range(2):
        await desk.update("old", {"n": 1})
        position = (await desk.list_())["position"]
        await remove(desk)
        for number in range(3):
            await desk.update(f"new-{number}", {"n": number})
        assert len(await desk.changes()) == 3
        with pytest.raises(UnknownPosition):
            await desk.changes(position)


async def test_rank_that_is_ahead_of_the_clock_is_kept(desk, autojump_clock):
    await desk.update("17", {"n": 1})
    await remove(desk, later_ms=-60_000)
    assert stored_ids(desk) == [("notes", "17")]


async def test_positions_of_only_the_latest_runs_are_kept(desk, monkeypatch, autojump_clock):
    monkeypatch.setattr(positions, "RUNS_MAX", 2)
    await desk.update("old", {"n": 1})
    await remove(desk)  # leaves a salt, which must stay
    issued = []
    for number in range(4):
        await desk.update("new", {"n": number})
        desk.journals.mesh.journals.store.arrivals.run = bytes([number]) * 16
        issued.append((await desk.list_())["position"])
    kept = desk.database.rows("SELECT last FROM journal_record_runs ORDER BY last")
    assert len(kept) == 3
    assert (record_tables.SALT_ROW,) in kept
    assert len(await desk.changes(issued[2])) == 1
    with pytest.raises(UnknownPosition):
        await desk.changes(issued[1])
