"""Compare the CPU time of MCP calls through a node with those between the official SDK's ends.

    SDK client ──▶ SDK server                  the baseline
    SDK client ──▶ node's gateway ──▶ agent    `ask_agent`, which is a whole task
    agent ──▶ node ──▶ SDK server              `akshi.mcp.call_tool`

All calls use streamable HTTP, return their text, and are made one at a time.
"""

import asyncio
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, partial
from typing import Final

from akshi_mesh.features.client import operations as clients
from bench.arena import Arena, Servers
from bench.batches import agent_entries
from bench.figure import Promise, Sample, without_target
from bench.local_node import temporary_directory
from bench.peers import contest
from testnet.fleet import free_ports
from testnet.processes import NodeProcess, Testnet

CALLS: Final = 100
WARM_UP_CALLS: Final = 5
TEXT_CHARS: Final = {"small": 256, "large": 15_000}  # The gateway cuts a longer answer.

_Calls = Callable[[str, int], None]  # passes the string that many times


async def _call(url: str, token: str, tool: str, arguments: dict[str, str], times: int) -> None:
    import httpx2  # The SDK takes a second to import, which no other benchmark should pay.
    from mcp import Client
    from mcp.client.streamable_http import streamable_http_client

    async with (
        httpx2.AsyncClient(headers={"authorization": f"Bearer {token}"}, timeout=60) as http,
        Client(streamable_http_client(url, http_client=http)) as client,
    ):
        for _ in range(times):
            result = await client.call_tool(tool, arguments)
            assert arguments["text"] in getattr(result.content[0], "text", ""), result


@contextmanager
def _sdk_server() -> Iterator[str]:
    (port,) = free_ports(1)
    command = [sys.executable, "-m", "bench.peers.with_mcp", str(port)]
    with subprocess.Popen(command, cwd=contest.ROOT, stdout=sys.stderr) as server:
        try:
            yield f"http://127.0.0.1:{port}/mcp"
        finally:
            server.kill()


@contextmanager
def _node(arena: Arena) -> Iterator[NodeProcess]:
    url = arena.started(_sdk_server)
    tools = (
        "capabilities = { mcp = true }\n"
        f'mcp_servers = [{{ name = "tools", url = "{url}", tools = ["*"] }}]\n'
    )
    with temporary_directory() as folder:
        config = '[clients]\nport = 0\n[risk]\nmcp.arguments.text = "low"\n'
        config += agent_entries(folder, {"plain": "", "tool_caller": tools})
        node = NodeProcess.create("node", folder / "node", config)
        with Testnet([node]).running():
            yield node


def promises(arena: Arena, scale: float, rounds: int) -> list[Promise]:
    """Return these benchmarks. Each reports the median of `rounds` pairs of measurements."""
    node = partial(_node, arena)
    count = round(CALLS * scale)

    def direct(text: str, times: int) -> None:
        asyncio.run(_call(arena.started(_sdk_server), "none", "echo", {"text": text}, times))

    @cache
    def access() -> clients.NewClient:
        return arena.started(node).client.call(clients.add, "bench", allow=["a2a:plain"])

    def gateway(text: str, times: int) -> None:
        arguments = {"agent": "self/plain", "text": text}
        asyncio.run(_call(access().mcp_url, access().token, "ask_agent", arguments, times))

    def tool(text: str, times: int) -> None:
        assert arena.started(node).client.ask("self/tool_caller", f"{times} {text}") == "done"

    def cpu_ms(calls: _Calls, text: str, *used: Servers[object]) -> float:
        calls(text, WARM_UP_CALLS)
        return 1e3 * arena.cpu_s(partial(calls, text, count), *used) / count

    def measure(calls: _Calls, text: str) -> Sample:
        return Sample(cpu_ms(calls, text, node, _sdk_server), cpu_ms(direct, text, _sdk_server))

    return [
        without_target(f"mcp_{name}_{size}_vs_sdk", partial(measure, calls, "x" * chars), rounds)
        for name, calls in (("gateway", gateway), ("tool", tool))
        for size, chars in TEXT_CHARS.items()
    ]
