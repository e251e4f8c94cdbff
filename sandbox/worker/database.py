"""The process that holds one agent's database, and runs the SQL of its guests.

Both the statements and the file are hostile, because guests wrote them. So the process enters its
jail before it reads the first byte of the file: it cannot open files, use the network or start
processes, and has hard limits on memory, file size and CPU time. It keeps only a channel and two
descriptors.

Each task has its own connection until it ends, so tasks do not see each other's staged changes.
Requests are handled one at a time.
"""

import os
import signal
import socket
import struct
from dataclasses import KW_ONLY, dataclass
from typing import Any, Final, NoReturn

import apsw
import cbor2

from sandbox.errors import ActFailed, ChangesLost, DatabaseClosed, FaultCode
from sandbox.kernel import libc
from sandbox.rules.sql import LENGTH, STOP, SqlLimits, SqlOutcome, Statement, Verb
from sandbox.worker import confine, passed_files, sql_vectors
from sandbox.worker.channel import write_all
from sandbox.worker.child import EXIT_BUG, EXIT_NODE_GONE, ChildParameters
from sandbox.worker.confine import NodeGone
from sandbox.worker.guest_sql import GuestSql, too_much

DESCRIPTORS_MAX: Final = 256  # two per running task
FILE_FACTOR: Final = 4  # the WAL's maximum size, as a multiple of the database's
_READ_BYTES: Final = 1 << 18


def serve(parameters: ChildParameters) -> NoReturn:
    """Serve one database until the node closes the channel or the idle timeout expires."""
    code = EXIT_BUG
    try:
        libc.close_all_but({parameters.channel, *parameters.payloads, *parameters.inherited})
        sql_vectors.preload()
        confine.drop_root()
        confine.die_with(parameters.parent_pid)
        channel = socket.socket(fileno=parameters.channel)
        passed_files.use(*parameters.payloads)
        requests = _RequestReader(parameters.channel)
        verb, *given, durability, forgets, idle_s = requests.next()
        assert verb == Verb.OPEN
        timeout = struct.pack("@ll", idle_s, 0)
        channel.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, timeout)
        limits = SqlLimits(*given)
        apsw.hard_heap_limit(limits.memory_bytes)
        database, log = parameters.payloads
        sessions = Sessions(limits, durability, forgets=forgets, database=database, log=log)
        signal.signal(signal.SIGPROF, lambda *_: sessions.stop(too_much("takes too long")))
        signal.signal(STOP, lambda *_: sessions.stop(_STOPPED))
        file_bytes = max(limits.file_bytes, os.fstat(database).st_size)
        files = confine.OpenFileLimits(
            bytes_max=FILE_FACTOR * file_bytes, descriptors_max=DESCRIPTORS_MAX
        )
        confine.enter_jail(parameters.lock, memory_bytes=parameters.memory_bytes, files=files)
        confine.forbid_new_code(parameters.lock)
        _answer_all(parameters.channel, requests, sessions, limits.cpu_s)
        code = 0
    except NodeGone:
        code = EXIT_NODE_GONE
    finally:
        os._exit(code)


_STOPPED: Final = ActFailed(FaultCode.CANCELLED, "the statement was stopped")


