"""HTTP connections to a node, and the ways in which a client waits for them.

A connection reads and writes only when its socket is ready, and leaves the wait to a `Waits`. So
the same code serves programs with and without an event loop.

Every command loads this module, so it loads ssl and anyio only when they are needed.
"""

import os
import select
import socket
import struct
import sys
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    contextmanager,
    nullcontext,
    suppress,
)
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final, Protocol, TypeVar

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.errors import UsageError
from akshi_mesh.http.messages import END, End, Head, MalformedHttp, MessageReader

ResultT = TypeVar("ResultT")

READ_BYTES: Final = 65_536
CONNECT_S: Final = 10.0
# A node answers 64 requests of one program at a time. Streams need some of them.
CALLS_MAX: Final = 48
_CREDENTIALS: Final = struct.Struct("3i")  # process, user, group


class NoNode(Unavailable):
    """No node answers."""

    hint = "akshi-node run"


class NodeConnection:
    """One HTTP connection to a node."""

    def __init__(self, connected: socket.socket, waits: "Waits") -> None:
        connected.setblocking(False)
        self.timeout_s = CONNECT_S  # for each wait
        self._socket = connected
        self._waits = waits
        self._receive = partial(connected.recv, READ_BYTES)
        self._reader = MessageReader(requests=False)
        self._head: Head | None = None  # of the answer that is being read
        self.is_free = False  # the last answer was read to its end, and another request may follow
        self.close = weakref.finalize(self, connected.close)

    @property
    def is_readable(self) -> bool:
        """Return True if something has arrived, such as the end of the connection."""
        return _is_ready(self._socket, to_write=False, timeout_s=0.0)

    async def ask(self, request: bytes) -> int:
        """Send a request, and return the status of its answer. Raises OSError, MalformedHttp."""
        self.is_free = False
        left = memoryview(request)
        while left:
            left = left[await self._do(partial(self._socket.send, left), to_write=True) :]
        while True:  # 100 Continue, and others, may come before the answer
            event = await self._event()
            if event is None:
                raise MalformedHttp("the connection ended without an answer")
            if isinstance(event, Head) and event.status >= HTTPStatus.OK:
                self._head = event
                return event.status

    async def read(self) -> bytes:
        """Return the next part of the answer, or nothing at its end. Raises as `ask`."""
        assert self._head is not None, "an answer has begun"
        event = await self._event()
        if isinstance(event, bytes):
            return event
        if event is END:
            self.is_free = self._head.keeps_alive and not self._reader.has_more
        elif dict(self._head.headers).keys() & {b"content-length", b"transfer-encoding"}:
            raise MalformedHttp("the connection ended in the middle of an answer")
        return b""

    async def _event(self) -> Head | bytes | End | None:
        """Return the next event, or None at the end of the connection."""
        while (event := self._reader.next()) is None:
            data = await self._do(self._receive)
            if not data:
                return None
            self._reader.feed(data)
        return event

    async def _do(self, act: Callable[[], ResultT], *, to_write: bool = False) -> ResultT:
        """Return the result of `act`, once the socket is ready for it."""
        while True:
            try:
                return act()
            except BlockingIOError:
                await self._waits.ready(self._socket, to_write=to_write, timeout_s=self.timeout_s)


class TlsConnection(NodeConnection):
    """The same with TLS, which may have to read before it can write."""

    async def _do(self, act: Callable[[], ResultT], *, to_write: bool = False) -> ResultT:
        import ssl

        while True:
            try:
                return act()
            except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as wanted:
                to_write = isinstance(wanted, ssl.SSLWantWriteError)
                await self._waits.ready(self._socket, to_write=to_write, timeout_s=self.timeout_s)


class Place(Protocol):
    """The address of a node; all its paths begin with `path`."""

    host: str
    path: str
    connection: type[NodeConnection]

    def connect(self) -> socket.socket:
        """Return a new connection. This blocks."""

    def failures(self, timeout_s: float) -> AbstractContextManager[None]: ...


class LocalNode:
    """The node of this machine, at the path of its socket."""

    host = "akshi-node"
    path = "/v1/"
    connection = NodeConnection

    def __init__(self, socket_path: Path) -> None:
        self._path = socket_path

    def connect(self) -> socket.socket:
        connected = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            connected.settimeout(CONNECT_S)
            connected.connect(str(self._path))
            if sys.platform == "linux":  # elsewhere the directory alone keeps others out
                credentials = connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
                if _CREDENTIALS.unpack(credentials)[1] != os.geteuid():
                    raise PermissionError(f"{self._path}: another user's process listens there")
        except BaseException:
            connected.close()
            raise
        return connected

    @contextmanager
    def failures(self, timeout_s: float) -> Iterator[None]:
        """Raise NoNode for a failed connection."""
        try:
            yield
        except TimeoutError as failure:
            why = f"the node does not answer within {timeout_s:g} s"
            raise NoNode(why, hint="akshi-node stop") from failure
        except (FileNotFoundError, ConnectionRefusedError) as failure:
            raise NoNode("no node is running here") from failure
        except PermissionError as failure:
            raise NoNode(str(failure).lower()) from failure
        except (OSError, MalformedHttp) as failure:
            raise NoNode("the node ended before it answered", hint="akshi-node status") from failure


