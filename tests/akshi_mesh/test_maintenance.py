"""Maintenance keeps the WAL short and the attestations valid."""

from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import trio

from akshi_mesh.maintenance import INDEX_WITHIN_TICKS, Maintenance
from akshi_mesh.router import MessageRouter
from sync.storage.database import WAL_BYTES_KEPT, Database


async def test_a_few_large_commits_cause_a_checkpoint(tmp_path: Path) -> None:
    schemas = ["CREATE TABLE t (a BLOB) STRICT"]
    with closing(Database.open(str(tmp_path / "node.db"), schemas=schemas)) as database:
        router = SimpleNamespace(growths=0)
        node: Any = SimpleNamespace(database=database, router=router, runs=[], wake=lambda: None)
        maintenance = Maintenance(node, journal_search=node)
        for _ in range(6):
            with database.transaction():
                database.execute("INSERT INTO t VALUES (zeroblob(?))", (WAL_BYTES_KEPT // 2,))
            await maintenance._tick()
            assert database.log_bytes < 2 * WAL_BYTES_KEPT


class BusyNode:
    """Counts how often maintenance wakes the indexer."""

    def __init__(self):
        self.database = SimpleNamespace(written=0, commits=0, log_bytes=0)
        self.router = MessageRouter(me=b"m" * 32)
        self.runs = []
        self.wakes = 0
        self._maintenance = Maintenance(self, journal_search=self)

    def wake(self):
        self.wakes += 1

    async def tick(self, *, rows=1, growths=0):
        self.database.written += rows
        for _ in range(growths):
            self.router.grew("notes")
        await self._maintenance._tick()


async def test_new_entries_wake_the_indexer_at_the_next_tick():
    node = BusyNode()
    await node.tick(growths=1)
    assert node.wakes == 1
    await node.tick(rows=0)
    assert node.wakes == 1


async def test_earlier_entries_do_not_keep_waking_the_indexer():
    node = BusyNode()
    await node.tick(growths=1)
    await node.tick()
    assert node.wakes == 1


async def test_other_writes_wake_the_indexer_rarely_while_they_continue():
    node = BusyNode()
    for _ in range(3 * INDEX_WITHIN_TICKS):
        await node.tick()
    assert node.wakes == 3


async def test_other_writes_wake_the_indexer_once_when_they_end():
    node = BusyNode()
    await node.tick()
    assert node.wakes == 0
    for _ in range(2 * INDEX_WITHIN_TICKS):
        await node.tick(rows=0)
        assert node.wakes == 1


async def test_attestations_are_renewed_long_before_they_expire(autojump_clock, monkeypatch):
    database = SimpleNamespace(written=0, commits=0, log_bytes=0)
    node = SimpleNamespace(database=database, runs=[], agents={"scribe": object()})
    maintenance = Maintenance(node, journal_search=node)
    attested_days = []

    async def attest(spec):
        attested_days.append(trio.current_time())

    # Each second of the mock clock is one day of wall time.
    monkeypatch.setattr("akshi_mesh.maintenance.wall_ms", lambda: trio.current_time() * 86_400_000)
    monkeypatch.setattr(maintenance, "_attest", attest)
    with trio.move_on_after(400):
        await maintenance.run()
    assert attested_days[-1] > 360
    assert len(attested_days) < 20
