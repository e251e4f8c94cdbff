"""A round of erasure runs every feature's step, and then empties the write-ahead log."""

from contextlib import closing

import pytest
import trio

from akshi_mesh.storage import erasure
from akshi_mesh.storage.erasure import Erasure
from sync.storage.database import MEMORY, Database

MARKER = "zqx12345"


@pytest.fixture
def database(tmp_path):
    """A database with a long text, part of whose history is still in the log."""
    schema = "CREATE TABLE texts (text TEXT) STRICT"
    with closing(Database.open(str(tmp_path / "node.db"), schemas=[schema])) as database:
        for _ in range(2):
            database.checkpoint()
            with database.transaction():
                database.execute("INSERT INTO texts VALUES (?)", (MARKER * 5_000,))
        yield database


def delete(database):
    with database.transaction():
        database.execute("DELETE FROM texts WHERE true")


def has_marker(folder):
    return any(MARKER.encode() in file.read_bytes() for file in folder.iterdir())


async def started(database, nursery):
    service = Erasure(database)
    await nursery.start(service.run)
    return service


async def test_text_that_a_step_deletes_leaves_the_files_despite_a_failed_step(
    database, tmp_path, nursery
):
    async def fail():
        raise ValueError("a bug")

    async def step():
        delete(database)

    service = await started(database, nursery)
    service.steps += [fail, step]
    assert has_marker(tmp_path)
    await service.finish(wait_s=60)
    assert not has_marker(tmp_path)


async def test_round_that_a_reader_blocks_is_repeated(database, tmp_path, nursery, monkeypatch):
    monkeypatch.setattr(erasure, "ATTEMPTS", 1)
    monkeypatch.setattr(erasure, "PAUSE_S", 0.01)
    service = await started(database, nursery)
    with closing(database.reader()) as reader:
        reader.execute("BEGIN")
        reader.rows("SELECT 1 FROM texts")
        delete(database)
        await service.finish(wait_s=60)
        assert has_marker(tmp_path)
    with trio.fail_after(60):
        while database.log_bytes:
            await trio.sleep(0.01)
    assert not has_marker(tmp_path)


async def test_rounds_are_spaced_unless_a_command_waits_and_run_every_hour(autojump_clock, nursery):
    times = []

    async def step():
        times.append(round(trio.current_time()))

    with closing(Database.open(MEMORY, schemas=[])) as database:
        autojump_clock.autojump_threshold = 0.05  # each round waits for a thread
        service = await started(database, nursery)
        service.steps.append(step)
        for _ in range(3):
            service.finish_soon()
            await trio.sleep(2)
        await service.finish()
        await trio.sleep(erasure.ROUND_S + 10)
    assert times == [0, 5, 6, 3_611]
