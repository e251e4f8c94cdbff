"""Keep the facts about journals true after a restore, a repair or a recovery."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import HomeHooks
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_restore.append(_note_restore)
    hooks.on_loss.append(_mark_if_lost)
    hooks.on_recovery["labels of API clients' entries"] = lambda _, new, __: _mark_clients(new)


def _note_restore(database: Database) -> None:
    from akshi_mesh.process.machine_clock import wall_ms
    from sync.journal.tables.arrival_marks import note_restore

    note_restore(database, wall_ms())


def _mark_if_lost(database: Database, tables: frozenset[str]) -> str:
    from sync.journal.repair_tables import CLIENT_JOURNALS_TABLE

    if CLIENT_JOURNALS_TABLE in tables:
        _mark_clients(database)
    return ""


def _mark_clients(database: Database) -> None:
    from sync.journal.tables.writes import rebuild_client_journals

    rebuild_client_journals(database)
