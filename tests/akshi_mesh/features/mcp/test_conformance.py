"""Runs the required client scenarios of MCP's conformance suite against our client and login.

`make test-conformance` runs this file. The suite starts a command for each scenario, and that
command forwards the scenario to this process, which already has the imports.
"""

import json
import re
import sys
import tempfile
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest
import trio

from akshi_mesh.commands.mcp.oauth import LoginOptions
from akshi_mesh.errors import Refused
from sandbox.agent_spec import McpServerSpec
from sandbox.errors import ActFailed
from tests.akshi_mesh.features.mcp.signed_in import LoginWorld
from tests.akshi_mesh.gateways import stock

pytestmark = pytest.mark.slow("conformance", first=True)

REQUIRED: Final = {"2025-11-25": 18, "2026-07-28": 32}
# These need a client that forwards a server's questions to the user. The how-to page lists them.
FAILING: Final = {"elicitation-sep1034-client-defaults", "sep-2322-client-request-state"}
# In these scenarios, a correct client ends with an error.
MAY_RAISE: Final = re.compile(r"auth/.*(mismatch|limit|missing|wrong|unexpected|normalized).*")
LOGINS_MAX: Final = 3
RELAY: Final = """
import json, os, socket, sys
names = "MCP_CONFORMANCE_SCENARIO", "MCP_CONFORMANCE_CONTEXT"
with socket.create_connection(("127.0.0.1", int(sys.argv[1]))) as link:
    link.sendall(json.dumps([sys.argv[2], *map(os.environ.get, names)]).encode())
    link.shutdown(socket.SHUT_WR)
    link.recv(1)
"""


def required(revision: str) -> list[str]:
    text = (stock.MCP_SUITE.parents[1] / "requirements" / f"{revision}.yaml").read_text()
    section = text.partition("\nclient:\n")[2].partition("\nnot_scored:")[0]
    return re.findall(r"^  - (\S+)", section, re.MULTILINE)


async def play(url: str, scenario: str, context: dict[str, Any], folder: Path) -> None:
    """Call the server's tools as an agent would, and sign in whenever the node requires it."""
    options = LoginOptions(context.get("client_id", ""), context.get("client_secret", ""))
    if scenario == "auth/basic-cimd":
        options = LoginOptions("https://conformance-test.local/client-metadata.json")
    if scenario == "json-schema-ref-no-deref":  # its server only lists tools
        context = {"toolCalls": []}
    spec = McpServerSpec("tools", url=url, tools=("*",), timeout_s=60)
    async with LoginWorld(spec, folder).running() as world:
        for logins in range(LOGINS_MAX + 1):
            try:
                tools = json.loads(await world.list())["tools"]
                calls = [{"name": tool["name"], "arguments": {"a": 2, "b": 3}} for tool in tools]
                for call in context.get("toolCalls", calls):
                    await world.call(call["name"], json.dumps(call["arguments"]))
            except ActFailed as failed:
                if "mcp login" not in failed.why or logins == LOGINS_MAX:
                    raise
                await world.sign_in(options)
            else:
                return


class Player:
    """Runs the scenarios that the suite starts, one at a time, because one of them is timed."""

    def __init__(self, scenarios: list[str], folder: Path) -> None:
        self._scenarios = scenarios
        self._folder = folder
        self._turn = trio.Lock()
        self.raised: dict[str, str] = {}

    async def __call__(self, stream: trio.SocketStream) -> None:
        url, scenario, context = json.loads(b"".join([piece async for piece in stream]))
        if scenario in self._scenarios:
            async with self._turn:
                try:
                    folder = Path(tempfile.mkdtemp(dir=self._folder))
                    await play(url, scenario, json.loads(context or "{}"), folder)
                except* (ActFailed, Refused) as failures:
                    self.raised[scenario] = repr(failures)


def faults_of(scenario: str, results: Path) -> list[str]:
    (report,) = results.glob(f"{scenario}-20*/checks.json")
    checks = json.loads(report.read_text())
    faults = [
        f"{check['id']}: {check.get('errorMessage', check['description'])}"
        for check in checks
        if check["status"] == "FAILURE"
        # A busy machine may reconnect late, which is a warning. Reconnecting early is a failure.
        or (check["status"] == "WARNING" and check["id"] != "client-sse-retry-timing")
    ]
    return faults if checks else ["nothing was checked"]


@pytest.mark.parametrize("revision", REQUIRED)
async def test_required_conformance_scenarios_pass(revision: str, tmp_path: Path) -> None:
    scenarios = required(revision)
    assert len(scenarios) == REQUIRED[revision]
    (relay := tmp_path / "relay.py").write_text(RELAY)
    player, results = Player(scenarios, tmp_path), tmp_path / "results"
    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, player, 0, host="127.0.0.1"))
        command = f"{sys.executable} -I -S {relay} {listener.socket.getsockname()[1]}"
        asked = ["--requirements", revision, "--command", command, "--timeout", "300000"]
        await trio.run_process(
            ["node", str(stock.MCP_SUITE), "client", *asked, "-o", str(results)],
            check=False,
            capture_stdout=True,
            capture_stderr=True,
        )
        nursery.cancel_scope.cancel()
    failed = {}
    for scenario in scenarios:
        faults = faults_of(scenario, results)
        if scenario in player.raised and not MAY_RAISE.fullmatch(scenario):
            faults.append(player.raised[scenario])
        if faults:
            failed[scenario] = faults
    assert failed.keys() == FAILING.intersection(scenarios), json.dumps(failed, indent=1)
