"""`fsck --compact` shrinks the node's database, and loses nothing if it fails or is killed."""

import shutil
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from akshi_mesh.commands.node.compact import compact_store
from akshi_mesh.errors import Refused
from akshi_mesh.features.node.fsck import check_store
from akshi_mesh.program.hook_providers import home_hooks
from akshi_mesh.tables import TABLES
from sync.storage.database import CACHE_KIB, Database, Row
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

ROWS = CACHE_KIB  # of 3 kB each; half of them exceed the page cache, so VACUUM spills pages
# The kernel ends the process with SIGXFSZ when a file reaches the limit.
KILLED_AT_SIZE = """
import resource, signal, sys
from pathlib import Path
from akshi_mesh.commands.node.compact import compact_store
signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
resource.setrlimit(resource.RLIMIT_FSIZE, (int(sys.argv[2]),) * 2)
compact_store(Path(sys.argv[1]))
"""


def fill_and_delete_half(path: Path) -> None:
    schemas = (*TABLES, "CREATE TABLE filler (name TEXT PRIMARY KEY, data BLOB)")
    with closing(Database.open(str(path), schemas=schemas)) as database, database.transaction():
        for number in range(ROWS):
            database.execute("INSERT INTO filler VALUES (?, randomblob(3000))", (f"row {number}",))
        database.execute("DELETE FROM filler WHERE rowid % 2")


@pytest.fixture
def path(tmp_path: Path) -> Path:
    path = tmp_path / "ann's home" / "node.db"
    path.parent.mkdir()
    fill_and_delete_half(path)
    return path


def checked_rows(path: Path) -> list[Row]:
    with closing(Database.open(str(path), schemas=())) as database:
        assert database.check() == []
        return database.rows("SELECT rowid, * FROM filler")


def flip_last_page(path: Path) -> None:
    data = bytearray(path.read_bytes())
    data[-2_000] ^= 1
    path.write_bytes(data)


def test_compaction_shrinks_the_file_and_keeps_rowids_and_checksums(path: Path) -> None:
    rows = checked_rows(path)
    before_bytes, after_bytes = compact_store(path)
    assert after_bytes == path.stat().st_size < 0.6 * before_bytes
    assert checked_rows(path) == rows
    flip_last_page(path)
    assert not check_store(home_hooks(), path, network="akshi")["ok"]


def test_every_table_keeps_its_rowids() -> None:
    """VACUUM renumbers the rows of a table that has neither a primary key nor an index."""
    with closing(Database.open(":memory:", schemas=TABLES)) as database:
        renumbered = database.rows(
            "SELECT name FROM sqlite_schema t WHERE type = 'table' AND name <> 'sqlite_sequence'"
            " AND NOT EXISTS (SELECT 1 FROM pragma_table_info(t.name) WHERE pk)"
            " AND NOT EXISTS (SELECT 1 FROM pragma_index_list(t.name))"
        )
    assert renumbered == []


def test_compaction_without_enough_space_is_refused(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = path.read_bytes()
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=len(before) // 2))
    with pytest.raises(Refused):
        compact_store(path)
    assert path.read_bytes() == before


@pytest.mark.parametrize("share", [0.3, 1.001], ids=["in the copy", "in the write-ahead log"])
def test_killed_compaction_loses_nothing_and_leaves_no_copy(
    path: Path, tmp_path: Path, share: float
) -> None:
    rows = checked_rows(path)
    _, compact_bytes = compact_store(shutil.copy(path, tmp_path / "trial.db"))
    command = [sys.executable, "-c", KILLED_AT_SIZE, path, str(int(share * compact_bytes))]
    assert subprocess.run(command, check=False).returncode == -signal.SIGXFSZ
    assert {file.name for file in path.parent.iterdir()} <= {
        "node.db",
        "node.db-wal",
        "node.db-shm",
    }
    assert checked_rows(path) == rows


def test_fsck_compacts_only_a_sound_database_of_a_stopped_node() -> None:
    with world.directory() as parent:
        node = world.node(parent, "ada")
        path = node.home / "node.db"
        with world.running(node):
            node.must("journal", "append", "notes", "kettle")
            assert "while the node is running" in node.type("fsck", "--compact").err
        fill_and_delete_half(path)
        before_bytes = path.stat().st_size
        assert "node.db went from" in node.must("fsck", "--compact").out
        assert path.stat().st_size < 0.6 * before_bytes
        node.must("audit", "verify")
        assert "kettle" in node.must("journal", "search", "notes", "kettle").out

        flip_last_page(path)
        damaged = path.read_bytes()
        assert node.type("fsck", "--compact").code == 5
        assert path.read_bytes() == damaged
