"""Client-side HTTP connections to a node, for both blocking and async callers.

A connection uses a non-blocking socket and delegates all waiting to a `Waits` strategy, so the same
code works with and without an event loop.

Every command imports this module, so ssl and anyio are imported lazily.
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
from typing import Any, Final, Protocol

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.api.raw import CHUNK_BYTES, RawBody
from akshi_mesh.errors import UsageError
from akshi_mesh.http.messages import END, End, Head, MalformedHttp, MessageReader
from sandbox.formats.hints import RunOn

READ_BYTES: Final = 65_536
CONNECT_S: Final = 10.0
CONTINUE_S: Final = 1.0  # the wait for `100 Continue`, which some proxies never send
# A node serves 64 concurrent requests per client. The remainder is left for streams.
CALLS_MAX: Final = 48
_CREDENTIALS: Final = struct.Struct("3i")  # pid, uid, gid


class NoNode(Unavailable):
    """The node is not running or did not respond."""

    hint = "akshi-node run --detach"


class NodeConnection:
    """One HTTP connection to a node."""

    def __init__(self, connected: socket.socket, waits: Waits) -> None:
        connected.setblocking(False)
        self.timeout_s = CONNECT_S  # applies to each blocking call
        self._socket = connected
        self._pid = os.getpid()
        self._waits = waits
        self._receive = partial(connected.recv, READ_BYTES)
        self._reader = MessageReader(requests=False)
        self._head: Head | None = None  # headers of the response being read
        self._is_half_sent = False  # whether the node still expects a part of the request
        self.is_free = False  # whether the connection can be reused for another request
        self.close = weakref.finalize(self, connected.close)

    @property
    def is_inherited(self) -> bool:
        """Whether a parent process opened the connection before it forked.

        The child must neither read nor write. It may close its copy, which the node does not see.
        """
        return self._pid != os.getpid()

    def _require_own(self) -> None:
        if self.is_inherited:
            why = "could not continue a call that the parent process began before it forked"
            raise NoNode(why, hint="make the call after the fork")

    @property
    def is_readable(self) -> bool:
        """Whether the socket has unread data or was closed by the node."""
        return _is_ready(self._socket, to_write=False, timeout_s=0.0)

    async def ask(self, request: bytes, body: RawBody | None = None) -> int:
        """Send a request and return the response status. Raises OSError or MalformedHttp."""
        self.is_free = False
        self._head = None
        await self._send(request)
        if body is not None:
            with suppress(ConnectionError):  # the response may say why the node stopped reading
                await self._send_body(body)
        return await self._status()

    async def _status(self) -> int:
        while self._head is None:
            await self._read_head()
        return self._head.status

    async def _send(self, data: bytes) -> None:
        left = memoryview(data)
        while left:
            left = left[await self._do(partial(self._socket.send, left), to_write=True) :]

    async def _send_body(self, body: RawBody) -> None:
        """Send `body` once the node asks for it, and stop if the node refuses it."""
        self._is_half_sent = True
        if await self._is_answered(within_s=CONTINUE_S):
            return
        is_chunked = body.size_bytes is None
        async for chunk in body.chunks:
            if self.is_readable and await self._is_answered(within_s=0.0):
                return
            await self._send(b"%x\r\n%b\r\n" % (len(chunk), chunk) if is_chunked else chunk)
        if is_chunked:
            await self._send(b"0\r\n\r\n")
        self._is_half_sent = False

    async def _is_answered(self, *, within_s: float) -> bool:
        timeout_s = self.timeout_s
        self.timeout_s = within_s
        try:
            with suppress(TimeoutError):
                await self._read_head()
        finally:
            self.timeout_s = timeout_s
        return self._head is not None

    async def _read_head(self) -> None:
        """Read the next response's headers, and keep them unless it is an interim response."""
        while not isinstance(event := await self._event(), Head):
            if event is None:
                raise MalformedHttp("the connection closed before a response arrived")
        if event.status >= HTTPStatus.OK:
            self._head = event

    async def read(self) -> bytes:
        """Return the next chunk of the response body, or b"" at its end.

        Raises OSError or MalformedHttp.
        """
        assert self._head is not None, "no response is being read"
        event = await self._event()
        if isinstance(event, bytes):
            return event
        if event is END:
            is_clean = not (self._reader.has_more or self._is_half_sent)
            self.is_free = self._head.keeps_alive and is_clean
        elif dict(self._head.headers).keys() & {b"content-length", b"transfer-encoding"}:
            raise MalformedHttp("the connection closed in the middle of a response")
        return b""

    async def _event(self) -> Head | bytes | End | None:
        """Return the next HTTP parser event, or None if the connection was closed."""
        while (event := self._reader.next()) is None:
            data = await self._do(self._receive)
            if not data:
                return None
            self._reader.feed(data)
        return event

    async def _do[ResultT](self, act: Callable[[], ResultT], *, to_write: bool = False) -> ResultT:
        """Call the non-blocking socket operation `act`. If it would block, wait and retry."""
        while True:
            self._require_own()
            try:
                return act()
            except BlockingIOError:
                await self._waits.ready(self._socket, to_write=to_write, timeout_s=self.timeout_s)


