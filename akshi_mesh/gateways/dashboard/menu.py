"""Hide menu entries for features that this node does not use.

Hidden pages remain available by URL, and the home page links to them.
"""

from akshi_mesh.api.shapes import JournalInfo, NodeStatus
from akshi_mesh.features.spend.operations import SpendInfo
from sandbox.builtin import ASSISTANT


def used_journals(node: NodeStatus) -> list[JournalInfo]:
    return [info for info in node["journals"] if info["entries"] or info["scope"] == "mesh"]


def unused_pages(
    node: NodeStatus, spent: SpendInfo | None, *, has_browsers: bool, has_channels: bool = False
) -> frozenset[str]:
    """Return the URL paths of the dashboard pages that have nothing to show on this node."""
    agents = node["agents"]
    is_used = {
        "/tools": any(agent.get("mcp_servers") for agent in agents),
        "/packages": any(agent.get("version") for agent in agents),
        "/memory": any(agent["name"] == ASSISTANT for agent in agents),
        "/schedules": bool(node.get("schedules")),
        "/browsers": has_browsers,
        "/channels": has_channels,
        "/journals": bool(used_journals(node)),
        "/spending": spent is None
        or any((spent.halted, spent.agents, spent.node_daily, spent.node_spent, spent.ledger)),
    }
    return frozenset(path for path, used in is_used.items() if not used)
