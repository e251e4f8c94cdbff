"""Scripted HTTP servers on loopback, and outbound requests to send to them."""

import json
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from akshi_mesh.http.fetcher import Fetcher
from sandbox.capabilities.http_fetch import OutboundRequest
from sandbox.errors import ActFailed
from sandbox.rules.endpoint import EndpointRule, Url
from sandbox.rules.secrets import Injection, Redactor, Search, Watch

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


def answer(body: bytes = b"ok", *lines: str, status: str = "200 OK") -> bytes:
    """Return a complete HTTP/1.1 response."""
    head = [f"HTTP/1.1 {status}", f"Content-Length: {len(body)}", *lines, "", ""]
    return "\r\n".join(head).encode("latin-1") + body


@dataclass
class Server:
    """A loopback server's address and the requests that it received."""

    port: int = 0
    requests: list[bytes] = field(default_factory=list)
    connections: int = 0
    open: int = 0

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    @property
    def rule(self) -> str:
        return f"private {self.url}"

    @property
    def lines(self) -> list[str]:
        """The request line and header lines of the last request."""
        return self.requests[-1].partition(b"\r\n\r\n")[0].decode().split("\r\n")

    @property
    def headers(self) -> dict[str, str]:
        """The headers of the last request. Use `lines` to see repeated headers."""
        return {
            name.lower(): value for name, value in (line.split(": ", 1) for line in self.lines[1:])
        }

    async def wait_request(self) -> None:
        with trio.fail_after(60):
            while not self.requests:
                await trio.sleep(0.001)


Talk = Callable[[trio.abc.Stream, bytes], Awaitable[bool]]


def saying(*answers: bytes) -> Talk:
    """Send these responses in order, repeat the last one, and keep the connection open."""
    queue = list(answers)

    async def talk(stream: trio.abc.Stream, request: bytes) -> bool:
        await stream.send_all(queue.pop(0) if len(queue) > 1 else queue[0])
        return True

    return talk


def chunks(*parts: bytes, then_close: bool = True) -> Talk:
    """Send these parts one by one, yielding to the event loop between them."""

    async def talk(stream: trio.abc.Stream, request: bytes) -> bool:
        for part in parts:
            await stream.send_all(part)
            await trio.sleep(0.001)
        return not then_close

    return talk


def silent_for(seconds: float, clock: MockClock) -> Callable[..., Awaitable[bool]]:
    """Return a handler that never responds, and advances the clock by `seconds` on a request."""
    clock.rate = 1.0

    async def answer(stream: trio.abc.Stream, request: bytes) -> bool:
        clock.jump(seconds)
        return await silent(stream, request)

    return answer


async def silent(stream: trio.abc.Stream, request: bytes) -> bool:
    """Never respond, and return when the client disconnects."""
    while await stream.receive_some(65_536):
        pass
    return False


async def hang_up(stream: trio.abc.Stream, request: bytes) -> bool:
    return False


@asynccontextmanager
async def serving(
    talk: Talk, *, tls: ssl.SSLContext | None = None, host: str = "127.0.0.1"
) -> AsyncIterator[Server]:
    """Run a server that reads complete requests and passes each to `talk`."""
    server = Server()

    async def handle(raw: trio.SocketStream) -> None:
        server.connections += 1
        server.open += 1
        stream: trio.abc.Stream = raw
        if tls is not None:
            stream = trio.SSLStream(raw, tls, server_side=True, https_compatible=True)
        buffer = b""
        try:
            while True:
                while (end := _end_of_request(buffer)) is None:
                    data = await stream.receive_some(65_536)
                    if not data:
                        return
                    buffer += data
                request, buffer = buffer[:end], buffer[end:]
                server.requests.append(request)
                if not await talk(stream, request):
                    return
        except trio.BrokenResourceError, ssl.SSLError:
            pass
        finally:
            server.open -= 1
            await trio.aclose_forcefully(raw)

    async with trio.open_nursery() as nursery:
        listeners = await trio.open_tcp_listeners(0, host=host)
        server.port = listeners[0].socket.getsockname()[1]
        nursery.start_soon(trio.serve_listeners, handle, listeners)
        yield server
        nursery.cancel_scope.cancel()


