"""The node's SQLite database: connections, nested transactions, checkpoints and errors.

All writes use one connection on the event loop's thread, because a commit takes 12 µs and switching
threads takes ten times as long. Slow work (checkpoints, searches, integrity checks) runs in threads
with separate connections, so automatic checkpoints are off. If another program has locked the file,
a write waits at most `timeout_s`.

A commit survives a process crash. It survives power loss once the write-ahead log (WAL) is flushed,
either by the blocking `fsync=True` or by `flush_log` in a thread. WAL positions are expressed as
values of `written`.

Every page carries a checksum (SQLite's "cksmvfs"), so a flipped bit raises `DatabaseDamaged`
instead of returning wrong data. This costs less than 1 µs per commit.
"""

import contextlib
import os
import threading
import time
import unicodedata
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Literal, Self, cast
from urllib.parse import quote

import apsw
import apsw.sqlite_extra

from identity import log_counter
from identity.file_format import check_format
from identity.files import flush_to_disk
from identity.urgent_writes import MakeRoom, room_maker
from sync.errors import (
    DatabaseDamaged,
    LogLost,
    MakeStoreError,
    StorageUnavailable,
    StoreError,
    StoreFull,
    StoreReadOnly,
    StoreStopped,
    StoreUnreadable,
    by_errno,
    store_error,
)
from sync.storage import log_link, migrations

Row = tuple[Any, ...]
Durability = Literal["normal", "power"]

MEMORY = ":memory:"
# Cksmvfs stores its checksum at the end of each page and requires exactly this size.
CHECKSUM_BYTES = 8
BUSY_TIMEOUT_S = 5.0  # the default time that a write waits for another program
# The busy timeout on the event loop. It raises `StorageUnavailable`, and the caller retries.
LOOP_TIMEOUT_S = 0.05
_BUSY_PAUSE_S = 0.001
_PROGRESS_STEPS = 10_000  # instructions of SQLite's virtual machine: about a millisecond
CACHE_KIB = 8_192  # bounds memory growth on a node with many waiting tasks
STATEMENTS_CACHED = 400
# Above this size, a checkpoint restarts the WAL even while the node is writing.
WAL_BYTES_MAX = 64 * 1024 * 1024
WAL_BYTES_KEPT = 8 * 1024 * 1024  # a larger WAL is truncated when the node is idle
_RESTARTS_TRIED = 4  # WAL restart attempts per checkpoint; a writer or reader can block one

# Set and read back each pragma separately: a multi-statement call only runs as far as its rows are
# fetched, and SQLite silently ignores unknown pragmas.
_COMMON_PRAGMAS: tuple[tuple[str, str | int, str | int], ...] = (
    ("temp_store", "MEMORY", 2),
    ("cache_size", -CACHE_KIB, -CACHE_KIB),
    ("trusted_schema", "OFF", 0),
    ("foreign_keys", "ON", 1),
    ("cell_size_check", "ON", 1),
    ("secure_delete", "ON", 1),  # deleted data is overwritten, in free pages too
)
_FILE_PRAGMAS: tuple[tuple[str, str | int, str | int], ...] = (
    ("journal_mode", "WAL", "wal"),
    ("wal_autocheckpoint", 0, 0),
    # A writer truncates the WAL to this size when it restarts it, at a cost of 1 ms per MiB.
    ("journal_size_limit", 2 * WAL_BYTES_MAX, 2 * WAL_BYTES_MAX),
    ("mmap_size", 0, 0),  # reads of mapped pages would skip the checksum
    ("fullfsync", 1, 1),  # matches `flush_to_disk` on macOS; no effect elsewhere
)
_SKIP_CHECKSUMS = "PRAGMA checksum_verification = OFF"
_SYNCHRONOUS = {"normal": ("NORMAL", 1), "power": ("FULL", 2)}


class Rows(apsw.Cursor):
    """A cursor that raises `StoreError` for storage failures, and apsw's own errors for bugs."""

    def __next__(self) -> Any:
        try:
            return super().__next__()
        except apsw.Error as error:
            raise _as_store_error(error, self.connection) from error

    def fetchone(self) -> Any:
        try:
            return super().fetchone()
        except apsw.Error as error:
            raise _as_store_error(error, self.connection) from error

    def fetchall(self) -> list[Any]:
        try:
            return super().fetchall()
        except apsw.Error as error:
            raise _as_store_error(error, self.connection) from error


