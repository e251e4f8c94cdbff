"""An erasure requests the rounds that purge its copies, which also make a full backup due."""

from contextlib import closing

import pytest
import trio

from akshi_mesh.features.journal.purging import JournalPurger
from akshi_mesh.storage.erasure import Erasure
from sync.embeddings import HashingEmbedder
from sync.journal.entry import EntryPlace
from sync.search import SearchIndex
from sync.storage.database import Database
from sync.tasks.running import RunningTasks
from tests.akshi_mesh.features.journal.world import journal_with
from tests.sync.engine_node import NOW


class CountedErasure(Erasure):
    def finish_soon(self):
        self.requested_rounds += 1


@pytest.fixture
def service():
    return journal_with("before", "secret", "after")


def erase_secret(service):
    entry = service.reader().read("notes", after=None, limit=2)["entries"][1]
    with service.mesh.transaction():
        service.mesh.journals.erase("notes", [EntryPlace.parse(entry["place"])], NOW)


async def start_purger(service, nursery):
    database = service.database
    purger = JournalPurger(database, CountedErasure(database), service.journal_search, [])
    await nursery.start(purger.run)
    return purger


async def rounds(purger):
    await trio.sleep(60)
    return purger.erasure.requested_rounds


async def test_start_requests_a_round_only_after_an_erasure(service, nursery, autojump_clock):
    assert await rounds(await start_purger(service, nursery)) == 0
    erase_secret(service)
    assert await rounds(await start_purger(service, nursery)) == 1


async def test_only_the_end_of_an_earlier_task_requests_a_round(service, nursery, autojump_clock):
    purger = await start_purger(service, nursery)
    running = RunningTasks(service.database)
    with service.database.transaction():
        running.remember(b"parked", 0, b"hash", b"secret")
        running.began(b"running")
        purger.note_erasure("notes")
    assert await rounds(purger) == 1
    with service.database.transaction():
        running.began(b"later")
    for task_id, expected in ((b"parked", 2), (b"later", 2), (b"running", 3)):
        with service.database.transaction():
            running.forget(task_id)
        assert await rounds(purger) == expected


@pytest.mark.parametrize("skipped", [(), ("notes",)])
def test_index_drops_only_the_erased_entry_even_if_it_is_off(service, tmp_path, skipped):
    with closing(SearchIndex.at(tmp_path, HashingEmbedder())) as index:
        index.catch_up(service.database, budget_s=60)
        index.skipped = skipped
        erase_secret(service)
        index.catch_up(service.database, budget_s=60)
        assert index.erase(service.database)
        assert not any(b"secret" in path.read_bytes() for path in tmp_path.iterdir())
    with closing(Database.read_only(str(tmp_path / "search-2.db"))) as database:
        for sql in ("SELECT seq FROM ids", "SELECT seq FROM vectors"):
            assert sorted(database.rows(sql)) == [(0,), (2,)]
