"""A minimal ASGI server with TLS and keep-alive.

On a busy event loop, a request's latency grows with the number of scheduler steps that it needs. A
general-purpose server needs 18 steps per request. This server needs two, or three if the request
arrives in two parts.
"""

import os
import socket
import ssl
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Mapping
from contextlib import aclosing, asynccontextmanager, contextmanager, nullcontext, suppress
from functools import partial
from http import HTTPStatus
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final, NoReturn
from urllib.parse import unquote
from weakref import WeakValueDictionary

import structlog
import trio
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from akshi_mesh.http.messages import (
    END,
    HEAD_BYTES_MAX,
    End,
    Head,
    Headers,
    MalformedHttp,
    MessageReader,
    write_head,
)
from sandbox.pacing import keep_alive
from sandbox.pacing.keep_alive import StreamWork, Write, send_stream
from sandbox.pacing.rate import LoopShare, settle
from sandbox.pacing.spans import continuing

UMASK: Final = 0o177  # the socket has mode 0600 from the start
READ_BYTES: Final = 65_536
BACKLOG: Final = 100
FULL_PAUSE_S: Final = 0.1  # delay before accepting again after running out of descriptors
HEAD_S: Final = 10.0  # timeout for receiving the request line and headers
IDLE_S: Final = 75.0  # keep-alive timeout; longer than that of common clients
CONNECTIONS_MAX: Final = 512  # each needs a file descriptor, and so do the links to peers
REST_S: Final = 2.0  # timeout for sending a rejection, and for draining the request
TAKEN_S: Final = 3.0  # timeout for sending a short response to an unauthenticated client
WHOLE_BODY: Final = "akshi.body"  # ASGI scope key: the body, if it arrived with the headers
_WAITING: Final = "akshi.waiting"  # ASGI scope key: the connection's `_ConnectionSlots.waiting`
_PROCESSING: Final = "akshi.processing"  # ASGI scope key: `_Connection.say_processing`
_BY_PROXIES: Final = ("forwarded", "via", "x-forwarded-for", "x-forwarded-proto", "x-real-ip")
_STATUS_LINES: Final = {
    status: f"HTTP/1.1 {status.value} {status.phrase}".encode() for status in HTTPStatus
}
_WITHOUT_BODY: Final = frozenset({HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED})
log = structlog.get_logger()