class Database:
    """One connection to the node's database.

    >>> db = Database.open(":memory:", schemas=["CREATE TABLE t (a INTEGER) STRICT"])
    >>> with db.transaction():
    ...     _ = db.execute("INSERT INTO t VALUES (?)", (1,))
    >>> db.value("SELECT a FROM t")
    1
    """

    def __init__(self, connection: apsw.Connection, path: str, durability: Durability) -> None:
        self._connection = connection
        self._path = path
        self._durability = durability
        self._depth = 0
        self._has_begun = False  # whether SQLite's transaction is open within our outermost block
        self._sync_wanted = False
        self._is_flush_required = self._is_flush_deferred = False  # for the open transaction
        self._make_room: MakeRoom | None = None  # frees disk space if the commit is urgent
        self._failure: Exception | None = None
        # After a failed fsync, Linux may drop the dirty pages and report success the next time. So
        # the failure is permanent: every later flush raises it, which shuts down the node.
        self._flush_failure: Exception | None = None
        self._flush_lock = threading.Lock()
        self._has_vector_extension = False
        self._verifies = True  # whether reads check the pages' checksums
        self._log: int | None = None  # descriptor of the write-ahead log, if it is open for writing
        self._checkpoint_lock = threading.Lock()
        self._is_checkpointing = False  # our own checkpoint is blocking writers
        self._checkpoints_ended = 0  # counts those that blocked writers
        # See `log_counter`. These are only used after `watch_log`.
        self._counter: int | None = None  # as last committed
        self._counter_saved = 0
        self._is_count_due = False
        self._written_at_start = 0  # of the open transaction
        self.stops: Callable[[], bool] = bool
        self.migrated: Path | None = None  # the backup of a database that was migrated
        self.commits = 0  # outermost commits since the start
        self.failures = 0  # statements that failed with a storage or locking error
        self.syncs = 0  # commits that waited for fsync
        self.flushed = 0  # everything up to this position is on disk
        self.required = 0  # messages to peers wait until `flushed` reaches this position
        # Hooks for tables that buffer state in memory. They write it before each commit and
        # savepoint, so after a rollback they only need to discard it.
        self.before_commit: list[Callable[[], None]] = []
        self.after_rollback: list[Callable[[], None]] = []

    @classmethod
    def open(
        cls,
        path: str,
        *,
        schemas: Sequence[str],
        durability: Durability = "normal",
        timeout_s: float = BUSY_TIMEOUT_S,
        is_derived: bool = False,
    ) -> Self:
        """Open or create the database, and run the idempotent statements in `schemas`.

        A database from an older release is backed up and migrated first, and `migrated` is set to
        the backup's path. `is_derived` skips the backup for a database that can be rebuilt.

        Raises:
            NewerFormat: A later release wrote the database. It is left unchanged.
            DatabaseDamaged: The file is not a checksummed database, or a table or the WAL is lost.
            StorageUnavailable, StoreUnreadable: The file cannot be written, locked or opened.
        """
        log_link.restore_checksums(path)
        connection = _connect(path, writes=True)
        try:
            is_new = path == MEMORY or not Path(path).stat().st_size
            _refuse_newer(connection, path)
            _configure(connection, path, (("synchronous", *_SYNCHRONOUS[durability]),))
            database = cls(connection, path, durability)
            connection.set_busy_handler(database._busy_handler(timeout_s))
            database._check_log(is_new=is_new)
            log_link.remove_if_stale(path)
            database._prepare(schemas, None if is_derived else database.back_up)
            database._open_log()
        except BaseException:
            connection.close()
            raise
        return database

    def _check_log(self, *, is_new: bool) -> None:
        """Raise `LogLost` if the WAL lacks commits that were on disk. See `log_counter`."""
        if self.in_memory:
            return
        saved = log_counter.read_counter(self._path)  # first, since a running node raises both
        if is_new:
            with contextlib.suppress(OSError):
                log_counter.counter_path(self._path).unlink()
        elif self.value(log_counter.COUNTER) < saved:
            why = f"its latest changes were in {Path(self._path).name}-wal, which was lost"
            raise LogLost(self._path, why)

    def watch_log(self) -> None:
        """Keep the counter and the link with which `open` handles the loss of this WAL."""
        log_link.create(self._path)
        self._counter = self._counter_saved = self.value(log_counter.COUNTER)
        self._is_count_due = True

    def _count_commit(self) -> int | None:
        """Increment the counter in the open transaction if that is due, and return its value."""
        if self._counter is None or self.written == self._written_at_start:
            return None
        # A running checkpoint may or may not copy any given commit, so each of those is counted.
        is_checkpointing = self._checkpoint_lock.locked()
        if not (self._is_count_due or is_checkpointing):
            return None
        self._is_count_due = is_checkpointing
        self.execute(f"{log_counter.COUNTER} = {self._counter + 1}")
        return self._counter + 1

    def _save_counter(self, flushed: int | None) -> None:
        if flushed is not None and flushed > self._counter_saved:
            self._counter_saved = flushed
            log_counter.write_counter(self._path, flushed)

    def _prepare(self, schemas: Sequence[str], back_up: Callable[[Path], None] | None) -> None:
        """Migrate the existing tables, and create the missing ones."""
        with self.transaction(fsync=False):
            migrations.check_tables(self)
            found = self.value("PRAGMA user_version")
            self.migrated = migrations.migrate(self, found, back_up)
            for schema in schemas:
                self.execute(schema)
            migrations.remember_tables(self)
        if self.migrated is not None:
            migrations.forget_older_copies(Path(self._path), self.migrated)

    @classmethod
    def read_only(cls, path: str, *, as_found: bool = False) -> Self:
        """Open an existing database for reading, whether or not the node is running.

        `as_found` skips migration and the check for missing tables, for use in repairs.

        Raises:
            NewerFormat: A later release wrote the database.
            StoreUnreadable: The file does not exist.
            DatabaseDamaged: The file is not a checksummed database, or a table is missing.
        """
        log_link.restore_checksums(path)
        connection = _connect(path, writes=False)
        try:
            found = _refuse_newer(connection, path)
            if found < migrations.READABLE and not as_found:
                connection.close()
                cls.open(path, schemas=()).close()
                return cls.read_only(path)
            _configure(connection, path, (("query_only", "ON", 1),))
            connection.set_busy_timeout(round(BUSY_TIMEOUT_S * 1_000))
            database = cls(connection, path, "normal")
            if not as_found:
                migrations.check_tables(database)
        except BaseException:
            connection.close()
            raise
        return database

    @classmethod
    def unverified(cls, path: str) -> Self:
        """Open a damaged database for reading, as it is and without checking checksums.

        Raises NewerFormat or StoreError.
        """
        database = cls(_connect(path, writes=False), path, "normal")
        database._verifies = False
        try:
            database.rows(_SKIP_CHECKSUMS)
            database.rows("PRAGMA writable_schema = ON")  # skips a corrupt table definition
            _refuse_newer(database._connection, path)
            for name, value, _ in _COMMON_PRAGMAS:
                database.rows(f"PRAGMA {name} = {value}")
        except BaseException:
            database.close()
            raise
        return database

    def create(self, schemas: Sequence[str]) -> None:
        """Create missing tables by running the idempotent statements in `schemas`.

        A read-only database opens a second, writable connection for this.
        """
        try:
            with self.transaction():
                before = self.value("PRAGMA schema_version")
                for schema in schemas:
                    self.execute(schema)
                if self.value("PRAGMA schema_version") != before:
                    migrations.remember_tables(self)
        except StoreReadOnly:
            if not self.is_read_only:
                raise
            type(self).open(self._path, schemas=schemas).close()

    @property
    def path(self) -> str:
        return self._path

    @property
    def in_memory(self) -> bool:
        return self._path == MEMORY

    @property
    def is_read_only(self) -> bool:
        return self._connection.readonly("main")

    @property
    def in_transaction(self) -> bool:
        """Whether a `transaction()` block is open."""
        return self._depth > 0

    @contextlib.contextmanager
    def transaction(self, *, fsync: bool = False) -> Iterator[None]:
        """Run the block in a transaction, or in a savepoint if a transaction is already open.

        BEGIN is deferred until the first statement, which saves 13 µs for an empty block. With
        `fsync`, the outermost block does not return until its commit is on disk.
        """
        depth = self._depth
        if depth == 0:
            self._sync_wanted = False
            self._failure = None
            self._has_begun = False
            self._is_flush_required = self._is_flush_deferred = False
            self._make_room = None
            self._written_at_start = self.written
        self._sync_wanted |= fsync
        self._make_room = self._make_room or room_maker()
        if depth:
            _call_all(self.before_commit)
            self.execute(f"SAVEPOINT nested{depth}")
        self._depth += 1
        try:
            yield
            _call_all(self.before_commit)
            counter = None if depth else self._count_commit()
            if depth:
                self.execute(f"RELEASE nested{depth}")
            elif self._has_begun and self._make_room:
                with self._make_room():  # a small transaction only needs disk space at COMMIT
                    self.execute("COMMIT")
            elif self._has_begun:
                self.execute("COMMIT")
        except BaseException:
            self._is_count_due |= depth == 0
            self._undo(depth)
            raise
        finally:
            self._depth -= 1
        if depth == 0:
            self.commits += 1
            self._counter = counter or self._counter
            if self._is_flush_required:
                self.required = self.written
            if self._durability == "power":  # with synchronous = FULL, the commit has called fsync
                self.syncs += 1
                self.note_flushed(self.written)
                self._save_counter(counter)
            elif self._sync_wanted and not self._is_flush_deferred:
                self.syncs += 1
                self.flush()

    def require_flush(self) -> None:
        """Delay messages to peers until the current transaction is on disk."""
        self._is_flush_required = True

    def defer_flush(self) -> None:
        """Let the current transaction commit without blocking on fsync, even with `fsync=True`.

        Messages to peers still wait until it is on disk. The caller awaits the flush later.
        """
        self._is_flush_required = self._is_flush_deferred = True

    @property
    def is_flushed(self) -> bool:
        """Whether all commits are known to be on disk."""
        return self.flushed >= self.written and self._flush_failure is None

    def flush(self) -> None:
        """Block until all commits are on disk. Raises StoreError."""
        self.flush_log()
        self.note_flushed(self.written)

    def flush_log(self) -> None:
        """Block until all earlier commits are on disk. Safe to call from any thread.

        Raises:
            StoreError: This or any earlier fsync failed.
        """
        # The kernel reports an error to only one of two concurrent calls. Without the lock, the
        # other could return before the failure is recorded.
        with self._flush_lock:
            if self._flush_failure is not None:
                raise self._flush_failure
            counter = self._counter
            if self._log is not None:
                try:
                    flush_to_disk(self._log, only_data=True)
                except OSError as error:
                    self._flush_failure = store_error(self._path, error)
                    raise self._flush_failure from error
            self._save_counter(counter)

    def note_flushed(self, position: int) -> None:
        """Record that everything up to `position` is on disk.

        Raises if an fsync has ever failed.
        """
        if self._flush_failure is not None:
            raise self._flush_failure
        self.flushed = max(self.flushed, position)

    @contextlib.contextmanager
    def joined(self, *, fsync: bool = False) -> Iterator[None]:
        """Run a single-statement block in the current transaction, or in a new one if none is open.

        A single statement is already atomic, so this avoids the cost of a savepoint.
        """
        if self._depth:
            self._sync_wanted |= fsync
            yield
        else:
            with self.transaction(fsync=fsync):
                yield

    def execute(self, sql: str, params: Sequence[Any] = ()) -> Rows:
        """Run one statement. Writes belong in a `transaction()`."""
        if self._depth and self._has_begun and not self._connection.in_transaction:
            # On a full disk SQLite rolls back the whole transaction. A caller that catches that
            # error and continues must not write the rest.
            raise self._failure or AssertionError(
                "the SQLite transaction ended before its `transaction()` block did"
            )
        try:
            if self._depth and not self._has_begun:
                self._has_begun = True  # set first, so that a failed BEGIN blocks later statements
                self._connection.execute("BEGIN IMMEDIATE")
            return cast(Rows, self._connection.execute(sql, params))
        except apsw.Error as error:
            raise self._failed(error) from error

    def touch(self) -> None:
        """Make a write that changes no data, so that committing tests whether the disk is
        writable.
        """
        self.execute(f"PRAGMA user_version = {self.value('PRAGMA user_version')}")

    def rows(self, sql: str, params: Sequence[Any] = ()) -> list[Row]:
        return self.execute(sql, params).fetchall()

    def row(self, sql: str, params: Sequence[Any] = ()) -> Row | None:
        """Return the first row, or None."""
        found: Row | None = self.execute(sql, params).fetchone()
        return found

    def value(self, sql: str, params: Sequence[Any] = ()) -> Any:
        """Return the first column of the first row, or None."""
        found = self.row(sql, params)
        return None if found is None else found[0]

    def has_table(self, name: str) -> bool:
        """Return whether a table exists. Callers should treat a missing table as empty.

        Only a running node creates all tables. `open` detects tables that existed and were lost.
        """
        return self.row("SELECT 1 FROM sqlite_schema WHERE name = ?", (name,)) is not None

    @property
    def written(self) -> int:
        """The number of rows that this connection has changed."""
        return self._connection.total_changes()

    @property
    def last_row(self) -> int:
        """The rowid of this connection's most recent insert."""
        return self._connection.last_insert_rowid()

    def changes(self) -> int:
        """Return the number of rows that the last INSERT, UPDATE or DELETE changed."""
        return self._connection.changes()

    def reader(self) -> Database:
        """Return a read-only connection for use in a thread. An in-memory database is copied."""
        if self.in_memory:
            connection = _connect(MEMORY, writes=True)
            connection.deserialize("main", self.image())
            _configure(connection, MEMORY, (("query_only", "ON", 1),))
            return Database(connection, MEMORY, "normal")
        # The schema was already checked when this connection was opened.
        return Database.read_only(self._path, as_found=True)

    def stop_when(self, stops: Callable[[], bool]) -> None:
        """Interrupt statements with `StoreStopped` as soon as `stops` returns true.

        This lets a reader thread stop when its caller has been cancelled.
        """
        self.stops = stops
        self._connection.set_progress_handler(stops, _PROGRESS_STEPS)

    def load_vectors(self) -> None:
        """Load the sqlite-vec extension into this connection, unless it is loaded.

        Raises:
            StoreUnreadable: sqlite-vec is not installed, or does not support this machine.
        """
        if self._has_vector_extension:
            return
        try:
            package = find_spec("sqlite_vec")  # importing it would spend 150 ms loading numpy
            if package is None or package.origin is None:
                raise ImportError("the sqlite-vec package is not installed")
            self._connection.enable_load_extension(True)
            try:
                self._connection.load_extension(str(Path(package.origin).with_name("vec0")))
            finally:
                self._connection.enable_load_extension(False)
        except (ImportError, apsw.Error) as failure:
            why = f"semantic search requires sqlite-vec: {str(failure).lower()}"
            raise StoreUnreadable(self._path, why) from failure
        self._has_vector_extension = True

    def checkpoint(self, *, is_idle: bool = False) -> bool:
        """Copy the WAL into the database. Call this in a thread.

        Normally this blocks nothing: it copies as much as readers allow, and once everything is
        copied, the next write restarts the WAL. A node that writes constantly never reaches that
        point, so above `WAL_BYTES_MAX` writers are blocked for the last few pages. Truncating the
        file blocks them for much longer, and is only done if `is_idle`.

        Returns:
            True if no further checkpoint is needed for now.
        """
        if self.in_memory:
            return True
        with self._checkpointing() as connection:
            frames, copied = connection.wal_checkpoint("main", apsw.SQLITE_CHECKPOINT_PASSIVE)
            if copied < frames:
                return False
            if is_idle and self.log_bytes > WAL_BYTES_KEPT:
                return self._without_writers(connection, apsw.SQLITE_CHECKPOINT_TRUNCATE)
            if frames * connection.pragma("page_size") <= WAL_BYTES_MAX:
                return True
            for _ in range(_RESTARTS_TRIED):
                # Catch up without the lock first, to keep the blocking step short.
                connection.wal_checkpoint("main", apsw.SQLITE_CHECKPOINT_PASSIVE)
                if self._without_writers(connection, apsw.SQLITE_CHECKPOINT_RESTART):
                    return True
            return False

    def empty_log(self) -> bool:
        """Copy the WAL into the database and truncate it. Call this in a thread.

        The WAL holds the earlier versions of pages, and so the rows that were deleted from them.

        Returns:
            False if a reader or writer was using the WAL.
        """
        if self.in_memory or not self.log_bytes:
            return True
        with self._checkpointing() as connection:
            # Catch up without the lock first, to keep the blocking step short.
            connection.wal_checkpoint("main", apsw.SQLITE_CHECKPOINT_PASSIVE)
            return self._without_writers(connection, apsw.SQLITE_CHECKPOINT_TRUNCATE)

    @contextlib.contextmanager
    def _checkpointing(self) -> Iterator[apsw.Connection]:
        """Open a connection for checkpoints, of which only one can run at a time."""
        connection = _connect(self._path, writes=True)
        with contextlib.closing(connection), self._checkpoint_lock:
            try:
                _configure(connection, self._path, (("synchronous", *_SYNCHRONOUS["normal"]),))
                yield connection
            except apsw.Error as error:
                raise self._translate(error, connection) from error
            finally:
                self._is_count_due = True

    def _without_writers(self, connection: apsw.Connection, mode: int) -> bool:
        """Run a checkpoint that blocks writers. Return False immediately if the WAL is in use."""
        try:
            with self._blocking_writers():
                connection.wal_checkpoint("main", mode)
        except apsw.BusyError:
            return False
        return True

    @contextlib.contextmanager
    def _blocking_writers(self) -> Iterator[None]:
        self._is_checkpointing = True
        try:
            yield
        finally:
            self._checkpoints_ended += 1
            self._is_checkpointing = False

    @contextlib.contextmanager
    def lending_lock(self) -> Iterator[None]:
        """Have writes wait for a helper's short transaction, as for a checkpoint. Use a thread."""
        with self._checkpoint_lock, self._blocking_writers():
            yield

    @property
    def log_bytes(self) -> int:
        """The size of the write-ahead log file."""
        try:
            return Path(f"{self._path}-wal").stat().st_size
        except FileNotFoundError:
            return 0

    def back_up(self, kept: Path) -> None:
        """Atomically copy the last committed state to `kept`, without blocking writers.

        Raises:
            DatabaseDamaged: The database or the copy is corrupt.
        """
        beside = kept.with_name(f"{kept.name}.part")
        beside.unlink(missing_ok=True)
        source = _connect(self._path, writes=False)
        try:
            if not self._verifies:
                source.execute(_SKIP_CHECKSUMS).fetchall()
            source.execute("BEGIN")
            source.execute("SELECT 1 FROM sqlite_schema").fetchall()  # pins a read snapshot
            with contextlib.closing(_connect(str(beside), writes=True)) as target:
                # Pages from the WAL have no checksums. Cksmvfs only adds them after it has written
                # a page 1 with reserved space, but a backup writes page 1 last. So write it now.
                target.reserve_bytes("main", CHECKSUM_BYTES)
                target.pragma("user_version", 0)
                migrations.copy_into(source, beside, target)
            with contextlib.closing(_connect(str(beside), writes=True)) as written:
                if written.pragma("quick_check", 1) != "ok":
                    raise DatabaseDamaged(self._path, "the backup copy failed its integrity check")
            beside.replace(kept)
        except apsw.Error as error:
            raise _as_store_error(error, self._path) from error
        finally:
            source.close()
            beside.unlink(missing_ok=True)

    def check(self) -> list[str]:
        """Run an integrity check and return its error messages. Use a `reader()` in a thread."""
        try:
            found = [str(row[0]) for row in self.rows("PRAGMA integrity_check(100)")]
        except DatabaseDamaged as damage:
            return [damage.why]
        return [] if found == ["ok"] else found

    def image(self) -> bytes:
        """Serialize an in-memory database."""
        assert self.in_memory, "a file is its own image"
        return self._connection.serialize("main")

    def restore(self, image: bytes) -> None:
        """Replace an in-memory database with an earlier `image()`, to simulate a power loss."""
        assert self.in_memory, "a file is restored by copying it"
        assert self._depth == 0, "not inside a transaction"
        self._connection.deserialize("main", image)
        _call_all(self.after_rollback)

    def close(self, *, wait_s: float = 0.0) -> None:
        """Close the connection. A writer first empties the WAL, waiting `wait_s` for readers.

        SQLite only does that for the last connection. Pages get their checksums as they leave the
        WAL, so any other program that inherited this job would write them without checksums.
        """
        is_writer = self._log is not None
        if self._log is not None:
            with contextlib.suppress(apsw.Error):  # the commits are safe in the WAL
                self._connection.set_busy_timeout(round(wait_s * 1_000))
                for mode in (apsw.SQLITE_CHECKPOINT_PASSIVE, apsw.SQLITE_CHECKPOINT_TRUNCATE):
                    self._connection.wal_checkpoint("main", mode)
            if self._counter is not None and not self.log_bytes:
                with contextlib.suppress(OSError):
                    log_counter.counter_path(self._path).unlink()
            os.close(self._log)
            self._log = None
        self._connection.close()
        if is_writer and not self.log_bytes:
            log_link.remove(self._path)

    def _busy_handler(self, timeout_s: float) -> Callable[[int], bool]:
        """Return SQLite's busy handler, which waits at most `timeout_s` for a lock."""
        began_s = 0.0
        ended = 0

        def should_retry(times: int) -> bool:
            nonlocal began_s, ended
            now_s = time.monotonic()
            began_s = now_s if times == 0 else began_s
            # Our own checkpoints finish within milliseconds, so wait for them instead of failing.
            # One that ended since the last call may still be the reason why the last try failed.
            is_ours = self._is_checkpointing or ended != self._checkpoints_ended
            ended = self._checkpoints_ended
            if now_s - began_s >= (BUSY_TIMEOUT_S if is_ours else timeout_s):
                return False
            time.sleep(_BUSY_PAUSE_S)
            return True

        return should_retry

    def _failed(self, error: apsw.Error) -> Exception:
        self._failure = self._translate(error, self._connection)
        if isinstance(self._failure, StoreError):
            self.failures += 1
        return self._failure

    def _translate(self, error: apsw.Error, connection: apsw.Connection) -> Exception:
        """Convert an SQLite error, and remember it if one of SQLite's own fsync calls failed."""
        failure = _as_store_error(error, connection)
        if getattr(error, "extendedresult", 0) == apsw.SQLITE_IOERR_FSYNC:
            self._flush_failure = failure
        return failure

    def _undo(self, depth: int) -> None:
        _call_all(self.after_rollback)
        if not self._connection.in_transaction:
            return  # SQLite has already rolled it back
        if depth == 0:
            self._connection.execute("ROLLBACK")
        else:
            self._connection.execute(f"ROLLBACK TO nested{depth}")
            self._connection.execute(f"RELEASE nested{depth}")

    def _open_log(self) -> None:
        """Open the WAL for `flush_log`, and flush any commits that a killed process left in it."""
        if not self.in_memory:
            try:
                self._sync_directory()
                # SQLite only locks the database and its "-shm" file, so closing this descriptor
                # later does not release any of its locks.
                self._log = os.open(self._path + "-wal", os.O_RDWR | os.O_CLOEXEC)
            except OSError as error:
                raise store_error(self._path, error) from error
        self.flush()

    def _sync_directory(self) -> None:
        """Fsync the directory, so that the entries for the database and its WAL are durable."""
        descriptor = os.open(str(Path(self._path).parent), os.O_RDONLY | os.O_CLOEXEC)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