def _end_of_request(data: bytes) -> int | None:
    head, mark, rest = data.partition(b"\r\n\r\n")
    if not mark:
        return None
    length = 0
    for line in head.split(b"\r\n"):
        name, _, value = line.partition(b":")
        if name.lower() == b"content-length":
            length = int(value)
    return len(head) + 4 + length if len(rest) >= length else None


def nothing_stops() -> str | None:
    return None


def order_for(
    url: str,
    *rules: str,
    method: str = "GET",
    headers: dict[str, str] | None = None,
    body: bytes = b"",
    **more: object,
) -> OutboundRequest:
    """Return a request from the agent `reader`. Its only rule allows the URL's private origin."""
    parsed = Url.parse(url)
    request = OutboundRequest(
        "reader",
        parsed,
        method,
        tuple((headers or {}).items()),
        body,
        tuple(map(EndpointRule.parse, rules or [f"private {parsed.origin}"])),
        60.0,
        nothing_stops,
    )
    return replace(request, **more)  # type: ignore[arg-type]


class NoSecrets:
    """A node without secrets."""

    def names_for(self, agent: str, url: Url, method: str) -> tuple[str, ...]:
        return tuple(put_in.name for put_in in self.injections(agent, url, method))

    def injections(self, agent: str, url: Url, method: str, **_) -> tuple[Injection, ...]:
        return ()

    async def leaks(self, agent: str, *texts: bytes, are_sent: bool = True) -> str | None:
        return None

    def has_secret_for(self, url: Url) -> bool:
        return False

    def redactor(self, agent: str, *urls: Url) -> Redactor:
        return Redactor(Search(()))


class OneSecret(NoSecrets):
    """A secret that is added as a header to every request for one origin.

    With a `holder`, the secret is available only to that agent.
    """

    def __init__(
        self, value: str, origin: str, header: str = "Authorization", *, holder: str = ""
    ) -> None:
        self.holder = holder
        self.value = value
        self.origin = origin
        self.header = header
        self.redactors: list[Redactor] = []

    def injections(self, agent: str, url: Url, method: str, **_) -> tuple[Injection, ...]:
        if url.origin != self.origin or self._is_others(agent):
            return ()
        return (Injection("token", self.header, f"Bearer {self.value}"),)

    async def leaks(self, agent: str, *texts: bytes, are_sent: bool = True) -> str | None:
        is_there = any(self.value.encode() in text for text in texts)
        return "token" if is_there and not self._is_others(agent) else None

    def has_secret_for(self, url: Url) -> bool:
        return url.origin == self.origin

    def _is_others(self, agent: str) -> bool:
        return self.holder not in ("", agent)

    def redactor(self, agent: str, *urls: Url) -> Redactor:
        if self._is_others(agent):
            return super().redactor(agent)
        self.redactors.append(Redactor(Search([Watch.over("token", self.value.encode())])))
        return self.redactors[-1]


def names(table: dict[str, Sequence[str]]) -> Callable[[str], Awaitable[Sequence[str]]]:
    """Return a resolver for the names in `table`."""

    async def lookup(host: str) -> Sequence[str]:
        await trio.lowlevel.checkpoint()
        if host not in table:
            raise OSError(-2, "Name or service not known")
        return table[host]

    return lookup


async def told(fetcher: Fetcher, order: OutboundRequest) -> dict[str, Any]:
    answer: dict[str, Any] = json.loads(await fetcher.fetch(order))
    return answer


async def refused(fetcher: Fetcher, order: OutboundRequest) -> ActFailed:
    with pytest.raises(ActFailed) as caught:
        await fetcher.fetch(order)
    assert "\n" not in caught.value.why
    return caught.value


FetcherFor = Callable[..., Fetcher]


@pytest.fixture
async def fetcher_for() -> AsyncIterator[FetcherFor]:
    """Yield a factory for fetchers, and close them all when the test ends."""
    made: list[Fetcher] = []

    def make(*arguments: Any, **more: Any) -> Fetcher:
        made.append(Fetcher(*(arguments or (NoSecrets(),)), **more))
        return made[-1]

    yield make
    for fetcher in made:
        fetcher.close()