class RemoteNode:
    """A node at the address of its `[clients]`."""

    def __init__(self, url: str) -> None:
        from ipaddress import ip_address
        from urllib.parse import urlsplit

        try:
            parts = urlsplit(url)
            port = parts.port
        except ValueError:
            parts = urlsplit("")
            port = None
        if parts.scheme not in {"http", "https"} or not parts.hostname:
            raise UsageError(f"expected a URL such as https://example.org:3211, not {url[:80]!r}")
        self._tls = parts.scheme == "https"
        self._address = (parts.hostname, port or (443 if self._tls else 80))
        self._name = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
        self.host = parts.netloc.rpartition("@")[2]
        self.path = f"{parts.path.rstrip('/')}/api/"
        self.connection = TlsConnection if self._tls else NodeConnection
        is_here = parts.hostname == "localhost"
        with suppress(ValueError):
            is_here = is_here or ip_address(parts.hostname).is_loopback
        if not self._tls and not is_here:
            raise UsageError(f"{self._name} would show the token to others: expected https")

    def connect(self) -> socket.socket:
        connected = socket.create_connection(self._address, CONNECT_S)
        try:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if not self._tls:
                from akshi_mesh.api.listeners import check_listener

                check_listener(connected)
                return connected
            from akshi_mesh.transport.tls import client_tls

            return client_tls().wrap_socket(connected, server_hostname=self._address[0])
        except BaseException:
            connected.close()
            raise

    @contextmanager
    def failures(self, timeout_s: float) -> Iterator[None]:
        """Raise NoNode for a failed connection."""
        try:
            yield
        except TimeoutError as failure:
            raise self._gone(f"no answer within {timeout_s:g} s") from failure
        except (OSError, MalformedHttp) as failure:
            raise self._gone(str(failure)) from failure

    def _gone(self, why: str) -> NoNode:
        return NoNode(f"no node answers at {self._name}: {why}", hint="akshi-node status, there")


class Waits(Protocol):
    """Lets a client wait, with or without an event loop. One call at a time holds `connecting`."""

    connecting: AbstractAsyncContextManager[Any]

    @property
    def is_crowded(self) -> bool:
        """Return True if calls wait for a place."""

    def place(self) -> AbstractAsyncContextManager[Any]:
        """Return the place for one call."""

    async def ready(self, connected: socket.socket, *, to_write: bool, timeout_s: float) -> None:
        """Return once `connected` can be read, or written; else raise TimeoutError."""

    async def run(self, function: Callable[[], ResultT]) -> ResultT:
        """Return the result of a function that blocks."""

    async def sleep(self, seconds: float) -> None: ...


class Blocking:
    """Waits that block the thread, so that their coroutines never suspend."""

    is_crowded = False

    def __init__(self) -> None:
        self.connecting: AbstractAsyncContextManager[Any] = nullcontext()

    def place(self) -> AbstractAsyncContextManager[Any]:
        return nullcontext()

    async def ready(self, connected: socket.socket, *, to_write: bool, timeout_s: float) -> None:
        if not _is_ready(connected, to_write=to_write, timeout_s=timeout_s):
            raise TimeoutError

    async def run(self, function: Callable[[], ResultT]) -> ResultT:
        return function()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - no event loop runs


class Suspending:
    """Waits that suspend a task of trio or asyncio."""

    def __init__(self) -> None:
        import anyio
        import anyio.to_thread

        self._anyio = anyio
        self._slots = anyio.Semaphore(CALLS_MAX, fast_acquire=True)
        self.connecting: AbstractAsyncContextManager[Any] = anyio.Lock()
        self.sleep = anyio.sleep

    @property
    def is_crowded(self) -> bool:
        return self._slots.statistics().tasks_waiting > 0

    def place(self) -> AbstractAsyncContextManager[Any]:
        return self._slots

    async def ready(self, connected: socket.socket, *, to_write: bool, timeout_s: float) -> None:
        wait = self._anyio.wait_writable if to_write else self._anyio.wait_readable
        with self._anyio.move_on_after(timeout_s):
            return await wait(connected)
        raise TimeoutError

    async def run(self, function: Callable[[], ResultT]) -> ResultT:
        return await self._anyio.to_thread.run_sync(function, abandon_on_cancel=True)


def _is_ready(connected: socket.socket, *, to_write: bool, timeout_s: float) -> bool:
    if not hasattr(select, "poll"):  # Windows, whose `select` takes any socket
        readers, writers = ([], [connected]) if to_write else ([connected], [])
        return any(select.select(readers, writers, [connected], timeout_s))
    poll = select.poll()  # `select` takes no descriptor above 1,023
    poll.register(connected, select.POLLOUT if to_write else select.POLLIN)
    return bool(poll.poll(timeout_s * 1_000))
