"""Send authenticated HTTP requests to one remote MCP server, and read its responses.

`akshi_mesh.http.client` handles address checks, name resolution and size limits. Credentials bound
to the server's URL are added here and nowhere else.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Final
from urllib.parse import urljoin

from akshi_mesh.features.mcp.login.tokens import Login
from akshi_mesh.features.mcp.transports import LINE_BYTES_MAX, Message, messages_in
from akshi_mesh.http.client import HttpClient, HttpResponse, RequestContext
from sandbox.agent_spec import McpServerSpec
from sandbox.errors import MalformedInput, RequestFailed
from sandbox.formats.lines import LineTooLong
from sandbox.formats.sse import EventLines
from sandbox.pacing.rate import settle
from sandbox.ports import SecretsPort
from sandbox.rules.endpoint import EndpointRule, Url

RESPONSE_BYTES_MAX: Final = 64 << 20  # a response may be a stream of events for hours
EVENT_ID_CHARS_MAX: Final = 1_000
AGAIN_S: Final = (0.5, 30.0)  # minimum and maximum delay before resuming a stream
AGAIN_S_DEFAULT: Final = 1.0


class Endpoint:
    """An HTTP client for a server's URL and the paths under it. Call `close` when done."""

    def __init__(
        self, secrets: SecretsPort | None, agent: str, spec: McpServerSpec, login: Login | None
    ) -> None:
        assert spec.url is not None, "a local server uses stdio"
        self._url = Url.parse(spec.url)
        path = self._url.path.rstrip("/") or "/"
        self._place = EndpointRule.parse(f"private {self._url.origin}{path}")
        self._agent = agent
        self._timeout_s = spec.timeout_s
        self._secrets = secrets
        self._login = login
        self._client = HttpClient()

    @asynccontextmanager
    async def response(
        self,
        method: str,
        headers: Mapping[str, str],
        body: bytes = b"",
        *,
        to: Url | None = None,
        context: RequestContext | None = None,
        is_endless: bool = False,
    ) -> AsyncIterator[HttpResponse]:
        """Send a request, following at most one redirect and refreshing the token at most once.

        `to` is a URL from `beside`, and defaults to the server's URL. `context` records whether the
        request may have been sent. `is_endless` disables the response's idle timeout.

        Raises:
            PortRefused: there was no response, or a credential may not be used.
        """
        login = self._login
        may_follow = to is None
        may_renew = True
        if login is not None:
            await login.renew_if_due()
        while True:
            url = to or self._url
            async with self._client.connection(
                url, is_private=True, timeout_s=self._timeout_s
            ) as connection:
                edition = 0 if login is None else login.edition
                response = await connection.ask(
                    method,
                    url,
                    list({**headers, **self._credentials(method)}.items()),
                    body,
                    context=context or RequestContext(),
                    bytes_max=RESPONSE_BYTES_MAX,
                    timeout_s=None if is_endless else self._timeout_s,
                )
                if may_follow and response.status in {307, 308}:
                    self._url = self._below(header(response, "location"))
                    may_follow = False
                elif may_renew and response.status == 401 and login and await login.renew(edition):
                    may_renew = False
                else:
                    yield response
                    return

    def beside(self, reference: str) -> Url:
        """Resolve the message URL that a server announces in the legacy HTTP+SSE transport.

        Raises:
            RequestFailed: the URL has a different origin, which must not get the credentials.
        """
        url = self._joined(reference)
        if url is None or url.origin != self._url.origin:
            raise RequestFailed("the server's message endpoint is on another host or port")
        return url

    def close(self) -> None:
        """Close the idle connections."""
        self._client.close()

    def _credentials(self, method: str) -> dict[str, str]:
        if self._secrets is None:
            return {}
        found = self._secrets.injections(self._agent, self._url, method)
        return {injection.header: injection.value for injection in found}

    def _below(self, location: str) -> Url:
        url = self._joined(location)
        if url is None or not self._place.covers(url, "POST"):
            raise RequestFailed("the server redirects outside the configured URL")
        return url

    def _joined(self, reference: str) -> Url | None:
        try:
            return Url.parse(urljoin(str(self._url), reference))
        except MalformedInput, ValueError:
            return None


class ServerEvents:
    """Parses server-sent events, and tracks the last event ID and retry delay for resuming."""

    def __init__(self) -> None:
        self.last_event = ""
        self.again_s = AGAIN_S_DEFAULT

    async def events(self, response: HttpResponse) -> AsyncGenerator[tuple[bytes, bytes]]:
        """Yield the type and the data of each event. Raises LineTooLong or RequestFailed."""
        lines = EventLines(bytes_max=LINE_BYTES_MAX)
        data: list[bytes] = []
        kind = b""
        size = 0
        async for piece in response:
            for line in lines.feed(piece):
                await settle()
                name, _, value = line.partition(b":")
                value = value.removeprefix(b" ")
                if name == b"data":
                    data.append(value)
                    size += len(value) + 1
                elif name == b"event":
                    kind = value
                elif name in {b"id", b"retry"}:
                    self._note(name, value[: EVENT_ID_CHARS_MAX + 1].decode(errors="replace"))
                elif not line:
                    if data:
                        yield kind, b"\n".join(data)
                    kind = b""
                    data = []
                    size = 0
                if size > LINE_BYTES_MAX:
                    raise LineTooLong

    def _note(self, name: bytes, value: str) -> None:
        if name == b"id" and len(value) <= EVENT_ID_CHARS_MAX and value.isprintable():
            self.last_event = value
        elif name == b"retry" and value.isdecimal() and len(value) < 9:
            self.again_s = min(max(int(value) / 1_000, AGAIN_S[0]), AGAIN_S[1])


def has_events(response: HttpResponse) -> bool:
    """Return True if the body of `response` is a stream of events."""
    return header(response, "content-type").lower().startswith("text/event-stream")


async def messages_of(text: bytes) -> list[Message]:
    """Parse the JSON-RPC messages in an HTTP body or server-sent event. Raises RequestFailed."""
    try:
        return await messages_in(text)
    except MalformedInput as excess:
        raise RequestFailed(
            f"could not read the MCP server's response: a message exceeds the limits: {excess.why}"
        ) from excess


async def whole_body(response: HttpResponse) -> bytes:
    """Read a whole response body. Raises LineTooLong if it is too large."""
    pieces = []
    size = 0
    async for piece in response:
        pieces.append(piece)
        size += len(piece)
        if size > LINE_BYTES_MAX:
            raise LineTooLong
    return b"".join(pieces)


def header(response: HttpResponse, name: str) -> str:
    """Return the values of a header, joined by commas; empty if it is missing."""
    return ", ".join(dict.fromkeys(v for key, v in response.headers if key.lower() == name.lower()))