_ERROR_TYPES: dict[int, MakeStoreError] = {  # by the low byte of SQLite's result codes
    apsw.SQLITE_FULL: StoreFull,
    apsw.SQLITE_READONLY: StoreReadOnly,
    apsw.SQLITE_PERM: StoreReadOnly,
    apsw.SQLITE_BUSY: partial(
        StorageUnavailable,
        hint="stop the other program that has the file open, then: akshi-node status",
    ),
    apsw.SQLITE_CORRUPT: DatabaseDamaged,
    apsw.SQLITE_NOTADB: DatabaseDamaged,
    apsw.SQLITE_IOERR: StoreUnreadable,
    apsw.SQLITE_CANTOPEN: StoreUnreadable,
    apsw.SQLITE_NOMEM: StoreUnreadable,
    apsw.SQLITE_INTERRUPT: StoreStopped,
}
_DAMAGED = {apsw.SQLITE_IOERR_DATA, apsw.SQLITE_IOERR_SHORT_READ, apsw.SQLITE_IOERR_CORRUPTFS}


def _call_all(functions: Sequence[Callable[[], None]]) -> None:
    for function in functions:
        function()


def _as_store_error(error: apsw.Error, where: apsw.Connection | str) -> Exception:
    """Return the `StoreError` for `error`, or `error` itself if it is a bug in this program."""
    path = where if isinstance(where, str) else where.filename or MEMORY
    extended = getattr(error, "extendedresult", 0)
    if extended in _DAMAGED:
        return DatabaseDamaged(path, "a page does not match its checksum")
    family = _ERROR_TYPES.get(getattr(error, "result", extended & 0xFF))
    if family is None:
        return error
    if family is StoreUnreadable and not isinstance(where, str):
        # SQLite reports "disk I/O error" for several causes; the system's error number is precise.
        with contextlib.suppress(apsw.Error):
            family = by_errno(where.system_errno)
    return family(path, str(error).lower())


