"""The log of the database stays short, whatever the node writes."""

from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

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
