"""Warn that a restore may bring back facts that were forgotten after the backup."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import HomeHooks
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_restore.append(_mention_facts)


def _mention_facts(database: Database) -> list[str]:
    from akshi_mesh.presentation.human import plural

    sql = "SELECT count(*) FROM memory_facts"
    count = database.value(sql) if database.has_table("memory_facts") else 0
    note = (
        f"restored {plural(count, 'fact')}, including any that were forgotten after the backup; "
        "to check them: akshi-node memory list"
    )
    return [note] if count else []
