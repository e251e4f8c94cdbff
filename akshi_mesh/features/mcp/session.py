"""One JSON-RPC session with an MCP server: negotiate a revision, list tools and call them.

    server/discover ── the newest revision ──────────────▶ open ── lost by the server ────▶ expired
          └── error or no response ───▶ initialize ──────▶   ▲────────── `reopen` ────────────┘

The node offers no client capabilities, so it rejects every server request except ping. Results are
not validated against the server's schemas, because a malicious regex in one could block the event
loop for minutes.
"""

import itertools
import json
import math
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

import trio

from akshi_mesh.features.mcp.pins import DEFINITION_BYTES_MAX, TOOLS_MAX
from akshi_mesh.features.mcp.transports import (
    ENDED_BY_ITSELF,
    Connect,
    Ended,
    Message,
    NotServed,
    ServerLink,
    SessionExpired,
    ToolRefused,
    server_failed,
)
from identity.errors import AkshiError
from sandbox.formats.mcp import (
    NEWEST,
    NO_METHOD,
    OLDER,
    VERSION_HEADER,
    WRONG_VERSION,
    argument_headers,
    mirrored,
    program_info,
    request_headers,
    request_meta,
)
from sandbox.pacing.rate import TokenBucket, settle
from sandbox.pacing.spans import current_traceparent

# The total size of a server's tool definitions, which are checked in one event loop step. Large
# servers have about 200,000 characters.
LISTING_CHARS_MAX: Final = 2 << 20
PAGES_MAX: Final = 64  # per listing, so that endless pagination is cut off
# A server that exceeds this rate of unsolicited messages is stopped. Messages during a call only
# count against its event loop share, because many tools report every step.
UNASKED_AT_ONCE: Final = 1_000
UNASKED_PER_S: Final = 10.0
FRESH_S_MAX: Final = 60.0  # the life of a cached listing, unless the server announces changes
# Some older local servers ignore `server/discover`, so `initialize` is sent after this estimated
# delay. A server that was merely slow to start rejects that, and discovery is retried.
DISCOVER_S: Final = 1.0
DISCOVER_AGAIN_S: Final = 5.0
_NO_SESSION: Final = {400, 404, 410}  # the specification says 404; servers use all three
# The expected types of a tool's fields. Only `name` and `inputSchema` are required.
_FIELDS: Final[Mapping[str, type]] = {
    "name": str,
    "inputSchema": dict,
    "title": str,
    "description": str,
    "outputSchema": dict,
    "annotations": dict,
}


