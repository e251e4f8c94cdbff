"""Hooks that supply agent information to `fsck` and `backup`."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import HomeHooks
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_backup.append(_copy_labels)
    hooks.on_restore.append(_mark_mcp_servers)
    hooks.on_loss.append(_distrust_lost)
    hooks.on_recovery["data-flow labels"] = lambda old, database, _: _copy_labels(old, database)


def check_records(database: Database) -> list[tuple[str, str]]:
    from akshi_mesh.features.agents.packages.records import AgentRecords
    from akshi_mesh.process.home import Home

    records = AgentRecords(database, Home(Path(database.path).parent))
    return [(str(error), error.hint or "") for error in records.unreadable()]


def _copy_labels(database: Database, copy: Database) -> None:
    from akshi_mesh.features.agents.labels.store import copy_store_labels

    copy_store_labels(database, copy)


def _mark_mcp_servers(database: Database) -> list[str]:
    from akshi_mesh.features.agents.labels.restored import mark_mcp_servers

    return mark_mcp_servers(database, "restore")


def _distrust_lost(database: Database, tables: frozenset[str]) -> str:
    from akshi_mesh.features.agents.lost_approvals import distrust_lost

    return distrust_lost(database, tables)
