"""The page that reports which isolation features this machine has, and how to fix missing ones."""

from collections import Counter
from typing import Final

from starlette.responses import Response

from akshi_mesh.features.mcp import operations as mcp_operations
from akshi_mesh.features.node import operations
from akshi_mesh.gateways.dashboard.view import Get, Post, View
from akshi_mesh.presentation.human import plural, size

KINDS: Final = {
    "components": ("WebAssembly in a jail", "Python files, components"),
    "programs": ("Native program in a jail", "Coding agents, other programs, MCP servers"),
    "microvms": ("Native program in a microVM", "Programs configured to run in a virtual machine"),
}
# docs/explanation/sandbox.md, "The jail".
GUARANTEES: Final = (
    ("No direct network access", "seccomp"),
    ("No direct access to your files", "seccomp, landlock"),
    ("No access to other processes", "seccomp"),
    ("Limited memory and run time", "resource limits, fuel"),
    ("No access to keys or secrets", "separate process"),
)


async def machine(view: View) -> Response:
    """Show the results of the most recent system check."""
    report = await view.call(operations.machine)
    return view.page(
        "machine.j2",
        report=report,
        components=next(tier for tier in report["isolation"] if tier["kind"] == "components"),
        findings=sorted(
            report["findings"], key=lambda item: (item["ok"], "is_warning" not in item)
        ),
        wrong=sum(not finding["ok"] for finding in report["findings"]),
        kinds=KINDS,
        held=await _held(view),
        size=size,
        guarantees=GUARANTEES,
    )


async def _held(view: View) -> dict[int, str]:
    """Describe how many agents and MCP servers run in each isolation tier, omitting empty tiers."""
    agents = view.node["agents"]
    tiers = Counter(agent.get("tier", 1) for agent in agents)
    held = {tier: [plural(count, "agent")] for tier, count in tiers.items()}
    if any("mcp" in info.get("capabilities", ()) for info in agents):
        servers = await view.call(mcp_operations.list_)
        if count := sum("://" not in server.where for server in servers):
            held.setdefault(2, []).append(plural(count, "MCP server"))
    return {tier: ", ".join(parts) for tier, parts in held.items()}


async def check(view: View) -> Response:
    """Rerun the system check, and redirect to its results."""
    await view.call(operations.machine, again=True)
    return view.go("/machine", flash="Checked.")


ROUTES = (Get("/machine", machine), Post("/machine", check))
