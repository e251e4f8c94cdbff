"""Record that the journals come from a backup."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import HomeHooks
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_restore.append(_note_restore)


def _note_restore(database: Database) -> None:
    from akshi_mesh.process.machine_clock import wall_ms
    from sync.journal.tables.arrival_marks import note_restore

    note_restore(database, wall_ms())