class _RequestReader:
    """Reads length-prefixed CBOR requests from the node."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._buffer = bytearray()

    def next(self) -> list[Any]:
        """Return the next request. Raises `NodeGone`, or `BlockingIOError` on idle timeout."""
        length: int = LENGTH.unpack(self._take(LENGTH.size))[0]
        request: list[Any] = cbor2.loads(self._take(length))
        return request

    def _take(self, size: int) -> bytes:
        while len(self._buffer) < size:
            data = os.read(self._descriptor, _READ_BYTES)
            if not data:
                raise NodeGone
            self._buffer += data
        taken = bytes(self._buffer[:size])
        del self._buffer[:size]
        return taken


def _answer_all(
    descriptor: int, requests: _RequestReader, sessions: Sessions, cpu_s: float
) -> None:
    while True:
        try:
            verb, *arguments = requests.next()
        except BlockingIOError:
            if sessions.are_over:
                return
            continue
        signal.setitimer(signal.ITIMER_PROF, cpu_s)
        reply = sessions.answer(Verb(verb), arguments)
        signal.setitimer(signal.ITIMER_PROF, 0)
        if verb != Verb.LET_GO:  # which takes no response
            data = cbor2.dumps(reply)
            write_all(descriptor, LENGTH.pack(len(data)) + data)


@dataclass(slots=True)
class _TaskConnection:
    sql: GuestSql
    # The data version at the task's first read, used to detect a conflict on its first write.
    seen: int | None = None


@dataclass(eq=False, repr=False)
class Sessions:
    """Manages one SQLite connection for each task that is using an agent's database.

    Each commit also stores the task's result in the database, for crash recovery. If `forgets` is
    true, results left by earlier processes are deleted once the first task has ended.
    """

    limits: SqlLimits
    durability: str
    _: KW_ONLY
    forgets: bool
    database: int  # the database's descriptor
    log: int  # the WAL's descriptor

    def __post_init__(self) -> None:
        self._sessions: dict[bytes, _TaskConnection] = {}
        # A connection pool, because opening a connection takes longer than most tasks.
        self._idle: list[GuestSql] = []
        self._running: GuestSql | None = None
        self._settled: set[bytes] = set()  # tasks whose commit records can be deleted

    @property
    def are_over(self) -> bool:
        return not self._sessions

    def stop(self, why: ActFailed) -> None:
        """Interrupt the current statement, if there is one."""
        if self._running is not None:
            self._running.stop(why)

    def answer(self, verb: Verb, arguments: list[Any]) -> list[object]:
        """Handle a request, and return its response."""
        try:
            return [SqlOutcome.DONE, "", self._do(verb, arguments)]
        except DatabaseClosed as closed:
            return [SqlOutcome.CLOSED, str(closed.code), closed.why]
        except ChangesLost as lost:
            return [SqlOutcome.LOST, str(lost.code), lost.reason]
        except ActFailed as failure:
            is_lost = self._running is not None and self._running.is_lost
            outcome = SqlOutcome.LOST if is_lost else SqlOutcome.FAILED
            return [outcome, str(failure.code), failure.why]
        finally:
            self._running = None

    def _do(self, verb: Verb, arguments: list[Any]) -> object:
        match verb, arguments:
            case Verb.QUERY, [task_id, sql, parameters]:
                return self._query(task_id, Statement(sql, tuple(parameters)))
            case Verb.EXECUTE, [task_id, sql, parameters, rows]:
                return self._execute(task_id, Statement(sql, tuple(parameters), rows))
            case Verb.COMMIT, [task_id, result]:
                session = self._session(task_id)
                if session.sql.in_transaction:  # otherwise the earlier execute was refused
                    counter = session.sql.count_commit(self.database)
                    session.sql.commit(task_id, result)
                    self._flush()
                    return counter
            case Verb.LET_GO, [task_id, is_settled]:
                self._let_go(task_id, is_settled=is_settled)
            case Verb.ENDED, []:
                return [list(pair) for pair in self._outside().ended().items()]
            case Verb.FORGET, [task_ids]:
                for task_id in task_ids:
                    self._outside().forget(task_id)
            case Verb.CHECK, []:
                return self._outside().check()
            case Verb.MISSES, []:
                self._flush()  # an earlier process may have ended between its commit and its flush
                return self._outside().misses_changes(self.log)
            case Verb.COUNTER, []:
                return self._outside().counter
            case _:
                raise AssertionError(
                    f"unexpected database request {verb!r} with {len(arguments)} arguments"
                )
        return None

    def _flush(self) -> None:
        """Fsync the WAL. A failure ends the process, leaving recovery to what is on disk."""
        os.fsync(self.log)

    def _query(self, task_id: bytes, statement: Statement) -> str:
        session = self._session(task_id)
        if not session.sql.in_transaction and session.seen is None:
            session.seen = session.sql.version
        return session.sql.query(statement)

    def _execute(self, task_id: bytes, statement: Statement) -> str:
        session = self._session(task_id)
        sql = session.sql
        if not sql.in_transaction:
            sql.begin()
            if sql.has_ended(task_id):
                raise ChangesLost("an earlier run of this task has ended already")
            now = sql.version
            seen = session.seen
            if seen is not None and now != seen:
                sql.roll_back()
                session.seen = now
                why = "another task of this agent has written since this one read; read again"
                raise ActFailed(FaultCode.UNAVAILABLE, why)
        return sql.execute(statement)

    def _session(self, task_id: bytes) -> _TaskConnection:
        session = self._sessions.get(task_id)
        if session is None:
            session = self._sessions[task_id] = _TaskConnection(self._connection())
        self._running = session.sql
        return session

    def _connection(self) -> GuestSql:
        if self._idle:
            return self._idle.pop()
        try:
            sql = GuestSql(
                passed_files.DATABASE, limits=self.limits, durability=self.durability, log=self.log
            )
        except ActFailed as failure:
            raise DatabaseClosed(failure.why) from failure
        if self.forgets:
            self._settled |= sql.ended().keys()  # they are deleted when the first task has ended
            self.forgets = False
        return sql

    def _outside(self) -> GuestSql:
        """Return a connection that no task uses."""
        if not self._idle:
            self._idle.append(self._connection())
        self._running = self._idle[-1]
        return self._running

    def _let_go(self, task_id: bytes, *, is_settled: bool) -> None:
        session = self._sessions.pop(task_id, None)
        if session is not None:
            self._running = session.sql
            session.sql.roll_back()
            if session.sql.is_lost:
                session.sql.close()
            else:
                self._idle.append(session.sql)
        if is_settled:
            self._settled.add(task_id)
        if any(session.sql.in_transaction for session in self._sessions.values()):
            return  # that task holds the write lock, and will get here when it ends
        # After a disk error, the remaining records are retried next time.
        for settled in list(self._settled):
            self._outside().forget(settled)
            self._settled.discard(settled)
