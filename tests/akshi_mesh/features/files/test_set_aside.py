"""The files of an entry that a consumer has set aside outlive `keep`, but not the entry's copy."""

from dataclasses import replace

import pytest

from akshi_mesh.api.errors import NotFound
from sync.journal.consumers import Consumer
from sync.journal.tables.handled import EntryRange
from sync.keep import Keep
from tests.akshi_mesh.features.files.stores import Filer
from tests.sync.journal.erasing import ErasingMesh


@pytest.fixture
def ann(tmp_path):
    mesh = ErasingMesh(1)
    return Filer(mesh, mesh.nodes[0], tmp_path / "ann")


def set_aside(filer, place, name="c"):
    """Add a consumer that has handled every entry, and has set the one at `place` aside."""
    consumers = filer.node.engine.consumers
    with filer.node.database.transaction():
        consumer = consumers.add(Consumer(name, "notes", b"agent"), from_now=True)
        batch = [EntryRange(place.log, place.seq, place.seq + 1)]
        consumers.set_aside(replace(consumer, batch=batch), why="bad")


def trim(filer):
    later_ms = filer.mesh.now.wall_ms + 7_200_000
    with filer.node.database.transaction():
        return filer.node.engine.retention.trim("notes", Keep.parse("1h"), now_ms=later_ms)


@pytest.fixture
async def place(ann):
    await ann.attach(b"handled")
    place = await ann.attach(b"aside")
    set_aside(ann, place)
    assert trim(ann) == 2
    return place


async def test_file_outlives_keep_and_a_restart(ann, place):
    await ann.attach(b"later")
    with ann.node.database.transaction():
        ann.node.engine.consumers.handled.add_all("c")
    assert trim(ann) == 1
    await ann.restart()
    assert await ann.read(place) == b"aside"
    assert await ann.on_disk() == [b"aside"]
    assert ann.node.engine.consumers.aside.file_bytes("c") == 5


@pytest.mark.parametrize("ending", ["drop", "retry", "erase", "remove journal", "remove consumer"])
async def test_file_is_deleted_with_the_copy(ann, place, ending):
    consumers = ann.node.engine.consumers
    assert await ann.on_disk() == [b"aside"]
    if ending == "erase":
        ann.mesh.erase(ann.node, place)
    with ann.node.database.transaction():
        if ending == "drop":
            consumers.aside.drop("c", [place])
        elif ending == "retry":
            consumers.aside.retry("c", [place])
            consumers.begin(consumers.get("c"), b"task", consumers.aside.due("c"))
            consumers.commit(b"task", has_appended=False)
        elif ending == "remove journal":
            consumers.aside.erase_journal("notes")
        elif ending == "remove consumer":
            consumers.remove("c")
    assert await ann.on_disk() == []
    assert not ann.node.database.value("SELECT total(bytes) FROM journal_file_usage")
    with pytest.raises(NotFound):
        await ann.read(place)


async def test_file_stays_for_its_journal_and_for_another_consumer(ann):
    def drop(name):
        with ann.node.database.transaction():
            ann.node.engine.consumers.aside.drop(name, [place])

    place = await ann.attach(b"aside")
    set_aside(ann, place, "first")
    drop("first")
    assert await ann.read(place) == b"aside"
    set_aside(ann, place, "second")
    set_aside(ann, place, "third")
    assert trim(ann) == 1
    drop("second")
    assert await ann.read(place) == b"aside"
    drop("third")
    assert await ann.on_disk() == []


async def test_file_is_found_again_after_a_repair_has_lost_its_row(ann, place):
    await ann.on_disk()
    ann.node.database.execute("DELETE FROM journal_files")
    await ann.restart()
    assert await ann.read(place) == b"aside"


async def test_file_is_not_readable_after_a_repair_has_lost_the_copy(ann, place):
    ann.node.database.execute("DELETE FROM consumer_aside")
    with pytest.raises(NotFound):
        await ann.read(place)


async def test_file_that_no_peer_has_does_not_hold_back_later_entries(ann, place):
    ann.node.engine.retention.is_shared.fill(lambda _journal: True)
    ann.mesh.write(ann.node, "later")
    with ann.node.database.transaction():
        ann.node.engine.consumers.handled.add_all("c")
    assert trim(ann) == 1
    assert await ann.read(place) == b"aside"
