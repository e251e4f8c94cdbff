"""The Streamable HTTP transport for remote MCP servers. Each message is a separate request.

    POST ──▶ 202                            for our notifications and responses
         ──▶ JSON                           the response
         ──▶ events … the response          preceded by server notifications and requests
             └── interrupted ── GET, from the last event ───┐
                        ▲───────────────────────────────────┘
    GET  ──▶ events                         requests and notifications from a stateful server

A server that uses the legacy HTTP+SSE transport rejects the first POST. Its GET stream then
announces the URL for messages and carries all responses.
"""

import json
from collections.abc import AsyncIterator, Mapping
from contextlib import aclosing, asynccontextmanager, suppress
from typing import Final, NoReturn

import trio

from akshi_mesh.features.mcp.endpoint import (
    Endpoint,
    ServerEvents,
    has_events,
    header,
    messages_of,
    whole_body,
)
from akshi_mesh.features.mcp.login.tokens import Login
from akshi_mesh.features.mcp.transports import (
    LINE_BYTES_MAX,
    Listener,
    Message,
    NotServed,
    ServerLink,
    ToolRefused,
    server_failed,
)
from akshi_mesh.http.client import HttpResponse, RequestContext
from identity.errors import AkshiError
from sandbox.agent_spec import McpServerSpec
from sandbox.errors import PortRefused, RequestFailed
from sandbox.formats.lines import LineTooLong
from sandbox.formats.mcp import SESSION_HEADER, VERSION_HEADER
from sandbox.pacing.rate import settle
from sandbox.pacing.signal import Signal
from sandbox.ports import SecretsPort
from sandbox.rules.endpoint import Url

CONNECTIONS_MAX: Final = 16  # a server may send its own requests within each response
GOODBYE_S: Final = 1.0  # for ending the session; a slower server will expire it anyway
STREAM_S: Final = 0.5  # how long a call waits for the GET stream, whose headers may be late
OLDER_S: Final = 5.0  # for the first event of the legacy transport
_LEGACY_STATUSES: Final = {400, 404, 405}  # MCP 2025-11-25, Transports, Backwards Compatibility
_EVENTS: Final = {"Accept": "text/event-stream"}
_FORMS: Final = {
    "Accept": "application/json, text/event-stream",
    "Content-Type": "application/json",
}


@asynccontextmanager
async def over_http(
    secrets: SecretsPort | None,
    agent: str,
    spec: McpServerSpec,
    session: Listener,
    *,
    login: Login | None = None,
) -> AsyncIterator[ServerLink]:
    """Yield an HTTP transport to the remote MCP server at `spec.url`.

    Requests carry `agent`'s secrets for that URL, or the OAuth token of `login`. Messages from the
    server are passed to `session`.
    """
    link = RemoteServer(secrets, agent, spec, session, login)
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(link.listen)
            yield link
            nursery.cancel_scope.cancel()
    finally:
        with trio.move_on_after(GOODBYE_S, shield=True):
            await link.end_session()


class _GetStream:
    """The state of the GET stream that carries server-initiated messages."""

    def __init__(self, headers: Mapping[str, str], *, is_legacy: bool) -> None:
        self.headers = headers
        self.is_legacy = is_legacy
        self.scope = trio.CancelScope()
        self.has_begun = trio.Event()  # also set on failure
        self.is_offered = True
        self.error = ""


