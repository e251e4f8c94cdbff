"""Stored proof that a sent task has not reached any agent.

A task gets a row if it must wait for a link or a pool member. The row's deletion is on disk before
the task leaves, and a refusal of the task's first delivery brings the row back. Without a row, a
task may have run, so the ordinary task on a live link needs no write.
"""

from typing import Final

from sync.sql import SqlConnection

SCHEMA: Final = (
    "CREATE TABLE IF NOT EXISTS tasks_unsent (id BLOB PRIMARY KEY) STRICT, WITHOUT ROWID",
    """
    CREATE TRIGGER IF NOT EXISTS tasks_unsent_purged AFTER DELETE ON tasks_sent
    BEGIN DELETE FROM tasks_unsent WHERE id = old.id; END
    """,
)


class UnsentTasks:
    """The IDs of the tasks that no agent has received. Writes need a transaction."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database

    def __contains__(self, task_id: bytes) -> bool:
        return bool(self._db.value("SELECT 1 FROM tasks_unsent WHERE id = ?", (task_id,)))

    def add(self, task_id: bytes) -> None:
        self._db.execute("INSERT OR IGNORE INTO tasks_unsent VALUES (?)", (task_id,))

    def discard(self, task_id: bytes) -> bool:
        """Delete the proof for a task that is about to leave. Return whether there was one."""
        self._db.execute("DELETE FROM tasks_unsent WHERE id = ?", (task_id,))
        if was_unsent := bool(self._db.changes()):
            self._db.require_flush()
        return was_unsent

    def discard_open(self) -> None:
        """Delete the proofs for open tasks, which may have left since this copy was made."""
        self._db.execute(
            "DELETE FROM tasks_unsent"
            " WHERE id NOT IN (SELECT id FROM tasks_sent WHERE ended_ms IS NOT NULL)"
        )
