"""Keep changes to notes undoable when a restore puts their folder at a new path."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.hooks import HomeHooks
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_folder_moved.append(_move_changes)


def _move_changes(database: Database, old: str, new: str) -> None:
    if database.has_table("note_changes"):
        database.execute(
            "UPDATE note_changes SET root = ?2 || substr(root, length(?1) + 1)"
            " WHERE substr(root || '/', 1, length(?1) + 1) = ?1 || '/'",
            (old, new),
        )
