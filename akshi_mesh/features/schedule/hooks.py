"""Keep a restored node from repeating scheduled tasks."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import HomeHooks
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_restore.append(_pass_over_due_tasks)


def _pass_over_due_tasks(database: Database) -> list[str]:
    from akshi_mesh.features.schedule.restore import pass_over_due_tasks
    from akshi_mesh.process.machine_clock import wall_ms

    return pass_over_due_tasks(database, wall_ms())
