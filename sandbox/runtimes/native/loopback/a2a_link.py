"""An HTTP client for a native agent that runs an A2A server on its jail's loopback interface.

It uses JSON-RPC with A2A 1.0 or 0.3, according to the agent card. Requests can run concurrently.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final
from urllib.parse import urljoin, urlsplit

import h11
import trio

from sandbox.errors import ProtocolBroken, RequestFailed
from sandbox.formats import guest_json
from sandbox.formats.a2a.card import CARD_PATHS, Interface, interface_in, is_card
from sandbox.formats.a2a.profile import Profile
from sandbox.formats.a2a.protocol import RPC, V1_0, VERSION_HEADER, Json
from sandbox.formats.lines import LineTooLong
from sandbox.formats.sse import EventLines, Events
from sandbox.kernel import libc
from sandbox.pacing.rate import settle
from sandbox.runtimes.native.loopback.calls import TASK_HEADER
from sandbox.runtimes.native.loopback.server import HEAD_BYTES_MAX, LOOPBACK

ANSWER_BYTES_MAX: Final = 1 << 20
SERVER: Final = "its A2A server"
_PAUSE_S: Final = 0.1  # between connection attempts
_READ_BYTES: Final = 16 << 10
_REDIRECTS: Final = frozenset({307, 308})  # frameworks use these to add or remove a trailing slash
_REDIRECTS_MAX: Final = 3
_SPARE_SOCKETS_MAX: Final = 4  # each counts against the agent's memory limit
_STREAM: Final = "SendStreamingMessage"
_TASK_NOT_FOUND: Final = -32001
_UNSUPPORTED: Final = (-32004, -32601)  # returned by servers that wrongly advertise streaming
Socket = trio.socket.SocketType
OnData = Callable[[bytes], Awaitable[bool]]  # consumes a stream chunk; returns True to stop


@dataclass(eq=False, repr=False)
class A2ALink:
    """Sends A2A requests to the server on `port` in an agent's network namespace.

    Methods raise ProtocolBroken, MalformedInput, one of WRONG_SHAPE, h11.ProtocolError or OSError.
    Their `name` argument is the node's task id, which is sent in a header.
    """

    new_socket: Callable[[], Awaitable[Socket]]  # returns a TCP socket in that namespace
    port: int
    on_card: Callable[[Profile], None] = lambda _: None  # called before the first task is sent

    def __post_init__(self) -> None:
        self._interface: Interface | None = None
        self._streams = False
        self._spare: list[Socket] = []

    def close(self) -> None:
        while self._spare:
            self._spare.pop().close()

    @property
    def has_card(self) -> bool:
        """Whether the server's card has been read. Until then, it gets no message."""
        return self._interface is not None

    async def call(self, method: str, params: Json, name: str) -> Json:
        """Wait until the server is listening, then call an A2A method and return its result."""
        server = await self._server()
        return _result(server, method, await self._post(server, method, params, name))

    async def send(self, message: Json, name: str, take: Callable[[Json], bool]) -> None:
        """Send a message, and pass each resulting event to `take` until that returns True.

        A non-streaming server produces a single event, and may still be working afterward.
        """
        server = await self._server()
        if self._streams:
            on_data = _event_reader(lambda event: take(_result(server, _STREAM, event)))
            try:
                if whole := await self._post(server, _STREAM, {"message": message}, name, on_data):
                    take(_result(server, _STREAM, whole))
            except _MethodUnsupported:
                self._streams = False
            else:
                return
        params = {"message": message, "configuration": {"returnImmediately": True}}
        take(await self.call("SendMessage", params, name))

    async def _server(self) -> Interface:
        self._interface = self._interface or await self._read_card()
        return self._interface

    async def _read_card(self) -> Interface:
        for path in CARD_PATHS:
            status, card = await self._fetch("GET", path, [(VERSION_HEADER, V1_0)])
            if status == 200:
                break
        if not is_card(card):
            raise ProtocolBroken(SERVER, why=f"no agent card at {CARD_PATHS[0]} (status {status})")
        self.on_card(Profile.read(card))
        found = interface_in(card, (RPC,))
        if found is None:
            raise ProtocolBroken(
                SERVER, why="its agent card lists no JSON-RPC interface for A2A 1.0 or 0.3"
            )
        self._streams = (card.get("capabilities") or {}).get("streaming") is True
        return found

    async def _post(
        self, server: Interface, method: str, params: Json, name: str, on_data: OnData | None = None
    ) -> Json:
        body = guest_json.write(server.request(method, params)).encode()
        headers = [(VERSION_HEADER, server.version), (TASK_HEADER, name)]
        status, answer = await self._fetch("POST", server.url, headers, body, on_data)
        if status != 200:
            kind = RequestRefused if 300 <= status < 500 else ProtocolBroken
            raise kind(SERVER, why=f"status {status}")
        return answer

    async def _fetch(
        self,
        method: str,
        url: str,
        headers: list[tuple[str, str]],
        body: bytes = b"",
        on_data: OnData | None = None,
    ) -> tuple[int, Json]:
        """Return the response's status, and its JSON body if the status is 200.

        Only the path of `url` or of a redirect is used, so requests always go to the agent's port.
        """
        headers = [
            *headers,
            ("host", f"{LOOPBACK}:{self.port}"),
            ("content-type", "application/json"),
            ("content-length", str(len(body))),
            ("connection", "close"),
        ]
        for _ in range(_REDIRECTS_MAX):
            path = urljoin("/", urlsplit(url).path)
            request = h11.Request(method=method, target=path, headers=headers)
            head, data = await self._exchange(request, body, on_data)
            location = dict(head.headers).get(b"location")
            if head.status_code not in _REDIRECTS or location is None:
                break
            url = urljoin(path, location.decode())
        if head.status_code != 200 or data is None:
            return head.status_code, {}
        if guest_json.is_costly(data):
            why = f"the response has more than {guest_json.VALUES_MAX} values"
            raise ProtocolBroken(SERVER, why=why)
        return 200, guest_json.read(data.decode(), chars_max=ANSWER_BYTES_MAX)

    async def _exchange(
        self, request: h11.Request, body: bytes, on_data: OnData | None
    ) -> tuple[h11.Response, bytes | None]:
        http = h11.Connection(h11.CLIENT, max_incomplete_event_size=HEAD_BYTES_MAX)
        sent = b"".join(
            http.send(event) or b"" for event in (request, h11.Data(data=body), h11.EndOfMessage())
        )
        sock = self._spare.pop() if self._spare else await self.new_socket()
        try:
            await self._connect(sock)
            while sent:
                sent = sent[await sock.send(sent) :]
            return await _read(sock, http, on_data)
        finally:
            if len(self._spare) < _SPARE_SOCKETS_MAX:
                libc.disconnect(sock.fileno())
                self._spare.append(sock)
            else:
                sock.close()

    async def _connect(self, sock: Socket) -> None:
        while True:
            try:
                await sock.connect((LOOPBACK, self.port))
            except ConnectionRefusedError, ConnectionAbortedError:
                # The agent is still starting. Linux reports each refused connection twice.
                await trio.sleep(_PAUSE_S)
            else:
                return