def _for_reading(path: str) -> tuple[str, int]:
    """Return the URI and SQLite flags for opening `path` read-only."""
    if _is_at_rest(Path(path)):
        name = f"file:{quote(path)}?immutable=1"
        return name, apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_URI
    return path, apsw.SQLITE_OPEN_READONLY


def _is_at_rest(path: Path) -> bool:
    """Return whether the database is in a read-only directory and has no WAL content.

    SQLite cannot create its shared-memory file there, so the database must be opened as immutable.
    That mode ignores the WAL, so it is only safe if the WAL is empty.
    """
    log = path.with_name(f"{path.name}-wal")
    return not os.access(path.parent, os.W_OK) and not (log.exists() and log.stat().st_size)


def _casefold(*values: Any) -> str:
    """Implement the SQL function `casefold(text)`. SQLite's own `lower` only handles ASCII."""
    return unicodedata.normalize("NFC", values[0].casefold())


def _connect(path: str, *, writes: bool) -> apsw.Connection:
    if path == MEMORY:
        connection = apsw.Connection(MEMORY, statementcachesize=STATEMENTS_CACHED)
    else:
        if path.encode(errors="replace").decode() != path:
            why = "the path is not utf-8, which SQLite requires"
            raise StoreUnreadable(
                path, why, hint="move the home to a directory with a valid UTF-8 path"
            )
        if writes:
            # SQLite would create a world-readable file, and the WAL inherits its mode. O_EXCL
            # avoids opening an existing file, because closing it would release this process's
            # SQLite locks (https://www.sqlite.org/howtocorrupt.html, section 2.2).
            flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
            try:
                os.close(os.open(path, flags, 0o600))
            except FileExistsError:
                pass
            except OSError as error:
                raise store_error(path, error) from error
        name, flags = (path, apsw.SQLITE_OPEN_READWRITE) if writes else _for_reading(path)
        # The checksum VFS stays registered after the connection that loaded it is closed.
        if "cksmvfs" not in apsw.vfs_names():
            loader = apsw.Connection(MEMORY)
            apsw.sqlite_extra.load(loader, "cksumvfs")
            loader.close()
        try:
            connection = apsw.Connection(
                name, flags=flags, vfs="cksmvfs", statementcachesize=STATEMENTS_CACHED
            )
        except apsw.Error as error:
            raise _as_store_error(error, path) from error
    connection.cursor_factory = Rows
    connection.create_scalar_function("casefold", _casefold, 1, deterministic=True)
    return connection


