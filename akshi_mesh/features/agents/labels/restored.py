"""Label the data of MCP servers after a restore, or a repair that lost labels.

A server keeps its own data, which may be newer than the backup that recorded its label.
"""

from akshi_mesh.features.agents.labels.store import LabelStore
from akshi_mesh.storage.mcp_servers import configured_servers
from sandbox.rules.labels import Label
from sandbox.rules.names import NAME_PATTERN
from sync.storage.database import Database


def mark_mcp_servers(database: Database, event: str) -> list[str]:
    """Mark the servers' data as outside and private. Return notes for the owner."""
    notes = []
    store = LabelStore(database)
    for agent, name, is_exempt, is_web in configured_servers(database):
        if is_web and not is_exempt:  # whatever a web server was sent has already left the node
            continue
        store.mark(agent, f"mcp:{name}", Label.unknown(f"mcp:{name} from before the {event}"))
        if is_exempt and NAME_PATTERN.fullmatch(agent):
            notes.append(
                f"{agent} now treats the data of its MCP servers as untrusted and private; if it "
                f"is not: akshi-node agents labels {agent} --clear"
            )
    return list(dict.fromkeys(notes))
