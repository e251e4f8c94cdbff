"""The node's HTTP client, used for agents' requests and for services that the owner configures.

    host ── resolve once ──▶ all addresses ── any non-public? ──▶ refused
                                   │ no, or the owner's rule says `private`
                                   ▼
      connect to one of those ─▶ TLS ─▶ still allowed? ─▶ send ─▶ read within limits

Resolving only once defeats DNS rebinding. With a proxy (`proxy.py`), the connection is a tunnel to
one of the checked addresses. The proxy receives a hostname only if every address is allowed, or if
the owner has delegated the check to it.

h11 handles the protocol and trio the sockets and TLS; docs/adr/0016 explains why no larger library
is used. The client ignores environment settings and does not follow redirects. Error messages never
include text from the server, which could echo a secret.
"""

import fcntl
import ssl
import sys
import termios
import zlib
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from functools import cache
from typing import Final, Literal, Self

import h11
import trio

from akshi_mesh.http.dial import (
    CONNECT_S,
    Lookup,
    NameUnresolved,
    Resolver,
    addresses_of,
    cause_of,
    first_connected,
)
from akshi_mesh.http.proxy import Proxy, proxy_for
from akshi_mesh.transport.tls import client_tls
from sandbox.errors import AuditUnavailable, FaultCode, PortRefused, RequestFailed
from sandbox.pacing.rate import BulkShare, LoopShare, settle
from sandbox.rules.endpoint import Address, Url

USER_AGENT: Final = "akshi-mesh"
# Idle timeout. Servers close after 5 to 75 s, and a request that races with that is lost.
KEPT_S: Final = 4.0
KEPT_MAX: Final = 8  # idle connections, which matches an agent's maximum number of workers
PIECE_BYTES: Final = 65_536  # A body chunk is returned as soon as it reaches this size.
READ_BYTES: Final = 16_384  # one TLS record
# Limit for response headers and chunked trailers, as in Node.js. h11 parses them in one step, which
# takes at most 16 ms.
HEAD_BYTES_MAX: Final = 65_536  # large, because x402 challenges put JSON schemas in a header
HEADERS_MAX: Final = 256  # bounded, because each header is scanned for secrets
HINTS_MAX: Final = 8  # informational (1xx) responses before the final one
TUNNEL_S: Final = 2 * CONNECT_S  # the proxy has to resolve the name and then connect
MEMBERS_MAX: Final = 256  # gzip members per body; each one costs a copy of its last chunk
# Beyond this size, a body may only be INFLATION_MAX times as large as its compressed form. Package
# indexes reach about 20, and decompression bombs 1,000.
FREELY_INFLATED_BYTES: Final = 64 << 20
INFLATION_MAX: Final = 200

_NO_ANSWER = "the response is not HTTP, or incomplete"
_FRAMING = frozenset(
    {"accept-encoding", "connection", "content-length", "host", "transfer-encoding"}
)
_COMPRESSIONS = frozenset({"gzip", "x-gzip", "deflate"})
# Values of Content-Encoding that servers send with an uncompressed body. S3 leaves `aws-chunked`
# on an object that was uploaded in chunks, and other servers confuse the header with the charset.
_NO_COMPRESSION = frozenset(
    {"", "identity", "none", "binary", "7bit", "8bit", "aws-chunked"}
    | {"utf-8", "utf8", "ascii", "us-ascii", "iso-8859-1", "latin1", "windows-1252"}
)
_PADDING = b"\0\t\n\r "  # ignored after compressed data
_WITH_BODY = frozenset({"PATCH", "POST", "PUT"})

Headers = Sequence[tuple[str, str]]


class CertificateRejected(RequestFailed):
    """The server's TLS certificate could not be verified."""


def connection_problem(failure: RequestFailed) -> Literal["certificate", "connection"]:
    """Classify the failure of a request that was never sent."""
    return "certificate" if isinstance(failure, CertificateRejected) else "connection"


class _NoTunnel(RequestFailed):
    """The proxy could not connect to one address. Another address may still work."""


@dataclass(frozen=True, slots=True)
class StreamedBody:
    """A request body that is sent in chunks.

    Calling `chunks` returns a fresh iterator over them.
    """

    size_bytes: int
    chunks: Callable[[], Iterable[bytes]]

    def __len__(self) -> int:
        return self.size_bytes


