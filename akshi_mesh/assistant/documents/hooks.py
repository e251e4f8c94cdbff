"""Hooks that let `restore` move a notes folder, and add notes from another device's backup."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import CopiedNote, HomeHooks
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_folder_moved.append(_move_changes)
    hooks.add_note.fill(_add_note)


def _move_changes(database: Database, old: str, new: str) -> None:
    from akshi_mesh.assistant.documents.notes.changes import ChangeLog

    if database.has_table("note_changes"):
        ChangeLog(database).move_root(old, new)


def _add_note(note: CopiedNote, is_preview: bool) -> str:
    from akshi_mesh.assistant.documents.notes.adding import add_note

    return add_note(note, is_preview=is_preview)
