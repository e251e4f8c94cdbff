"""Agent databases, with one SQLite file and one jailed process per agent.

    query    reads committed changes, and changes that this task has staged
    execute  waits for the agent's write lock, then stages a change
      │
      ▼  the task succeeds                                 it fails, is cancelled, or dies
    commit   the changes, plus a hidden row with             roll_back
      │      (task, result): the task is now done
      ▼
    node.db  commits the task's outcome; `unlock`
      ▼      lets other tasks write during the fsync
    finish   deletes the hidden row

SQLite cannot commit these two files atomically (tested with kill -9), so the agent's file commits
first and is authoritative. If the hidden row exists, its result is copied to node.db, either right
away or at the next start. Nothing may reject the outcome between the two commits. The process
fsyncs a commit before it responds or lets another task read.

The node never runs SQLite on these files, because guests wrote them. It passes the descriptors to a
jailed process (`sandbox.worker.database`), which starts on the first request and exits after an
idle minute. If the process dies, staged changes are lost and their tasks get an error. If it dies
during a commit, a new process checks the hidden row to see whether the commit succeeded.

With `workers` > 1, another task may write between a task's first query and its first execute. The
execute is then refused once, so that no task overwrites changes it has not seen.

`NAME.db` and `NAME.db-wal` hold the committed data. `NAME.kept` is an empty marker created at the
first commit, which distinguishes a lost database from one that never existed. `NAME.db-counter`
reveals the loss of the WAL alone (`identity.log_counter`).

A request takes at most STATEMENT_S_MAX. A process that ignores a cancellation for GRACE_S is
killed.
"""

import os
import shutil
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from dataclasses import KW_ONLY, dataclass, field
from pathlib import Path
from typing import Final

import cbor2
import structlog
import trio

from identity import cbor
from identity.errors import Malformed
from identity.files import replace_file
from identity.log_counter import counter_path, read_counter, write_counter
from sandbox.agent_spec import AgentSpec
from sandbox.errors import (
    DATABASE_BUSY,
    ActFailed,
    ChangesLost,
    DatabaseClosed,
    FaultCode,
    ProtocolBroken,
    SandboxError,
    WorkerLost,
    ZygoteLost,
)
from sandbox.rules.sql import (
    FORMAT,
    LENGTH,
    REPLY_BYTES_MAX,
    STOP,
    SqlLimits,
    SqlOutcome,
    Statement,
    Verb,
)
from sandbox.runtimes.base import Exit, StartFailed
from sandbox.runtimes.wasm.zygote import WorkerProcess, Zygote
from sandbox.worker.control import Purpose

_HEADER_BYTES = 100  # https://www.sqlite.org/fileformat.html, section 1.3
_COUNTER_MAX = 2**31 - 1
_MAGIC = b"SQLite format 3\0"

# A statement may use 5 s of CPU time, which takes longer on a busy machine. The guest's time limit
# keeps running during the statement.
STATEMENT_S_MAX: Final = 60.0
GRACE_S: Final = 1.0
_READ_BYTES: Final = 1 << 18
log = structlog.get_logger()

WRITE_LOCK_WAIT_S = 5.0  # maximum wait for another writing task of the same agent
IDLE_S = 60  # a process without requests or tasks exits after this long
OVERHEAD_BYTES = 48 << 20  # process memory outside SQLite's heap: messages and encoded rows


def agents_with_database(directory: Path) -> list[str]:
    """Return the agents that have a database in `directory`, including any whose file was lost."""
    return sorted({path.stem for kind in ("*.db", "*.kept") for path in directory.glob(kind)})


def delete_database(directory: Path, agent: str) -> bool:
    """Delete the files of an agent's database; return True if it had any. Raises OSError."""
    ends = (".kept", ".db-counter", ".db-wal", ".db-shm", ".db")
    paths = [directory / f"{agent}{end}" for end in ends]
    found = [path for path in paths if path.exists()]
    for path in found:
        path.unlink()
    return bool(found)