class RequestContext:
    """Lets the caller abort an HTTP request, and records whether any of it may have been sent.

    `stop_reason` returns a reason to abort, or None to continue. It is called just before
    sending, and before and after each wait for response data.
    """

    __slots__ = ("has_left", "stop_reason")

    def __init__(self, stop_reason: Callable[[], str | None] = lambda: None) -> None:
        self.stop_reason = stop_reason
        self.has_left = False

    def check(self) -> None:
        """Raise `RequestFailed` if the request is no longer allowed."""
        why = self.stop_reason()
        if why is not None:
            raise RequestFailed(f"stopped: {why}", code=FaultCode.CANCELLED)

    def about_to_send(self) -> None:
        """Check that the request is still allowed, and mark it as possibly sent."""
        self.check()
        self.has_left = True


class HttpClient:
    """An HTTP client with a connection pool for each origin. Close it when done.

    Each agent has its own client, because a server could correlate requests on one connection.
    `tls` and `lookup` default to the node's TLS context and the system resolver.
    """

    def __init__(
        self, *, tls: Callable[[], ssl.SSLContext] | None = None, lookup: Lookup | None = None
    ) -> None:
        self._tls = tls or node_tls
        self._lookup = lookup or Resolver()
        self._idle: dict[tuple[str, bool, Proxy | None, object], list[HttpConnection]] = {}
        # A separate budget for large transfers, so that they do not delay small requests.
        self.bulk_share = BulkShare()
        self.idle_max = KEPT_MAX  # the size of the pool
        self.share = LoopShare()  # event loop budget for processing responses

    @asynccontextmanager
    async def connection(
        self, url: Url, *, is_private: bool, timeout_s: float | None = None
    ) -> AsyncIterator[HttpConnection]:
        """Borrow a connection to the origin of `url` for one request.

        Opening a connection takes at most `timeout_s`. It checks that the host's addresses are
        public, unless `is_private` is true.

        Raises:
            RequestFailed: No connection could be made, and nothing was sent.
        """
        proxy = proxy_for(url)
        # A proxy checks the login only when a tunnel opens, so a new login needs a new tunnel.
        place = (url.origin, is_private, proxy, proxy and proxy.stored_login())
        kept = self._idle.setdefault(place, [])
        while kept and not kept[-1].is_fresh(KEPT_S):
            kept.pop().close()
        if kept:
            connection = kept.pop()
        else:
            with _failures(timeout_s):
                connection = await self._connect(url, is_private, proxy)
        try:
            yield connection
        except BaseException:  # after an interruption or an error, the connection cannot be reused
            connection.close()
            raise
        if connection.is_reusable() and sum(map(len, self._idle.values())) < self.idle_max:
            self._idle.setdefault(place, []).append(connection)
        else:
            connection.close()

    async def _connect(self, url: Url, is_private: bool, proxy: Proxy | None) -> HttpConnection:
        if proxy is None:
            addresses = await addresses_of(url.host, lookup=self._lookup, is_private=is_private)
            return await self._open(url, addresses)
        *others, last = await self._tunnel_ends(url, is_private, proxy)
        for end in others:  # The proxy may have no route to some addresses, such as IPv6 ones.
            with suppress(_NoTunnel):
                return await self._tunnel(url, end, proxy)
        return await self._tunnel(url, last, proxy)

    async def _open(self, url: Url, addresses: Sequence[Address]) -> HttpConnection:
        connected = await first_connected(url, addresses)
        return await HttpConnection(ChargedStream(connected), connected).secured(url, self._tls)

    async def _tunnel_ends(self, url: Url, is_private: bool, proxy: Proxy) -> list[Url]:
        """Return the targets to try in a CONNECT request to `proxy`, in order to reach `url`.

        The result is `[url]` if private addresses are allowed, or if the proxy is trusted to
        resolve names. Otherwise it has one URL per IP address of the host, all verified to be
        public, so that the proxy cannot resolve the name to a private address.
        """
        if is_private:
            return [url]
        try:
            addresses = await addresses_of(url.host, lookup=self._lookup, is_private=False)
        except NameUnresolved as failure:
            if proxy.resolves:
                return [url]
            remedy = "if only the proxy can resolve names, write resolves = true under [proxy]"
            raise RequestFailed(f"{failure.why}; {remedy}") from failure
        if proxy.resolves:
            return [url]
        return [
            replace(url, host=str(address))
            for address in sorted(addresses, key=lambda a: a.version)
        ]

    async def _tunnel(self, url: Url, end: Url, proxy: Proxy) -> HttpConnection:
        try:
            with _failures(None):
                addresses = await addresses_of(proxy.url.host, lookup=self._lookup, is_private=True)
                credentials = proxy.credentials()
                connection = await self._open(proxy.url, addresses)
        except PortRefused as failure:
            raise RequestFailed(f"the proxy: {failure.why}") from failure
        except AuditUnavailable as failure:
            raise RequestFailed(
                "the proxy: the use of its secret cannot be recorded in the audit log"
            ) from failure
        try:
            status = await connection.tunnel(end, credentials)
            if not 200 <= status < 300:
                raise _refusal_of_proxy(status, url, end)
        except BaseException:
            connection.close()
            raise
        return await connection.secured(url, self._tls)

    def close_idle(self, after_s: float) -> None:
        """Close connections that were idle for `after_s`, or that the server has closed."""
        for place, kept in list(self._idle.items()):
            fresh = []
            for connection in kept:
                if connection.is_fresh(after_s):
                    fresh.append(connection)
                else:
                    connection.close()
            self._idle[place] = fresh
            if not fresh:
                del self._idle[place]

    def close(self) -> None:
        """Close all idle connections. Connections that are in use are not affected."""
        self.close_idle(0)


