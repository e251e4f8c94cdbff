"""Keep a restored node from repeating scheduled tasks."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Set

    from akshi_mesh.context.home_hooks import HomeHooks
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_restore.append(_pass_over_due_tasks)
    hooks.on_loss.append(_hold_consumers)
    hooks.on_recovery["progress of consumers"] = _copy_progress


def _pass_over_due_tasks(database: Database) -> list[str]:
    from akshi_mesh.features.schedule.restore import pass_over_due_tasks
    from akshi_mesh.process.machine_clock import wall_ms

    return pass_over_due_tasks(database, wall_ms())


def _hold_consumers(database: Database, incomplete: frozenset[str]) -> str:
    from akshi_mesh.features.schedule.restore import hold_consumers, note_lost_consumers
    from akshi_mesh.process.machine_clock import wall_ms
    from sync.journal.tables import consumer_losses

    if consumer_losses.are_consumers_lost(incomplete):
        note_lost_consumers(database)
    consumer_losses.repeat_reports_if_lost(database, incomplete)
    is_in_doubt = consumer_losses.is_progress_in_doubt(incomplete)
    return "; ".join(hold_consumers(database, wall_ms())) if is_in_doubt else ""


def _copy_progress(old: Database, database: Database, logs: Set[bytes]) -> None:
    from sync.journal.tables.consumer_losses import copy_progress

    sql = "SELECT 1 FROM consumers_lost"
    copy_progress(old, database, logs, has_lost=lambda: bool(database.value(sql)))
