"""List the configured agents and MCP servers, for the precautions of a restore or a repair."""

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import tomli

from akshi_mesh.process.home import Home
from sync.storage.database import Database


class ConfiguredServer(NamedTuple):
    agent: str
    name: str
    is_exempt: bool  # listed as trusted or public
    is_web: bool


def configured_servers(database: Database) -> list[ConfiguredServer]:
    """Return the MCP servers in the configuration of the home that has `database`.

    This does not use `load_config`, which fails if this machine lacks a path that the file names.
    """
    config_path = Home(Path(database.path).parent).config_path
    servers = []
    # The node does not start with a malformed file, and the restore reports that.
    with suppress(OSError, ValueError, TypeError, KeyError, AttributeError):
        for agent in tomli.loads(config_path.read_text()).get("agents", ()):
            rules = agent.get("labels") or {}
            exempt = () if rules is True else (*rules.get("trusted", ()), *rules.get("public", ()))
            for server in agent.get("mcp_servers", ()):
                name = str(server["name"])
                is_exempt = f"mcp:{name}" in exempt
                is_web = server.get("world") == "web"
                servers.append(ConfiguredServer(str(agent["name"]), name, is_exempt, is_web))
    return servers


def configured_agents(database: Database) -> list[str]:
    """Return the names of the agents in the same configuration as `configured_servers`."""
    config_path = Home(Path(database.path).parent).config_path
    with suppress(OSError, ValueError, TypeError, KeyError):
        return [str(agent["name"]) for agent in tomli.loads(config_path.read_text())["agents"]]
    return []
