"""The node's MCP server passes the official conformance suite in each revision.

The suite also checks features that the node does not offer: prompts, resources, and tools that send
requests to the client. Those checks are listed here, so that they cannot hide a new failure.
"""

import json
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

import pytest
import trio
from starlette.types import Receive, Scope, Send

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.client import operations as client_operations
from akshi_mesh.features.directory import operations as directory_operations
from akshi_mesh.gateways import mcp
from akshi_mesh.gateways.clients import ClientsApp, _origins
from akshi_mesh.gateways.mcp import McpServer, ServedTool
from akshi_mesh.http.server import answer_requests
from tests.akshi_mesh.gateways import stock
from tests.akshi_mesh.gateways.client_tokens import OneClient
from tests.akshi_mesh.gateways.dashboard.serving import FakeApi

pytestmark = pytest.mark.slow("extended")

SCENARIOS: Final = {
    "2025-11-25": (
        "server-initialize",
        "ping",
        "tools-list",
        "tools-call-simple-text",
        "tools-call-error",
        "dns-rebinding-protection",
    ),
    "2026-07-28": ("server-stateless", "tools-list", "caching", "http-header-validation"),
}
NOT_OFFERED: Final = {
    "sep-2549-prompts-list-caching-hints",
    "sep-2549-resources-list-caching-hints",
    "sep-2549-resources-templates-list-caching-hints",
    "sep-2575-http-server-no-independent-requests-on-stream",
    "sep-2575-missing-capability-http-400",
    "sep-2575-server-no-log-without-loglevel",
    "sep-2575-server-rejects-undeclared-capability",
}


async def simple_text(*_: object) -> str:
    return "This is a simple text response for testing."


async def fails(*_: object) -> str:
    raise Denied("This tool intentionally returns an error for testing")


TOOLS: Final = {
    name: ServedTool("task:read", "For the suite.", {}, (), changes=False, perform=perform)
    for name, perform in (("test_simple_text", simple_text), ("test_error_handling", fails))
}


@asynccontextmanager
async def served() -> AsyncIterator[str]:
    """Serve MCP with a token added to each request, since the suite cannot send one."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        port = listener.getsockname()[1]
        api: Any = FakeApi({client_operations.agents: [], directory_operations.agents: []})
        origins = _origins(f"http://127.0.0.1:{port}", port)
        app = ClientsApp(OneClient(), {"mcp": McpServer(api, str).answer}, origins=origins)

        async def authorised(scope: Scope, receive: Receive, send: Send) -> None:
            scope["headers"].append((b"authorization", b"Bearer secret"))
            await app(scope, receive, send)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(answer_requests, authorised, listener, connections_max=64))
            yield f"http://localhost:{port}/mcp"
            nursery.cancel_scope.cancel()


if stock.IS_THERE:

    @pytest.mark.parametrize(
        ("revision", "scenario"),
        [(revision, name) for revision, names in SCENARIOS.items() for name in names],
    )
    async def test_conformance_scenario_passes(
        revision: str, scenario: str, tmp_path: Path
    ) -> None:
        suite = ["node", str(stock.MCP_SUITE), "server", "--spec-version", revision]
        with patch.dict(mcp.TOOLS, TOOLS):
            async with served() as url:
                asked = ["--url", url, "--scenario", scenario, "-o", str(tmp_path)]
                done = await trio.run_process(
                    [*suite, *asked, "--timeout", "300000"],
                    check=False,
                    capture_stdout=True,
                    capture_stderr=True,
                )
        (report,) = tmp_path.rglob("checks.json")
        checks = json.loads(report.read_text())
        assert checks, done.stderr.decode()
        failed = [
            check
            for check in checks
            if check["status"] in {"FAILURE", "WARNING"} and check["id"] not in NOT_OFFERED
        ]
        assert not failed, failed
        assert any(check["status"] == "SUCCESS" for check in checks)
