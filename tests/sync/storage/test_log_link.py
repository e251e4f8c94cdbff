"""Ordinary SQLite moves a killed node's log into its database, and writes no checksums."""

import sqlite3
from contextlib import closing

import pytest

from sync.errors import DatabaseDamaged
from sync.storage import log_link
from sync.storage.database import Database

ROWS = [(f"row {number} " * 50,) for number in range(100)]


def running(path):
    database = Database.open(str(path), schemas=["CREATE TABLE IF NOT EXISTS t (a TEXT) STRICT"])
    database.watch_log()
    with database.transaction(fsync=True):
        for row in ROWS:
            database.execute("INSERT INTO t VALUES (?)", row)
    return database


@pytest.fixture
def inspected(tmp_path):
    """Return the path of a killed node's database, after a SELECT with ordinary SQLite."""
    for name in ("live", "killed"):
        (tmp_path / name).mkdir()
    with closing(running(tmp_path / "live/node.db")):
        copies = {}
        for file in (tmp_path / "live").iterdir():  # a copy that preserves hard links
            copy = tmp_path / "killed" / file.name
            if (first := copies.setdefault(file.stat().st_ino, copy)) == copy:
                copy.write_bytes(file.read_bytes())
            else:
                copy.hardlink_to(first)
    path = tmp_path / "killed/node.db"
    with closing(sqlite3.connect(path)) as ordinary:
        assert ordinary.execute("SELECT a FROM t").fetchall() == ROWS
    assert not path.with_name("node.db-wal").exists()
    return path


@pytest.mark.parametrize(
    "open_", [Database.read_only, lambda path: Database.open(path, schemas=())]
)
def test_database_needs_no_repair_after_a_select(inspected, open_):
    with closing(open_(str(inspected))) as database:
        assert database.check() == []
        assert database.rows("SELECT a FROM t") == ROWS


def test_page_that_differs_from_the_log_stays_damaged(inspected):
    inspected.write_bytes(inspected.read_bytes().replace(b"row 50 ", b"row 51 "))
    with closing(Database.read_only(str(inspected))) as database, pytest.raises(DatabaseDamaged):
        database.rows("SELECT a FROM t")


def test_old_log_is_deleted_once_the_database_has_opened(inspected):
    Database.open(str(inspected), schemas=()).close()
    assert not inspected.with_name("node.db-wal-link").exists()


def test_orderly_stop_leaves_only_the_database(tmp_path):
    running(tmp_path / "node.db").close()
    assert [file.name for file in tmp_path.iterdir()] == ["node.db"]


def test_second_connection_leaves_the_file_of_a_running_node_unopened(tmp_path, monkeypatch):
    """Closing it would release the locks that keep other processes from corrupting the file."""
    with closing(running(tmp_path / "node.db")) as database:
        locked = []
        monkeypatch.setattr(log_link.fcntl, "lockf", lambda *arguments: locked.append(arguments))
        database.reader().close()
        assert locked == []
