"""Send HTTP requests to one remote MCP server, with its credentials, and read what it answers.

What may be reached, how names are resolved and how long an answer may be is decided by
`akshi_mesh.http.client`. A credential bound to the server's address is put in here, and never into
anything else.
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
AGAIN_S: Final = (0.5, 30.0)  # shortest and longest pause before a stream is taken up again
AGAIN_S_DEFAULT: Final = 1.0


class Endpoint:
    """The address of a server and the addresses below it. Close it at the end."""

    def __init__(
        self, secrets: SecretsPort | None, agent: str, spec: McpServerSpec, login: Login | None
    ) -> None:
        assert spec.url is not None, "a server with an argv is spoken to over pipes"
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
        """Send a request. Follow one redirection, and renew a token that is refused, once.

        Args:
            method: of the request.
            headers: of the request; credentials are added here.
            body: of the request.
            to: the result of `beside`; by default the address of the server.
            context: records whether the request may have been sent.
            is_endless: the answer may be silent for any time.

        Raises:
            PortRefused: no answer came, or a credential must not be used.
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
        """Return the address for messages that a server with the older transport names.

        Raises:
            RequestFailed: the address is at another origin, which must not get the credentials.
        """
        url = self._joined(reference)
        if url is None or url.origin != self._url.origin:
            raise RequestFailed("it wants its messages at another host or port")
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
            raise RequestFailed("it redirects to a place that is not configured")
        return url

    def _joined(self, reference: str) -> Url | None:
        try:
            return Url.parse(urljoin(str(self._url), reference))
        except (MalformedInput, ValueError):
            return None


class ServerEvents:
    """Reads server-sent events, and remembers where and when to continue after a break."""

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
    """Return the messages in a body or an event. Raises RequestFailed."""
    try:
        return await messages_in(text)
    except MalformedInput as excess:
        raise RequestFailed(f"a message of {excess.why}") from excess


async def whole_body(response: HttpResponse) -> bytes:
    """Return the body. Raises LineTooLong."""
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
