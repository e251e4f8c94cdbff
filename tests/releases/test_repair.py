"""A database is salvaged before it is migrated, so it may lack the newer journal tables."""

import lzma
import sqlite3
from contextlib import closing

from akshi_mesh.features.node.fsck import _salvage
from tests.releases.nodes import FIXTURES


def entries(path):
    with closing(sqlite3.connect(path)) as database:
        return sorted(database.execute("SELECT data FROM journal_entries"))


def test_repair_keeps_the_journals_of_release_0_8(tmp_path):
    path = tmp_path / "node.db"
    path.write_bytes(lzma.decompress((FIXTURES / "formats/15.db.xz").read_bytes()))
    before = entries(path)
    _salvage(path, network="akshi", now_ms=1)
    assert entries(path) == before != []
