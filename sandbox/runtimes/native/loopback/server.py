"""An HTTP/1.1 server for a native agent's connections. Source: RFC 9112.

Everything that the agent sends is size-limited, and the event loop time is charged to the agent.
The node buffers at most REQUESTS_MAX requests and their responses. Others wait in kernel buffers,
which count against the agent's memory limit.
"""

import re
import socket
import ssl
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import AsyncExitStack, nullcontext
from dataclasses import dataclass, field
from typing import Final

import h11
import trio

from sandbox.errors import MalformedInput
from sandbox.pacing.keep_alive import COMMENT, StreamWork, send_stream
from sandbox.pacing.rate import BulkShare, LoopShare, settle
from sandbox.runtimes.native.loopback.hangup import HangupWatch

REQUESTS_MAX: Final = 64  # concurrent requests per process; matches a task's limit on open calls
HEAD_BYTES_MAX: Final = 32 << 10
HEADERS_MAX: Final = 128  # each header takes at least 200 bytes of memory
BODY_BYTES_MAX: Final = 1 << 20  # the largest host call without images
REST_BYTES_MAX: Final = 256 << 20  # how much of an oversized prompt is drained before closing
LOOPBACK: Final = "127.0.0.1"
_PIECE_BYTES: Final = 16 << 10  # one TLS record, because TLS buffers never shrink
_BODILESS: Final = frozenset({204, 304})
_FRAMING: Final = frozenset({"content-length", "transfer-encoding"})
# By default, httpx times out after 5 s without data, so it gets keepalives. Other clients wait
# longer, and some fail on an unexpected 100 Continue.
_SHORT_TIMEOUT_CLIENT: Final = b"python-httpx/"
_SIGN_S: Final = 3.0
# botocore gets them too while the node sends its upload, or a person approves its request. Under
# s3fs it waits for only 15 s. Python limits the number of keepalives, so they are rare.
_S3_CLIENT: Final = b"botocore/"
_S3_POSTS: Final = (b"delete", b"uploads", b"uploadId=")  # how their queries start
S3_SIGN_S: Final = 10.0
# A valid header name. Redacting a secret in an upstream header name can make it invalid.
_TOKEN: Final = re.compile(r"[-!#$%&'*+.^_`|~0-9A-Za-z]+")
_TLS_HANDSHAKE: Final = b"\x16"  # the first byte of a TLS connection

