"""The stdio transport for jailed MCP servers, and the types that all transports share."""

import json
from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any, Final, Protocol, Self

import trio

from akshi_mesh.presentation.escape import escape_text
from identity.errors import AkshiError
from sandbox.agent_spec import McpServerSpec
from sandbox.errors import (
    ActFailed,
    AuditUnavailable,
    FaultCode,
    MalformedInput,
    PortRefused,
    ProgramNotStarted,
)
from sandbox.formats import long_json
from sandbox.formats.lines import LineSplitter, LineTooLong
from sandbox.hostcall import RESULT_BYTES_MAX
from sandbox.jail.policy import JailPolicy
from sandbox.pacing.rate import LineLimit, settle
from sandbox.runtimes.native.output import AgentLines
from sandbox.runtimes.native.program import Level, Program, running

LINES_AT_ONCE: Final = 20  # burst of stderr lines to log, then one per second
LAST_LINES_MAX: Final = 40  # enough to include the error above a Node stack trace
LAST_WORDS_S: Final = 0.5  # time to drain stderr after stdout closes
SHOWN_CHARS_MAX: Final = 300
READ_CHARS_MAX: Final = 32 << 10  # per error message; exceeds the longest encoding of a secret
LINE_BYTES_MAX: Final = RESULT_BYTES_MAX + (2 << 20)  # with room for escapes and unused fields
MESSAGES_MAX: Final = 100  # in one line; only the oldest revisions allow more than one
LOGGED_CHARS_MAX: Final = 500  # per line of stderr
ENDED_BY_ITSELF: Final = "exited unexpectedly"
_READ_BYTES: Final = 16 << 10  # 0.3 ms to split into the shortest lines
_STDERR_LINE_BYTES_MAX: Final = 64 << 10
Ended = Callable[[str], None]  # called with the reason
Message = dict[str, Any]


class Listener(Protocol):
    """The interface through which a transport delivers an MCP server's messages to the session."""

    async def handle_message(self, message: Message) -> None:
        """Handle one message from the server."""

    def note_ignored_output(self) -> None:
        """Record that the server sent output that is not a JSON-RPC message."""

    def lose(self, why: str) -> None:
        """Close the session because the server disconnected or misbehaved."""

    def expire(self, why: str) -> None:
        """Fail all pending requests, and mark the session as needing to be reopened."""

    @property
    def is_waiting(self) -> bool:
        """Whether any request is waiting for its response."""


class ServerLink(Protocol):
    """The sending side of a transport. Responses are delivered to the `Listener`."""

    @property
    def is_remote(self) -> bool:
        """True for an HTTP server, and False for a local process."""

    def forget_session(self) -> None:
        """Discard the state of a session that has expired on the server."""

    async def send(self, message: Message, headers: Mapping[str, str]) -> None:
        """Send a message. `headers` only apply to HTTP. Raises AkshiError."""


Connect = Callable[[Listener], AbstractAsyncContextManager[ServerLink]]


def server_failed(server: str, *, why: str) -> AkshiError:
    """Return the error for a server that did not start, ended, or broke the protocol."""
    return AkshiError(f"mcp server {server}: {why}")


class ToolRefused(Exception):
    """The server rejected a request.

    Attributes:
        code, data: the fields of the JSON-RPC error, if there is one.
        status: the HTTP error status, or 0.
        had_session: whether the request carried a session ID.
    """

    def __init__(self, why: str, *, status: int = 0, had_session: bool = False) -> None:
        super().__init__(why)
        self.status = status
        self.had_session = had_session
        self.code: object = None
        self.data: object = None

    @classmethod
    def of(cls, reply: Message, *, status: int = 0, had_session: bool = False) -> Self:
        """Build the exception from a JSON-RPC error response."""
        error = reply["error"] if isinstance(reply["error"], dict) else {}
        words = error.get("message")
        why = words if isinstance(words, str) else "an error without a message"
        refusal = cls(why, status=status, had_session=had_session)
        refusal.code = error.get("code")
        refusal.data = error.get("data")
        return refusal


class NotServed(ToolRefused):
    """A request failed at the connection or HTTP level, before any tool could run."""


class SessionExpired(NotServed):
    """A request was rejected because its session expired. It may be retried in a new one."""


class StderrLog:
    """Writes a server's non-protocol output to its agent's log, escaped and rate-limited.

    A server may print the arguments and results of its tools. An erasure reaches the agent's log,
    but not the node's. Without `agent_log`, only the last lines of stderr are kept.
    """

    def __init__(self, agent: str, server: str, agent_log: AgentLines | None) -> None:
        self.last: deque[str] = deque(maxlen=LAST_LINES_MAX)  # the most recent stderr lines
        self.is_over = trio.Event()
        self._agent = agent
        self._server = server
        self._agent_log = agent_log
        self._lines = LineLimit(burst=LINES_AT_ONCE, per_s=1, now_s=trio.current_time())

    def log_stderr(self, line: str) -> None:
        self.last.append(line)
        self._log(line)

    def noise(self, line: str) -> None:
        """Log a line on stdout that was ignored because it is not a message."""
        self._log(line)

    def _log(self, line: str) -> None:
        left_out = self._lines.take(trio.current_time())
        if left_out is None or self._agent_log is None:
            return
        note = f" ({left_out} lines before this one were left out)" if left_out else ""
        text = f"MCP server {self._server}: {escape_text(line)}{note}"
        # The server is shared by the agent's tasks, so the erasure of any of them deletes the line.
        self._agent_log.log_guest_line(agent=self._agent, task_id=b"", level="info", text=text)