class RequestRefused(ProtocolBroken):
    """The A2A server has answered a request with an error, other than that it lost the task."""


class _MethodUnsupported(RequestRefused):
    """The A2A server does not support the requested method."""


def _result(server: Interface, method: str, answer: Json) -> Json:
    if error := answer.get("error"):
        why = str(error["message"])
        if error.get("code") == _TASK_NOT_FOUND:
            raise ProtocolBroken(SERVER, why=why)
        kind = _MethodUnsupported if error.get("code") in _UNSUPPORTED else RequestRefused
        raise kind(SERVER, why=why)
    return server.result(method, answer)


def _event_reader(take: Callable[[Json], bool]) -> OnData:
    lines = EventLines(bytes_max=ANSWER_BYTES_MAX)
    events = Events()

    async def on_data(data: bytes) -> bool:
        try:
            for line in lines.feed(data):
                await settle()
                if any(event is None or take(event) for event in await events.read(line)):
                    return True
        except (LineTooLong, RequestFailed) as failure:
            raise ProtocolBroken(
                SERVER, why="a streamed event is too long, or not JSON"
            ) from failure
        return False

    return on_data


async def _read(
    sock: Socket, http: h11.Connection, on_data: OnData | None
) -> tuple[h11.Response, bytes | None]:
    """Read a response's head and body. An event stream goes to `on_data`, and its body is None."""
    head = None
    body = bytearray()
    while True:
        await settle()  # one read can hold thousands of events
        match http.next_event():
            case h11.NEED_DATA:
                http.receive_data(await sock.recv(_READ_BYTES))
            case h11.Response() as response:
                head = response
                if not dict(head.headers).get(b"content-type", b"").startswith(b"text/event-"):
                    on_data = None
            case h11.Data(data=data) if on_data and head:
                if await on_data(bytes(data)):
                    return head, None
            case h11.Data(data=data):
                body += data
                if len(body) > ANSWER_BYTES_MAX:
                    raise ProtocolBroken(
                        SERVER, why=f"the response exceeds {ANSWER_BYTES_MAX} bytes"
                    )
            case h11.EndOfMessage():
                assert head is not None, "h11 always emits a Response before EndOfMessage"
                return head, None if on_data else bytes(body)
