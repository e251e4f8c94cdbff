"""Serve the PostgreSQL connections of one agent process.

    driver ── startup ──▶ admit the tasks ──▶ log in ──▶ chunks, each checked ◀──▶ server

The node cannot tell which of a process's tasks wrote a byte, and a driver's pool keeps connections
between tasks. So a connection belongs to the process, and three rules protect it:

1. A chunk passes only while the process has a task, and all its tasks have been admitted. Between
   tasks it waits, in either direction. Only a close passes then.
2. A connection is closed as soon as the process's label bars the database. The label grows before
   the agent gets the data, and `ProcessLabel` reports that without yielding to the event loop.
3. A connection is closed when its login changes, when one of the tasks is killed, whose code may
   still be running, and when all of them are cancelled.

Closing a socket does not stop the statement that the server is running, so a cancel request
follows. A process whose connections the node has closed is retired. Otherwise the next task would
inherit a pool of dead connections, or a label that bars it from the database.
"""

import socket
import ssl
from collections.abc import Callable, Collection, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NoReturn

import trio

from sandbox.errors import Fault, FaultCode, PortRefused, first_of
from sandbox.pacing import alarm
from sandbox.pacing.race import result_unless
from sandbox.pacing.rate import BulkShare
from sandbox.pacing.socket_stream import FastSocketStream
from sandbox.postgres.connection import DatabaseSession, log_in, read_opening
from sandbox.postgres.errors import (
    NOT_PERMITTED,
    REJECTED,
    SHUT_DOWN,
    TOO_MANY_CONNECTIONS,
    DatabaseFailure,
    RoleTooPowerful,
    StartupRefused,
)
from sandbox.postgres.messages import error_response
from sandbox.postgres.startup import CancelKey, DriverStartup
from sandbox.postgres.tls import DatabaseTlsStream
from sandbox.rules.labels import CLEAN
from sandbox.runtimes.base import DATABASE_MARK, ProcessLabel
from sandbox.runtimes.native.loopback.certificates import Authority
from sandbox.runtimes.native.loopback.postgres.pipe import SERVER_CLOSED, DatabasePipe
from sandbox.runtimes.native.loopback.postgres.urls import name_at
from sandbox.runtimes.native.loopback.tasks import ProgramTask, TaskTable
from sandbox.runtimes.postgres_port import (
    AgentPostgresPort,
    ConnectionFailures,
    DatabaseLogin,
    DatabaseTraffic,
    TaskPostgresPort,
)

CANCEL_S: Final = 2.0  # how long an unreachable server may delay the end of a process
_NO_TASK: Final = (
    "only a task can use a database, and an import has none; connect inside the task, or create a "
    "pool that connects on first use"
)
_NO_NODE: Final = "a trial run has no database; add the agent to a node, and send it a task"
_TASK_ENDED: Final = Fault(FaultCode.CANCELLED, "the task was cancelled or killed")
_LOGIN_CHANGED: Final = Fault(
    FaultCode.UNAVAILABLE, "the database's password or address has changed; connect again"
)
_LEFT_OPEN: Final = Fault(FaultCode.INVALID, "a step ended while this connection was in use")
_LOST_MAX: Final = 64  # no pool holds more connections
_SQLSTATES: Final = {
    FaultCode.NOT_ALLOWED: NOT_PERMITTED,
    FaultCode.RATE_LIMITED: TOO_MANY_CONNECTIONS,
    FaultCode.CANCELLED: SHUT_DOWN,
}


@dataclass(eq=False, slots=True)
class _DriverConnection:
    host: str
    tcp: FastSocketStream
    tls: DatabaseTlsStream | None = None
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    ending: Fault | None = None  # why the node has cancelled `scope`
    session: DatabaseSession | None = None
    pipe: DatabasePipe | None = None
    last_message: bytes = b""

    @property
    def name(self) -> str:
        return name_at(self.host)

    @property
    def driver(self) -> trio.abc.Stream:
        return self.tls or self.tcp

    async def accept_tls(self, authority: Authority) -> trio.abc.Stream:
        self.tls = DatabaseTlsStream(self.tcp, authority.context(self.host))
        try:
            await self.tls.handshake()
        except ssl.SSLError as failure:
            raise trio.BrokenResourceError from failure
        return self.tls

    def refuse(self, text: str, sqlstate: str) -> None:
        """Tell the driver why its connection ends, if it can take a message now."""
        if self.pipe is None or self.pipe.is_between_messages:
            self.last_message += error_response(text, sqlstate)

    def close(self) -> None:
        last = self.tls.last_bytes(self.last_message) if self.tls else self.last_message
        self.tcp.send_now(last)
        self.tcp.close()