class HttpConnection:
    """An HTTP/1.1 connection to one origin. It serves one request at a time."""

    def __init__(self, stream: trio.abc.Stream, connected: trio.socket.SocketType) -> None:
        self._stream = stream
        self._socket = connected
        self._h11 = h11.Connection(h11.CLIENT, max_incomplete_event_size=HEAD_BYTES_MAX)
        self._idle_since_s = trio.current_time()
        self._context = RequestContext()
        self._timeout_s: float | None = None
        self._is_silent_since_reuse = False

    async def secured(self, url: Url, tls: Callable[[], ssl.SSLContext]) -> HttpConnection:
        """Return a connection to `url` over this connection's stream, adding TLS for https."""
        if url.scheme == "http":
            return HttpConnection(self._stream, self._socket)
        try:
            encrypted = trio.SSLStream(
                self._stream, tls(), server_hostname=url.host, https_compatible=True
            )
            await encrypted.do_handshake()
        except BaseException:
            self.close()
            raise
        return HttpConnection(encrypted, self._socket)

    async def tunnel(self, end: Url, credentials: str | None) -> int:
        """Ask the proxy to CONNECT to `end`, and return the HTTP status (RFC 9110 §9.3.6)."""
        target = f"{end.netloc_host}:{end.port}"
        headers = [("Host", target), ("User-Agent", USER_AGENT)]
        if credentials is not None:
            headers.append(("Proxy-Authorization", credentials))
        message = [
            h11.Request(method="CONNECT", target=target, headers=headers),
            h11.EndOfMessage(),
        ]
        try:
            with _failures(TUNNEL_S):
                await self._stream.send_all(
                    b"".join(self._h11.send(event) or b"" for event in message)
                )
                response = await self._response()
        except RequestFailed as failure:
            raise _NoTunnel(f"the proxy: {failure.why}") from failure
        # The client speaks first in a tunnel, so these bytes cannot be from the server.
        if self._h11.their_state is h11.SWITCHED_PROTOCOL and self._h11.trailing_data[0]:
            raise RequestFailed(f"the proxy: {_NO_ANSWER}")
        return response.status_code

    async def ask(
        self,
        method: str,
        url: Url,
        headers: Headers = (),
        body: bytes | StreamedBody = b"",
        *,
        context: RequestContext,
        bytes_max: int,
        inflates: bool = False,
        requests_gzip: bool = False,
        keeps_encoding: bool = False,
        timeout_s: float | None = None,
    ) -> HttpResponse:
        """Send a request, and return the response as soon as its headers have arrived.

        `url` must be at this connection's origin. Framing headers are added automatically.
        `bytes_max` limits the response body, and `timeout_s` each read and write. `inflates`
        accepts a compressed response, and `requests_gzip` also asks for one. With
        `keeps_encoding`, a body in any encoding is returned as it is.

        Raises:
            RequestFailed: `context` records whether the request may have been sent.
        """
        self._context = context
        self._timeout_s = timeout_s
        with _failures(timeout_s):
            framed = _framed(method, url, headers, len(body), requests_gzip=requests_gzip)
            encoded = [(name.encode(), value.encode()) for name, value in framed]
            head = h11.Request(method=method, target=url.target, headers=encoded)
            # A server may answer and close before it has read the whole request.
            with suppress(trio.BrokenResourceError):
                await self._send(head, body)
        response = await self._response()
        found = [
            (n.decode("latin-1"), v.decode("latin-1")) for n, v in response.headers.raw_items()
        ]
        if len(found) > HEADERS_MAX:
            raise RequestFailed(_NO_ANSWER)
        is_bodiless = method == "HEAD" or response.status_code in {204, 304}
        seen = [p for p in found if p[0].lower() != "content-encoding"] if keeps_encoding else found
        inflate = None if is_bodiless else _inflate_of(seen, is_allowed=inflates or requests_gzip)
        return HttpResponse(self, response.status_code, found, inflate, bytes_max)

    async def _send(self, head: h11.Request, body: bytes | StreamedBody) -> None:
        if not isinstance(body, StreamedBody):
            await self._send_events(head, h11.Data(data=body), h11.EndOfMessage())
            return
        await self._send_events(head)
        for chunk in body.chunks():
            await self._send_events(h11.Data(data=chunk))
            await settle()
        self._h11.send(h11.EndOfMessage())

    async def _send_events(self, *events: h11.Event) -> None:
        data = b"".join(self._h11.send(event) or b"" for event in events)
        self._context.about_to_send()
        await self._stream.send_all(data)

    async def _response(self) -> h11.Response:
        hints = 0
        while not isinstance(event := self._event(), h11.Response):
            if event is h11.NEED_DATA:
                await self._receive()
            else:
                hints += 1
            if hints > HINTS_MAX:
                raise RequestFailed(_NO_ANSWER)
        return event

    async def piece(self) -> bytes:
        """Return the next chunk of the response body, or empty bytes at the end of the body.

        This waits until some data is available, and returns all of it, up to about PIECE_BYTES. It
        lets other tasks run while parsing, because a body sent in tiny chunks is slow to parse (14
        µs per chunk).
        """
        found = bytearray()
        while self._h11.their_state is h11.SEND_BODY and len(found) < PIECE_BYTES:
            await settle()
            event = self._event()
            if isinstance(event, h11.Data):
                found += event.data
            elif event is h11.NEED_DATA and not found:
                await self._receive()
            else:
                break
        return bytes(found)

    def _event(self) -> object:
        """Return the next h11 event, or NEED_DATA if more input is required."""
        try:
            return self._h11.next_event()
        except h11.ProtocolError as failure:
            raise RequestFailed(_NO_ANSWER) from failure

    async def _receive(self) -> None:
        self._context.check()
        with _failures(self._timeout_s):
            data = bytes(await self._stream.receive_some(READ_BYTES))
            self._h11.receive_data(data)
        if data:
            self._is_silent_since_reuse = False
        self._context.check()

    @property
    def may_be_stale(self) -> bool:
        """Whether this connection was reused from the pool, and has received no data since then.

        If so, a failure may only mean that the server had already closed the idle connection.
        """
        return self._is_silent_since_reuse

    def was_closed_before_request(self) -> bool:
        """Return whether the server provably closed the connection before it had the whole request.

        A TCP FIN acknowledges everything that its sender has received, so bytes that remain
        unacknowledged had not arrived by then. A reset proves nothing. This only works on Linux.
        """
        _, has_clean_eof = self._h11.trailing_data
        if not has_clean_eof or sys.platform != "linux":
            return False
        try:
            unacknowledged = fcntl.ioctl(self._socket.fileno(), termios.TIOCOUTQ, bytes(4))
        except OSError:
            return False
        return any(unacknowledged)

    def is_reusable(self) -> bool:
        """Prepare for another request; return False if the connection cannot be reused."""
        is_whole = self._h11.our_state is self._h11.their_state is h11.DONE
        # Trailing data would be parsed as the next response.
        if not is_whole or self._h11.trailing_data[0]:
            return False
        self._h11.start_next_cycle()
        self._is_silent_since_reuse = True
        self._idle_since_s = trio.current_time()
        return True

    def is_fresh(self, after_s: float) -> bool:
        """Return whether this pooled connection is still safe to reuse.

        It must have been idle for less than `after_s` seconds, with no data or EOF from the server.
        """
        is_young = trio.current_time() - self._idle_since_s < after_s
        return is_young and not self._socket.is_readable()

    def close(self) -> None:
        """Close the connection without waiting for the server."""
        self._socket.close()