WaitClosed = Callable[[], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class WebRequest:
    """An HTTP request from a native agent. Header names are lowercase.

    Attributes:
        read_more: set if `body` is only the start of a large upload. It returns the next chunk, or
            empty bytes at the end, and raises MalformedInput if the upload is cut off.
        wait_closed: returns once the agent has closed the request's connection.
    """

    scheme: str
    host: str
    port: int
    method: str
    target: str  # path and query
    headers: tuple[tuple[str, str], ...] = ()
    body: bytes = b""
    read_more: Callable[[], Awaitable[bytes]] | None = None
    wait_closed: WaitClosed | None = field(default=None, compare=False)

    @property
    def path(self) -> str:
        """The request target without its query string or trailing slash."""
        return self.target.partition("?")[0].removesuffix("/")

    @property
    def url(self) -> str:
        """The URL, without the port if it is the default one."""
        is_default = self.port == (443 if self.scheme == "https" else 80)
        return f"{self.scheme}://{self.host}{'' if is_default else f':{self.port}'}{self.target}"


@dataclass(frozen=True, slots=True)
class WebResponse:
    """An HTTP response to a native agent. Content-Length is added when it is sent.

    The response to a HEAD request keeps the server's own Content-Length or Transfer-Encoding.

    Attributes:
        events: writes a streamed body in place of `body`. Raising BrokenResourceError aborts
            the connection.
        late_headers: returns additional headers when the stream starts.
        sign: the bytes to send as a keepalive while the stream is idle, or empty to send none.
        is_bulk: whether this is a download, which may use the event loop's idle time.
        trailers: sent after a streamed body. `events` may still add to them.
    """

    status: int
    headers: tuple[tuple[str, str], ...]
    body: bytes
    events: StreamWork[WebResponse] | None = None
    late_headers: Callable[[], dict[str, str]] = dict
    sign: bytes = COMMENT
    is_bulk: bool = False
    trailers: Mapping[str, str] = field(default_factory=dict)


Respond = Callable[[WebRequest], Awaitable[WebResponse]]


@dataclass(frozen=True, slots=True)
class Destination:
    """The host and port that an agent connected to. `context` returns the TLS context for it."""

    host: str
    port: int
    context: Callable[[], ssl.SSLContext]


@dataclass(frozen=True, slots=True)
class LongBodies:
    """The policy for HTTP request bodies that exceed the normal size limit.

    Attributes:
        paths: the URL paths on which a large body is read into memory.
        bytes_max: the size limit on those paths.
        turn: a lock that keeps only one such body in memory at a time.
        streams_others: whether large bodies on other paths are streamed instead of refused.
        bulk_share: limits the event loop time spent on downloads and streamed uploads.
    """

    paths: tuple[str, ...] = ()
    bytes_max: int = BODY_BYTES_MAX
    turn: trio.Lock = field(default_factory=trio.Lock)
    streams_others: bool = False
    bulk_share: LoopShare = field(default_factory=BulkShare)


async def serve_connection(
    connected: trio.socket.SocketType,
    to: Destination,
    respond: Respond,
    share: LoopShare,
    turns: trio.CapacityLimiter,
    *,
    long: LongBodies | None = None,
    is_relayed: bool = False,
) -> None:
    """Serve requests on a connection until either side ends it, then close the socket.

    `share` is charged for the event loop time, and `turns` limits concurrent requests. For
    `is_relayed`, see `HangupWatch`.
    """
    stream: trio.abc.Stream = trio.SocketStream(connected)
    with share.charged():
        try:
            is_tls = await connected.recv(1, socket.MSG_PEEK) == _TLS_HANDSHAKE
            if is_tls:
                stream = trio.SSLStream(
                    stream, to.context(), server_side=True, https_compatible=True
                )
            origin = ("https" if is_tls else "http", to.host, to.port)
            hangup = HangupWatch(connected, is_relayed=is_relayed)
            requests = _RequestStream(stream, origin, long or LongBodies(), hangup.wait_closed)
            await requests.serve(respond, turns)
        except* trio.BrokenResourceError, trio.ClosedResourceError, OSError:
            pass  # the agent disconnected, or does not trust the certificate
        finally:
            await trio.aclose_forcefully(stream)


class _RequestStream:
    """Serves the HTTP requests on one connection, in order."""

    def __init__(
        self,
        stream: trio.abc.Stream,
        origin: tuple[str, str, int],
        long: LongBodies,
        wait_closed: WaitClosed,
    ) -> None:
        self._wait_closed = wait_closed
        self._stream = stream
        self._origin = origin  # scheme, host, port
        self._long = long
        self._method = ""  # of the current request
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)

    async def serve(self, respond: Respond, turns: trio.CapacityLimiter) -> None:
        try:
            await self._answer_next(respond, turns)
            while self._http.our_state is h11.DONE and self._http.their_state is h11.DONE:
                self._http.start_next_cycle()
                await self._answer_next(respond, turns)
        except h11.RemoteProtocolError as failure:
            text = f"{failure}\n".encode(errors="replace")
        else:
            return
        # Respond outside the `except` block, whose traceback keeps the request body in memory.
        if self._http.our_state in {h11.IDLE, h11.SEND_RESPONSE}:
            await self._send(WebResponse(400, (("content-type", "text/plain"),), text))

    async def _answer_next(self, respond: Respond, turns: trio.CapacityLimiter) -> None:
        """Answer the next request, unless the program has closed the connection."""
        head = await self._event()
        if not isinstance(head, h11.Request):
            return
        self._method = head.method.decode()
        if len(head.headers) > HEADERS_MAX:
            raise h11.RemoteProtocolError(f"the request has more than {HEADERS_MAX} headers")
        async with AsyncExitStack() as turn:
            await self._awaited(head, turn.enter_async_context(turns))
            response = await self._response_to(head, await self._read(head, turn), respond)
            with self._long.bulk_share.charged() if response.is_bulk else nullcontext():
                await self._send(response, quiet_s=_keepalive_s(head))

    async def _response_to(
        self, head: h11.Request, request: WebRequest, respond: Respond
    ) -> WebResponse:
        with self._long.bulk_share.charged() if request.read_more else nullcontext():
            response = await self._awaited(head, respond(request))
        if self._http.their_state is h11.SEND_BODY:  # the upload was refused
            await self._drop_rest(REST_BYTES_MAX)
        return response

    async def _awaited[ResultT](self, head: h11.Request, coming: Awaitable[ResultT]) -> ResultT:
        """Await `coming`, and meanwhile send keepalives if the client needs them.

        The wait can be long, because a user may have to approve the request.
        """
        async with trio.open_nursery() as nursery:
            if interval_s := _keepalive_s(head):
                nursery.start_soon(self._keep_waiting, interval_s)
            result = await coming
            nursery.cancel_scope.cancel()
        return result

    async def _keep_waiting(self, interval_s: float) -> None:
        while True:
            await trio.sleep(interval_s)
            await self._write(h11.InformationalResponse(status_code=100, headers=[]))

    async def _read(self, head: h11.Request, turn: AsyncExitStack) -> WebRequest:
        """Read the body that follows `head`, and return the HTTP request.

        For a streamed upload, only the start is read. Buffering a large body takes a lock, which is
        held until the exit stack `turn` closes.
        """
        if self._http.they_are_waiting_for_100_continue:
            await self._write(h11.InformationalResponse(status_code=100, headers=[]))
        body = bytearray()
        read_more = None
        bytes_max = BODY_BYTES_MAX
        may_be_long = head.target.decode().partition("?")[0].removesuffix("/") in self._long.paths
        while isinstance(event := await self._event(), h11.Data):
            body += event.data
            if may_be_long and len(body) > bytes_max:
                await turn.enter_async_context(self._long.turn)
                may_be_long = False
                bytes_max = self._long.bytes_max
            if len(body) > bytes_max:
                if self._long.streams_others and bytes_max == BODY_BYTES_MAX:
                    read_more = self._read_more
                    break
                body.clear()
                await self._drop_rest(REST_BYTES_MAX if bytes_max > BODY_BYTES_MAX else 0)
                raise h11.RemoteProtocolError(f"the request exceeds {bytes_max} bytes")
        headers = tuple((name.decode(), value.decode("latin-1")) for name, value in head.headers)
        scheme, host, port = self._origin
        if host == LOOPBACK and dict(headers).get("host", "").partition(":")[0] == "localhost":
            host = "localhost"  # resolved by /etc/hosts, so our DNS server never saw it
        return WebRequest(
            scheme,
            host,
            port,
            self._method,
            head.target.decode(),
            headers,
            bytes(body),
            read_more,
            self._wait_closed,
        )

    async def _read_more(self) -> bytes:
        try:
            event = await self._event()
        except h11.RemoteProtocolError as failure:
            raise MalformedInput("the request body is incomplete or malformed") from failure
        return bytes(event.data) if isinstance(event, h11.Data) else b""

    async def _drop_rest(self, bytes_max: int) -> None:
        """Read and discard the rest of the request body, up to about `bytes_max` bytes.

        Many clients do not read the response until they have sent the whole request.
        """
        while bytes_max > 0 and isinstance(event := await self._event(), h11.Data):
            bytes_max -= len(event.data)

    async def _event(self) -> object:
        while (event := self._http.next_event()) is h11.NEED_DATA:
            await settle()
            self._http.receive_data(bytes(await self._stream.receive_some(_PIECE_BYTES)))
        return event

    async def _send(self, response: WebResponse, *, quiet_s: float | None = None) -> None:
        whole: WebResponse | None = response
        if response.events is not None:

            async def begin() -> None:
                late = response.late_headers().items()
                await self._send_head(response.status, (*response.headers, *late))

            whole = await send_stream(
                response.events,
                begin=begin,
                send=self._send_body,
                sign=response.sign,
                quiet_s=quiet_s,
            )
        if whole is not None:
            has_body = self._method != "HEAD" and whole.status not in _BODILESS
            body = whole.body if has_body else b""
            headers = whole.headers
            if self._method != "HEAD" or _FRAMING.isdisjoint(dict(headers)):
                headers = (*headers, ("content-length", str(len(body))))
            await self._send_head(whole.status, headers)
            await self._send_body(body)
        is_chunked = whole is None and self._http.their_http_version == b"1.1"
        trailers = response.trailers.items() if is_chunked else ()
        await self._write(h11.EndOfMessage(headers=_encoded(trailers)))

    async def _send_head(self, status: int, headers: tuple[tuple[str, str], ...]) -> None:
        await self._write(h11.Response(status_code=status, headers=_encoded(headers)))

    async def _send_body(self, body: bytes) -> None:
        for start in range(0, len(body), _PIECE_BYTES):
            await self._write(h11.Data(data=body[start : start + _PIECE_BYTES]))
        if body:
            await settle()

    async def _write(self, event: h11.Event) -> None:
        data = self._http.send(event)
        if data:
            await self._stream.send_all(data)


def _encoded(headers: Iterable[tuple[str, str]]) -> list[tuple[bytes, bytes]]:
    return [
        (name.encode(), value.encode("latin-1", "replace").strip())
        for name, value in headers
        if _TOKEN.fullmatch(name)
    ]


def _keepalive_s(head: h11.Request) -> float | None:
    """Return the interval of the keepalives that the client of a request needs, if any."""
    client = dict(head.headers).get(b"user-agent", b"")
    if client.startswith(_SHORT_TIMEOUT_CLIENT):
        return _SIGN_S
    # Any other POST is for another service of AWS.
    may_be_s3 = head.method != b"POST" or head.target.partition(b"?")[2].startswith(_S3_POSTS)
    return S3_SIGN_S if may_be_s3 and _S3_CLIENT in client.lower() else None
