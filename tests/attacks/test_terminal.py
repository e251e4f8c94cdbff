"""Log and terminal injection: text from a guest or a peer is always displayed as plain text.

A guest's log line goes through the gate into a real log. Each command that prints untrusted text
runs against a node whose responses are all hostile.
"""

import json
import unicodedata
from collections.abc import Callable, Iterator
from typing import Any

import pyte
import pytest
import structlog
import trio
import trio.testing

from akshi_mesh.api.operation import OWNER
from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.agents import commands as agents
from akshi_mesh.commands.approvals import commands as approvals
from akshi_mesh.commands.audit import commands as audit
from akshi_mesh.commands.journal import commands as journal
from akshi_mesh.commands.mcp import commands as mcp
from akshi_mesh.commands.node import commands as node_commands
from akshi_mesh.commands.peers import commands as peer_commands
from akshi_mesh.commands.task import commands as task
from akshi_mesh.config.model import Config, TelemetryConfig
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.agents import operations as agent_api
from akshi_mesh.features.agents.operations import LogLine
from akshi_mesh.features.agents.running import agent_log
from akshi_mesh.features.approvals import operations as asked
from akshi_mesh.features.audit import operations as audit_operations
from akshi_mesh.features.journal import operations as written
from akshi_mesh.features.mcp.operations import McpToolInfo
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.presentation import diagnostics, escape
from akshi_mesh.process.logs import VALUE_CHARS_MAX, configure_logs
from akshi_mesh.program.main import explain
from sandbox.agents.attempt import Attempt
from sandbox.audit import AuditRecord
from sandbox.hostcall import Call
from tests.akshi_mesh.features.agents.logs import empty_log
from tests.akshi_mesh.features.approvals.sample_requests import question
from tests.akshi_mesh.features.audit.history import service_with_history as audit_history
from tests.akshi_mesh.features.journal.world import journal_with
from tests.akshi_mesh.features.node.world import FixedNode
from tests.akshi_mesh.features.task.world import TASK_ID, step
from tests.akshi_mesh.features.task.world import info as ended_task
from tests.sandbox.fakes import FakeNode, spec
from tests.sandbox.fakes import task as task_run

HOSTILE = {
    "escapes": "x\x1b[2J\x1b]8;;http://evil\x07\x9b31m\x1b[1A",
    "lines": "x\r\nforged a line\nforged another\u2028forged a third\u2029forged\x85forged\vforged",
    "bidi": "x\u202e\u2066\u200f\u2069deulav",
    "unsaid": "x\0\ud800\ufeff\u00ad\x7f\b\b\b",
}
words = pytest.mark.parametrize("words", HOSTILE.values(), ids=HOSTILE.keys())


def check_is_inert(shown: str) -> None:
    """Assert that `shown` has no control characters except our newlines, and no forged line."""
    kinds = ("Cc", "Cf", "Cs", "Zl", "Zp")
    harmful = [c for c in shown if c != "\n" and unicodedata.category(c) in kinds]
    assert harmful == []
    assert not [line for line in shown.splitlines() if line.lstrip().startswith("forged")]


# Text from guests.


@pytest.fixture
def logging(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str], None]]:
    """Yield a function that configures logging. Call it in the test, to use the test's stderr."""

    def begin(log_format: Any) -> None:
        configure_logs(TelemetryConfig(log_format=log_format, log_level="debug"))
        # The module's logger caches the stream of the first test that logged in this process.
        monkeypatch.setattr(agent_log, "log", structlog.get_logger())

    yield begin
    structlog.reset_defaults()


@words
@pytest.mark.parametrize("log_format", ["pretty", "compact", "json"])
async def test_guest_log_line_is_escaped_and_truncated(
    words: str,
    log_format: str,
    logging: Callable[[str], None],
    capsys: pytest.CaptureFixture[str],
) -> None:
    logging(log_format)
    node = FakeNode()
    node.log_guest_line = empty_log().log_guest_line  # type: ignore[method-assign]
    attempt = Attempt(node.host_context().agent_context(spec()), task_run())
    said = words.replace("\ud800", "")  # a worker cannot send a lone surrogate
    await attempt.answer(Call(0, "task.log", ("error", said)))
    await attempt.answer(Call(1, "task.log", ("info", "y" * 100_000)))
    lines = capsys.readouterr().err.splitlines()
    assert len(lines) == 2
    for line in lines:
        check_is_inert(line)
        assert len(line) < VALUE_CHARS_MAX + 300
    if log_format == "json":
        assert json.loads(lines[0])["event"] == "agent.said"


