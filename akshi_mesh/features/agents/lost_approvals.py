"""Keep a repair from resetting agents' approvals and labels to "first use".

Code is approved when the node first sees it, and an MCP server without a label counts as clean. A
lost row would therefore approve whatever is there now.
"""

from akshi_mesh.features.agents.labels.restored import mark_mcp_servers
from akshi_mesh.features.agents.service import LOST_APPROVAL
from sync.storage.database import Database


def distrust_lost(database: Database, tables: frozenset[str]) -> str:
    """Take the precautions for `tables`, which may be incomplete. Return a note for the owner."""
    notes = []
    if "agent_modules" in tables and _mark_code(database):
        notes.append("approvals of code are lost, and `agents list` shows who needs a new one")
    if "store_labels" in tables:
        notes += mark_mcp_servers(database, "repair")
    return "; ".join(notes)


def _mark_code(database: Database) -> bool:
    """Mark the agents that have run, but have no approval. Return whether there are any."""
    sql = (
        "INSERT OR IGNORE INTO agent_modules SELECT agent, ?, 0"
        " FROM (SELECT agent FROM agent_paths UNION SELECT agent FROM agent_codes) RETURNING 1"
    )
    return bool(database.rows(sql, (LOST_APPROVAL,)))
