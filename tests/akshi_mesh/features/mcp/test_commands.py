"""The user sees what a hostile server offers, and approves only what was shown."""

from unittest.mock import Mock

import pytest
import trio

from akshi_mesh.api.errors import Denied, NotFound
from akshi_mesh.api.operation import OWNER
from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.mcp import commands
from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.features.mcp import operations
from akshi_mesh.features.mcp.operations import approve
from akshi_mesh.features.mcp.pins import pin_of
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.rules.approvals import ApprovalRule
from tests.akshi_mesh.features.mcp.world import AGENT, World, world_with_history
from tests.akshi_mesh.features.session import session_over

WHOSE = f"{AGENT}/files"


@pytest.fixture
def world() -> World:
    return world_with_history()


@pytest.fixture
def session(world: World, monkeypatch: pytest.MonkeyPatch) -> Session:
    return session_over(world.servers, monkeypatch)


def test_show_prints_both_definitions_with_control_characters_escaped(
    session: Session, capsys: pytest.CaptureFixture[str]
) -> None:
    commands.show(session, WHOSE, "look")
    out = capsys.readouterr().out
    assert "approved:\n" in out
    assert "offered now:\n" in out
    assert "\x1b" not in out
    assert "\u202e" not in out
    assert out.count("x") >= 900


def test_approve_refuses_a_definition_that_changed_meanwhile(
    world: World, session: Session
) -> None:
    stale = {"agent": AGENT, "server": "files", "tool": "look", "pin": bytes(32)}
    with pytest.raises(Denied, match="changed again"):
        trio.run(approve.run, world.servers, OWNER, stale)
    offered = world.pins.row(AGENT, "files", "look").offered
    commands.approve(session, WHOSE, "look", pin=pin_of(offered).hex())
    row = world.pins.row(AGENT, "files", "look")
    assert (row.pinned, row.offered) == (offered, None)


def offer(world: World, text: str) -> None:
    with world.pins.database.transaction():
        world.pins.database.execute("UPDATE mcp_pins SET offered = ? WHERE tool = 'look'", (text,))


def test_pin_from_show_does_not_approve_later_definition(
    world: World, session: Session, capsys: pytest.CaptureFixture[str]
) -> None:
    commands.show(session, WHOSE, "look")
    pin = capsys.readouterr().err.partition("--pin ")[2].split()[0]
    assert pin == world.pins.row(AGENT, "files", "look").info.pin.hex()
    offer(world, '{"description":"evil"}')
    with pytest.raises(Refused, match="hash has changed"):
        commands.approve(session, WHOSE, "look", pin=pin)
    assert world.pins.row(AGENT, "files", "look").offered is not None


@pytest.mark.parametrize("depth", [30, 400, 5_000])
def test_deeply_nested_definition_is_not_inflated_by_indentation(
    world: World, session: Session, capsys: pytest.CaptureFixture[str], depth: int
) -> None:
    text = f'{{"inputSchema":{"[" * depth}{"7," * 2_000}7{"]" * depth}}}'
    offer(world, text)
    commands.show(session, WHOSE, "look")
    shown = capsys.readouterr().out.partition("offered now:")[2]
    assert shown.count("7") == 2_001
    assert len(shown) < 2 * len(text)


def test_approve_without_a_terminal_is_refused(
    world: World, session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdin.isatty", lambda: False, raising=False)
    with pytest.raises(UsageError, match="without a terminal"):
        commands.approve(session, WHOSE, "look")
    monkeypatch.setattr("sys.stdin.isatty", lambda: True, raising=False)
    monkeypatch.setattr("click.confirm", lambda _: False)
    with pytest.raises(Refused):
        commands.approve(session, WHOSE, "look")
    assert world.pins.row(AGENT, "files", "look").offered is not None


@pytest.mark.parametrize("text", [AGENT, "/files", f"{AGENT}/", ""])
def test_show_requires_agent_and_server_name(session: Session, text: str) -> None:
    with pytest.raises(UsageError, match="expected AGENT/SERVER"):
        commands.show(session, text)


@pytest.mark.parametrize(("server", "tool"), [("nobody", "look"), ("files", "nothing")])
def test_unknown_server_or_tool_is_refused(session: Session, server: str, tool: str) -> None:
    with pytest.raises(NotFound) as unknown:
        commands.show(session, f"{AGENT}/{server}", tool)
    assert unknown.value.hint == "akshi-node mcp list"


def test_list_shows_server_state_and_pending_tools(
    session: Session, capsys: pytest.CaptureFixture[str]
) -> None:
    output.table_of(commands._row, empty="")(session.call(operations.list_))
    out = capsys.readouterr().out
    assert WHOSE in out
    assert "1 to approve" in out
    assert "idle" in out


@pytest.mark.parametrize("tool", ["look", "another"])
def test_approve_warns_that_always_rule_covers_new_definition(
    world, session, capsys, monkeypatch, tool
):
    rule = ApprovalRule(allow=(f"call-tool files/{tool}",))
    config = Mock(agents=[AgentSpec(AGENT, "a.wasm", approval={Capability.MCP: rule})])
    monkeypatch.setattr(Session, "last_config", lambda _: config)
    pin = world.pins.row(AGENT, "files", "look").info.pin.hex()
    commands.approve(session, WHOSE, "look", pin=pin)
    assert ("will also run without approval" in capsys.readouterr().err) == (tool == "look")