def _refuse_newer(connection: apsw.Connection, path: str) -> int:
    """Return the format of the database without writing to it.

    Raises:
        NewerFormat: a later release wrote the database.
    """
    try:
        connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        connection.set_busy_timeout(round(BUSY_TIMEOUT_S * 1_000))
        if path != MEMORY:
            _refuse_newer_page(path)
        found: int = connection.pragma("user_version")
        check_format(path, found, newest=migrations.FORMAT)
        connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 0)
    except apsw.Error as error:
        raise _as_store_error(error, path) from error
    return found


def _refuse_newer_page(path: str) -> None:
    """Raise `NewerFormat` if a later release wrote the file, without verifying page checksums."""
    name, flags = _for_reading(path)
    plain = apsw.Connection(name, flags=flags, vfs="unix")
    try:
        plain.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        plain.set_busy_timeout(round(BUSY_TIMEOUT_S * 1_000))
        check_format(path, plain.pragma("user_version"), newest=migrations.FORMAT)
    finally:
        plain.close()


def _configure(
    connection: apsw.Connection, path: str, more: tuple[tuple[str, str | int, str | int], ...]
) -> None:
    try:
        # Keep one query plan for each statement, whatever its parameters are. Otherwise SQLite
        # plans a range query again each time (measured: 20 µs instead of 3).
        connection.config(apsw.SQLITE_DBCONFIG_ENABLE_QPSG, 1)
        on_disk = path != MEMORY
        if on_disk:
            connection.reserve_bytes("main", CHECKSUM_BYTES)  # only a new file uses this value
        is_at_rest = bool(connection.open_flags & apsw.SQLITE_OPEN_URI)
        for name, value, want in _COMMON_PRAGMAS + (_FILE_PRAGMAS if on_disk else ()) + more:
            if name == "journal_mode" and is_at_rest:
                continue  # a read-only disk has no WAL
            connection.execute(f"PRAGMA {name} = {value}").fetchall()
            got = connection.execute(f"PRAGMA {name}").fetchone()
            assert got == (want,), f"pragma {name} is {got}, not {want}"
        if on_disk and connection.execute("PRAGMA checksum_verification").fetchone() != ("1",):
            raise DatabaseDamaged(path, "not a node database: its pages have no checksums")
    except apsw.Error as error:
        raise _as_store_error(error, path) from error