@dataclass(eq=False, repr=False)
class HttpResponse:
    """An HTTP response. Iterate over it asynchronously to read the body in chunks."""

    connection: HttpConnection
    status: int
    headers: Headers
    inflate: Inflate | None
    bytes_max: int

    def __post_init__(self) -> None:
        self._received_bytes = 0
        self._returned_bytes = 0  # after decompression
        # If the caller sets this, the body is also appended to it before decompression, and
        # `bytes_max` only limits that form.
        self.encoded: bytearray | None = None

    @property
    def is_gzip(self) -> bool:
        return self.inflate is not None and self.inflate.encoding != "deflate"

    @property
    def has_unread_content(self) -> bool:
        """Whether the bytes received so far may decompress to more than was returned."""
        return self.inflate is not None and self.inflate.has_more

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        """Return the next chunk of the body. Raises `RequestFailed`."""
        inflate = self.inflate
        if inflate is not None and inflate.has_more:
            await settle()
            piece = b""
        else:
            piece = await self.connection.piece()
            if not piece:
                if inflate is not None:
                    inflate.finish()
                raise StopAsyncIteration
        self._received_bytes += len(piece)
        if self.encoded is not None:
            self.encoded += piece
        if inflate is not None:
            piece = inflate.feed(piece, PIECE_BYTES)
        self._returned_bytes += len(piece)
        kept_bytes = self._returned_bytes if self.encoded is None else 0
        if max(self._received_bytes, kept_bytes) > self.bytes_max:
            # The word "bytes" tells the guest `a2a_server.py` that a retry would fail too.
            raise unusable(f"over {self.bytes_max} bytes")
        if self._returned_bytes > max(FREELY_INFLATED_BYTES, INFLATION_MAX * self._received_bytes):
            raise unusable(f"a decompression bomb: it expands over {INFLATION_MAX} times")
        return piece

    async def read(self) -> bytes:
        """Return the whole body. Raises `RequestFailed`."""
        return b"".join([piece async for piece in self])


