"""The database keeps its commits, detects corruption, and gives hints with its errors."""

import contextlib
import itertools
import resource
import shutil
import signal
import sqlite3
import stat
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import apsw
import pytest

from sync import errors
from sync.storage import migrations
from sync.storage.database import MEMORY, Database

pytestmark = pytest.mark.slow("processes")

SCHEMA = ["CREATE TABLE IF NOT EXISTS t (a INTEGER PRIMARY KEY, b TEXT) STRICT"]


@pytest.fixture(params=["memory", "file"])
def db(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Database]:
    path = MEMORY if request.param == "memory" else str(tmp_path / "node.db")
    database = Database.open(path, schemas=SCHEMA)
    yield database
    database.close()


def add(db: Database, *numbers: int) -> None:
    for number in numbers:
        db.execute("INSERT INTO t VALUES (?, ?)", (number, "x" * 200))


def add_and_fail(db: Database, *numbers: int) -> None:
    add(db, *numbers)
    raise KeyError


def nest_and_fail(db: Database, *numbers: int) -> None:
    for number in numbers:
        with db.transaction():
            add(db, number)
    raise KeyError


def numbers(db: Database) -> list[int]:
    return [row[0] for row in db.rows("SELECT a FROM t ORDER BY a")]


def test_committed_rows_survive_reopening(tmp_path: Path) -> None:
    path = str(tmp_path / "node.db")
    db = Database.open(path, schemas=SCHEMA)
    with db.transaction():
        add(db, 1)
    db.close()
    again = Database.open(path, schemas=SCHEMA)
    assert numbers(again) == [1]
    again.close()


def test_failed_transaction_stores_nothing(db: Database) -> None:
    with pytest.raises(KeyError), db.transaction():
        add_and_fail(db, 1)
    assert numbers(db) == []
    with db.transaction():
        add(db, 2)
    assert numbers(db) == [2]
    assert db.commits == 2  # the schema and this one


def test_nested_transaction_is_rolled_back_with_the_outer_one(db: Database) -> None:
    with pytest.raises(KeyError), db.transaction():
        nest_and_fail(db, 1)
    assert numbers(db) == []


def test_failed_nested_transaction_rolls_back_only_itself(db: Database) -> None:
    with db.transaction():
        add(db, 1)
        with pytest.raises(KeyError), db.transaction():
            nest_and_fail(db, 2, 3)
        with db.transaction():
            add(db, 4)
    assert numbers(db) == [1, 4]


def test_sql_errors_are_not_converted_to_storage_errors(db: Database) -> None:
    with pytest.raises(apsw.SQLError):
        db.execute("SELECT nonsense FROM t")
    with pytest.raises(apsw.ConstraintError), db.transaction():
        add(db, 1, 1)
    assert numbers(db) == []


@pytest.mark.parametrize("nested", [False, True])
def test_requested_fsync_happens_once_at_the_outermost_commit(db: Database, nested: bool) -> None:
    before = db.syncs
    with db.transaction(fsync=not nested):
        with db.transaction(fsync=nested):
            add(db, 1)
        assert db.syncs == before, "not before the outermost commit"
    assert db.syncs == before + 1
    with db.transaction():
        add(db, 2)
    assert db.syncs == before + 1


def test_power_durability_syncs_every_commit(tmp_path: Path) -> None:
    db = Database.open(str(tmp_path / "node.db"), schemas=SCHEMA, durability="power")
    assert db.value("PRAGMA synchronous") == 2
    before = db.syncs
    with db.transaction():
        add(db, 1)
    assert db.syncs == before + 1
    db.close()


def test_query_helpers_return_rows_values_and_change_counts(db: Database) -> None:
    with db.transaction():
        for row in ((1, "one"), (2, "two")):
            db.execute("INSERT INTO t VALUES (?, ?)", row)
        assert db.changes() == 1
        db.execute("UPDATE t SET b = 'both'")
        assert db.changes() == 2
    assert db.row("SELECT * FROM t WHERE a = 2") == (2, "both")
    assert db.row("SELECT * FROM t WHERE a = 3") is None
    assert db.value("SELECT b FROM t WHERE a = 3") is None
    assert list(db.execute("SELECT a FROM t")) == [(1,), (2,)]


def test_a_reader_sees_commits_and_cannot_write(db: Database) -> None:
    with db.transaction():
        add(db, 1)
    reader = db.reader()
    assert numbers(reader) == [1]
    with pytest.raises(errors.StoreReadOnly):
        add(reader, 2)
    reader.close()


