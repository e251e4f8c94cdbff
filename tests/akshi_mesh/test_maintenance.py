"""Maintenance keeps the WAL short and the attestations valid."""

from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import trio

from akshi_mesh.maintenance import Maintenance
from sync.storage.database import WAL_BYTES_KEPT, Database


async def test_a_few_large_commits_cause_a_checkpoint(tmp_path: Path) -> None:
    schemas = ["CREATE TABLE t (a BLOB) STRICT"]
    with closing(Database.open(str(tmp_path / "node.db"), schemas=schemas)) as database:
        node: Any = SimpleNamespace(database=database, runs=[], wake=lambda: None)
        maintenance = Maintenance(node, journal_search=node)
        for _ in range(6):
            with database.transaction():
                database.execute("INSERT INTO t VALUES (zeroblob(?))", (WAL_BYTES_KEPT // 2,))
            await maintenance._tick()
            assert database.log_bytes < 2 * WAL_BYTES_KEPT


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
