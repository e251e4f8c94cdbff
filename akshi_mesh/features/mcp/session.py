"""One conversation with one server: agree on a revision, list its tools, call one.

    server/discover ── the newest revision ──────────────▶ open ── the server forgot it ──▶ expired
          └── refused, or no answer ──▶ initialize ──────▶   ▲────────── `reopen` ────────────┘

Messages are JSON-RPC. Nothing is offered to a server, so each of its questions is refused at once.
Its answers are not run through its own schemas: a pattern in one could hold the loop for minutes.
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

# The size of all tool definitions of a server, checked in one turn; large servers have 200,000.
LISTING_CHARS_MAX: Final = 2 << 20
PAGES_MAX: Final = 64  # of one listing; a server that goes on for ever is cut off
# The limit of unsolicited messages; a server that exceeds it is stopped. During a call they cost
# the server its share of the loop, and are not counted: many a tool reports each step.
UNASKED_AT_ONCE: Final = 1_000
UNASKED_PER_S: Final = 10.0
FRESH_S_MAX: Final = 60.0  # the life of a cached listing, unless the server announces changes
# Some older programs ignore `server/discover`. After this time `initialize` follows it; a program
# that was only slow to start refuses that, and is asked again. A guess.
DISCOVER_S: Final = 1.0
DISCOVER_AGAIN_S: Final = 5.0
_NO_SESSION: Final = {400, 404, 410}  # the specification says 404; servers use all three
# The fields of a tool: its name and schema must be there, of the others none has another type.
_FIELDS: Final[Mapping[str, type]] = {
    "name": str,
    "inputSchema": dict,
    "title": str,
    "description": str,
    "outputSchema": dict,
    "annotations": dict,
}


class McpSession:
    """An open session; its transport calls the methods of `Listener`."""

    def __init__(self, name: str, ended: Ended) -> None:
        self._name = name
        self._ended = ended
        self._link: ServerLink | None = None
        self._version = NEWEST
        self._is_open = False
        self.is_expired = False
        self.why_closed = ""
        self._openings = 0
        self._error_of_all: object = None  # the opening, and the error that its listing has got
        self._numbers = itertools.count(1)
        self._waiting: dict[str, _Question] = {}
        self._on_progress: dict[str, Callable[[], None]] = {}  # of open calls, by their token
        self._unasked = TokenBucket(
            burst=UNASKED_AT_ONCE, per_s=UNASKED_PER_S, now_s=trio.current_time()
        )
        self._listing_is_old = False
        self._fresh_until_s = math.inf
        self._mirrored: dict[str, dict[str, tuple[str, ...]]] = {}  # per tool: header, argument

    # --- what the server says ------------------------------------------------------------------

    async def handle_message(self, message: Message) -> None:
        """Take one message of the server: an answer, a question or a note."""
        number = message.get("id")
        if "method" not in message:
            question = self._waiting.pop(str(number), None)
            if question is not None:
                question.answer(message)
                return
        self.pass_over()
        if message.get("method") == "notifications/tools/list_changed":
            self._listing_is_old = True
        elif message.get("method") == "notifications/progress":
            params = message.get("params")
            token = params.get("progressToken") if isinstance(params, dict) else None
            if isinstance(token, int | str) and (tell := self._on_progress.get(str(token))):
                tell()
        elif "method" in message and type(number) in (int, str):
            # A model, a person, directories: the node offers none of them.
            reply: Message = {"error": {"code": NO_METHOD, "message": "not offered"}}
            reply = {"result": {}} if message["method"] == "ping" else reply
            assert self._link is not None, "messages arrive only over a link"
            headers = {VERSION_HEADER: self._version}
            await self._link.send({"jsonrpc": "2.0", "id": number, **reply}, headers)

    @property
    def is_waiting(self) -> bool:
        """True while a request has no answer."""
        return bool(self._waiting)

    def pass_over(self) -> None:
        """Count output that nobody asked for, and end a server that sends too much of it."""
        if not self._waiting and not self._unasked.take(trio.current_time()):
            self.lose("was stopped: it sent too many messages without a request")

    def lose(self, why: str) -> None:
        """End the session: the server says no more, or too much."""
        if self._is_open:
            self._ended(why)
        self.close(why)

    def expire(self, why: str) -> None:
        """End all waits for an answer; the session has to be opened again."""
        self.is_expired = True
        for question in self._waiting.values():
            question.fail(server_failed(self._name, why=why))
        self._waiting = {}

    def close(self, why: str) -> None:
        """End all waits for an answer, and all later requests."""
        self.why_closed = self.why_closed or why
        self.expire(why)

    # --- what we say ---------------------------------------------------------------------------

    async def open(self, link: ServerLink, *, discovers: bool = True) -> None:
        """Begin the session over `link`; without `discovers`, begin with `initialize`.

        Raises:
            AkshiError: the server does not answer, or speaks no revision that we know.
            NotServed: the server cannot be reached, or wants a login.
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
                    why = f"it refuses to begin a session: {refused}"
                    raise server_failed(self._name, why=why) from refused
        self._is_open, self.is_expired = True, bool(self.why_closed)

    async def reopen(self) -> None:
        """Begin anew after the server has forgotten the session. Raises as `open`."""
        assert self._link is not None, "the session was open"
        self._link.forget_session()
        self._mirrored = {}
        self._listing_is_old = True  # a server that has restarted may have other tools
        await self.open(self._link)

    async def _discover(self, wait_s: float) -> bool:
        """Return True if the server says within `wait_s` that it speaks the newest revision."""
        self._version = NEWEST
        with trio.move_on_after(wait_s):
            for _ in range(2):
                try:
                    found = await self._ask("server/discover", {})
                except ToolRefused as refused:
                    if isinstance(refused, NotServed) and refused.status in {0, 401}:
                        raise
                    # A server may refuse a revision and still name it; then it is asked again.
                    if refused.code == WRONG_VERSION and _names_newest(refused.data, "supported"):
                        continue
                    return False
                except AkshiError:  # older servers on the web answer with any status
                    if self.why_closed:
                        raise
                    return False
                return _names_newest(found, "supportedVersions")
        return False

    async def _initialize(self) -> None:
        assert self._link is not None, "the session is opening"
        self._version = OLDER[0]
        about = {"protocolVersion": OLDER[0], "capabilities": {}, "clientInfo": program_info()}
        version = (await self._ask("initialize", about)).get("protocolVersion")
        if version not in (NEWEST, *OLDER):
            named = repr(version[:40]) if isinstance(version, str) else "which it does not name"
            raise server_failed(self._name, why=f"it speaks another version of MCP, {named}")
        self._version = version
        if version != NEWEST:
            note = {"jsonrpc": "2.0", "method": "notifications/initialized"}
            await self._link.send(note, {VERSION_HEADER: version})

    @property
    def listing_is_old(self) -> bool:
        """True if the tools have to be listed again before one is called."""
        return self._listing_is_old or trio.current_time() >= self._fresh_until_s

    def forget_listing(self) -> None:
        """Have the tools listed again before the next call."""
        self._listing_is_old = True

    async def list_tools(self) -> tuple[list[Message], dict[str, str]]:
        """Return every tool of all pages, and why those are refused that are none.

        Raises:
            AkshiError: no answer, or none that an MCP server gives.
            ToolRefused: the server says that it does not list them.
            SessionExpired: the server may have forgotten the session.
        """
        self._listing_is_old = False
        is_whole = False
        opening = self._openings
        try:
            found, refused = await self._listed()
            is_whole = True
        except ToolRefused as refusal:
            if self._is_remote and self._may_be_forgotten(refusal):
                raise self._expired(opening, refusal) from refusal
            raise
        finally:
            self._listing_is_old = self._listing_is_old or not is_whole
        return found, refused

    async def _listed(self) -> tuple[list[Message], dict[str, str]]:
        found: list[Message] = []
        refused: dict[str, str] = {}
        params: Message = {}
        size = 0
        for _ in range(PAGES_MAX):
            page = await self._ask("tools/list", params)
            tools = page.get("tools")
            if not isinstance(tools, list):
                raise server_failed(self._name, why="its listing has no tools")
            for number, tool in enumerate(tools[: TOOLS_MAX + 1], 1):
                named = isinstance(tool, dict) and isinstance(tool.get("name"), str)
                name = tool["name"][:128] if named else f"(number {number})"
                length = len(json.dumps(tool, ensure_ascii=False))
                size += length if length <= DEFINITION_BYTES_MAX else 0
                if length > DEFINITION_BYTES_MAX:
                    why: str | None = f"a definition over {DEFINITION_BYTES_MAX} bytes"
                elif size > LISTING_CHARS_MAX:
                    why = f"all tools before it take {LISTING_CHARS_MAX} characters"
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
        """Return why `tool` is none, or None. Remember which arguments its headers repeat."""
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
        """Decide how long the listing that has `page` counts."""
        assert self._link is not None, "it has listed its tools"
        fresh_s = FRESH_S_MAX
        if self._version == NEWEST:
            ttl_ms = page.get("ttlMs")
            fresh_s = min(ttl_ms / 1_000, FRESH_S_MAX) if isinstance(ttl_ms, int | float) else 0.0
        elif not self._link.is_remote:  # a program announces each change
            fresh_s = math.inf
        self._fresh_until_s = trio.current_time() + max(0.0, fresh_s)

    async def call_tool(
        self, tool: str, arguments: Message, on_progress: Callable[[], None] = lambda: None
    ) -> Message:
        """The answer: content, structuredContent where there is one, isError.

        `on_progress` is called whenever the server reports the progress of this call.

        Raises:
            ToolRefused: the server says that it did not do it.
            SessionExpired: the tool has not run, and may be called again after `reopen`.
            AkshiError: the connection ended, or what came is no answer.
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
            reply = await self._ask("tools/call", params, headers)
        except ToolRefused as refusal:
            if self._is_remote and await self._was_not_known(opening, refusal):
                raise self._expired(opening, refusal) from refusal
            raise
        finally:
            del self._on_progress[str(token)]
        if reply.get("resultType") == "input_required":
            raise ToolRefused("it asked for a model or a person, which the node does not offer")
        content = reply.get("content", [])
        if not isinstance(content, list):
            raise server_failed(self._name, why="its answer has no content")
        kept: Message = {"content": content, "isError": reply.get("isError") is True}
        if reply.get("structuredContent") is not None:
            kept["structuredContent"] = reply["structuredContent"]
        return kept

    @property
    def _is_remote(self) -> bool:
        return self._link is not None and self._link.is_remote

    @staticmethod
    def _may_be_forgotten(refusal: ToolRefused) -> bool:
        return refusal.status in _NO_SESSION or not isinstance(refusal, NotServed)

    async def _was_not_known(self, opening: int, refusal: ToolRefused) -> bool:
        """Return True if the server has refused a call for its session, before the tool could run.

        The words of an error prove nothing: a tool may have a session of its own. But an error
        that a listing gets, too, is not the error of a tool.
        """
        if refusal.status in _NO_SESSION and (refusal.had_session or opening != self._openings):
            return True
        if self._may_be_forgotten(refusal) and not self.is_expired and opening == self._openings:
            with suppress(AkshiError):
                try:
                    await self._ask("tools/list", {})
                except ToolRefused as again:
                    self._expired(opening, again)
        return self._error_of_all == (opening, refusal.code, str(refusal))

    def _expired(self, opening: int, refusal: ToolRefused) -> SessionExpired:
        """Note that the session of `opening` is over, unless a newer one has begun."""
        self.is_expired = self.is_expired or opening == self._openings
        self._error_of_all = (opening, refusal.code, str(refusal))
        what = "has forgotten the session" if refusal.had_session else "refuses a request"
        return SessionExpired(f"it {what}: {refusal}")

    async def _ask(
        self, method: str, params: Message, headers: Mapping[str, str] | None = None
    ) -> Message:
        """Return the result of a request. Raises AkshiError or ToolRefused."""
        assert self._link is not None, "the session is open"
        if self.why_closed:
            raise server_failed(self._name, why=self.why_closed)
        if self._version == NEWEST:
            params = {**params, "_meta": params.get("_meta", {}) | request_meta()}
        number = next(self._numbers)
        question = self._waiting[str(number)] = _Question()
        try:
            await self._link.send(
                {"jsonrpc": "2.0", "id": number, "method": method, "params": params},
                {**request_headers(self._version, method, params), **(headers or {})},
            )
            reply = await question.wait()
        finally:
            self._waiting.pop(str(number), None)
        if "error" in reply:
            raise ToolRefused.of(reply)
        if not isinstance(reply.get("result"), dict):
            raise server_failed(self._name, why="its answer has no result")
        result: Message = reply["result"]
        return result


class _Question:
    """A request that waits for its answer."""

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
    """Connect to the server `name`, begin a session, and listen until the end of the block.

    Args:
        name: of the server.
        connect: opens the link, over which the session hears the server.
        ended: called with a reason when the server says no more, or too much.

    Raises:
        AkshiError: no connection, or no session.
        NotServed: the server cannot be reached, or wants a login.
    """
    # Some older programs end at a request that they do not know. They get a second start.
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
