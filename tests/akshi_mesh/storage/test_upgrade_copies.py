"""The copy of node.db from before an upgrade goes at the first erasure, or after a week."""

import os
import time
from contextlib import closing

import pytest
import trio

from akshi_mesh.program.main import main
from akshi_mesh.storage.erasure import Erasure
from akshi_mesh.storage.erasure_mark import ErasureMark
from akshi_mesh.storage.upgrade_copies import delete_upgrade_copies
from sync.errors import DatabaseDamaged
from tests.sync.storage.old_formats import made


@pytest.fixture
def database(tmp_path):
    with closing(made(tmp_path / "node.db")) as database:
        yield database


async def started(database, nursery):
    service = Erasure(database)
    await nursery.start(service.run)
    return service


def upgrade_copies(folder):
    return sorted(path.name.removeprefix("node.db.") for path in folder.glob("node.db.format-*"))


async def test_erasure_deletes_upgrade_copies_except_format_14(database, tmp_path, nursery):
    for name in ("format-14", "format-14.new", "format-32"):
        (tmp_path / f"node.db.{name}").touch()
    await (await started(database, nursery)).finish(wait_s=60)
    assert upgrade_copies(tmp_path) == ["format-14"]


async def test_other_rounds_delete_an_upgrade_copy_only_after_a_week(database, tmp_path, nursery):
    for name, days in (("format-18", 8), ("format-32", 6)):
        copy = tmp_path / f"node.db.{name}"
        copy.touch()
        os.utime(copy, (0, time.time() - days * 86_400))
    service = await started(database, nursery)
    service.finish_soon()
    with trio.fail_after(60):
        while not service.requested_rounds:
            await trio.sleep(0.01)
    assert upgrade_copies(tmp_path) == ["format-32"]


def test_upgrade_copy_stays_if_the_database_is_damaged(database, tmp_path):
    (tmp_path / "node.db.format-32").touch()
    database.empty_log()
    with (tmp_path / "node.db").open("r+b") as file:
        file.seek(-4_096, os.SEEK_END)
        file.write(b"damage")
    with pytest.raises(DatabaseDamaged):
        delete_upgrade_copies(database, older_than_s=None)
    assert upgrade_copies(tmp_path) == ["format-32"]


def test_erasure_on_a_stopped_node_deletes_the_upgrade_copy(tmp_path):
    def run(*arguments):
        return main(["--home", str(tmp_path), *arguments])

    assert run("init") == 0
    (tmp_path / "runtime.toml").write_text('[[agents]]\nname = "echo"\nbuiltin = "python"\n')
    (tmp_path / "node.db.format-32").touch()
    run("client", "remove", "nobody")
    assert upgrade_copies(tmp_path) == ["format-32"]
    assert run("memory", "clear", "echo") == 0
    assert upgrade_copies(tmp_path) == []


async def test_upgrade_copy_goes_after_a_crash_that_follows_an_erasure(database, tmp_path, nursery):
    (tmp_path / "node.db.format-32").touch()
    Erasure(database).note_erasure()  # this node never gets to its round
    service = await started(database, nursery)
    with trio.fail_after(10):
        while not service.requested_rounds:
            await trio.sleep(0.01)
    assert upgrade_copies(tmp_path) == []


def test_running_operation_is_marked_for_a_crash_and_a_failed_one_is_not(database):
    def fail():
        with Erasure(database).operation():
            assert ErasureMark(database).is_set
            raise LookupError

    with pytest.raises(LookupError):
        fail()
    assert not ErasureMark(database).is_set


async def test_mark_stays_until_a_scrub_has_begun_after_the_last_erasure(database, nursery):
    service = await started(database, nursery)
    service.note_erasure()
    await service.finish(wait_s=60)
    async with service.last_step():
        service.note_erasure()
        await service.finish(wait_s=60)
    assert ErasureMark(database).is_set
    async with service.last_step():
        pass
    assert not ErasureMark(database).is_set
