"""Keep a repair from resetting agents' approvals and labels to "first use".

Code is approved when the node first sees it, and an MCP server without a label counts as clean. A
lost row would therefore approve whatever is there now.
"""

import json

from akshi_mesh.features.agents.labels.restored import mark_mcp_servers
from akshi_mesh.features.agents.service import LOST_APPROVAL
from akshi_mesh.storage.mcp_servers import configured_agents
from sync.storage.database import Database


def distrust_lost(database: Database, tables: frozenset[str]) -> str:
    """Take the precautions for `tables`, which may be incomplete. Return a note for the owner."""
    notes = []
    # Without `agent_paths`, any configured agent may have run.
    in_doubt = configured_agents(database) if "agent_paths" in tables else []
    if "agent_modules" in tables and _mark_code(database, in_doubt):
        notes.append("approvals of code are lost, and `agents list` shows who needs a new one")
    if "store_labels" in tables:
        notes += mark_mcp_servers(database, "repair")
    return "; ".join(notes)


def _mark_code(database: Database, in_doubt: list[str]) -> bool:
    """Mark the agents that may have run, but have no approval. Return whether there are any."""
    sql = (
        "INSERT OR IGNORE INTO agent_modules SELECT agent, ?, 0"
        " FROM (SELECT agent FROM agent_paths UNION SELECT agent FROM agent_codes"
        " UNION SELECT value FROM json_each(?)) RETURNING 1"
    )
    return bool(database.rows(sql, (LOST_APPROVAL, json.dumps(in_doubt))))
