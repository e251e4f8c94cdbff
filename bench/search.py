"""Measure the first search after a million journal entries have arrived.

The index starts empty. The search indexes entries briefly, returns hits from those, and reports how
many remain. The entries are copies of one row, because writing a million would take a minute.
"""

import time
from pathlib import Path

import trio

from akshi_mesh.features.journal.embeddings import embedder_of
from akshi_mesh.features.journal.search import JournalSearch
from akshi_mesh.storage.tables import TABLES
from bench.catch_up import JOURNAL, write_entries
from bench.figure import Promise, Sample
from bench.local_node import temporary_directory
from sandbox.formats.journal_search import FindEntries
from sync.search import SearchIndex
from sync.storage.database import Database
from testnet.processes import NodeProcess, mesh_journal

ENTRIES = 1_000_000
LIMIT = 10


def measure() -> Sample:
    with temporary_directory() as path:
        node = NodeProcess.create("a", path / "a", mesh_journal(JOURNAL))
        write_entries(node, 1, "buy milk")
        database = Database.open(str(node.home.database_path), schemas=TABLES)
        _copy_first_entry(database)
        seconds = trio.run(_first_search_s, database, path)
        database.close()
    return Sample(seconds)


def _copy_first_entry(database: Database) -> None:
    with database.transaction():
        database.execute(
            "WITH RECURSIVE copies (seq) AS (SELECT 1 UNION ALL SELECT seq + 1 FROM copies"
            " WHERE seq < ? - 1) INSERT INTO journal_entries SELECT log, copies.seq, journal,"
            " time + copies.seq, data FROM journal_entries, copies WHERE journal_entries.seq = 0",
            (ENTRIES,),
        )
        database.execute("UPDATE journal_logs SET size = ?1, visible = ?1", (ENTRIES,))


async def _first_search_s(database: Database, path: Path) -> float:
    search = JournalSearch(database, SearchIndex.at(path, embedder_of(None)))
    began = time.perf_counter()
    found = await search.find(
        JOURNAL, FindEntries("milk", limit=LIMIT), now_ms=time.time_ns() // 1_000_000
    )
    took_s = time.perf_counter() - began
    assert len(found.hits) == LIMIT, "expected hits from the entries indexed so far"
    assert found.waiting > 0, "expected the search to report unindexed entries"
    return took_s


PROMISE = Promise("first_search_s", "s", must=1.0, stretch=0.5, measure=measure)
