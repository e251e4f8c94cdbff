"""A connection to an agent's database, which runs the SQL of guests.

It runs in a separate jailed process, with hard limits for SQLite's heap and for the process. A
signal ends a statement that uses too much CPU time: the progress handler checks whether the signal
has arrived. If a single step takes too long for that, the node kills the process.

If a writing statement is interrupted, or the disk or the memory is full, SQLite rolls back the
whole transaction. `is_lost` then tells that the changes of the task are lost.
"""

import errno
import fcntl
import os
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from typing import Any

import apsw

from identity.log_counter import COUNTER
from sandbox.errors import ActFailed, ChangesLost, FaultCode, MalformedInput
from sandbox.rules.sql import (
    ANSWER_BYTES_MAX,
    HIDDEN_TABLE,
    VALUE_BYTES_MAX,
    SqlLimits,
    Statement,
    json_row,
    json_table,
    read_rows,
)
from sandbox.worker.sql_fence import (
    CHECKPOINT_PAGES,
    PAGE_BYTES,
    READS,
    WAL_BYTES_KEPT,
    WRITES,
    Fence,
)
from sandbox.worker.sql_vectors import with_small_chunks

STEPS_ASKED = 100  # SQLite VM steps between checks for the signal
_DISK_FULL = {errno.ENOSPC, errno.EDQUOT}
FINDINGS_MAX = 5  # per integrity check; they may contain guest-chosen names
FINDING_CHARACTERS_MAX = 200
_COUNTER_OFFSET = 68  # https://www.sqlite.org/fileformat.html, section 1.3
_LOG_HEADER_BYTES = 32
_FRAME_BYTES = 24 + PAGE_BYTES
OVERHEAD_BYTES = 128  # per result, besides column names and rows

_TRANSIENT_ERRORS = (
    apsw.FullError,
    apsw.BusyError,
    apsw.LockedError,
    apsw.IOError,
    apsw.CantOpenError,
    apsw.ReadOnlyError,
    apsw.NoMemError,
)
# The table name is our own constant, so there is no injection risk.
_PUT = f"INSERT OR REPLACE INTO {HIDDEN_TABLE} VALUES (?, ?)"  # noqa: S608
_GET = f"SELECT task, result FROM {HIDDEN_TABLE}"  # noqa: S608
_DROP = f"DELETE FROM {HIDDEN_TABLE} WHERE task = ?"  # noqa: S608


