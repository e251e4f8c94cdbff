"""What a local server prints reaches its agent's log escaped, and at a limited rate."""

from unittest.mock import Mock

import trio

from akshi_mesh.features.mcp.transports import LINES_AT_ONCE, StderrLog


def logged(agent_log: Mock) -> list[str]:
    return [call.kwargs["text"] for call in agent_log.log_guest_line.call_args_list]


async def test_flood_on_both_streams_is_cut_and_counted(autojump_clock):
    agent_log = Mock()
    output = StderrLog("clerk", "tools", agent_log)
    for _ in range(LINES_AT_ONCE):
        output.log_stderr("error")
        output.noise("banner")
    assert len(logged(agent_log)) == LINES_AT_ONCE
    await trio.sleep(1)
    output.log_stderr("later")
    note = f"({LINES_AT_ONCE} lines before this one were left out)"
    assert logged(agent_log)[LINES_AT_ONCE:] == [f"MCP server tools: later {note}"]


async def test_control_characters_are_escaped():
    agent_log = Mock()
    StderrLog("clerk", "tools", agent_log).log_stderr("a\x1b[2J\rb")
    assert logged(agent_log) == [r"MCP server tools: a\x1b[2J\rb"]