async def bounded(answer: object, lost: FaultCode, *, bytes_max: int = RESULT_BYTES_MAX) -> str:
    """Serialize an MCP result, or raise ActFailed if it is too large or invalid.

    `lost` is the fault code for that error.
    """
    try:
        return await long_json.write(answer, bytes_max=bytes_max)
    except MalformedInput as malformed:
        raise ActFailed(
            lost, f"the server's response cannot be passed to the agent: {malformed}"
        ) from None


def shown(failure: Exception, clean: Callable[[str], str]) -> str:
    """Format an MCP server's error as one short, escaped line that is safe to display.

    `clean` redacts secrets. A long message is truncated before redaction, which may cut a secret in
    two so that it is not recognized. It is therefore truncated further afterward.
    """
    try:
        text = clean(str(failure)[: 3 * READ_CHARS_MAX])[:READ_CHARS_MAX]
    except AuditUnavailable:  # a secret was found but could not be audited, so withhold the text
        return type(failure).__name__
    except PortRefused as withheld:  # too many secrets were found
        return withheld.why
    line = " ".join(text.split())[:SHOWN_CHARS_MAX]
    return escape_text(line)[:SHOWN_CHARS_MAX] or type(failure).__name__


@asynccontextmanager
async def over_pipes(
    spec: McpServerSpec, policy: JailPolicy, level: Level, stderr_log: StderrLog, session: Listener
) -> AsyncIterator[ServerLink]:
    """Start a jailed server and yield a link that exchanges newline-delimited messages with it.

    All non-protocol output goes to `stderr_log`.

    Raises:
        AkshiError: the server could not be started.
    """
    try:
        async with running(policy, level) as program:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_read_messages, program, session, stderr_log)
                nursery.start_soon(_read_stderr, program, stderr_log)
                yield _Pipes(program)
                nursery.cancel_scope.cancel()
    except ProgramNotStarted as failure:
        raise server_failed(spec.name, why=failure.why) from failure


class _Pipes:
    """A `ServerLink` that writes to a local server's standard input."""

    is_remote = False

    def __init__(self, program: Program) -> None:
        self._program = program
        self._send_lock = trio.Lock()

    def forget_session(self) -> None:
        """Do nothing, because a stdio session lasts as long as its process."""

    async def send(self, message: Message, headers: Mapping[str, str]) -> None:
        del headers  # only used for HTTP
        line = json.dumps(message).encode() + b"\n"
        async with self._send_lock:
            # If the server has exited, the reader detects and reports that.
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                await self._program.stdin.send_all(line)


async def _read_messages(program: Program, session: Listener, stderr_log: StderrLog) -> None:
    """Parse stdout lines as messages. Other lines are skipped, as many servers print a banner."""
    lines = LineSplitter(bytes_max=LINE_BYTES_MAX)
    why = ENDED_BY_ITSELF
    try:
        while chunk := await _read_chunk(program.stdout):
            for line in lines.feed(chunk):
                try:
                    messages = await messages_in(json_in(line))
                except MalformedInput as excess:
                    why = f"was stopped: it sent a line of {excess.why}"
                    return
                for message in messages:
                    await session.handle_message(message)
                    await settle()
                if line.strip() and not messages:
                    stderr_log.noise(_shown(line))
                    session.note_ignored_output()  # counts as an unsolicited message
                await settle()
        with trio.move_on_after(LAST_WORDS_S):
            await stderr_log.is_over.wait()
    except LineTooLong:
        why = f"was stopped: it sent a line over {LINE_BYTES_MAX} bytes"
    finally:
        session.lose(why)


def json_in(line: bytes) -> bytes:
    """Strip any banner or byte order mark that precedes the JSON message in `line`."""
    begins = max(0, line.find(b'{"jsonrpc"')) if line[:1] not in b"[{" else 0
    return line[begins:].removeprefix(b"\xef\xbb\xbf")


async def messages_in(text: bytes) -> list[Message]:
    """Return the JSON-RPC messages in `text`, which may be a single message or a batch.

    Top-level fields that are `null` are dropped, except for `id`.

    Raises:
        MalformedInput: the text has too many values or messages.
    """
    value = await long_json.read(text)
    items = value if isinstance(value, list) else [value]
    found = [item for item in items if isinstance(item, dict) and item.get("jsonrpc") == "2.0"]
    if len(found) > MESSAGES_MAX:
        raise MalformedInput(f"over {MESSAGES_MAX} messages in one JSON-RPC batch")
    return [
        {key: field for key, field in message.items() if field is not None or key == "id"}
        for message in found
    ]


async def _read_stderr(program: Program, stderr_log: StderrLog) -> None:
    lines = LineSplitter(bytes_max=_STDERR_LINE_BYTES_MAX)
    chunk = b"\n"
    while chunk:
        chunk = await _read_chunk(program.stderr)
        try:
            found = lines.feed(chunk or b"\n")  # the last line may have no newline
        except LineTooLong:
            found = [chunk]
            lines = LineSplitter(bytes_max=_STDERR_LINE_BYTES_MAX)
        for line in found:
            if line.strip():
                stderr_log.log_stderr(_shown(line))
            await settle()
    stderr_log.is_over.set()


async def _read_chunk(stream: trio.abc.ReceiveStream) -> bytes:
    """Return the next chunk of a server's output, or b"" at EOF."""
    await settle()
    try:
        return bytes(await stream.receive_some(_READ_BYTES))
    except trio.BrokenResourceError, trio.ClosedResourceError:
        return b""


def _shown(line: bytes) -> str:
    return line[: LOGGED_CHARS_MAX * 4].decode(errors="replace")[:LOGGED_CHARS_MAX]