def test_guest_cannot_add_field_to_log_line(
    logging: Callable[[str], None], capsys: pytest.CaptureFixture[str]
) -> None:
    """A Unicode space does not end a value."""
    logging("pretty")
    for blank in (" ", "\u00a0", "\u3000", "\u2003"):
        text = f"hi{blank}agent=root"
        empty_log().log_guest_line(agent="a", task_id=b"", level="info", text=text)
        (line,) = capsys.readouterr().err.splitlines()
        assert line.endswith(f"text={text!r}")


@words
async def test_hostile_audit_target_round_trips_and_is_truncated(words: str) -> None:
    """The audit log stores the exact target, up to the length of a line."""
    node = FakeNode()
    attempt = Attempt(node.host_context().agent_context(spec()), task_run())
    said = words.replace("\ud800", "").replace("\0", "")
    for number, path in enumerate([f"/shelf/{said}", "/shelf/" + "y" * 100_000]):
        await attempt.answer(Call(number, "filesystem.read-file", (path,)))
    for record in node.state.audit:
        assert AuditRecord.from_cbor(record.to_cbor()) == record
        assert len(record.detail) <= 256
    assert len(node.state.audit) == 2


# Command output.


def poisoned(value: Any, words: str, keep: tuple[str, ...]) -> Any:
    """Return `value` with every string replaced, except those that our own code selects."""
    if isinstance(value, dict):
        return {
            key: below if key in keep else poisoned(below, words, keep)
            for key, below in value.items()
        }
    if isinstance(value, list):
        return [poisoned(below, words, keep) for below in value]
    return words if isinstance(value, str) else value


OURS = ("kind", "delivery", "direction", "level", "minimum", "id", "hash", "scope", "tier")


class HostileNode:
    """Returns well-formed responses with hostile text in every string field."""

    def __init__(self, words: str) -> None:
        self._words = words

    def call(self, operation: object, *_: object, **__: object) -> Any:
        if operation in (asked.list_, asked.show):
            ours = ["state", "answer_state", "name", "capability", "task_id"]
            ours += ["request_sha256", "body_sha256"]
            info = self._said(question(chain=["x"], secrets=["x"], why="x"), *ours)
            return info if operation is asked.show else [info]
        if operation is audit_operations.tail:
            line = trio.run(lambda: audit_history().tail(limit=1, agent=None))
            return self._said([*line, *line])
        if operation is agent_api.changed:
            return []  # only names from the owner's configuration
        if operation is agent_api.logs:
            return [LogLine(1, 7, "ab" * 32, "refused", self._words, self._words)]
        if operation is written.read:
            page = trio.run(written.read.run, journal_with("x"), OWNER, {"journal": "notes"})
            return self._said(page, "author")
        if operation is tasks.get:
            failed = {**ended_task("TASK_STATE_FAILED"), "direction": "local", "stage": "x"}
            return self._said(failed, "state")
        if operation is tasks.timeline:
            entry = {"at_ms": 1, "name": "x", "status": "x", "detail": "x", "id": "i", "node": "x"}
            return self._said([{**entry, "kind": kind} for kind in ("step", "subtask")])
        if operation is agent_api.task_label:
            label = agent_api.ShownLabel((self._words,), (self._words,))
            way = (agent_api.WayStep(self._words, label, place) for place in ("", self._words))
            return agent_api.LabelledTask(label, tuple(way))
        if operation is tasks.list_:
            return self._said([ended_task(), ended_task()], "state")
        if operation is tasks.watch:
            return self._steps()
        if operation is tasks.why:
            story = ["sent", "refused"]
            return self._said({"id": "i", "kind": "task", "story": story, "hint": "do"})
        if operation is node_api.status:
            return self._said(FixedNode().status())
        if operation is node_api.peers:
            return self._said(FixedNode().peers.all())
        definition = json.dumps({"description": self._words})
        return McpToolInfo("a", "s", self._words, "changed", definition, definition, b"", 0)

    def _said(self, value: Any, *keep: str) -> Any:
        return poisoned(value, self._words, (*OURS, *keep))

    def _steps(self) -> Iterator[tasks.TaskStep]:
        half_way = step("TASK_STATE_WORKING", "half way", None).event
        yield tasks.TaskStep("", self._said(half_way, "final", "state"))
        failed = ended_task("TASK_STATE_FAILED")
        yield step("x", "", self._said(failed, "state"))


def answered(session: Session, result: Any, tell: Callable[[Any], None]) -> None:
    """Print an operation's result as its derived command does."""
    if session.as_json:
        output.print_json_lines(result)
    else:
        tell(result)


COMMANDS: dict[str, Callable[[Session], object]] = {
    "status": node_commands.status,
    "peers": peer_commands.peers,
    "audit tail": lambda session: answered(
        session,
        session.call(audit.operations.tail, limit=20),
        output.table_of(audit._record_row, empty=""),
    ),
    "approvals list": approvals.list_approvals,
    "approvals show": lambda session: answered(
        session, session.call(asked.show, "apr-1"), approvals._print_approval
    ),
    "agents logs": lambda session: agents.logs(session, "clerk"),
    "task get": lambda session: task.get(session, TASK_ID),
    "task list": task.list_tasks,
    "task watch": lambda session: task.watch(session, TASK_ID),
    "why": lambda session: answered(session, session.call(tasks.why, TASK_ID), task._print_why),
    "journal read": lambda session: journal.read(session, "notes"),
    "mcp show": lambda session: mcp.show(session, "reader/files", "look"),
}


