"""Update the log of note changes when `restore` moves a notes folder."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import HomeHooks
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_folder_moved.append(_move_changes)


def _move_changes(database: Database, old: str, new: str) -> None:
    from akshi_mesh.assistant.documents.notes.changes import ChangeLog

    if database.has_table("note_changes"):
        ChangeLog(database).move_root(old, new)