def remember(path: Path) -> None:
    """Create a marker file, so that the loss of the database at `path` can be detected later."""
    if not _kept(path).exists():
        replace_file(_kept(path), b"")  # also fsyncs the directory entries of the other files


def is_lost(path: Path) -> bool:
    """Return whether the database at `path` once had content but is now missing or empty."""
    if _size(path):
        return False
    return _kept(path).exists() or _size(path.with_name(f"{path.name}-wal")) > 0


def _kept(path: Path) -> Path:
    return path.with_name(f"{path.stem}.kept")


def _remove_counter(path: Path) -> None:
    with suppress(OSError):
        counter_path(str(path)).unlink()


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def back_up_before_migration(path: Path) -> None:
    """Back up the database at `path` if it needs a migration and has no backup yet.

    Only the format number in the file header is read here. The database process checks it again.
    """
    try:
        with path.open("rb") as file:
            header = file.read(_HEADER_BYTES)
    except FileNotFoundError:
        return
    # These four bytes hold SQLite's `user_version`.
    found = int.from_bytes(header[60:64])
    kept = Path(f"{path}.format-{found}")
    if not header.startswith(_MAGIC) or found >= FORMAT or kept.exists():
        return
    log = Path(f"{path}-wal")
    if log.exists():  # copy the WAL first, so that a partial backup never looks complete
        shutil.copy2(log, f"{kept}-wal")
    shutil.copy2(path, f"{kept}.new")
    Path(f"{kept}.new").rename(kept)


class ProcessLost(SandboxError):
    """The database process exited, or was killed because it did not respond."""

    def __init__(self, how: Exit, why: str, *, is_wanted: bool = False) -> None:
        super().__init__(f"its process exited ({why or (how if is_wanted else how.explained)})")
        # Exit code 0 means that the process was idle and no task had staged changes.
        self.is_idle = how.code == 0
        self.is_wanted = is_wanted  # the node itself killed the process


class DatabaseProcess:
    """A running process for one database. It handles one request at a time."""

    def __init__(self, worker: WorkerProcess) -> None:
        self._worker = worker
        self._buffer = bytearray()

    @property
    def is_lost(self) -> bool:
        """Whether the process has exited or been killed."""
        return self._worker.is_killed or self._worker.has_ended

    async def ask(self, verb: Verb, *arguments: object) -> object:
        """Send a request and return the response.

        Raises:
            ActFailed: The request failed. Nothing changed, unless the error is `ChangesLost`.
            ProcessLost: The outcome is unknown.
        """
        try:
            await self._send(_message(verb, *arguments))
            with trio.move_on_after(STATEMENT_S_MAX):
                return read_reply(await self._receive())
            why = f"no response within {STATEMENT_S_MAX:g} s"
        except trio.Cancelled:
            await self._drop_answer()
            raise
        except WorkerLost:
            why = ""
        except ProtocolBroken as malformed:
            why = str(malformed)
        is_wanted = self._worker.is_killed
        self.kill()
        raise ProcessLost(await self._worker.wait(), why, is_wanted=is_wanted)

    def send_one_way(self, verb: Verb, *arguments: object) -> None:
        """Send a message that gets no response, without blocking. No request may be in flight."""
        message = _message(verb, *arguments)
        if self._worker.channel.send_now(message) != len(message):
            self.kill()  # the buffer is full, so the process has stopped reading

    def stop(self) -> None:
        """Interrupt the current statement; its caller gets an error."""
        self._worker.send_signal(STOP)

    def kill(self) -> None:
        self._worker.kill()
        self._worker.close()

    async def wait(self) -> None:
        await self._worker.wait()

    async def _send(self, message: bytes) -> None:
        sent = self._worker.channel.send_now(message)
        if sent == len(message):
            return
        # A partial message would crash the process, so shield the write. A healthy process is
        # reading, which keeps this short.
        with trio.CancelScope(shield=True, deadline=trio.current_time() + GRACE_S) as sending:
            await self._worker.channel.send_all(message[sent:])
        if sending.cancelled_caught:
            raise WorkerLost(why="the database process stopped reading requests")

    async def _receive(self) -> bytes:
        """Return the next message. Raises ProtocolBroken, WorkerLost."""
        buffer = self._buffer
        while True:
            if len(buffer) >= LENGTH.size:
                (length,) = LENGTH.unpack_from(buffer)
                if length > REPLY_BYTES_MAX:
                    raise ProtocolBroken(
                        "frame", why=f"the database process sent a frame of invalid length {length}"
                    )
                end = LENGTH.size + length
                if len(buffer) >= end:
                    data = bytes(buffer[LENGTH.size : end])
                    del buffer[:end]
                    return data
            buffer += await self._worker.channel.receive_some(_READ_BYTES)

    async def _drop_answer(self) -> None:
        # Consume the response to the cancelled request, or the next request would receive it.
        self.stop()
        with trio.CancelScope(shield=True, deadline=trio.current_time() + GRACE_S):
            try:
                await self._receive()
            except WorkerLost, ProtocolBroken:
                self.kill()
            return
        self.kill()