@words
@pytest.mark.parametrize("as_json", [False, True], ids=["text", "json"])
@pytest.mark.parametrize("name", COMMANDS)
def test_commands_escape_untrusted_text(
    name: str,
    as_json: bool,
    words: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    node = HostileNode(words)
    monkeypatch.setattr(Session, "node", lambda self: node)
    monkeypatch.setattr(
        Session, "call", lambda self, *asked, **more: self.node().call(*asked, **more)
    )
    monkeypatch.setattr(Session, "as_json", as_json, raising=False)
    monkeypatch.setattr(task, "_names", lambda session, **_: lambda did: words)
    monkeypatch.setattr(Session, "last_config", lambda self: Config())
    try:
        COMMANDS[name](object.__new__(Session))
    except OperatorError as failure:  # print it as `main` does
        diagnostics.error(str(failure))
    captured = capsys.readouterr()
    assert captured.out + captured.err
    check_is_inert(captured.out)
    check_is_inert(captured.err)


def as_on_a_terminal(monkeypatch: pytest.MonkeyPatch, width: int) -> None:
    for stream in ("stdout", "stderr"):
        monkeypatch.setattr(f"sys.{stream}.isatty", lambda: True, raising=False)
    monkeypatch.setattr(escape, "columns", lambda _=None: width)
    for module in (output, approvals):
        monkeypatch.setattr(module, "columns", lambda _=None: width)


def check_screen(shown: str, width: int) -> None:
    """Assert that no screen line starts with the untrusted word `forged`."""
    height = shown.count("\n") + len(shown) // width + 1
    screen = pyte.Screen(width, height)
    pyte.Stream(screen).feed(shown.replace("\n", "\r\n"))
    lines = screen.display[: screen.cursor.y + 1]
    assert "forged" in "".join(lines)
    assert not [line for line in lines if line.lstrip().startswith("forged")]


LONG = "x" + " forged" * 90


@pytest.mark.parametrize("width", [30, 61, 80, 133])
@pytest.mark.parametrize("name", COMMANDS)
def test_wrapped_command_output_never_starts_line_with_untrusted_text(
    name: str, width: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """This holds for text of any length, in a result, table, error or note."""
    as_on_a_terminal(monkeypatch, width)
    monkeypatch.setattr(Session, "node", lambda self: HostileNode(LONG))
    monkeypatch.setattr(
        Session, "call", lambda self, *asked, **more: self.node().call(*asked, **more)
    )
    monkeypatch.setattr(Session, "as_json", False, raising=False)
    monkeypatch.setattr(task, "_names", lambda session, **_: lambda did: LONG)
    monkeypatch.setattr(Session, "last_config", lambda self: Config())
    monkeypatch.setattr(output, "hint", lambda _: None)  # hints contain only our own text
    try:
        COMMANDS[name](object.__new__(Session))
    except OperatorError as failure:
        explain(failure, with_traceback=True)
    captured = capsys.readouterr()
    for shown in filter(None, (captured.out, captured.err)):
        check_screen(shown, width)


@pytest.mark.parametrize("width", [30, 80])
def test_wrapped_log_output_never_starts_line_with_untrusted_text(
    width: int,
    logging: Callable[[str], None],
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    as_on_a_terminal(monkeypatch, width)
    logging("pretty")
    empty_log().log_guest_line(agent="a", task_id=b"", level="info", text=LONG)
    try:
        raise ValueError(f"x\nforged\n{LONG}")
    except ValueError:
        structlog.get_logger().exception("task.failed")
    check_screen(capsys.readouterr().err, width)


def test_task_result_keeps_newlines_and_tabs_but_escapes_controls(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    node = HostileNode("")
    answer: tasks.TaskInfo = {**ended_task(), "text": "one\n\ttwo\x1b[2J\u202e"}
    monkeypatch.setattr(
        HostileNode, "_steps", lambda _: iter([step("TASK_STATE_COMPLETED", "", answer)])
    )
    monkeypatch.setattr(Session, "node", lambda self: node)
    monkeypatch.setattr(
        Session, "call", lambda self, *asked, **more: self.node().call(*asked, **more)
    )
    monkeypatch.setattr(Session, "as_json", False, raising=False)
    task.watch(object.__new__(Session), TASK_ID)
    assert capsys.readouterr().out == "one\n\ttwo\\x1b[2J\\u202e\n"