def test_read_only_open_neither_creates_nor_writes_the_database(tmp_path: Path) -> None:
    path = str(tmp_path / "node.db")
    with pytest.raises(errors.StoreUnreadable):
        Database.read_only(path)
    assert not list(tmp_path.iterdir()), "nothing is created"
    db = Database.open(path, schemas=SCHEMA)
    with db.transaction():
        add(db, 1)
    db.close()
    reader = Database.read_only(path)
    assert numbers(reader) == [1]
    with pytest.raises(errors.StoreReadOnly), reader.transaction():
        add(reader, 2)
    reader.close()


def test_database_files_have_private_permissions(tmp_path: Path) -> None:
    db = Database.open(str(tmp_path / "node.db"), schemas=SCHEMA)
    for file in tmp_path.iterdir():
        assert stat.S_IMODE(file.stat().st_mode) == 0o600, file
    db.close()


def damaged_copy(tmp_path: Path) -> str:
    """A database of some pages with one bit flipped in the middle of the file."""
    path = tmp_path / "node.db"
    db = Database.open(str(path), schemas=SCHEMA)
    with db.transaction():
        add(db, *range(400))
    db.close()
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)
    return str(path)


def test_flipped_bit_is_detected_by_page_checksum(tmp_path: Path) -> None:
    db = Database.open(damaged_copy(tmp_path), schemas=SCHEMA)
    with pytest.raises(errors.DatabaseDamaged, match="checksum") as caught:
        db.rows("SELECT b FROM t")
    assert caught.value.hint == "akshi-node fsck"
    assert db.check()
    db.close()


def test_corruption_during_iteration_raises_database_damaged(tmp_path: Path) -> None:
    db = Database.open(damaged_copy(tmp_path), schemas=SCHEMA)
    with pytest.raises(errors.DatabaseDamaged):
        for _ in db.execute("SELECT b FROM t"):
            pass
    db.close()


def test_check_reports_nothing_for_an_intact_file(db: Database) -> None:
    assert db.check() == []


def test_open_rejects_a_file_that_is_not_a_database(tmp_path: Path) -> None:
    path = tmp_path / "node.db"
    path.write_bytes(b"these are not the pages you are looking for " * 200)
    with pytest.raises(errors.DatabaseDamaged):
        Database.open(str(path), schemas=SCHEMA)


def test_a_database_without_checksums_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "node.db"
    plain = sqlite3.connect(path)
    plain.execute("CREATE TABLE t (a INTEGER)")
    plain.commit()
    plain.close()
    with pytest.raises(errors.DatabaseDamaged, match="checksums"):
        Database.open(str(path), schemas=SCHEMA)


def test_commits_survive_a_crash_and_a_checkpoint(tmp_path: Path) -> None:
    """Copying the open database and its WAL gives the files that a killed process leaves."""
    db = Database.open(str(tmp_path / "node.db"), schemas=SCHEMA)
    with db.transaction(fsync=True):
        add(db, *range(100))
    crashed = tmp_path / "crashed"
    crashed.mkdir()
    for name in ("node.db", "node.db-wal"):
        shutil.copy(tmp_path / name, crashed / name)
    again = Database.open(str(crashed / "node.db"), schemas=SCHEMA)
    assert numbers(again) == list(range(100))
    again.checkpoint()
    assert again.check() == []
    again.close()
    assert not (crashed / "node.db-wal").exists()
    db.close()


def test_checkpoint_moves_all_data_into_the_main_file(tmp_path: Path) -> None:
    db = Database.open(str(tmp_path / "node.db"), schemas=SCHEMA)
    with db.transaction():
        add(db, *range(100))
    db.checkpoint()
    shutil.copy(tmp_path / "node.db", tmp_path / "alone.db")
    alone = Database.open(str(tmp_path / "alone.db"), schemas=SCHEMA)
    assert numbers(alone) == list(range(100))
    alone.close()
    db.close()