class TlsConnection(NodeConnection):
    """An HTTPS connection to a node. TLS may need to read before it can write."""

    async def _do[ResultT](self, act: Callable[[], ResultT], *, to_write: bool = False) -> ResultT:
        import ssl

        while True:
            self._require_own()
            try:
                return act()
            except ssl.SSLEOFError as closed:
                raise ConnectionResetError(str(closed)) from closed
            except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as wanted:
                to_write = isinstance(wanted, ssl.SSLWantWriteError)
                await self._waits.ready(self._socket, to_write=to_write, timeout_s=self.timeout_s)


class Place(Protocol):
    """A node endpoint that a client can connect to. `path` is the prefix of its API routes."""

    host: str
    path: str
    connection: type[NodeConnection]

    def connect(self) -> socket.socket:
        """Return a new connection. This blocks."""

    def failures(self, timeout_s: float) -> AbstractContextManager[None]:
        """Convert connection errors raised in the block to NoNode."""


class LocalNode:
    """A node on this machine, reached through its Unix socket."""

    host = "akshi-node"
    path = "/v1/"
    connection = NodeConnection

    def __init__(self, socket_path: Path) -> None:
        self._path = socket_path

    def connect(self) -> socket.socket:
        connected = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            connected.settimeout(CONNECT_S)
            connected.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, CHUNK_BYTES)  # for uploads
            connected.connect(str(self._path))
            if sys.platform == "linux":  # Other systems rely on the directory's permissions alone.
                credentials = connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
                if _CREDENTIALS.unpack(credentials)[1] != os.geteuid():
                    raise PermissionError(
                        f"{self._path}: the socket belongs to another user's process"
                    )
        except BaseException:
            connected.close()
            raise
        return connected

    @contextmanager
    def failures(self, timeout_s: float) -> Iterator[None]:
        try:
            yield
        except TimeoutError as failure:
            why = f"the node did not respond within {timeout_s:g} s"
            raise NoNode(why, hint="akshi-node stop") from failure
        except (FileNotFoundError, ConnectionRefusedError) as failure:
            raise NoNode("no node is running here") from failure
        except PermissionError as failure:
            raise NoNode(str(failure).lower()) from failure
        except (OSError, MalformedHttp) as failure:
            raise NoNode(
                "the node closed the connection before responding", hint="akshi-node status"
            ) from failure


class RemoteNode:
    """A node reached over TCP. `url` is the address set under `[clients]` in its runtime.toml."""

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
            raise UsageError(f"{self._name} would send the token unencrypted: expected https")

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
        try:
            yield
        except TimeoutError as failure:
            raise self._gone(f"no response within {timeout_s:g} s") from failure
        except (OSError, MalformedHttp) as failure:
            raise self._gone(str(failure)) from failure

    def _gone(self, why: str) -> NoNode:
        return NoNode(
            f"could not reach a node at {self._name}: {why}",
            hint=f"{RunOn.THAT_MACHINE} akshi-node status",
        )


class Waits(Protocol):
    """How an API client waits for I/O: by blocking its thread, or by suspending its task.

    `connecting` is a lock that allows one connection attempt at a time.
    """

    connecting: AbstractAsyncContextManager[Any]

    @property
    def is_crowded(self) -> bool:
        """Return whether an API call is waiting because the client is at its concurrency limit."""

    def place(self) -> AbstractAsyncContextManager[Any]:
        """Return a context manager that limits concurrent API calls. Enter it once per call."""

    async def ready(self, connected: socket.socket, *, to_write: bool, timeout_s: float) -> None:
        """Wait until the socket is readable, or writable if `to_write`. Raises TimeoutError."""

    async def run[ResultT](self, function: Callable[[], ResultT]) -> ResultT:
        """Run a blocking function and return its result."""

    async def sleep(self, seconds: float) -> None: ...

    async def pause(self) -> None:
        """Let other tasks run."""


class Blocking:
    """Waits for an API client's I/O by blocking the thread, so that no event loop is needed."""

    is_crowded = False

    def __init__(self) -> None:
        self.connecting: AbstractAsyncContextManager[Any] = nullcontext()

    def place(self) -> AbstractAsyncContextManager[Any]:
        return nullcontext()

    async def ready(self, connected: socket.socket, *, to_write: bool, timeout_s: float) -> None:
        if not _is_ready(connected, to_write=to_write, timeout_s=timeout_s):
            raise TimeoutError

    async def run[ResultT](self, function: Callable[[], ResultT]) -> ResultT:
        return function()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - no event loop runs

    async def pause(self) -> None:
        pass


class Suspending:
    """Waits for an API client's I/O by suspending the current trio or asyncio task."""

    def __init__(self) -> None:
        import anyio
        import anyio.lowlevel
        import anyio.to_thread

        self._anyio = anyio
        self._slots = anyio.Semaphore(CALLS_MAX, fast_acquire=True)
        self.connecting: AbstractAsyncContextManager[Any] = anyio.Lock()
        self.sleep = anyio.sleep
        self.pause = anyio.lowlevel.checkpoint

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

    async def run[ResultT](self, function: Callable[[], ResultT]) -> ResultT:
        return await self._anyio.to_thread.run_sync(function, abandon_on_cancel=True)


def _is_ready(connected: socket.socket, *, to_write: bool, timeout_s: float) -> bool:
    if not hasattr(select, "poll"):  # Windows has no poll(), but its select() accepts any socket.
        readers, writers = ([], [connected]) if to_write else ([connected], [])
        return any(select.select(readers, writers, [connected], timeout_s))
    poll = select.poll()  # select() cannot handle descriptors above 1023.
    poll.register(connected, select.POLLOUT if to_write else select.POLLIN)
    return bool(poll.poll(timeout_s * 1_000))