def _message(verb: Verb, *arguments: object) -> bytes:
    data = cbor2.dumps([verb, *arguments])
    return LENGTH.pack(len(data)) + data


def read_reply(data: bytes) -> object:
    """Decode a response from the database process, and return its value.

    Raises:
        ActFailed, DatabaseClosed, ChangesLost: The response reports this error.
        ProtocolBroken: The response is malformed.
    """
    try:
        # The response with the most values is the list of finished tasks, with at least 32 bytes
        # per pair.
        reply = cbor.loads(data, size_max=REPLY_BYTES_MAX, values_max=REPLY_BYTES_MAX // 8)
    except Malformed as malformed:
        raise ProtocolBroken("frame", why=str(malformed)) from malformed
    match reply:
        case [SqlOutcome.DONE, "", value]:
            return value
        case [SqlOutcome.FAILED, str(code), str(why)] if code in _CODES:
            raise ActFailed(FaultCode(code), why)
        case [SqlOutcome.CLOSED, "unavailable", str(why)]:
            raise DatabaseClosed(why)
        case [SqlOutcome.LOST, str(code), str(why)] if code in _CODES:
            raise ChangesLost(why, code=FaultCode(code))
        case _:
            raise ProtocolBroken("frame", why="the database process sent a malformed response")


_CODES: Final = frozenset(str(code) for code in FaultCode)


@dataclass(eq=False, slots=True)
class _Database:
    """The node's bookkeeping for one agent's database."""

    agent: str
    write_lock: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(1))
    turn: trio.Lock = field(default_factory=trio.Lock)  # the lock for requests to the process
    process: DatabaseProcess | None = None
    limits: SqlLimits | None = None  # the limits that the process was started with
    generation: int = 0  # the number of processes so far
    error: str = ""  # the last problem reported to the operator
    is_checked: bool = False  # whether this process has checked for lost changes
    is_kept: bool = False  # whether the file `NAME.kept` exists
    counter: int = 0  # the value in `NAME.db-counter`
    forgets: bool = False  # node.db already has the outcomes of all earlier tasks
    asking: _Session | None = None
    # Finished tasks that the process has not been notified of yet.
    unreported: list[tuple[bytes, bool]] = field(default_factory=list)

    @property
    def is_up(self) -> bool:
        return self.process is not None and not self.process.is_lost

    async def take_turn(self) -> None:
        """Acquire the lock without yielding to the loop if it is free, unlike `Lock.acquire`."""
        try:
            self.turn.acquire_nowait()
        except trio.WouldBlock:
            await self.turn.acquire()

    def end_turn(self) -> None:
        self.asking = None
        self.report_ended()
        self.turn.release()

    def report_ended(self) -> None:
        """Tell the database process which tasks have finished. No request may be in flight."""
        if self.is_up:
            assert self.process is not None
            for task_id, is_settled in self.unreported:
                self.process.send_one_way(Verb.LET_GO, task_id, is_settled)
            self.unreported.clear()
        # A new process has no task state, so it only needs to know which hidden rows to delete.
        else:
            self.unreported = [ended for ended in self.unreported if ended[1]]