def test_oversized_wal_restarts_and_is_truncated_only_when_idle(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Writers wait while it is truncated: 80 ms for 64 MiB."""
    db = Database.open(str(tmp_path / "node.db"), schemas=SCHEMA)
    monkeypatch.setattr("sync.storage.database.WAL_BYTES_MAX", 4096)
    monkeypatch.setattr("sync.storage.database.WAL_BYTES_KEPT", 4096)
    checkpoint, written = apsw.Connection.wal_checkpoint, itertools.count()

    class Busy(apsw.Connection):
        """A connection that lets the node write after each passive checkpoint."""

        def wal_checkpoint(self, name: str, mode: int) -> tuple[int, int]:
            done = checkpoint(self, name, mode)
            if mode == apsw.SQLITE_CHECKPOINT_PASSIVE:
                with db.transaction():
                    add(db, next(written))
            modes.append(mode)
            return done

    modes: list[int] = []
    with monkeypatch.context() as patch:
        patch.setattr(apsw, "Connection", Busy)
        assert db.checkpoint()
    assert modes[-1] == apsw.SQLITE_CHECKPOINT_RESTART
    assert db.log_bytes > 4096
    assert db.checkpoint(is_idle=True)
    assert db.log_bytes == 0
    with db.transaction(fsync=True):
        add(db, 1000)
    assert numbers(db)[-1] == 1000
    db.close()


def test_a_full_disk_undoes_the_whole_transaction(tmp_path: Path) -> None:
    """Even if the caller catches the error and continues, no partial transaction is kept."""
    path = str(tmp_path / "node.db")
    db = Database.open(path, schemas=SCHEMA)
    db.execute(f"PRAGMA max_page_count = {db.value('PRAGMA page_count') + 3}")

    def catch_and_go_on() -> None:
        with db.transaction():
            add(db, 1)
            with pytest.raises(errors.StoreFull):
                add(db, *range(2, 200))
            add(db, 1000)

    with pytest.raises(errors.StoreFull) as caught:
        catch_and_go_on()
    assert "free disk space" in (caught.value.hint or "")
    assert numbers(db) == []
    with db.transaction():
        add(db, 3)
    assert numbers(db) == [3]
    db.close()


def test_file_size_limit_fails_the_write_and_keeps_old_data(tmp_path: Path) -> None:
    """The kernel returns EFBIG while the WAL grows."""
    db = Database.open(str(tmp_path / "node.db"), schemas=SCHEMA)
    with db.transaction():
        add(db, 1)
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    ignored = signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_FSIZE, (64 * 1024, hard))
    try:
        with pytest.raises(errors.StoreError), db.transaction():
            add(db, *range(2, 2000))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
        signal.signal(signal.SIGXFSZ, ignored)
    assert numbers(db) == [1]
    with db.transaction():
        add(db, 2)
    assert db.check() == []
    db.close()


def test_descriptor_exhaustion_gives_a_hint_and_is_recoverable(tmp_path: Path) -> None:
    """Peer links can use up all descriptors, and database maintenance must survive that."""
    db = Database.open(str(tmp_path / "node.db"), schemas=SCHEMA)
    with db.transaction():
        add(db, 1)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    refused: errors.StorageUnavailable | None = None
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, hard))
    try:
        db.checkpoint()
    except errors.StorageUnavailable as unavailable:
        refused = unavailable
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert isinstance(refused, errors.StorageUnavailable)
    assert "ulimit -n" in refused.hint
    assert db.checkpoint()
    db.close()


def test_missing_directory_is_reported(tmp_path: Path) -> None:
    with pytest.raises(errors.StoreUnreadable):
        Database.open(str(tmp_path / "nowhere" / "node.db"), schemas=SCHEMA)


def fail_and_go_on(db: Database) -> None:
    with contextlib.suppress(errors.StorageUnavailable):
        add(db, 2)
    add(db, 3)  # the earlier write failed, so this one must also fail


def test_second_writer_gets_database_is_locked(tmp_path: Path) -> None:
    path = str(tmp_path / "node.db")
    one, two = Database.open(path, schemas=SCHEMA), Database.open(path, schemas=SCHEMA)
    two.execute("PRAGMA busy_timeout = 1")
    with one.transaction():
        add(one, 1)
        with two.transaction():
            pass  # runs no statement, so it needs no lock
        with (
            pytest.raises(errors.StorageUnavailable, match="database is locked"),
            two.transaction(),
        ):
            fail_and_go_on(two)
    assert numbers(two) == [1]
    two.close()
    one.close()


def test_restore_returns_the_database_to_its_image() -> None:
    db = Database.open(MEMORY, schemas=SCHEMA)
    with db.transaction():
        add(db, 1)
    image = db.image()
    with db.transaction():
        add(db, 2)
    db.restore(image)
    assert numbers(db) == [1]
    with db.transaction():
        add(db, 3)
    assert numbers(db) == [1, 3]
    db.close()


def test_long_reader_blocks_no_writer_and_wal_shrinks_after_it_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sync.storage.database.WAL_BYTES_MAX", 200_000)
    monkeypatch.setattr("sync.storage.database.WAL_BYTES_KEPT", 100_000)
    db = Database.open(str(tmp_path / "node.db"), schemas=SCHEMA)
    other = Database.read_only(str(tmp_path / "node.db"))
    other.execute("BEGIN")
    assert numbers(other) == []
    for number in range(100):
        with db.transaction():
            add(db, number)
    waited = []
    clock = SimpleNamespace(monotonic=time.monotonic, sleep=waited.append)
    monkeypatch.setattr("sync.storage.database.time", clock)  # not the sleep of other threads
    assert db.checkpoint(is_idle=True) is False, "there is more to do, later"
    with db.transaction():
        add(db, 1_000)
    assert not waited, "neither the checkpoint nor the writer waited"
    assert db.log_bytes > 200_000
    other.execute("COMMIT")
    assert db.checkpoint(is_idle=True) is True
    assert db.log_bytes == 0
    other.close()
    db.close()


def test_write_times_out_while_another_connection_holds_the_lock(tmp_path: Path) -> None:
    db = Database.open(str(tmp_path / "node.db"), schemas=SCHEMA, timeout_s=0.0)
    other = Database.open(str(tmp_path / "node.db"), schemas=SCHEMA)
    with other.transaction():
        add(other, 1)
        with pytest.raises(errors.StorageUnavailable, match="database is locked"), db.transaction():
            add(db, 2)
        assert numbers(db) == [], "reading goes on"
    with db.transaction():
        add(db, 2)
    other.close()
    db.close()


def test_external_reader_does_not_checkpoint_or_delete_the_wal(
    tmp_path: Path,
) -> None:
    """As the last connection, it would checkpoint without checksums and delete the WAL."""
    path = str(tmp_path / "node.db")
    db = Database.open(path, schemas=SCHEMA)
    with db.transaction():
        add(db, *range(100))
    db.checkpoint()
    db.reader().close()
    Database.read_only(path).close()
    with db.transaction():
        add(db, *range(100, 200))
    program = (
        "import sqlite3, sys; db = sqlite3.connect(sys.argv[1]);"
        "print(db.execute('SELECT count(*) FROM t').fetchone()[0]); db.close()"
    )
    read = [sys.executable, "-c", program, path]
    assert subprocess.run(read, capture_output=True, check=True, timeout=60).stdout == b"200\n"
    assert Path(f"{path}-wal").exists()
    reader = db.reader()
    assert reader.check() == []
    assert numbers(reader) == list(range(200))
    reader.close()
    db.close()


def test_transaction_without_changes_does_not_count_as_a_write(db: Database) -> None:
    """A node still counts as idle while its timers query the store."""
    before = db.written
    with db.transaction():
        db.execute("DELETE FROM t WHERE a = 5")
    assert db.written == before
    with db.transaction():
        add(db, 5)
    assert db.written == before + 1


def test_backup_is_a_consistent_snapshot_despite_concurrent_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without its own transaction, SQLite would restart the backup after each write."""
    path = str(tmp_path / "node.db")
    with contextlib.closing(
        Database.open(path, schemas=["CREATE TABLE IF NOT EXISTS t (a BLOB) STRICT"])
    ) as db:

        def write() -> None:
            with db.transaction():
                db.execute("INSERT INTO t VALUES (zeroblob(9000))")

        class Step:
            """A page at a time, and a write before each."""

            def __index__(self) -> int:
                if db.commits < 100:  # so that a restarting backup eventually ends
                    write()
                return 1

        for _ in range(10):
            write()
        monkeypatch.setattr(migrations, "PAGES_A_STEP", Step())
        with contextlib.closing(Database.read_only(path)) as reader:
            reader.back_up(tmp_path / "copy.db")
        assert db.value("SELECT count(*) FROM t") > 20
    with contextlib.closing(Database.read_only(str(tmp_path / "copy.db"))) as copy:
        assert copy.value("SELECT count(*) FROM t") == 10
        assert copy.check() == []


@pytest.fixture
def long_log(tmp_path: Path) -> Iterator[Database]:
    """A database whose log has more pages than SQLite's default cache of 2 MB holds."""
    with contextlib.closing(Database.open(str(tmp_path / "node.db"), schemas=SCHEMA)) as db:
        with db.transaction():
            add(db, *range(20_000))
        yield db


def test_backup_has_checksums_on_pages_from_the_wal(long_log: Database, tmp_path: Path) -> None:
    long_log.back_up(tmp_path / "copy.db")
    assert [path.name for path in tmp_path.glob("copy*")] == ["copy.db"]
    with contextlib.closing(Database.read_only(str(tmp_path / "copy.db"))) as copy:
        assert copy.check() == []
        assert copy.value("SELECT count(*) FROM t") == 20_000


def test_backup_that_fails_verification_is_deleted(
    long_log: Database, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy_into = migrations.copy_into

    def copy_badly(source: apsw.Connection, path: Path, target: apsw.Connection) -> None:
        copy_into(source, path, target)
        with path.open("r+b") as file:
            file.seek(1 << 20)
            file.write(b"damage")

    monkeypatch.setattr(migrations, "copy_into", copy_badly)
    with pytest.raises(errors.DatabaseDamaged, match=r"node\.db: the backup copy failed"):
        long_log.back_up(tmp_path / "copy.db")
    assert not list(tmp_path.glob("copy*"))


def test_close_empties_the_log_although_another_connection_is_open(tmp_path: Path) -> None:
    database = Database.open(str(tmp_path / "node.db"), schemas=["CREATE TABLE kept (a)"])
    with contextlib.closing(database.reader()) as reader:
        database.close()
        assert reader.has_table("kept")
    assert database.log_bytes == 0