async def post(
    url: Url,
    headers: Headers,
    body: bytes,
    *,
    is_private: bool,
    bytes_max: int,
    context: RequestContext | None = None,
    share: LoopShare | None = None,
    inflates: bool = False,
) -> tuple[int, bytes]:
    """Send a POST request on a new connection, and return the response status and body.

    `is_private` allows non-public addresses, and `bytes_max` limits the response size. `share` is
    the budget of event loop time that the request counts against; by default it gets its own.
    `inflates` accepts a compressed response.

    Raises:
        RequestFailed: The connection or the request failed.
    """
    context = context or RequestContext()
    with closing(HttpClient()) as client, (share or client.share).charged():
        async with client.connection(url, is_private=is_private) as connection:
            answer = await connection.ask(
                "POST", url, headers, body, context=context, bytes_max=bytes_max, inflates=inflates
            )
            return answer.status, await answer.read()


class Inflate:
    """Decompresses a response body in bounded chunks, so that a bomb cannot exhaust memory."""

    def __init__(self, encoding: str) -> None:
        self.encoding = encoding
        self._stream: zlib._Decompress | None = None
        self._members = 0
        self._unread = b""
        self.has_more = False  # whether `feed` may return more output without further input

    def feed(self, data: bytes, bytes_max: int) -> bytes:
        """Add compressed `data`, and return up to `bytes_max` bytes of output."""
        data = self._unread + data
        plain = b""
        while (data or self.has_more) and len(plain) < bytes_max:
            if self._stream is not None and self._stream.eof:
                data = data.lstrip(_PADDING)
                if not data:
                    self.has_more = False
                    break
            if self._stream is None or self._stream.eof:
                self._stream = self._next_member(data[0])
            stream = self._stream
            try:
                plain += stream.decompress(data, bytes_max - len(plain))
            except zlib.error as failure:
                raise unusable(f"not valid {self.encoding} data") from failure
            data = stream.unused_data if stream.eof else stream.unconsumed_tail
            # At the limit, zlib may still hold output even though it has consumed all input.
            self.has_more = bool(data) or (len(plain) == bytes_max and not stream.eof)
        self._unread = data
        return plain

    def _next_member(self, first_byte: int) -> zlib._Decompress:
        """Return a decompressor for the next compressed stream, which starts with `first_byte`.

        A gzip body can consist of several concatenated streams, or "members" (RFC 1952 §2.2).
        """
        is_deflate = self.encoding == "deflate"
        if self._members and (is_deflate or first_byte != 0x1F):
            raise unusable("longer than its compressed body: extra data follows it")
        self._members += 1
        if self._members > MEMBERS_MAX:
            raise unusable(f"compressed in over {MEMBERS_MAX} parts")
        # RFC 1950 §2.2 requires a zlib header with method 8, but many servers send raw deflate.
        is_bare = is_deflate and first_byte & 0x0F != 8
        return zlib.decompressobj(-zlib.MAX_WBITS if is_bare else 32 + zlib.MAX_WBITS)

    def finish(self) -> None:
        if self._stream is not None and not self._stream.eof:
            raise unusable("cut off in its compressed body")