class McpSession:
    """A client session with one MCP server. It is the `Listener` of its transport."""

    def __init__(self, name: str, ended: Ended) -> None:
        self._name = name
        self._ended = ended
        self._link: ServerLink | None = None
        self._version = NEWEST
        self._is_open = False
        self.is_expired = False
        self.why_closed = ""
        self._openings = 0
        self._session_error: object = None  # the last session-wide error, and its `_openings` count
        self._numbers = itertools.count(1)
        self._waiting: dict[str, _PendingRequest] = {}
        self._on_progress: dict[str, Callable[[], None]] = {}  # for pending calls, by token
        self._unsolicited = TokenBucket(
            burst=UNASKED_AT_ONCE, per_s=UNASKED_PER_S, now_s=trio.current_time()
        )
        self._listing_is_old = False
        self._fresh_until_s = math.inf
        self._mirrored: dict[str, dict[str, tuple[str, ...]]] = {}  # per tool: header, argument

    # --- incoming messages ---------------------------------------------------------------------

    async def handle_message(self, message: Message) -> None:
        """Handle a response, request or notification from the server."""
        number = message.get("id")
        if "method" not in message:
            pending = self._waiting.pop(str(number), None)
            if pending is not None:
                pending.answer(message)
                return
        self.note_ignored_output()
        if message.get("method") == "notifications/tools/list_changed":
            self._listing_is_old = True
        elif message.get("method") == "notifications/progress":
            params = message.get("params")
            token = params.get("progressToken") if isinstance(params, dict) else None
            if isinstance(token, int | str) and (callback := self._on_progress.get(str(token))):
                callback()
        elif "method" in message and type(number) in (int, str):
            # The node supports none of sampling, elicitation and roots.
            reply: Message = {"error": {"code": NO_METHOD, "message": "not offered"}}
            reply = {"result": {}} if message["method"] == "ping" else reply
            assert self._link is not None, "messages arrive only over a link"
            headers = {VERSION_HEADER: self._version}
            await self._link.send({"jsonrpc": "2.0", "id": number, **reply}, headers)

    @property
    def is_waiting(self) -> bool:
        return bool(self._waiting)

    def note_ignored_output(self) -> None:
        """Count an ignored message from the server, and close the session if there are too many.

        Messages only count against the rate limit while no request is waiting for a response.
        """
        if not self._waiting and not self._unsolicited.take(trio.current_time()):
            self.lose("was stopped: it sent too many messages without a request")

    def lose(self, why: str) -> None:
        """Close the session because the server disconnected or misbehaved."""
        if self._is_open:
            self._ended(why)
        self.close(why)

    def expire(self, why: str) -> None:
        """Fail all pending requests, and mark the session as needing `reopen`."""
        self.is_expired = True
        for pending in self._waiting.values():
            pending.fail(server_failed(self._name, why=why))
        self._waiting = {}

    def close(self, why: str) -> None:
        """Fail all pending and future requests."""
        self.why_closed = self.why_closed or why
        self.expire(why)

    # --- outgoing requests ---------------------------------------------------------------------

    async def open(self, link: ServerLink, *, discovers: bool = True) -> None:
        """Perform the MCP handshake over `link`.

        With `discovers`, first ask whether the server supports the newest MCP version. Otherwise,
        or if it does not, use the `initialize` handshake of older versions.

        Raises:
            AkshiError: the server did not respond, or supports no known revision.
            NotServed: the server is unreachable, or requires a login.
        """
        self._link = link
        self._openings += 1
        wait_s = math.inf if link.is_remote else DISCOVER_S
        if not (discovers and await self._discover(wait_s)):
            try:
                await self._initialize()
            except NotServed:
                raise
            except ToolRefused as refused:
                if link.is_remote or not await self._discover(DISCOVER_AGAIN_S):
                    why = f"it refused to start a session: {refused}"
                    raise server_failed(self._name, why=why) from refused
        self._is_open = True
        self.is_expired = bool(self.why_closed)

    async def reopen(self) -> None:
        """Start a new session after the old one expired. Raises the same errors as `open`."""
        assert self._link is not None, "the session was open"
        self._link.forget_session()
        self._mirrored = {}
        self._listing_is_old = True  # a server that has restarted may have other tools
        await self.open(self._link)

    async def _discover(self, wait_s: float) -> bool:
        """Return whether the server confirms within `wait_s` that it has the newest MCP version."""
        self._version = NEWEST
        with trio.move_on_after(wait_s):
            for _ in range(2):
                try:
                    found = await self._request("server/discover", {})
                except ToolRefused as refused:
                    if isinstance(refused, NotServed) and refused.status in {0, 401}:
                        raise
                    # A server may reject a revision yet list it as supported, so try once more.
                    if refused.code == WRONG_VERSION and _names_newest(refused.data, "supported"):
                        continue
                    return False
                except AkshiError:  # older remote servers respond with arbitrary statuses
                    if self.why_closed:
                        raise
                    return False
                return _names_newest(found, "supportedVersions")
        return False

    async def _initialize(self) -> None:
        assert self._link is not None, "the session is opening"
        self._version = OLDER[0]
        about = {"protocolVersion": OLDER[0], "capabilities": {}, "clientInfo": program_info()}
        version = (await self._request("initialize", about)).get("protocolVersion")
        if version not in (NEWEST, *OLDER):
            named = repr(version[:40]) if isinstance(version, str) else "which it did not specify"
            raise server_failed(self._name, why=f"it uses an unsupported version of MCP, {named}")
        self._version = version
        if version != NEWEST:
            note = {"jsonrpc": "2.0", "method": "notifications/initialized"}
            await self._link.send(note, {VERSION_HEADER: version})

    @property
    def is_tool_list_stale(self) -> bool:
        """True if the tools have to be listed again before one is called."""
        return self._listing_is_old or trio.current_time() >= self._fresh_until_s

    def forget_listing(self) -> None:
        """Invalidate the cached tool list, so that it is fetched before the next call."""
        self._listing_is_old = True

    async def list_tools(self) -> tuple[list[Message], dict[str, str]]:
        """Fetch all pages of tools. Return the valid ones, and why each other one is refused.

        Raises:
            AkshiError: there was no valid response.
            ToolRefused: the server returned an error.
            SessionExpired: the session may have expired on the server.
        """
        self._listing_is_old = False
        is_complete = False
        opening = self._openings
        try:
            found, refused = await self._listed()
            is_complete = True
        except ToolRefused as refusal:
            if self._is_remote and self._may_be_expired(refusal):
                raise self._expired(opening, refusal) from refusal
            raise
        finally:
            self._listing_is_old = self._listing_is_old or not is_complete
        return found, refused

    async def _listed(self) -> tuple[list[Message], dict[str, str]]:
        found: list[Message] = []
        refused: dict[str, str] = {}
        params: Message = {}
        size = 0
        for _ in range(PAGES_MAX):
            page = await self._request("tools/list", params)
            tools = page.get("tools")
            if not isinstance(tools, list):
                raise server_failed(
                    self._name, why="the server's tools/list response has no list of tools"
                )
            for number, tool in enumerate(tools[: TOOLS_MAX + 1], 1):
                named = isinstance(tool, dict) and isinstance(tool.get("name"), str)
                name = tool["name"][:128] if named else f"(number {number})"
                length = len(json.dumps(tool, ensure_ascii=False))
                size += length if length <= DEFINITION_BYTES_MAX else 0
                if length > DEFINITION_BYTES_MAX:
                    why: str | None = f"its definition is over {DEFINITION_BYTES_MAX} bytes"
                elif size > LISTING_CHARS_MAX:
                    why = f"the server's tool definitions exceed {LISTING_CHARS_MAX} characters"
                else:
                    why = self._problem(tool)
                if why is None:
                    found.append(tool)
                else:
                    refused[name] = why
                await settle()
            self._set_listing_lifetime(page)
            params = {"cursor": page.get("nextCursor")}
            is_full = len(found) + len(refused) > TOOLS_MAX or size > LISTING_CHARS_MAX
            if is_full or not params["cursor"]:
                break
        return found, refused

    def _problem(self, tool: Any) -> str | None:
        """Return why the definition `tool` is invalid, or None if it is valid.

        For a remote server, also record which arguments must be repeated in HTTP headers.
        """
        if not isinstance(tool, dict):
            return "its definition is invalid"
        for field, kind in _FIELDS.items():
            given = tool.get(field)
            if given is None and field not in {"name", "inputSchema"}:
                continue
            if not isinstance(given, kind):
                return f"its definition is invalid: {field}"
        if self._version == NEWEST and self._is_remote:
            try:
                self._mirrored[tool["name"]] = mirrored(tool["inputSchema"])
            except ValueError as malformed:
                return f"its definition is invalid: {malformed}"
        return None

    def _set_listing_lifetime(self, page: Message) -> None:
        """Set how long the tool list may be cached, based on one of its pages."""
        assert self._link is not None, "it has listed its tools"
        fresh_s = FRESH_S_MAX
        if self._version == NEWEST:
            ttl_ms = page.get("ttlMs")
            fresh_s = min(ttl_ms / 1_000, FRESH_S_MAX) if isinstance(ttl_ms, int | float) else 0.0
        elif not self._link.is_remote:  # a local server announces each change
            fresh_s = math.inf
        self._fresh_until_s = trio.current_time() + max(0.0, fresh_s)

    async def call_tool(
        self, tool: str, arguments: Message, on_progress: Callable[[], None] = lambda: None
    ) -> Message:
        """Call a tool. Return its `content`, `isError` and, if present, `structuredContent`.

        `on_progress` is called for each progress notification about this call.

        Raises:
            ToolRefused: the server rejected the call.
            SessionExpired: the tool did not run, and may be called again after `reopen`.
            AkshiError: the connection closed, or the response is invalid.
        """
        # Many servers send nothing during a long call without this token, and proxies hang up.
        token = next(self._numbers)
        meta: Message = {"progressToken": token}
        if traceparent := current_traceparent():
            meta["traceparent"] = traceparent
        params: Message = {"name": tool, "arguments": arguments, "_meta": meta}
        headers = argument_headers(self._mirrored.get(tool, {}), arguments)
        opening = self._openings
        self._on_progress[str(token)] = on_progress
        try:
            reply = await self._request("tools/call", params, headers)
        except ToolRefused as refusal:
            if self._is_remote and await self._is_session_error(opening, refusal):
                raise self._expired(opening, refusal) from refusal
            raise
        finally:
            del self._on_progress[str(token)]
        if reply.get("resultType") == "input_required":
            raise ToolRefused(
                "the tool asked for sampling or user input, which the node does not offer"
            )
        content = reply.get("content", [])
        if not isinstance(content, list):
            raise server_failed(self._name, why="the tool's response has no content")
        result: Message = {"content": content, "isError": reply.get("isError") is True}
        if reply.get("structuredContent") is not None:
            result["structuredContent"] = reply["structuredContent"]
        return result

    @property
    def _is_remote(self) -> bool:
        return self._link is not None and self._link.is_remote

    @staticmethod
    def _may_be_expired(refusal: ToolRefused) -> bool:
        return refusal.status in _NO_SESSION or not isinstance(refusal, NotServed)

    async def _is_session_error(self, opening: int, refusal: ToolRefused) -> bool:
        """Return whether the MCP server rejected a tool call because the session had expired.

        If so, the tool did not run. `opening` is the number of the session that the call used. The
        error text alone is not enough, because a tool may report errors about sessions of its own.
        So if the HTTP status is inconclusive, send `tools/list` and see whether it gets the same
        error.
        """
        if refusal.status in _NO_SESSION and (refusal.had_session or opening != self._openings):
            return True
        if self._may_be_expired(refusal) and not self.is_expired and opening == self._openings:
            with suppress(AkshiError):
                try:
                    await self._request("tools/list", {})
                except ToolRefused as again:
                    self._expired(opening, again)
        return self._session_error == (opening, refusal.code, str(refusal))

    def _expired(self, opening: int, refusal: ToolRefused) -> SessionExpired:
        """Return a `SessionExpired` error for a request that the MCP server rejected.

        `opening` numbers the session that the request used. If that is still the current session,
        it is marked as expired.
        """
        self.is_expired = self.is_expired or opening == self._openings
        self._session_error = (opening, refusal.code, str(refusal))
        what = "no longer knows the session" if refusal.had_session else "refused a request"
        return SessionExpired(f"it {what}: {refusal}")

    async def _request(
        self, method: str, params: Message, headers: Mapping[str, str] | None = None
    ) -> Message:
        """Send a request and return its result. Raises AkshiError or ToolRefused."""
        assert self._link is not None, "the session is open"
        if self.why_closed:
            raise server_failed(self._name, why=self.why_closed)
        if self._version == NEWEST:
            params = {**params, "_meta": params.get("_meta", {}) | request_meta()}
        number = next(self._numbers)
        pending = self._waiting[str(number)] = _PendingRequest()
        try:
            await self._link.send(
                {"jsonrpc": "2.0", "id": number, "method": method, "params": params},
                {**request_headers(self._version, method, params), **(headers or {})},
            )
            reply = await pending.wait()
        finally:
            self._waiting.pop(str(number), None)
        if "error" in reply:
            raise ToolRefused.of(reply)
        if not isinstance(reply.get("result"), dict):
            raise server_failed(self._name, why="the server's response has no result")
        result: Message = reply["result"]
        return result


