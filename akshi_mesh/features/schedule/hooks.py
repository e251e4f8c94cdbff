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
    from sync.journal.tables.handled import REPORTS

    if "consumers" in incomplete:
        note_lost_consumers(database)
    if "erasure_reports" in incomplete:  # their numbers may be used again, so repeat them all
        database.execute("DELETE FROM consumer_handled WHERE log = ?", (REPORTS,))
    # Without its task, a batch that the agent's database has committed cannot be recovered.
    is_in_doubt = incomplete & {"consumers", "consumer_handled", "tasks_received"}
    return "; ".join(hold_consumers(database)) if is_in_doubt else ""


def _copy_progress(old: Database, database: Database, logs: Set[bytes]) -> None:
    from sync.journal.entry import EntryPlace
    from sync.journal.tables.handled import EntryRange, HandledTable
    from sync.journal.tables.set_aside import SetAsideTable

    if not old.has_table("consumer_handled"):
        return
    # The next start recreates lost consumers. Any other that is missing was removed on purpose.
    exists = "SELECT 1 FROM consumers WHERE name = ? UNION SELECT 1 FROM consumers_lost"
    sql = "SELECT consumer, log, seq, why, data FROM consumer_copies"
    for name, log, seq, why, data in old.rows(sql) if old.has_table("consumer_copies") else ():
        waiting = HandledTable(database).unhandled_of(name, [EntryRange(log, seq, seq + 1)])
        if log in logs and database.value(exists, (name,)) and any(waiting):
            SetAsideTable(database).add(name, EntryPlace(log, seq), data, code="", why=why)
    for name, log, *span in old.rows("SELECT consumer, log, start, stop FROM consumer_handled"):
        if log in logs and database.value(exists, (name,)):
            HandledTable(database).add(name, [EntryRange(log, *span)])
