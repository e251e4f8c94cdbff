"""The machine page shows disk usage and the active jails."""

from akshi_mesh.features.mcp import operations as mcp
from akshi_mesh.features.node import operations
from tests.akshi_mesh.gateways.dashboard.serving import STATUS, FakeApi, serving

JAIL = {"tier": 1, "kind": "components", "ok": True, "level": "jail", "why": "", "remedy": ""}


async def test_machine_page_shows_disk_usage_by_part() -> None:
    report = {"at_ms": 0, "isolation": [JAIL], "findings": []}
    async with serving(FakeApi({operations.machine: report})) as browser:
        await browser.log_in()
        text = (await browser.ask("/machine")).text
    assert "3 MB used, 10 GB free" in text
    assert '<th scope="row">journals</th><td>3 MB</td>' in text


async def test_each_agent_is_counted_under_its_own_jail() -> None:
    native = JAIL | {"tier": 2, "kind": "programs", "level": "full"}
    report = {"at_ms": 0, "isolation": [JAIL, native], "findings": []}
    status = STATUS | {
        "agents": [
            {
                "name": "coder",
                "tier": 2,
                "state": "ready",
                "hint": "",
                "lacks": [],
                "capabilities": ["mcp"],
            }
        ]
    }
    servers = [
        mcp.McpServerInfo("coder", "files", where, "up", "", 1, 0)
        for where in ("/usr/bin/files", "https://files.example/mcp")
    ]
    api = FakeApi({operations.machine: report, operations.status: status, mcp.list_: servers})
    async with serving(api) as browser:
        await browser.log_in()
        wasm, _, rest = (await browser.ask("/machine")).text.partition("Native program in a jail")
    assert "available" in wasm.replace("unavailable", "")
    assert "active, 1 agent, 1 MCP server" in rest
