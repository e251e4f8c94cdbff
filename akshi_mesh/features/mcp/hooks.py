"""Keep a repair that lost pins from approving whatever a server offers now."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import HomeHooks
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_loss.append(_end_first_use)


def _end_first_use(database: Database, tables: frozenset[str]) -> str:
    from akshi_mesh.features.mcp.pins import end_first_use
    from akshi_mesh.storage.mcp_servers import configured_servers

    servers = configured_servers(database) if "mcp_pins" in tables else []
    for server in servers:
        end_first_use(database, server.agent, server.name)
    return "MCP tools whose approval is lost need `mcp approve` again" if servers else ""