class _PendingRequest:
    """A request that is waiting for its response."""

    def __init__(self) -> None:
        self._has_ended = trio.Event()
        self._answer: Message = {}
        self._failure: AkshiError | None = None

    def answer(self, message: Message) -> None:
        self._answer = message
        self._has_ended.set()

    def fail(self, failure: AkshiError) -> None:
        self._failure = failure
        self._has_ended.set()

    async def wait(self) -> Message:
        await self._has_ended.wait()
        if self._failure is not None:
            raise self._failure
        return self._answer


@asynccontextmanager
async def open_session(name: str, connect: Connect, ended: Ended) -> AsyncIterator[McpSession]:
    """Connect to a server and yield an open session.

    `ended` is called with the reason if the server disconnects or misbehaves.

    Raises:
        AkshiError: the connection or handshake failed.
        NotServed: the server is unreachable, or requires a login.
    """
    # Some older servers exit on an unknown request, so restart those without discovery.
    for discovers in (True, False):
        session = McpSession(name, ended)
        try:
            async with connect(session) as link:
                try:
                    await session.open(link, discovers=discovers)
                except AkshiError:
                    if discovers and not link.is_remote and session.why_closed == ENDED_BY_ITSELF:
                        continue
                    raise
                if session.why_closed:
                    ended(session.why_closed)
                yield session
                return
        finally:
            session.close("the connection ended")


def _names_newest(found: object, key: str) -> bool:
    versions = found.get(key) if isinstance(found, dict) else None
    return isinstance(versions, list) and NEWEST in versions
