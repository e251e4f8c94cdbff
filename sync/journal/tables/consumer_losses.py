"""Mend the progress of consumers after damage to node.db.

`incomplete` has the names of the tables that a repair could not copy whole.
"""

from collections.abc import Callable, Set

from sync.journal.entry import EntryPlace
from sync.journal.tables.handled import REPORTS, EntryRange, HandledTable
from sync.journal.tables.set_aside import SetAsideTable
from sync.sql import SqlConnection


def are_consumers_lost(incomplete: Set[str]) -> bool:
    return "consumers" in incomplete


def is_progress_in_doubt(incomplete: Set[str]) -> bool:
    # Without its task, a batch that the agent's database has committed cannot be recovered.
    return bool(incomplete & {"consumers", "consumer_handled", "tasks_received"})


def repeat_reports_if_lost(database: SqlConnection, incomplete: Set[str]) -> None:
    """Deliver all erasure reports again if some are lost, as their numbers may be used again."""
    if "erasure_reports" in incomplete:
        database.execute("DELETE FROM consumer_handled WHERE log = ?", (REPORTS,))


def copy_progress(
    old: SqlConnection, database: SqlConnection, logs: Set[bytes], *, has_lost: Callable[[], bool]
) -> None:
    """Copy from `old` what consumers have handled or set aside in `logs`.

    `has_lost` returns whether `database` has lost consumers, which the next start recreates. If it
    has not, a consumer that is missing was removed on purpose, and is left out.
    """
    if not old.has_table("consumer_handled"):
        return

    def is_wanted(name: str) -> bool:
        return bool(database.value("SELECT 1 FROM consumers WHERE name = ?", (name,))) or has_lost()

    sql = "SELECT consumer, log, seq, why, data FROM consumer_copies"
    for name, log, seq, why, data in old.rows(sql) if old.has_table("consumer_copies") else ():
        waiting = HandledTable(database).unhandled_of(name, [EntryRange(log, seq, seq + 1)])
        if log in logs and is_wanted(name) and any(waiting):
            SetAsideTable(database).add(name, EntryPlace(log, seq), data, code="", why=why)
    for name, log, *span in old.rows("SELECT consumer, log, start, stop FROM consumer_handled"):
        if log in logs and is_wanted(name):
            HandledTable(database).add(name, [EntryRange(log, *span)])