@dataclass(eq=False, slots=True)
class _Session:
    """One task's session with its agent's database."""

    database: _Database
    task_id: bytes
    generation: int | None = None  # identifies the process that holds this task's state
    has_write_lock: bool = False
    has_written: bool = False
    is_over: bool = False
    is_committing: bool = False
    is_committed: bool = False
    lost: str | None = None


@dataclass(eq=False, repr=False)
class Databases:
    """Manages all agent databases. Implements `DatabasePort`, plus commit and rollback of tasks.

    Attributes:
        directory: Created when the first database is.
        spec_of: Looks up an agent, whose database size limit overrides the one in `limits`.
        refusal: Why this host cannot run jailed processes. If set, no database is opened.
        on_error: Receives the agent and the reason when a database is corrupt or missing.
        tasks: The ids of the running tasks that use a database.
    """

    directory: Path
    zygote: Zygote
    _: KW_ONLY
    limits: SqlLimits = field(default_factory=SqlLimits)
    spec_of: Callable[[str], AgentSpec | None] = lambda _: None
    durability: str = "normal"
    refusal: str | None = None
    on_error: Callable[[str, str], None] | None = None

    def __post_init__(self) -> None:
        self._databases: dict[str, _Database] = {}
        self._sessions: dict[bytes, _Session] = {}
        self.tasks = self._sessions.keys()

    # --- for host calls -------------------------------------------------------------------------

    async def query(self, agent: str, task_id: bytes, statement: Statement) -> str:
        """Run a SQL query on the agent's database, and return rows as JSON. Raises ActFailed."""
        session = self._session(agent, task_id)
        return _text(await self._ask(session, Verb.QUERY, statement.sql, statement.parameters))

    async def execute(self, agent: str, task_id: bytes, statement: Statement) -> str:
        """Run a SQL write that stays uncommitted until the task ends. Raises ActFailed."""
        session = self._session(agent, task_id)
        if not session.has_write_lock:
            await self._acquire_write_lock(session)
        arguments = (statement.sql, statement.parameters, statement.rows)
        return _text(await self._ask(session, Verb.EXECUTE, *arguments))

    # --- for the end of a task ------------------------------------------------------------------

    def has_written(self, task_id: bytes) -> bool:
        """Return whether the task has changes to commit."""
        return task_id in self._sessions and self._sessions[task_id].has_written

    async def commit(self, task_id: bytes, result: bytes) -> None:
        """Commit the task's database changes, together with a copy of its `result`.

        Calling this again after it has succeeded does nothing.

        Raises:
            ChangesLost: The changes are lost, so the task must fail.
            ActFailed: The commit failed for now, and the caller should retry.
        """
        session = self._sessions.get(task_id)
        if session is None or not session.has_written:
            return
        await self._remember(session.database)
        while not session.is_committed:
            if session.is_committing:  # the process died mid-commit; check the hidden row
                if task_id not in await self.ended(session.database.agent):
                    raise ChangesLost("the database process exited before the commit")
            else:
                session.is_committing = True
                try:
                    counter = await self._ask(session, Verb.COMMIT, result)
                except ProcessLost:  # the next iteration checks whether the commit succeeded
                    continue
                except ActFailed:
                    session.is_committing = False
                    raise
                self._save_counter(session.database, counter)
            session.is_committed = True

    def unlock(self, task_id: bytes) -> None:
        """Release the task's write lock on its agent's database.

        Call this once the task's outcome is committed to node.db.
        """
        session = self._sessions.get(task_id)
        if session is not None and session.has_write_lock and session.is_committed:
            session.has_write_lock = False
            session.database.write_lock.release_on_behalf_of(session)

    def finish(self, task_id: bytes) -> None:
        """End the task's database session, and delete the copy of its result in that database.

        Call this once the task's outcome is fsynced in node.db, which makes the copy redundant.
        """
        self._close_session(task_id, is_settled=True)

    def roll_back(self, task_id: bytes) -> None:
        """Discard a task's uncommitted database changes, and interrupt its current statement."""
        self._close_session(task_id, is_settled=False)

    def _close_session(self, task_id: bytes, *, is_settled: bool) -> None:
        session = self._sessions.pop(task_id, None)
        if session is None:
            return
        session.is_over = True
        database = session.database
        if database.asking is session and database.process is not None:
            database.process.stop()
        database.unreported.append((task_id, is_settled))
        if not database.turn.locked():
            database.report_ended()
        if session.has_write_lock:
            database.write_lock.release_on_behalf_of(session)

    def close(self) -> None:
        """Kill all database processes. Unfinished tasks run again after the next start."""
        for database in self._databases.values():
            if database.process is not None:
                database.process.kill()

    # --- for commands ---------------------------------------------------------------------------

    async def check(self, agent: str) -> list[str]:
        """Check the integrity of the agent's database, and return one message per problem.

        Raises:
            ActFailed: The database cannot be read.
        """
        answer = await self._ask_without_task(agent, Verb.CHECK)
        if not isinstance(answer, list):
            raise _unavailable("its process sent an invalid response")
        error = self._database(agent).error
        return [*([error] if error else []), *map(str, answer)]

    # --- for the start --------------------------------------------------------------------------

    def release(self, agent: str) -> None:
        """Kill the database process of a removed agent, and drop its state."""
        database = self._databases.pop(agent, None)
        if database is not None and database.process is not None:
            database.process.kill()

    def agents(self) -> list[str]:
        """Return the agents that have a database here, even if they are not configured."""
        return agents_with_database(self.directory)

    def errors(self) -> dict[str, str]:
        """Return the current problem of each agent's database."""
        return {name: found.error for name, found in self._databases.items() if found.error}

    async def ended(self, agent: str) -> dict[bytes, bytes]:
        """Return the task results that are stored in the agent's database, by task id.

        Each result is committed together with the task's changes, so that it can be recovered if
        the node crashes before recording it in node.db.

        Raises:
            ActFailed: The database cannot be read.
        """
        ended: dict[bytes, bytes] = {}
        answer = await self._ask_without_task(agent, Verb.ENDED)
        for pair in answer if isinstance(answer, list) else [None]:
            match pair:
                case [bytes(task_id), bytes(result)]:
                    ended[task_id] = result
                case _:
                    raise _unavailable("its process sent an invalid response")
        return ended

    async def forget(self, agent: str, task_ids: Iterable[bytes]) -> None:
        """Delete the crash recovery copies of these tasks' results from the agent's database.

        Call this once the node's own database has the results. Raises ActFailed.
        """
        await self._ask_without_task(agent, Verb.FORGET, list(task_ids))

    def schedule_result_deletion(self, agent: str) -> None:
        """Schedule the deletion of the task results that are stored in the agent's database.

        They are deleted when the database's process next starts. They are only copies for crash
        recovery, and the node's own database already has them.
        """
        self._database(agent).forgets = True

    # --- one request ----------------------------------------------------------------------------

    def _session(self, agent: str, task_id: bytes) -> _Session:
        session = self._sessions.get(task_id)
        if session is None:
            self._follow_limits(self._database(agent))
            session = self._sessions[task_id] = _Session(self._database(agent), task_id)
        assert session.database.agent == agent, "a task runs in one agent"
        return session

    def _limits_of(self, agent: str) -> SqlLimits:
        spec = self.spec_of(agent)
        if spec is None:
            return self.limits
        # Built-in agents store copies of files, which must be wiped when access to them is revoked.
        return self.limits._replace(file_bytes=spec.database_mb << 20, wipes=bool(spec.builtin))

    def _follow_limits(self, database: _Database) -> None:
        """Kill a database process whose resource limits are outdated, so that it gets the new ones.

        A process that is busy or has uncommitted changes keeps running.
        """
        if database.process is None or database.limits == self._limits_of(database.agent):
            return
        if not (database.turn.locked() or database.write_lock.borrowed_tokens):
            database.process.kill()

    def _database(self, agent: str) -> _Database:
        return self._databases.setdefault(agent, _Database(agent))

    async def _acquire_write_lock(self, session: _Session) -> None:
        write_lock = session.database.write_lock
        with trio.move_on_after(WRITE_LOCK_WAIT_S):
            await write_lock.acquire_on_behalf_of(session)
            if session.is_over:
                write_lock.release_on_behalf_of(session)
                raise ActFailed(FaultCode.CANCELLED, "the task has ended")
            session.has_write_lock = True
            return
        raise ActFailed(FaultCode.UNAVAILABLE, DATABASE_BUSY)

    async def _ask(self, session: _Session, verb: Verb, *arguments: object) -> object:
        """Send a task's request to its database process, and return the response.

        Raises ActFailed. A commit may also raise ProcessLost.
        """
        database = session.database
        await database.take_turn()
        had_written = session.has_written
        try:
            _check_known(session, verb)
            database.asking = session
            session.has_written = had_written or verb is Verb.EXECUTE
            try:
                return await self._request(database, verb, session.task_id, *arguments)
            finally:
                session.generation = database.generation
        except DatabaseClosed:  # the database never opened, so it has no changes from this task
            session.has_written = had_written
            session.generation = None
            raise
        except ChangesLost as lost:
            session.lost = lost.reason
            raise
        except ProcessLost as lost:
            if verb is Verb.COMMIT:
                raise
            if session.has_written:
                session.lost = str(lost)
                raise ChangesLost(session.lost) from lost
            raise _unavailable(str(lost)) from lost
        except trio.Cancelled:
            session.lost = "a statement of this task was stopped"
            raise
        finally:
            database.end_turn()

    async def _ask_without_task(self, agent: str, verb: Verb, *arguments: object) -> object:
        """Send a request that does not belong to a task. Raises ActFailed."""
        database = self._database(agent)
        await database.take_turn()
        try:
            return await self._request(database, verb, *arguments)
        except ProcessLost as lost:
            raise _unavailable(str(lost)) from lost
        finally:
            database.end_turn()

    async def _request(self, database: _Database, verb: Verb, *arguments: object) -> object:
        """Send a request to the database's process, starting the process if necessary.

        Raises ActFailed, ProcessLost.
        """
        while True:
            process = database.process
            if process is None or process.is_lost:
                if process is not None:
                    process.kill()
                    await process.wait()  # the process holds the file lock until it exits
                process = database.process = await self._start(database)
                database.generation += 1
                database.is_checked = False
            try:
                if not database.is_checked:
                    await self._check_log(database, process)
                    database.is_checked = True
                return await process.ask(verb, *arguments)
            except DatabaseClosed as closed:
                self._report_problem(database, closed.why)
                raise
            except ProcessLost as lost:
                # The request raced with the idle timeout, so it is safe to resend.
                if lost.is_idle:
                    continue
                if not lost.is_wanted:
                    log.warning("database.process_lost", agent=database.agent, why=str(lost))
                raise

    async def _check_log(self, database: _Database, process: DatabaseProcess) -> None:
        """Report a corrupt WAL. Raise DatabaseClosed for a lost one, which may yet be put back."""
        path = self._path(database.agent)
        is_corrupt = await process.ask(Verb.MISSES)
        counter = await process.ask(Verb.COUNTER)
        if is_corrupt:
            _remove_counter(path)
            why = "its write-ahead log is corrupt, and its newest changes are lost"
            self._report_problem(database, why)
        database.counter = read_counter(str(path))
        if isinstance(counter, int) and database.counter and counter < database.counter:
            process.kill()  # the next process opens the files anew
            raise _closed(
                f"its latest changes are missing; put {path.name}-wal back, or accept the loss by "
                f"deleting {counter_path(path.name)}"
            )
        if not is_corrupt:
            database.error = ""
        self._save_counter(database, counter)

    def _save_counter(self, database: _Database, counter: object) -> None:
        if isinstance(counter, int) and database.counter < counter <= _COUNTER_MAX:
            database.counter = counter
            write_counter(str(self._path(database.agent)), counter)

    def _report_problem(self, database: _Database, why: str) -> None:
        """Report a problem to the operator, once for each reason."""
        if why != database.error:
            database.error = why
            log.error("database.unreadable", agent=database.agent, why=why, hint="akshi-node fsck")
            if self.on_error is not None:
                self.on_error(database.agent, why)

    async def _remember(self, database: _Database) -> None:
        """Create the marker file `NAME.kept` before the database's first commit.

        The marker lets the node tell a lost database from a new one. Raises ActFailed.
        """
        if not database.is_kept:
            try:
                await trio.to_thread.run_sync(remember, self._path(database.agent))
            except OSError as failure:
                raise _unavailable(str(failure.strerror).lower()) from failure
            database.is_kept = True

    def _path(self, agent: str) -> Path:
        return self.directory / f"{agent}.db"

    async def _start(self, database: _Database) -> DatabaseProcess:
        """Start the process of a database. Raises DatabaseClosed."""
        if self.refusal is not None:
            raise _closed(self.refusal)
        limits = database.limits = self._limits_of(database.agent)
        path = self._path(database.agent)
        if is_lost(path):
            why = "its file is missing or empty, but tasks had written to it"
            self._report_problem(database, why)
            raise _closed(why)
        if not _size(path):  # the owner has deleted the database, to start anew
            _remove_counter(path)
        try:
            await trio.to_thread.run_sync(back_up_before_migration, path)
        except OSError as failure:
            raise _closed(f"could not back it up before migration: {failure.strerror}") from failure
        memory_bytes = limits.memory_bytes + OVERHEAD_BYTES
        with ExitStack() as opened:
            descriptors = self._open(path, opened)
            try:
                worker = await self.zygote.fork(
                    Purpose.DATABASE, descriptors, memory_bytes=memory_bytes
                )
            except (StartFailed, ZygoteLost) as failure:
                raise _closed(failure.why) from failure
        process = DatabaseProcess(worker)
        process.send_one_way(Verb.OPEN, *limits, self.durability, database.forgets, IDLE_S)
        database.forgets = False
        return process

    def _open(self, path: Path, opened: ExitStack) -> list[int]:
        """Open or create the database and its WAL until `opened` exits. Raises DatabaseClosed."""
        descriptors: list[int] = []
        try:
            self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            for name in (str(path), f"{path}-wal"):
                flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
                descriptors.append(os.open(name, flags, 0o600))
                opened.callback(os.close, descriptors[-1])
        except OSError as failure:
            raise _closed(str(failure.strerror).lower()) from failure
        return descriptors


def _check_known(session: _Session, verb: Verb) -> None:
    """Raise ActFailed if the task can no longer make the request `verb` to its database.

    That is the case if the task has ended, or if the database process has exited since the task
    last used it. After such an exit, a task with uncommitted changes gets `ChangesLost`, and a task
    that has only read must read again before it may write.
    """
    if session.is_over:
        raise ActFailed(FaultCode.CANCELLED, "the task has ended")
    if session.lost is None:
        database = session.database
        if session.generation is None or (
            session.generation == database.generation and database.is_up
        ):
            return
        if not session.has_written:
            session.generation = None
            if verb is Verb.EXECUTE:
                raise _unavailable(
                    "its process exited after this task last read from it; read again"
                )
            return
        session.lost = "the database process exited"
    raise ChangesLost(session.lost)


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise _unavailable("its process sent an invalid response")
    return value


def _unavailable(why: str) -> ActFailed:
    return ActFailed(FaultCode.UNAVAILABLE, f"the agent's database: {why}")


def _closed(why: str) -> DatabaseClosed:
    return DatabaseClosed(f"the agent's database: {why}")
