"""Exchange messages with MCP servers that are jailed programs, one message a line."""

import json
from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any, Final, Protocol, Self

import structlog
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
from sandbox.runtimes.native.program import COMMAND, Level, Program, running

log = structlog.get_logger()

LINES_AT_ONCE: Final = 20  # of a server's standard error, then one a second
LAST_LINES_MAX: Final = 40  # hold the cause, above the stack that Node prints
LAST_WORDS_S: Final = 0.5  # to read them, after the program has closed its output
SHOWN_CHARS_MAX: Final = 300
READ_CHARS_MAX: Final = 32 << 10  # of an error message; the longest encoding of a secret is shorter
LINE_BYTES_MAX: Final = RESULT_BYTES_MAX + (2 << 20)  # with room for escapes and unused fields
MESSAGES_MAX: Final = 100  # in one line; only the oldest revisions allow more than one
LOGGED_CHARS_MAX: Final = 500  # of a line on standard error
ENDED_BY_ITSELF: Final = "ended by itself"
_READ_BYTES: Final = 16 << 10  # 0.3 ms to split into the shortest lines
_STDERR_LINE_BYTES_MAX: Final = 64 << 10
Ended = Callable[[str], None]  # with the reason
Message = dict[str, Any]


class Listener(Protocol):
    """The session that hears a server."""

    async def handle_message(self, message: Message) -> None:
        """Take one message."""

    def pass_over(self) -> None:
        """Count output that is not a message."""

    def lose(self, why: str) -> None:
        """End, because the server says no more."""

    def expire(self, why: str) -> None:
        """End all waits for an answer; the session has to be opened again."""

    @property
    def is_waiting(self) -> bool:
        """Return True while a request has no answer."""


class ServerLink(Protocol):
    """The way to a server. What it answers, the `Listener` hears."""

    @property
    def is_remote(self) -> bool:
        """Return True for a server on the web, and False for a program."""

    def forget_session(self) -> None:
        """Forget a session that the server does not know any more."""

    async def send(self, message: Message, headers: Mapping[str, str]) -> None:
        """Send a message; `headers` go with it on the web. Raises AkshiError."""


Connect = Callable[[Listener], AbstractAsyncContextManager[ServerLink]]


def server_failed(server: str, *, why: str) -> AkshiError:
    """Return the error for a server that did not start, ended, or broke the protocol."""
    return AkshiError(f"mcp server {server}: {why}")


class ToolRefused(Exception):
    """The server refused a request.

    Attributes:
        code: of the JSON-RPC error, if there is one.
        data: of that error.
        status: of the HTTP response, if that says the request is refused; else 0.
        had_session: True if that request named a session.
    """

    def __init__(self, why: str, *, status: int = 0, had_session: bool = False) -> None:
        super().__init__(why)
        self.status = status
        self.had_session = had_session
        self.code: object = None
        self.data: object = None

    @classmethod
    def of(cls, reply: Message, *, status: int = 0, had_session: bool = False) -> Self:
        """Return the refusal in a message with an `error`."""
        error = reply["error"] if isinstance(reply["error"], dict) else {}
        words = error.get("message")
        why = words if isinstance(words, str) else "an error without a message"
        refusal = cls(why, status=status, had_session=had_session)
        refusal.code, refusal.data = error.get("code"), error.get("data")
        return refusal


class NotServed(ToolRefused):
    """A remote server has not taken a request, whatever the request was for."""


class SessionExpired(NotServed):
    """A request was refused for its session. It may be sent again in a new one."""


class StderrLog:
    """Logs the output of a server that is no message, escaped and at a limited rate."""

    def __init__(self, agent: str, server: str) -> None:
        self.last: deque[str] = deque(maxlen=LAST_LINES_MAX)  # of its standard error
        self.is_over = trio.Event()
        self._who = {"agent": agent, "server": server}
        self._lines = LineLimit(burst=LINES_AT_ONCE, per_s=1, now_s=trio.current_time())

    def log_stderr(self, line: str) -> None:
        """Log a line of its standard error."""
        self.last.append(line)
        self._log("mcp.said", line)

    def noise(self, line: str) -> None:
        """Log a line that came where only messages may come; it was passed over."""
        self._log("mcp.noise", line)

    def _log(self, event: str, line: str) -> None:
        left_out = self._lines.take(trio.current_time())
        if left_out is not None:
            log.info(event, text=escape_text(line), left_out=left_out, **self._who)


async def bounded(answer: object, lost: FaultCode, *, bytes_max: int = RESULT_BYTES_MAX) -> str:
    """Return `answer` as JSON; raise ActFailed with the code `lost` if no guest can get it."""
    try:
        return await long_json.write(answer, bytes_max=bytes_max)
    except MalformedInput as malformed:
        raise ActFailed(lost, f"the server's answer cannot be passed on: {malformed}") from None


