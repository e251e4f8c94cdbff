"""MCP servers with real-world quirks: any protocol revision, stray output or one broken tool."""

import json
import sys
from pathlib import Path

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs

from akshi_mesh.features.mcp.transports import json_in, messages_in
from sandbox.agent_spec import McpServerSpec
from sandbox.runtimes.native.program import probe
from tests.akshi_mesh.features.mcp.world import World

pytestmark = pytest.mark.slow("extended")

SERVER = Path(__file__).with_name("odd_server.py")
FOUND = probe()
needs_jail = pytest.mark.skipif(FOUND.level is None, reason=f"no jail for programs: {FOUND.why}")


def odd(mode: str) -> McpServerSpec:
    argv = (sys.executable, "-I", "-S", str(SERVER), mode)
    return McpServerSpec("tools", argv=argv, tools=("*",), read=(str(SERVER),))


@needs_jail
@pytest.mark.parametrize(
    "mode",
    [
        *("newest", "newest, all fields", "oldest"),
        *("a banner", "a prompt", "talk between", "a byte order mark", "carriage returns"),
        *("several at once", "numbers as text", "no error"),
    ],
)
async def test_server_with_one_protocol_quirk_works(mode: str) -> None:
    async with World(odd(mode)).running() as world:
        listed = json.loads(await world.list())
        assert [tool["name"] for tool in listed["tools"]] == [f"tool{n}" for n in range(9)]
        answer = json.loads(await world.call("tool3"))
        assert answer == {"content": [{"type": "text", "text": "tool3"}], "isError": False}


@needs_jail
async def test_printed_lines_go_to_the_agents_log_and_not_to_the_nodes() -> None:
    with capture_logs() as logs:
        async with World(odd("a banner")).running() as world:
            await world.list()
    assert "a warning" not in repr(logs)
    assert "Odd server" not in repr(logs)
    assert sorted(world.lines) == [
        "MCP server tools: Odd server 1.0",
        "MCP server tools: a warning",
        "MCP server tools: listening on stdio ...",
    ]


@needs_jail
@pytest.mark.parametrize(
    ("mode", "name", "why"),
    [
        ("no schema", "tenth", "inputSchema"),
        ("a schema that is none", "tenth", "inputSchema"),
        ("a name with a blank", "the tenth", "invalid tool name"),
        ("no name", "(number 5)", "name"),
        ("no tool", "(number 5)", "its definition is invalid"),
        ("a long description", "tenth", "its definition is over 65536 bytes"),
    ],
)
async def test_one_broken_tool_is_refused_by_name_and_the_others_work(
    mode: str, name: str, why: str
) -> None:
    with capture_logs() as logs:
        async with World(odd(mode)).running() as world:
            listed = json.loads(await world.list())
            assert len(listed["tools"]) == 9
            assert await world.call("tool8")
    (refused,) = [line for line in logs if line["event"] == "mcp.tool_refused"]
    assert refused["tool"] == name
    assert why in refused["why"]


MESSAGE = b'{"jsonrpc":"2.0","id":1,"result":{}}'


@given(st.binary() | st.tuples(st.binary(max_size=9), st.binary(max_size=9)).map(MESSAGE.join))
def test_message_reader_takes_any_line(line: bytes) -> None:
    for message in trio.run(messages_in, json_in(line)):
        assert message["jsonrpc"] == "2.0"