def unusable(why: str) -> RequestFailed:
    """Return the error for a response that arrived but must not be used."""
    return RequestFailed(f"the response is {why}", code=FaultCode.UNKNOWN)


def _framed(
    method: str, url: Url, headers: Headers, length: int, *, requests_gzip: bool
) -> list[tuple[str, str]]:
    """Return `headers` plus Host, Content-Length and the other headers that this client sets.

    The caller's framing headers are dropped, but its User-Agent and Accept override the defaults.
    """
    framing = [
        ("Host", url.origin.removeprefix(f"{url.scheme}://")),
        ("Accept-Encoding", "gzip" if requests_gzip else "identity"),
    ]
    given = {name.lower() for name, _ in headers}
    for name, value in (("User-Agent", USER_AGENT), ("Accept", "*/*")):
        if name.lower() not in given:
            framing.append((name, value))
    if length or method in _WITH_BODY:
        framing.append(("Content-Length", str(length)))
    return [*framing, *(pair for pair in headers if pair[0].lower() not in _FRAMING)]


def _inflate_of(headers: Headers, *, is_allowed: bool) -> Inflate | None:
    """Return a decompressor for a response with these headers, or None if it is uncompressed."""
    names = {name.lower() for name, _ in headers}
    if {"transfer-encoding", "content-length"} <= names:
        # With two lengths, a proxy could frame the response differently. RFC 9112 §6.3.
        raise unusable("framed in two ways: it has both Content-Length and Transfer-Encoding")
    values = [value for name, value in headers if name.lower() == "content-encoding"]
    labels = (label.strip() for label in ",".join(values).lower().split(","))
    encoding = ",".join(label for label in labels if label not in _NO_COMPRESSION)
    if not encoding:
        return None
    if not is_allowed or encoding not in _COMPRESSIONS:
        # Do not quote the encoding: the server controls it, and could echo a secret there.
        raise unusable("compressed with an encoding that was not requested")
    return Inflate(encoding)


class ChargedStream(trio.abc.Stream):
    """A socket stream that limits how much event loop time a remote server can consume.

    Each read counts against the server's time budget. The stream sits below TLS, so even empty TLS
    records count.
    """

    def __init__(self, connected: trio.socket.SocketType) -> None:
        self._stream = trio.SocketStream(connected)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await settle()
        return bytes(await self._stream.receive_some(max_bytes))

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        await self._stream.aclose()


def _refusal_of_proxy(status: int, url: Url, end: Url) -> RequestFailed:
    if status in {401, 407}:  # tinyproxy answers a wrong password with 401
        return RequestFailed(
            f"the proxy requires a valid user name and password ({status}): write secret = "
            '"proxy" under [proxy], then: akshi-node secrets set proxy'
        )
    why = f"the proxy answers {status} for {end.netloc_host} port {end.port}"
    if status == 403 and end.host != url.host:
        why += "; if it allows only names, write resolves = true under [proxy]"
    return _NoTunnel(why)


@cache
def node_tls() -> ssl.SSLContext:
    """Return the shared TLS context. The first call loads the CA certificates."""
    return client_tls()


@contextmanager
def _failures(timeout_s: float | None) -> Iterator[None]:
    """Convert connection errors and timeouts in the block to `RequestFailed`."""
    try:
        with nullcontext() if timeout_s is None else trio.fail_after(timeout_s):
            yield
    except trio.TooSlowError as failure:
        raise RequestFailed("the request timed out") from failure
    except h11.ProtocolError as failure:
        raise RequestFailed(_NO_ANSWER) from failure
    except (trio.BrokenResourceError, trio.ClosedResourceError, OSError) as failure:
        if isinstance(failure.__cause__, ssl.SSLCertVerificationError):
            raise CertificateRejected(cause_of(failure)) from failure
        raise RequestFailed(cause_of(failure)) from failure