class RemoteServer:
    """The HTTP link to one server. `listen` must run concurrently."""

    is_remote = True

    def __init__(
        self,
        secrets: SecretsPort | None,
        agent: str,
        spec: McpServerSpec,
        session: Listener,
        login: Login | None = None,
    ) -> None:
        self._endpoint = Endpoint(secrets, agent, spec, login)
        self._name = spec.name
        self._session = session
        self._login = login
        self._session_id = ""
        self._post_to: Url | None = None  # only set for the legacy transport
        self._free = trio.Semaphore(CONNECTIONS_MAX)
        self._stream: _GetStream | None = None
        self._stream_wanted = Signal()

    async def send(self, message: Message, headers: Mapping[str, str]) -> None:
        """Send a message. If it is a request, pass the response to the session.

        Raises:
            ToolRefused: the request was not sent, or was rejected with an HTTP error.
            AkshiError: the outcome is unknown.
        """
        body = json.dumps(message).encode()
        if self._session_id:
            headers = {**headers, SESSION_HEADER: self._session_id}
        try:
            if "method" in message and "id" in message:
                async with self._free:
                    await self._request(message, body, headers)
            else:  # a notification or a response, which gets no reply
                async with self._endpoint.response(
                    "POST", {**_FORMS, **headers}, body, to=self._post_to
                ):
                    pass
        except LineTooLong:
            raise self._failed(f"the server sent a message over {LINE_BYTES_MAX} bytes") from None
        except RequestFailed as failure:
            raise self._failed(failure.why) from failure

    def forget_session(self) -> None:
        if self._stream is not None:
            self._stream.scope.cancel()
        self._session_id = ""
        self._post_to = None
        self._stream = None

    async def end_session(self) -> None:
        """Ask the server to delete the session, and close the connections."""
        try:
            if self._session_id:
                with suppress(PortRefused):
                    async with self._endpoint.response(
                        "DELETE", {SESSION_HEADER: self._session_id}
                    ):
                        pass
        finally:
            self._endpoint.close()

    # --- requests ------------------------------------------------------------------------------

    async def _request(self, message: Message, body: bytes, headers: Mapping[str, str]) -> None:
        if message["method"] == "tools/call" and self._session_id:
            kept = {name: headers[name] for name in (SESSION_HEADER, VERSION_HEADER)}
            await self._wait_stream(kept, is_legacy=False, wait_s=STREAM_S)
        answer = _ResponseReader(self._session, message["id"])
        try:
            await self._post(body, headers, answer)
        except NotServed as refused:
            if message["method"] != "initialize" or refused.status not in _LEGACY_STATUSES:
                raise
            stream = await self._wait_stream({}, is_legacy=True, wait_s=OLDER_S)
            if self._post_to is None:
                why = stream.error or f"{refused}; the url does not point to an MCP server"
                raise NotServed(why) from refused
            await self._post(body, headers, answer)

    async def _post(self, body: bytes, headers: Mapping[str, str], answer: _ResponseReader) -> None:
        context = RequestContext()
        post_to = self._post_to
        try:
            async with self._endpoint.response(
                "POST", {**_FORMS, **headers}, body, to=post_to, context=context
            ) as response:
                if response.status >= 400:
                    had_session = SESSION_HEADER in headers or post_to is not None
                    await self._refuse(response, had_session=had_session)
                if post_to is not None and response.status < 300:
                    return  # the response arrives on the GET stream
                if response.status != 200:
                    raise self._failed(f"the server returned HTTP status {response.status}")
                self._session_id = self._session_id or header(response, SESSION_HEADER)
                await answer.read(response)
        except RequestFailed as failure:
            if context.has_left:
                raise
            raise NotServed(f"the server cannot be reached: {failure.why}") from failure
        while not answer.has_come:
            if not answer.stream.last_event:
                raise self._failed("the stream ended without a response")
            await trio.sleep(answer.stream.again_s)
            again = {**_EVENTS, **headers, "Last-Event-ID": answer.stream.last_event}
            again |= {SESSION_HEADER: self._session_id} if self._session_id else {}
            async with self._endpoint.response("GET", again) as response:
                if response.status != 200:
                    raise self._failed(
                        f"could not resume the interrupted response: HTTP status {response.status}"
                    )
                await answer.read(response)

    async def _refuse(self, response: HttpResponse, *, had_session: bool) -> NoReturn:
        """Raise the exception that corresponds to an HTTP error response."""
        status = response.status
        challenge = header(response, "www-authenticate")
        if self._login and (status == 401 or (status == 403 and "insufficient_scope" in challenge)):
            raise NotServed(self._login.refused(status, challenge), status=status)
        errors = [
            reply for reply in await messages_of(await whole_body(response)) if "error" in reply
        ]
        if errors and status not in {401, 403, 429}:
            raise ToolRefused.of(errors[0], status=status, had_session=had_session)
        why = f"the server returned HTTP status {status}"
        if status >= 500:
            raise self._failed(why)
        why += f": {ToolRefused.of(errors[0])}" if errors else ""
        raise NotServed(why, status=status, had_session=had_session)

    def _failed(self, why: str) -> AkshiError:
        return server_failed(self._name, why=why)

    # --- the GET stream ------------------------------------------------------------------------

    async def _wait_stream(
        self, headers: Mapping[str, str], *, is_legacy: bool, wait_s: float
    ) -> _GetStream:
        """Wait until the GET stream for server-initiated MCP messages is open.

        Without that stream, the server would drop its own requests to this client.
        """
        if self._stream is None:
            self._stream = _GetStream(headers, is_legacy=is_legacy)
            self._stream_wanted.notify()
        stream = self._stream
        with trio.move_on_after(wait_s):
            await stream.has_begun.wait()
        stream.has_begun.set()  # later calls do not wait again
        return stream

    async def listen(self) -> NoReturn:
        """Open and read the GET stream for server-initiated messages whenever a call needs it."""
        while True:
            await self._stream_wanted.wait()
            if (stream := self._stream) is not None:
                with stream.scope:
                    await self._keep(stream)

    async def _keep(self, stream: _GetStream) -> None:
        """Read server-initiated MCP messages from the HTTP GET `stream`.

        If the stream ends while requests are pending, reopen it, unless the server does not support
        it or uses the legacy HTTP+SSE transport.
        """
        events = ServerEvents()
        while True:
            try:
                await self._read(stream, events)
            except RequestFailed as failure:
                stream.error = failure.why
            except AkshiError, LineTooLong:
                pass  # a request will hit the same error and report it
            stream.has_begun.set()
            if stream.is_legacy and self._post_to is not None:
                self._session.expire("its response stream was closed")
            if stream.is_legacy or not stream.is_offered:
                return
            if not self._session.is_waiting:
                self._stream = None
                return
            await trio.sleep(events.again_s)

    async def _read(self, stream: _GetStream, events: ServerEvents) -> None:
        headers = {**_EVENTS, **stream.headers}
        async with self._endpoint.response("GET", headers, is_endless=True) as response:
            if response.status != 200 or not has_events(response):
                # A 409 means that the server still considers the previous stream open.
                stream.is_offered = response.status == 409
                return
            if not stream.is_legacy:
                stream.has_begun.set()
            async with aclosing(events.events(response)) as found:
                async for kind, data in found:
                    if stream.is_legacy and kind == b"endpoint" and self._post_to is None:
                        self._post_to = self._endpoint.beside(data[:4_096].decode("latin-1"))
                        stream.has_begun.set()
                    else:
                        await _dispatch(data, self._session)


class _ResponseReader:
    """Reads the response to one request, and any server messages that precede it."""

    def __init__(self, session: Listener, number: object) -> None:
        self._session = session
        self._number = number
        self.has_come = False
        self.stream = ServerEvents()

    async def handle_message(self, message: Message) -> None:
        """Forward a server message to the MCP session.

        Any JSON-RPC response is treated as the response to this reader's request, whatever its ID.
        """
        if "method" not in message:
            message["id"] = self._number
            self.has_come = True
        await self._session.handle_message(message)

    def note_ignored_output(self) -> None:
        self._session.note_ignored_output()

    async def read(self, response: HttpResponse) -> None:
        """Read a JSON body or event stream until the JSON-RPC response arrives."""
        if not has_events(response):
            await _dispatch(await whole_body(response), self)
            return
        try:
            async with aclosing(self.stream.events(response)) as events:
                async for _, data in events:
                    await _dispatch(data, self)
                    if self.has_come:
                        return
        except RequestFailed:
            if not self.stream.last_event:
                raise


async def _dispatch(text: bytes, listener: Listener | _ResponseReader) -> None:
    messages = await messages_of(text)
    for message in messages:
        await listener.handle_message(message)
        await settle()
    if not messages:
        listener.note_ignored_output()
