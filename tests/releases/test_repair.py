"""A database is salvaged before it is migrated, so it may lack the newer journal tables."""

import lzma
import sqlite3
from contextlib import closing

import pytest

from akshi_mesh.features.node.salvage import salvage
from akshi_mesh.program.hook_providers import home_hooks
from tests.releases.nodes import FIXTURES


def entries(path):
    with closing(sqlite3.connect(path)) as database:
        return sorted(database.execute("SELECT data FROM journal_entries"))


@pytest.mark.parametrize("damage", ["UPDATE journal_logs SET filled = 1", "DROP TABLE posts"])
def test_repair_keeps_the_journals_of_release_0_8(tmp_path, damage):
    path = tmp_path / "node.db"
    path.write_bytes(lzma.decompress((FIXTURES / "formats/15.db.xz").read_bytes()))
    before = entries(path)
    with closing(sqlite3.connect(path)) as database, database:
        database.execute(damage)
    salvage(home_hooks(), path, network="akshi", now_ms=1)
    assert entries(path) == before != []