def shown(failure: Exception, clean: Callable[[str], str]) -> str:
    """Return an untrusted error message as one line.

    `clean` takes secrets out. The start of one that the first cut divides is behind the second.
    """
    try:
        text = clean(str(failure)[: 3 * READ_CHARS_MAX])[:READ_CHARS_MAX]
    except AuditUnavailable:  # the text has a secret, which cannot be recorded: withhold it
        return type(failure).__name__
    except PortRefused as withheld:  # too many were found
        return withheld.why
    line = " ".join(text.split())[:SHOWN_CHARS_MAX]
    return escape_text(line)[:SHOWN_CHARS_MAX] or type(failure).__name__


@asynccontextmanager
async def over_pipes(
    spec: McpServerSpec,
    policy: JailPolicy,
    level: Level,
    stderr_log: StderrLog,
    session: Listener,
    *,
    command: Sequence[str] = COMMAND,
) -> AsyncIterator[ServerLink]:
    """Start the program of `policy` and speak to it, one message a line.

    `stderr_log` gets what it says beside its messages.

    Raises:
        AkshiError: it was not started.
    """
    try:
        async with running(policy, level, command=command) as program:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_read_messages, program, session, stderr_log)
                nursery.start_soon(_read_stderr, program, stderr_log)
                yield _Pipes(program)
                nursery.cancel_scope.cancel()
    except ProgramNotStarted as failure:
        raise server_failed(spec.name, why=failure.why) from failure


class _Pipes:
    """The standard input of a program."""

    is_remote = False

    def __init__(self, program: Program) -> None:
        self._program = program
        self._turn = trio.Lock()

    def forget_session(self) -> None:
        """Do nothing: the session of a program ends with the program."""

    async def send(self, message: Message, headers: Mapping[str, str]) -> None:
        del headers  # for the web
        line = json.dumps(message).encode() + b"\n"
        async with self._turn:
            # If it has ended, the reader finds the end of its pipe.
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                await self._program.stdin.send_all(line)


async def _read_messages(program: Program, session: Listener, stderr_log: StderrLog) -> None:
    """Lines become messages. Whatever is none is passed over: many a program prints a banner."""
    lines = LineSplitter(bytes_max=LINE_BYTES_MAX)
    why = ENDED_BY_ITSELF
    try:
        while piece := await _piece(program.stdout):
            for line in lines.feed(piece):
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
                    session.pass_over()  # counts against the limit of unsolicited messages
                await settle()
        with trio.move_on_after(LAST_WORDS_S):
            await stderr_log.is_over.wait()
    except LineTooLong:
        why = f"was stopped: it sent a line over {LINE_BYTES_MAX} bytes"
    finally:
        session.lose(why)


def json_in(line: bytes) -> bytes:
    """Return `line` without what stands before its message: many a program prints a banner."""
    begins = max(0, line.find(b'{"jsonrpc"')) if line[:1] not in b"[{" else 0
    return line[begins:].removeprefix(b"\xef\xbb\xbf")


async def messages_in(text: bytes) -> list[Message]:
    """Return the messages of a JSON text: one, several in an array, or none.

    `null` where a field may only be missing is passed over.

    Raises:
        MalformedInput: the text has too many values or messages.
    """
    value = await long_json.read(text)
    items = value if isinstance(value, list) else [value]
    found = [item for item in items if isinstance(item, dict) and item.get("jsonrpc") == "2.0"]
    if len(found) > MESSAGES_MAX:
        raise MalformedInput(f"over {MESSAGES_MAX} messages")
    return [
        {key: kept for key, kept in one.items() if kept is not None or key == "id"} for one in found
    ]


async def _read_stderr(program: Program, stderr_log: StderrLog) -> None:
    lines = LineSplitter(bytes_max=_STDERR_LINE_BYTES_MAX)
    piece = b"\n"
    while piece:
        piece = await _piece(program.stderr)
        try:
            found = lines.feed(piece or b"\n")  # its last words may have no line end
        except LineTooLong:
            found = [piece]
            lines = LineSplitter(bytes_max=_STDERR_LINE_BYTES_MAX)
        for line in found:
            if line.strip():
                stderr_log.log_stderr(_shown(line))
            await settle()
    stderr_log.is_over.set()


async def _piece(stream: trio.abc.ReceiveStream) -> bytes:
    """Return the next output of a program; empty at its end."""
    await settle()
    try:
        return bytes(await stream.receive_some(_READ_BYTES))
    except (trio.BrokenResourceError, trio.ClosedResourceError):
        return b""


def _shown(line: bytes) -> str:
    return line[: LOGGED_CHARS_MAX * 4].decode(errors="replace")[:LOGGED_CHARS_MAX]