@dataclass(eq=False, repr=False)
class PostgresRelay:
    """Connects the process of `agent` to the databases `names`.

    Call `recheck` whenever its tasks or its label change. `retire` keeps new tasks away from it.
    `authority` issues the certificate for a driver that asks for TLS.
    """

    agent: str
    names: Collection[str]
    table: TaskTable
    label: ProcessLabel
    retire: Callable[[], None]
    authority: Authority

    def __post_init__(self) -> None:
        self._port: AgentPostgresPort | None = None  # known from the first task
        self._connections: set[_DriverConnection] = set()
        self._share = BulkShare()
        self._failures = ConnectionFailures()

    def recheck(self) -> None:
        """Close the connections that the process's tasks or label no longer allow."""
        for task in self.table.tasks.values():
            if task.assignment.postgres is not None:
                self._port = task.assignment.postgres.agent
                task.assignment.postgres.failures = self._failures
        if self._port is None:
            return
        for name in self.names:
            why = self._port.why_barred(name, self.label.label)
            if why and not self._port.why_barred(name, CLEAN):
                self.retire()
            if not (why or self._has_lost_task()):
                continue
            fault = Fault(FaultCode.NOT_ALLOWED, why) if why else _TASK_ENDED
            for connection in self._connections:
                # Before its login, a connection is refused by the admission, which is audited.
                if connection.name == name and connection.session is not None:
                    self._end(connection, fault)

    def _has_lost_task(self) -> bool:
        tasks = self.table.tasks.values()
        if any(task.is_killed for task in tasks):
            return True
        return bool(tasks) and all(task.cancelled.is_set() for task in tasks)

    def _end(self, connection: _DriverConnection, fault: Fault) -> None:
        connection.ending = connection.ending or fault
        connection.scope.cancel()
        self.retire()

    async def serve(self, connected: trio.socket.SocketType, host: str) -> None:
        """Serve a socket that the agent has connected to `host`, and close it."""
        plain = socket.socket(fileno=connected.detach())
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        connection = _DriverConnection(host, FastSocketStream(plain))
        self._connections.add(connection)
        try:
            with closing(connection), self._share.charged():
                await self._share.settle()
                await self._serve_or_refuse(connection)
        finally:
            self._connections.remove(connection)
            await _close_session(connection)

    async def _serve_or_refuse(self, connection: _DriverConnection) -> None:
        try:
            with connection.scope:
                accept_tls = partial(connection.accept_tls, self.authority)
                opening = await read_opening(connection.tcp, accept_tls)
                if isinstance(opening, CancelKey):
                    await self._cancel(opening)
                else:
                    await self._connect(connection, opening)
        except* trio.BrokenResourceError:
            pass  # the driver has gone
        except* DatabaseFailure as failures:
            failure = first_of(failures)
            assert isinstance(failure, DatabaseFailure)
            connection.refuse(str(failure), failure.sqlstate)
            if isinstance(failure, StartupRefused | RoleTooPowerful):
                self._failures.refusals += 1
            else:
                self._failures.failed_logins += 1
        except* PortRefused as refusals:
            refused = first_of(refusals)
            assert isinstance(refused, PortRefused)
            connection.ending = connection.ending or refused.fault
            if connection.pipe is not None:
                self.retire()
        if (fault := connection.ending) is not None:
            connection.refuse(fault.why, _SQLSTATES.get(fault.code, REJECTED))
        if connection.pipe and (fault or connection.pipe.has_server_closed):
            self._note_fault(fault.why if fault else SERVER_CLOSED)
        if fault and fault.code not in (FaultCode.UNAVAILABLE, FaultCode.RATE_LIMITED):
            self._failures.refusals += 1
        elif fault or (connection.pipe and connection.pipe.has_server_closed):
            self._failures.lost = min(self._failures.lost + 1, _LOST_MAX)

    async def _cancel(self, key: CancelKey) -> None:
        """Pass on a cancel request, if it is for one of this process's connections."""
        sessions = (connection.session for connection in self._connections)
        session = next((found for found in sessions if found and found.key == key), None)
        if session is not None and self._port is not None:
            await self._port.wait_to_dial()
            await session.cancel()

    async def _connect(self, connection: _DriverConnection, startup: DriverStartup) -> None:
        name = connection.name
        if self._port is None and not self.table.tasks:
            raise PortRefused(FaultCode.NOT_ALLOWED, _NO_TASK)
        if name not in self.names:
            raise PortRefused(FaultCode.NOT_ALLOWED, self._why_unknown())
        if (port := self._port) is None:
            raise PortRefused(FaultCode.NOT_ALLOWED, _NO_NODE)
        with port.counted():
            # A pool may connect between two tasks. A driver sends nothing now, unless it gives up.
            has_gone = connection.driver.receive_some
            if not await result_unless(partial(self._admit, name, True), has_gone):  # type: ignore[arg-type]
                return
            await port.wait_to_dial()
            for task in self.table.tasks.values():  # the address may be newer than its admission
                if name in _port_of(task).admitted:
                    _port_of(task).check_login(name)
            login = port.login(name, is_sent=True)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._watch, connection, port, login)
                session = connection.session = await self._log_in(port, name, login, startup)
                await self._admit(name, False)
                await connection.driver.send_all(session.greeting)
                admit = partial(self._admit_chunk, name)
                abort = partial(self._end, connection, _LEFT_OPEN)
                connection.pipe = DatabasePipe(connection.driver, session.stream, admit, abort)
                await connection.pipe.run()
                nursery.cancel_scope.cancel()

    def _why_unknown(self) -> str:
        return (
            "the agent has no database at this address; use the URL that the node sets after "
            f"`akshi-node agents allow {self.agent} postgres:NAME --url URL --url-env VARIABLE`"
        )

    async def _log_in(
        self, port: AgentPostgresPort, name: str, login: DatabaseLogin, startup: DriverStartup
    ) -> DatabaseSession:
        await self._admit(name, True)  # the startup's settings are the agent's bytes too
        try:
            session = await log_in(login.address, login.password, startup)
        except StartupRefused:
            raise
        except DatabaseFailure as failure:
            port.note_login(name, failure)
            self._note_fault(str(failure))
            raise
        port.note_login(name, None)
        return session

    async def _watch(
        self, connection: _DriverConnection, port: AgentPostgresPort, login: DatabaseLogin
    ) -> NoReturn:
        """Close `connection` when a change to the secrets or the configuration forbids it."""
        while True:
            try:
                if port.login(connection.name, is_sent=False) != login:
                    self._end(connection, _LOGIN_CHANGED)
            except PortRefused as refused:
                self._end(connection, refused.fault)
            self.recheck()
            await alarm.wait()

    async def _admit_chunk(self, name: str, is_sending: bool) -> list[DatabaseTraffic]:
        """Like `_admit`, but SQL also waits for each task's retry mark. A login needs none."""
        while True:
            admitted = await self._admit(name, is_sending)
            if not is_sending:
                return admitted
            tasks = self.table.tasks.values()
            unmarked = next((task for task in tasks if _port_of(task).needs_mark(name)), None)
            if unmarked is None:
                for task in tasks:
                    _port_of(task).note_statement(name)
                return admitted
            with self._unless_finished(unmarked):
                mark = partial(unmarked.calls.mark, DATABASE_MARK)
                await _port_of(unmarked).store_mark(name, mark)

    async def _admit(self, name: str, is_sending: bool) -> list[DatabaseTraffic]:
        """Wait until the process has tasks, and all are admitted to `name`. Raises PortRefused.

        Once they are, this returns without a checkpoint, so its checks still hold for the caller.
        """
        while True:
            if self._has_lost_task():
                raise PortRefused(_TASK_ENDED.code, _TASK_ENDED.why)
            ports = {task: _port_of(task) for task in self.table.tasks.values()}
            waiting = next((task for task in ports if name not in ports[task].admitted), None)
            if waiting is not None:
                with self._unless_finished(waiting):
                    await ports[waiting].admit(name)
            elif ports:
                break
            else:
                await self.table.changed.watch().wait()
        if is_sending:
            for port in ports.values():
                port.check()
        assert self._port is not None, "the process has a task"
        if why := self._port.why_barred(name, self.label.label):
            raise PortRefused(FaultCode.NOT_ALLOWED, why)
        return [port.admitted[name] for port in ports.values()]

    @contextmanager
    def _unless_finished(self, task: ProgramTask) -> Iterator[None]:
        try:
            yield
        except PortRefused:
            if task.id in self.table.tasks:  # otherwise it has finished, and needs no admission
                raise

    def _note_fault(self, why: str) -> None:
        for task in self.table.tasks.values():
            _port_of(task).note_fault(Fault(FaultCode.UNAVAILABLE, why))


def _port_of(task: ProgramTask) -> TaskPostgresPort:
    assert task.assignment.postgres is not None, "a node gives it to each task of such a process"
    return task.assignment.postgres


async def _close_session(connection: _DriverConnection) -> None:
    if (session := connection.session) is None:
        return
    session.close()
    if connection.pipe is not None and not connection.pipe.has_quit:
        with trio.move_on_after(CANCEL_S, shield=True):
            await session.cancel()
