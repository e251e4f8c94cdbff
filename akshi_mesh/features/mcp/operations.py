"""Ask a node how its MCP servers are, and which definitions of tools a person approved.

What servers say is a stranger's words.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.api.operation import Operations
from sandbox.errors import ActFailed

if TYPE_CHECKING:
    from akshi_mesh.features.mcp.service import McpService

PATIENT_S = 90.0  # a server may take a while to start and to answer


@dataclass(frozen=True, slots=True)
class McpServerInfo:
    """One configured server. `trouble` is why it is not up, or empty."""

    agent: str
    server: str
    where: str
    state: Literal["up", "down", "failed"]
    trouble: str
    approved: int
    waiting: int


@dataclass(frozen=True, slots=True)
class McpToolInfo:
    """One tool that was seen, with its definition as JSON text.

    Attributes:
        approved: what an agent may call.
        offered: what the server says now, where that is something else.
        pin: the hash of the definition that a person would approve.
    """

    agent: str
    server: str
    tool: str
    state: Literal["approved", "changed", "new"]
    approved: str | None
    offered: str | None
    pin: bytes
    at_ms: int


operations = Operations("mcp")


@operations.reads()
async def list_(mcp: "McpService") -> list[McpServerInfo]:
    """List the MCP servers of all agents, their state, and tools that need your approval.

    Example: akshi-node mcp list
    """
    rows = mcp.pins.rows()
    infos = []
    for server in mcp.all():
        own = [row for row in rows if (row.agent, row.server) == (server.agent, server.spec.name)]
        waiting = sum(row.offered is not None for row in own)
        infos.append(
            McpServerInfo(
                server.agent,
                server.spec.name,
                server.spec.url or server.spec.argv[0],
                server.state,
                server.trouble or "",
                approved=len(own) - waiting,
                waiting=waiting,
            )
        )
    return infos


@operations.changes(timeout_s=PATIENT_S)
async def look(mcp: "McpService", agent: str, server: str) -> list[McpToolInfo]:
    """Start a server if necessary, and list its current tools."""
    try:
        await mcp.look(mcp.find(agent, server))
    except ActFailed as failed:
        raise Unavailable(failed.why, hint="akshi-node mcp list") from failed
    return [row.info for row in mcp.pins.rows(agent, server)]


@operations.reads()
async def show(mcp: "McpService", agent: str, server: str, tool: str) -> McpToolInfo:
    """Show the definition of a tool as it was last seen."""
    mcp.find(agent, server)
    return mcp.pins.row(agent, server, tool).info


@operations.changes()
async def approve(mcp: "McpService", agent: str, server: str, tool: str, pin: bytes) -> McpToolInfo:
    """Approve the definition that has the hash `pin`, if the server still offers it."""
    found = mcp.find(agent, server)
    approved = mcp.pins.approve(agent, server, tool, pin)
    found.forget(tool)
    return approved.info