class GuestSql:
    """A restricted SQLite connection that runs untrusted statements."""

    def __init__(
        self, path: str, *, limits: SqlLimits, durability: str = "normal", log: int | None = None
    ) -> None:
        """Open the database, or create one in an empty file. `log` is the WAL's file descriptor.

        Raises:
            ActFailed: `unavailable`; the file is damaged or newer, or the disk is full.
        """
        self._limits = limits
        self._log = log
        self._stopped: ActFailed | None = None
        self._first = True
        self.is_lost = False
        flags = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_CREATE
        try:
            # With "unix-excl", no other process may open the file, so the WAL index stays in memory
            # and needs no file.
            self._db = apsw.Connection(path, flags=flags, vfs="unix-excl", statementcachesize=0)
        except apsw.Error as failure:
            raise _unavailable(str(failure)) from failure
        try:
            pages = limits.file_bytes // PAGE_BYTES
            self._fence = Fence(self._db, pages=pages, durability=durability)
            if limits.wipes:
                self._db.pragma("secure_delete", 1)
        except ActFailed:
            self._db.close()
            raise
        except apsw.Error as failure:
            self._db.close()
            raise _unavailable(str(failure)) from failure
        self._db.set_progress_handler(self._is_stopped, STEPS_ASKED)

    # --- for guests -----------------------------------------------------------------------------

    def query(self, statement: Statement) -> str:
        """Return rows as `{"columns": […], "rows": […]}`.

        Raises:
            ActFailed: refused, invalid, or over a limit; nothing has changed.
        """
        columns, rows, _, _ = self._run(statement, READS)
        return "{" + json_table(columns, rows) + "}"

    def execute(self, statement: Statement) -> str:
        """Run a statement that writes, inside the task's transaction.

        Return JSON with the number of changed rows, the last row ID, and any RETURNING rows.

        Raises:
            ActFailed: The statement is forbidden, invalid or over a limit. If `is_lost` is then
                set, SQLite has rolled back the whole transaction.
        """
        assert self.in_transaction, "writes are staged"
        statement = replace(statement, sql=with_small_chunks(statement.sql))
        with nullcontext() if statement.rows is None else self._all_or_nothing():
            columns, rows, changes, last = self._run(statement, WRITES)
        table = "," + json_table(columns, rows) if columns else ""
        return f'{{"changes":{changes},"last_row_id":{last}{table}}}'

    @contextmanager
    def _all_or_nothing(self) -> Iterator[None]:
        """Revert the earlier rows if one fails, because a failed call must change nothing."""
        self._execute_own("SAVEPOINT many")
        try:
            yield
        except ActFailed:
            if self.in_transaction:
                self._execute_own("ROLLBACK TO many; RELEASE many")
            raise
        self._execute_own("RELEASE many")

    def stop(self, why: ActFailed) -> None:
        """Interrupt the current statement; called by a signal handler."""
        self._stopped = self._stopped or why

    def _is_stopped(self) -> bool:
        return self._stopped is not None

    def _run(
        self, statement: Statement, allowed: frozenset[int]
    ) -> tuple[tuple[str, ...], list[str], int, int]:
        self._fence.check_joins(statement.sql)
        self._stopped = None
        self._first = True
        before = self._db.total_changes()
        self._db.set_last_insert_rowid(0)
        was_open = self.in_transaction
        try:
            with self._fence.only(allowed):
                columns, rows = self._rows(statement, is_query=allowed is READS)
            changes = self._db.total_changes() - before
            return columns, rows, changes, self._db.last_insert_rowid()
        except (apsw.Error, MemoryError) as failure:
            raise self._explained(failure) from failure
        except (MalformedInput, UnicodeEncodeError) as failure:
            raise ActFailed(FaultCode.INVALID, f"invalid rows: {failure}") from failure
        except UnicodeDecodeError as failure:
            why = "the query result contains text that is not UTF-8"
            raise ActFailed(FaultCode.INVALID, why) from failure
        finally:
            self._stopped = None
            # SQLite has rolled back the whole transaction: by ON CONFLICT ROLLBACK, an interrupt or
            # a full disk.
            self.is_lost = self.is_lost or (was_open and not self.in_transaction)

    def _rows(self, statement: Statement, *, is_query: bool) -> tuple[tuple[str, ...], list[str]]:
        left = ANSWER_BYTES_MAX
        rows = list[str]()
        columns: tuple[str, ...] = ()
        cursor = self._db.cursor()
        cursor.exec_trace = self._only_one(statement, is_query=is_query)
        try:
            if statement.rows is None:
                cursor.execute(statement.sql, statement.parameters)
            else:
                cursor.executemany(statement.sql, read_rows(statement.rows))
            for row in cursor:
                if not rows:
                    columns = tuple(name for name, _ in cursor.get_description())
                    left -= sum(len(json_row([name])) for name in columns) + OVERHEAD_BYTES
                rows.append(json_row(row))
                left -= len(rows[-1].encode()) + 1
                if left < 0:
                    why = "the query result is over 1 MiB; select fewer rows"
                    raise ActFailed(FaultCode.INVALID, why)
        finally:
            cursor.close(True)  # an open cursor would keep its snapshot
        return columns, rows

    def _only_one(self, statement: Statement, *, is_query: bool) -> Callable[..., bool]:
        def trace(cursor: Any, sql: str, _bindings: object) -> bool:
            """Reject multiple statements, and writes in a query. Called before each statement."""
            if not self._first or statement.sql[len(sql) :].strip(" \t\r\n;"):
                self._stopped = ActFailed(FaultCode.INVALID, "expected one statement in each call")
            elif is_query and not cursor.is_readonly:
                self._stopped = ActFailed(FaultCode.NOT_ALLOWED, "query only reads; use execute")
            self._first = statement.rows is not None  # each row starts the statement again
            return self._stopped is None

        return trace

    def _explained(self, failure: apsw.Error | MemoryError) -> ActFailed:
        if self._stopped is not None:
            return self._stopped
        message = str(failure)
        match failure:
            case _ if self._fence.denied:
                return ActFailed(FaultCode.NOT_ALLOWED, self._fence.denied)
            case apsw.AuthError():
                return ActFailed(FaultCode.NOT_ALLOWED, message)
            case apsw.NoMemError() | MemoryError():
                return too_much("takes too much memory")
            case apsw.FullError() if self._db.system_errno in _DISK_FULL:
                return _unavailable("the node's disk is full")
            case apsw.FullError():
                size = self._limits.file_bytes >> 20
                why = f"a database may hold {size} MiB; raise database_mb in [agents.limits]"
                return ActFailed(FaultCode.BUDGET_EXCEEDED, why)
            case apsw.TooBigError():
                limit = f"a value or row has a fixed limit of {VALUE_BYTES_MAX >> 10} KiB"
                return ActFailed(FaultCode.INVALID, f"{message}: {limit}; split it across rows")
            case (
                apsw.SQLError()
                | apsw.ConstraintError()
                | apsw.MismatchError()
                | apsw.RangeError()
                | apsw.BindingsError()
            ):
                return ActFailed(FaultCode.INVALID, message)
            case _:
                return _unavailable(message)

    # --- for the node ---------------------------------------------------------------------------

    @property
    def in_transaction(self) -> bool:
        return bool(self._db.in_transaction)

    @property
    def version(self) -> int:
        """A number that changes when another connection has committed."""
        return int(self._execute_own("PRAGMA data_version")[0][0])

    def begin(self) -> None:
        """Begin the transaction for the staged changes of a task."""
        self._execute_own("BEGIN IMMEDIATE")

    def commit(self, task_id: bytes, result: bytes) -> None:
        """Commit the changes of the task together with its result.

        Raises:
            ActFailed: Unless it is `ChangesLost`, the changes are still staged.
        """
        if self._yield_to_backup() and self._is_log_full():
            raise _unavailable("a backup is reading it")
        self._execute_own(_PUT, (task_id, result))
        self._execute_own("COMMIT")
        if self._limits.wipes and not self._is_being_backed_up():
            with suppress(apsw.Error):  # then the next commit does it
                self._db.wal_checkpoint("main", apsw.SQLITE_CHECKPOINT_TRUNCATE)

    @property
    def counter(self) -> int:
        """See `identity.log_counter`."""
        return int(self._execute_own(COUNTER)[0][0])

    def count_commit(self, database: int) -> int:
        """Give the transaction a counter that the file `database` lacks, and return it."""
        counter = self.counter
        if counter == int.from_bytes(os.pread(database, 4, _COUNTER_OFFSET), signed=True):
            counter += 1
            self._execute_own(f"{COUNTER} = {counter}")
        return counter

    def ended(self) -> dict[bytes, bytes]:
        """Return the task results that were committed in the agent's database, by task ID.

        The node's own database, node.db, may not have recorded them yet.
        """
        return dict(self._execute_own(_GET))

    def has_ended(self, task_id: bytes) -> bool:
        """Return whether the changes of this task were committed."""
        return bool(self._execute_own(f"{_GET} WHERE task = ?", (task_id,)))

    def forget(self, task_id: bytes) -> None:
        """Delete the task result that `commit` stored in the agent's database for crash recovery.

        Call this once the node's own database has recorded the result.
        """
        self._yield_to_backup()
        self._execute_own(_DROP, (task_id,))

    def _yield_to_backup(self) -> bool:
        """Suspend checkpoints while a backup locks the WAL, and return whether one does."""
        is_locked = self._is_being_backed_up()
        self._db.wal_autocheckpoint(0 if is_locked else CHECKPOINT_PAGES)
        return is_locked

    def _is_log_full(self) -> bool:
        """Return whether the WAL needs a checkpoint, to keep room for the largest transaction."""
        assert self._log is not None
        size_max = max(2 * WAL_BYTES_KEPT, self._limits.file_bytes // 2)
        return os.lseek(self._log, 0, os.SEEK_END) > size_max

    def _is_being_backed_up(self) -> bool:
        if self._log is None:
            return False
        try:
            probe = fcntl.fcntl(self._log, fcntl.F_DUPFD_CLOEXEC, 0)
            try:
                fcntl.lockf(probe, fcntl.LOCK_EX | fcntl.LOCK_NB)
            finally:
                os.close(probe)  # this unlocks; LOCK_UN uses F_SETLKW, which the jail forbids
        except OSError:
            return True
        return False

    def check(self) -> list[str]:
        """Run SQLite's integrity check, and return its findings."""
        try:
            found = self._execute_own(f"PRAGMA integrity_check({FINDINGS_MAX})")
        except ChangesLost as damage:
            found = [(self._stopped.why if self._stopped else damage.reason,)]
        return [text[:FINDING_CHARACTERS_MAX] for (text,) in found if text != "ok"]

    def misses_changes(self, log: int) -> bool:
        """Return whether the WAL contains commits that SQLite ignores because of corruption.

        `log` is the WAL's file descriptor. Call this before the first write. A corrupt WAL is
        truncated, so it is reported only once.
        """
        read, _ = self._db.wal_checkpoint("main", apsw.SQLITE_CHECKPOINT_NOOP)
        if commits_behind(log, read) <= 1:  # one torn commit is normal if the process was killed
            return False
        self._db.wal_checkpoint("main", apsw.SQLITE_CHECKPOINT_TRUNCATE)
        return True

    def roll_back(self) -> None:
        if self.in_transaction:
            self._execute_own("ROLLBACK")

    def close(self) -> None:
        self._db.close()

    def _execute_own(self, sql: str, values: tuple[bytes, ...] = ()) -> list[Any]:
        was_open = self.in_transaction
        self._stopped = None
        try:
            with self._fence.alone():
                return list(self._db.execute(sql, values))
        except apsw.Error as failure:
            self.is_lost = self.is_lost or (was_open and not self.in_transaction)
            raise self._error(failure) from failure

    def _error(self, failure: apsw.Error) -> ActFailed:
        """Convert a SQLite error to the `ActFailed` exception to raise.

        A transient error gets the fault code "unavailable", provided that the transaction has
        survived. Anything else becomes `ChangesLost`.
        """
        if self.is_lost or not isinstance(failure, _TRANSIENT_ERRORS):
            return ChangesLost(str(failure))
        return _unavailable(str(failure))


def commits_behind(log: int, read: int) -> int:
    """Return the number of commits in the WAL after frame `read`.

    SQLite stops at the first frame with a bad checksum, and treats the rest as leftovers from an
    older WAL. See https://www.sqlite.org/fileformat.html, section 4.1.
    """
    size = os.lseek(log, 0, os.SEEK_END)
    header = os.pread(log, _LOG_HEADER_BYTES, 0)
    if size > _LOG_HEADER_BYTES and not _has_valid_checksum(header):
        return (size - _LOG_HEADER_BYTES) // _FRAME_BYTES
    first = _LOG_HEADER_BYTES + read * _FRAME_BYTES
    starts = range(first, size - _FRAME_BYTES + 1, _FRAME_BYTES)
    frames = (os.pread(log, 16, at) for at in starts)
    # A current frame repeats the header's salt, and a commit frame has a nonzero database size.
    return sum(1 for frame in frames if frame[8:] == header[16:24] and any(frame[4:8]))


def _has_valid_checksum(header: bytes) -> bool:
    """Return whether a WAL header's checksum is correct."""
    order = ">" if header[3] & 1 else "<"
    sum1 = sum2 = 0
    for first, second in struct.iter_unpack(f"{order}2I", header[:24]):
        sum1 = (sum1 + first + sum2) & 0xFFFFFFFF
        sum2 = (sum2 + second + sum1) & 0xFFFFFFFF
    return struct.pack(">2I", sum1, sum2) == header[24:]


def too_much(what: str) -> ActFailed:
    return ActFailed(FaultCode.BUDGET_EXCEEDED, f"the statement {what}")


def _unavailable(why: str) -> ActFailed:
    return ActFailed(FaultCode.UNAVAILABLE, f"the agent's database: {why}")
