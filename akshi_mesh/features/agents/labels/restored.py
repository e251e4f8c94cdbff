"""Label the data of MCP servers after a restore.

A server keeps its own data, which may be newer than the backup that recorded its label.
"""

from contextlib import suppress
from pathlib import Path

import tomli

from akshi_mesh.features.agents.labels.store import LabelStore
from akshi_mesh.process.home import Home
from sandbox.rules.labels import Label
from sandbox.rules.names import NAME_PATTERN
from sync.storage.database import Database


def mark_mcp_servers(database: Database) -> list[str]:
    """Mark the servers' data as outside and private. Return notes for the owner."""
    notes = []
    store = LabelStore(database)
    for agent, source, is_exempt in _servers(Home(Path(database.path).parent).config_path):
        store.mark(agent, source, Label.unknown(f"{source} from before the restore"))
        if is_exempt and NAME_PATTERN.fullmatch(agent):
            notes.append(
                f"{agent} now treats the data of its MCP servers as untrusted and private; if it "
                f"is not: akshi-node agents labels {agent} --clear"
            )
    return list(dict.fromkeys(notes))


def _servers(config_path: Path) -> list[tuple[str, str, bool]]:
    """Return each server's agent, its source name, and whether that is listed as trusted or public.

    This does not use `load_config`, which fails if this machine lacks a path that the file names.
    """
    servers = []
    # The node does not start with a malformed file, and the restore reports that.
    with suppress(OSError, ValueError, TypeError, KeyError, AttributeError):
        for agent in tomli.loads(config_path.read_text()).get("agents", ()):
            rules = agent.get("labels") or {}
            exempt = () if rules is True else (*rules.get("trusted", ()), *rules.get("public", ()))
            for server in agent.get("mcp_servers", ()):
                source = f"mcp:{server['name']}"
                # Whatever a web server was sent has already left the node.
                if source in exempt or server.get("world") != "web":
                    servers.append((str(agent["name"]), source, source in exempt))
    return servers