async def serve(
    app: ASGIApp, path: Path, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> NoReturn:
    """Serve `app` on a Unix socket until cancelled, replacing any file at `path`."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener:
        _bind(listener, path)
        task_status.started()
        await answer_requests(app, listener, connections_max=CONNECTIONS_MAX)


async def answer_requests(
    app: ASGIApp,
    listener: socket.socket,
    *,
    tls: Callable[[], ssl.SSLContext] | None = None,
    connections_max: int,
    share: LoopShare | None = None,
) -> NoReturn:
    """Serve `app` on the non-blocking socket `listener` until cancelled.

    If `tls` is given, clients must use TLS, and it returns the context for each new connection. At
    `connections_max`, a new client evicts the connection that has been idle the longest, or waits
    if none is idle. `share` limits the event loop time of all clients together.
    """
    slots = _ConnectionSlots(connections_max)
    connection: Callable[[socket.socket], _Connection] = _Connection
    if tls is not None:
        connection = partial(_TlsConnection, tls=tls, handshakes=_Handshakes())
    async with trio.open_nursery() as nursery:
        while True:
            await trio.lowlevel.wait_readable(listener)
            await slots.acquire()
            try:
                connected, _ = listener.accept()
            except BlockingIOError:  # the client already disconnected
                slots.release()
                continue
            except OSError as full:
                slots.release()
                log.error("api.error", message=f"could not accept a connection: {full}")
                await trio.sleep(FULL_PAUSE_S)
                continue
            with share.charged() if share else nullcontext():
                nursery.start_soon(_answer, app, connected, slots, connection)


async def answer_stranger(response: Response, request: Request, send: Send) -> None:
    """Send a short response to an unauthenticated client, giving up if it does not read."""
    waiting = request.scope.get(_WAITING, trio.move_on_after)  # other ASGI servers do not set it
    with waiting(TAKEN_S):
        await response(request.scope, request.receive, send)


class _ConnectionSlots:
    """Limits concurrent connections in a way that stops idle clients from locking others out.

    At the limit, an idle connection is closed to make room. A connection is idle while the server
    waits for more input from it, or while an unauthenticated client fails to read its response. A
    request that has arrived but has not been handled is therefore never dropped. If no connection
    is idle, the next one to finish a response is closed, so that a client cannot keep its slot by
    pipelining requests.
    """

    def __init__(self, most: int) -> None:
        self._free = trio.Semaphore(most)
        self._silent: dict[trio.CancelScope, None] = {}  # longest idle first
        self._is_wanted = False  # a client is waiting for a slot, and no connection was idle

    async def acquire(self) -> None:
        try:
            self._free.acquire_nowait()
        except trio.WouldBlock:  # `acquire` alone would always yield to the loop
            self._make_room()
            await self._free.acquire()
            self._is_wanted = False

    def _make_room(self) -> None:
        """Free a connection slot by closing the connection that has been idle the longest.

        If all are busy, the next connection to go idle or finish a response is closed instead.
        """
        if self._silent:
            next(iter(self._silent)).cancel()
        else:
            self._is_wanted = True

    def release(self) -> None:
        self._free.release()

    @contextmanager
    def waiting(self, connection: _Connection, seconds: float) -> Iterator[None]:
        """Cancel the block after `seconds`, or when the connection is evicted for being idle."""
        with trio.move_on_after(seconds) as scope:
            connection.falls_silent = partial(self._fall_silent, scope)
            try:
                yield
            finally:
                connection.falls_silent = _ignore_silence
                self._silent.pop(scope, None)
        # Data arrived just before the eviction.
        has_escaped = scope.cancel_called and not scope.cancelled_caught
        if has_escaped and self._free.statistics().tasks_waiting:
            self._make_room()

    def _fall_silent(self, scope: trio.CancelScope) -> None:
        self._silent.setdefault(scope)
        if self.take_eviction():
            scope.cancel()

    def take_eviction(self) -> bool:
        """Return whether the caller must close its connection to free a slot for a new client.

        This clears the pending request, so only one connection is closed per waiting client.
        """
        is_wanted = self._is_wanted
        self._is_wanted = False
        return is_wanted


def _ignore_silence() -> None:
    """Do nothing. This replaces the idle-client callback while a request is being handled."""


def _bind(listener: socket.socket, path: Path) -> None:
    path.unlink(missing_ok=True)
    before = os.umask(UMASK)
    try:
        listener.bind(str(path))
    finally:
        os.umask(before)
    listener.listen(BACKLOG)
    listener.setblocking(False)


async def _answer(
    app: ASGIApp,
    connected: socket.socket,
    slots: _ConnectionSlots,
    connection: Callable[[socket.socket], _Connection],
) -> None:
    try:
        with connected:
            connected.setblocking(False)
            # Otherwise the second segment of a response waits 40 ms for the client's delayed ACK.
            with suppress(OSError):  # fails on Unix sockets
                connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
            await _serve_connection(app, connected, connection(connected), slots)
    except Exception:  # A bug closes only this connection (ADR 0032).
        log.exception("api.bug", message="outside of a request")
    finally:
        slots.release()


async def _serve_connection(
    app: ASGIApp, connected: socket.socket, connection: _Connection, slots: _ConnectionSlots
) -> None:
    wait_s = HEAD_S
    try:
        while True:
            scope = None
            with slots.waiting(connection, wait_s):
                scope = await connection.request()
            if scope is None:
                return
            scope[_WAITING] = partial(slots.waiting, connection)
            scope[_PROCESSING] = connection.say_processing
            await _run(app, connection, scope)
            if connection.is_in_body:
                with slots.waiting(connection, REST_S):
                    await connection.take_rest()
            if not connection.is_reusable or slots.take_eviction():
                return
            wait_s = IDLE_S
    except MalformedHttp as malformed:
        if not connection.is_over:
            log.warning("api.warning", message=str(malformed))
            await connection.refuse(malformed.status)
    finally:
        trio.lowlevel.notify_closing(connected)


async def _run(app: ASGIApp, connection: _Connection, scope: Scope) -> None:
    """Run `app` for one request. An exception ends only this request and goes to the log."""
    traceparent = dict(scope["headers"]).get(b"traceparent", b"")
    try:
        with continuing(traceparent.decode("latin-1")):
            await app(scope, connection.receive, connection.send)
    except ClientDisconnect:
        return  # the client left before its request was complete
    except Exception:  # a bug in one request must not stop the node
        log.exception("api.bug", message=f"{scope['method']} {scope['path']}")
        await connection.refuse(HTTPStatus.INTERNAL_SERVER_ERROR)


def _scope(request: Head, body: bytes | None) -> Scope:
    path, _, query = request.target.partition(b"?")
    return {
        "type": "http",
        "asgi": {"version": "3.0"},
        "http_version": request.version,
        "method": request.method.decode(),
        "scheme": "http",
        "path": unquote(path.decode("ascii")),
        "raw_path": path,
        "query_string": query,
        "root_path": "",
        "headers": request.headers,
        "client": None,
        "server": None,
        WHOLE_BODY: body,
    }


class _ResponseWriter:
    """Serializes one HTTP response. `request` is None if the request could not be parsed."""

    def __init__(self, request: Head | None) -> None:
        self.has_begun = False
        self.is_complete = False
        self.keeps_alive = request is not None and request.keeps_alive and request.version == "1.1"
        self._has_body = request is None or request.method != b"HEAD"
        self._is_chunked = False
        self._left: int | None = None  # body bytes remaining, if Content-Length was sent

    @property
    def is_stream(self) -> bool:
        """Return True if the length of the body is not known."""
        return self._left is None

    def head(self, status: int, headers: Headers) -> bytes:
        """Serialize the status line and headers, and choose the body's framing."""
        assert not self.has_begun, "the response has already started"
        headers = list(headers)
        length = dict(headers).get(b"content-length")
        if status in _WITHOUT_BODY:
            self._has_body = False
        elif length is not None:
            self._left = int(length)
        elif self.keeps_alive:  # otherwise, closing the connection ends the body
            self._is_chunked = True
            headers.append((b"transfer-encoding", b"chunked"))
        if not self.keeps_alive:
            headers.append((b"connection", b"close"))
        line = _STATUS_LINES.get(status) or b"HTTP/1.1 %d " % status  # type: ignore[call-overload]
        head = write_head(line, headers)
        self.has_begun = True
        return head

    def part(self, body: bytes, *, is_last: bool) -> bytes:
        """Frame the next chunk of the body for sending."""
        if not self._has_body:
            return b""
        if self._left is not None:
            self._left -= len(body)
            assert self._left == 0 if is_last else self._left >= 0, "not the announced length"
        if not self._is_chunked:
            return body
        chunk = b"%x\r\n%s\r\n" % (len(body), body) if body else b""
        return chunk + b"0\r\n\r\n" if is_last else chunk


class _Connection:
    """One HTTP connection, with the `receive` and `send` functions of ASGI."""

    def __init__(self, connected: socket.socket) -> None:
        self.is_over = False  # True once the client sends nothing more
        self.is_in_body = False  # True while the end of a request has not been read
        # Called whenever the server waits for the client.
        self.falls_silent: Callable[[], None] = _ignore_silence
        self._socket = connected
        self._reader = MessageReader(requests=True)
        self._writer = _ResponseWriter(None)
        self._body: bytes | None = None  # a fully buffered body, until `receive` returns it
        self._awaits_continue = False
        self._head = b""  # response headers, buffered until the body follows

    @property
    def is_reusable(self) -> bool:
        """Whether the previous request is complete and the connection can be reused."""
        writer = self._writer
        return writer.is_complete and writer.keeps_alive and not (self.is_over or self.is_in_body)

    async def request(self) -> Scope | None:
        """Return the next request, or None if the client closes the connection first."""
        self._writer = _ResponseWriter(None)
        if self._reader.has_more:  # yield, because a client may pipeline thousands of requests
            await trio.lowlevel.checkpoint()
            await settle()
        head = await self._event()
        if not isinstance(head, Head):
            return None
        self._writer = _ResponseWriter(head)
        self._body = self._reader.whole_body()
        self.is_in_body = self._body is None
        self._awaits_continue = self.is_in_body and _expects_continue(head)
        return _scope(head, self._body)

    async def receive(self) -> Message:
        """Return the next part of the body; after the last part, wait until the client is gone."""
        if self._body is not None:
            body = self._body
            self._body = None
            return {"type": "http.request", "body": body, "more_body": False}
        if self.is_in_body:
            if self._awaits_continue and not self._writer.has_begun:
                self._awaits_continue = False
                await self._write(write_head(_STATUS_LINES[HTTPStatus.CONTINUE], ()))
            try:
                part = await self._part()
            except MalformedHttp:  # the body is incomplete or malformed
                return {"type": "http.disconnect"}
            return {"type": "http.request", "body": part, "more_body": bool(part)}
        # What arrives now is the next request, or the end of the connection.
        while self._reader.unparsed_bytes < HEAD_BYTES_MAX and (data := await self._read()):
            self._reader.feed(data)
        return {"type": "http.disconnect"}

    async def send(self, message: Mapping[str, Any]) -> None:
        """Handle an ASGI send event.

        A body of known length is written together with its headers.

        A disconnect is reported by `receive`, not here.
        """
        writer = self._writer
        if message["type"] == "http.response.start":
            head = writer.head(message["status"], message["headers"])
            if writer.is_stream:
                await self._write(head)
            else:
                self._head = head
            return
        is_last = not message.get("more_body")
        head = self._head
        self._head = b""
        await self._write(head + writer.part(message.get("body", b""), is_last=is_last))
        # Set last, so that an interrupted write does not count as sent.
        writer.is_complete = is_last

    async def say_processing(self) -> None:
        """Send a 102 Processing interim response."""
        await self._write(write_head(_STATUS_LINES[HTTPStatus.PROCESSING], ()))

    async def refuse(self, status: int) -> None:
        """Send an empty response with `status`, unless a response has already started."""
        if not self._writer.has_begun:
            headers = [(b"content-length", b"0")]
            start = {"type": "http.response.start", "status": status, "headers": headers}
            with trio.move_on_after(REST_S):  # A client that never reads must not keep its slot.
                await self.send(start)
                await self.send({"type": "http.response.body"})

    async def take_rest(self) -> None:
        """Read the rest of the request, since some clients send everything before they read."""
        while self.is_in_body:
            await self._part()
            await trio.lowlevel.checkpoint()  # reads from a fast client never wait

    async def _part(self) -> bytes:
        """Return the next body chunk, or empty bytes at the end. Raises MalformedHttp."""
        event = await self._event()
        if isinstance(event, bytes):
            return event
        if event is not END:
            raise MalformedHttp("the request is incomplete")
        self.is_in_body = False
        return b""

    async def _event(self) -> Head | bytes | End | None:
        """Return the next event, or None at the end of the connection. Raises MalformedHttp."""
        while (event := self._reader.next()) is None and (data := await self._read()):
            self._reader.feed(data)
        return event

    async def _read(self) -> bytes:
        """Return the received bytes; empty once the client has gone."""
        await settle()
        while True:
            try:
                data = self._socket.recv(READ_BYTES)
            except BlockingIOError:
                self.falls_silent()
                await trio.lowlevel.wait_readable(self._socket)
                continue
            except OSError:
                data = b""
            self.is_over = not data
            return data

    async def _write(self, data: bytes) -> None:
        left = memoryview(data)
        while left:
            try:
                left = left[self._socket.send(left) :]
            except BlockingIOError:
                self.falls_silent()
                await trio.lowlevel.wait_writable(self._socket)
            except OSError:
                return


def _expects_continue(request: Head) -> bool:
    expected = dict(request.headers).get(b"expect", b"")
    return request.version == "1.1" and expected.lower() == b"100-continue"


class _Handshakes:
    """A fair queue for TLS handshakes, with one slot per IPv4 address or IPv6 /48."""

    def __init__(self) -> None:
        self.lock = trio.Lock()
        self._sources = WeakValueDictionary[bytes, trio.Lock]()

    def lock_of(self, connected: socket.socket) -> trio.Lock:
        source = b""
        with suppress(OSError):  # the client has gone
            source = ip_address(connected.getpeername()[0]).packed[:6]
        return self._sources.setdefault(source, trio.Lock())


class _TlsConnection(_Connection):
    """An HTTPS connection. The handshake counts against the request header timeout.

    Anyone can start a handshake, and its signature takes milliseconds. Handshakes therefore run in
    a thread, one at a time, and are throttled to a quarter of one CPU.
    """

    def __init__(
        self,
        connected: socket.socket,
        *,
        tls: Callable[[], ssl.SSLContext],
        handshakes: _Handshakes,
    ) -> None:
        super().__init__(connected)
        self._handshakes = handshakes.lock
        self._source = handshakes.lock_of(connected)
        self._received = ssl.MemoryBIO()
        self._to_send = ssl.MemoryBIO()
        self._tls = tls().wrap_bio(self._received, self._to_send, server_side=True)
        self._is_ready = False

    async def _read(self) -> bytes:
        while not self.is_over:
            try:
                if not self._is_ready:
                    await self._go_on_with_handshake()
                    self._is_ready = True
                if data := self._tls.read(READ_BYTES):
                    return data
            except ssl.SSLWantReadError:
                await super()._write(self._to_send.read())
                self._received.write(await super()._read())
                continue
            except ssl.SSLError:  # includes clients that do not speak TLS
                await super()._write(self._to_send.read())
            self.is_over = True
        return b""

    async def _go_on_with_handshake(self) -> None:
        # Stay evictable, or one source could fill all slots with queued handshakes.
        if self._source.locked():
            self.falls_silent()
        async with self._source, self._handshakes:
            began_s = time.perf_counter()
            try:
                await trio.to_thread.run_sync(self._tls.do_handshake)
            finally:
                # Hold the lock for three times the work's duration, which gives a 25% duty cycle.
                await trio.sleep(3 * (time.perf_counter() - began_s))

    async def _write(self, data: bytes) -> None:
        if data and self._is_ready:
            with suppress(ssl.SSLError):
                self._tls.write(data)
            await super()._write(self._to_send.read())


class LateStream(Response):
    """A streaming response that delays its HTTP status until the first chunk or keepalive.

    `work` writes the body, and is cancelled if the client disconnects. `quiet` is sent as a
    keepalive, unless it is empty.
    """

    def __init__(self, work: StreamWork[Response], media_type: str, *, quiet: bytes) -> None:
        super().__init__(headers={"cache-control": "no-store"}, media_type=media_type)
        del self.headers["content-length"]
        if quiet:
            self.headers["x-accel-buffering"] = "no"  # Stop nginx from buffering the keepalives.
        self.late_headers: Callable[[], dict[str, str]] = dict  # added when the stream starts
        self._work = work
        self._quiet = quiet

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def begin() -> None:
            self.headers.update(self.late_headers())
            await send({"type": "http.response.start", "status": 200, "headers": self.raw_headers})

        async def send_piece(piece: bytes) -> None:
            await send({"type": "http.response.body", "body": piece, "more_body": True})

        async with trio.open_nursery() as nursery:
            nursery.start_soon(_cancel_when_gone, receive, nursery.cancel_scope)
            whole = await send_stream(self._work, begin=begin, send=send_piece, sign=self._quiet)
            if whole is None:
                await send({"type": "http.response.body", "body": b"", "more_body": False})
            else:
                await whole(scope, receive, send)
            nursery.cancel_scope.cancel()


class Stream(LateStream):
    """A streaming response that starts immediately and sends the chunks from a generator.

    If the client disconnects, the generator is closed right away. Starlette's streaming response
    would leave it to the garbage collector.
    """

    def __init__(
        self, pieces: AsyncGenerator[bytes], media_type: str, *, quiet: bytes = b""
    ) -> None:
        super().__init__(partial(_write_all, pieces), media_type, quiet=quiet)


async def _write_all(pieces: AsyncGenerator[bytes], write: Write) -> None:
    async with aclosing(pieces):
        await write(b"")
        async for piece in pieces:
            await write(piece)


@asynccontextmanager
async def while_connected(
    request: Request, *, says_processing: bool = False
) -> AsyncGenerator[None]:
    """Cancel the block if the client disconnects. The request body must already be read.

    With `says_processing`, clients that are known to handle 102 responses get them as keepalives.

    Raises:
        ClientDisconnect: The client disconnected.
    """
    failure: Exception | None = ClientDisconnect()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_cancel_when_gone, request.receive, nursery.cancel_scope)
        if says_processing and _skips_interim_responses(request):
            nursery.start_soon(_keep_saying, request.scope[_PROCESSING])
        try:
            yield
            failure = None
        # Re-raised below, so that the nursery does not wrap it in an ExceptionGroup.
        except Exception as error:
            failure = error
        nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure


def _skips_interim_responses(request: Request) -> bool:
    """Return whether the client is OpenAI's or Anthropic's Python SDK, connected without a proxy.

    Other clients, such as `http.client`, mistake an interim response for the final one.
    """
    headers = request.headers
    is_direct = request.scope["http_version"] == "1.1" and not any(map(headers.get, _BY_PROXIES))
    return is_direct and headers.get("x-stainless-lang") == "python"


async def _keep_saying(say: Callable[[], Awaitable[None]]) -> None:
    while True:
        await trio.sleep(keep_alive.QUIET_S)
        await say()


async def _cancel_when_gone(receive: Receive, scope: trio.CancelScope) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
    scope.cancel()
