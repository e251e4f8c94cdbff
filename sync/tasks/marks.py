"""Tell a task that was never submitted from one that this node has forgotten.

A caller reads a *mark* before it submits a task. If the node later lacks that task, and has lost
nothing since the mark, then the task was never stored, and can be submitted without running twice.

A mark is a random era, which a restore replaces, and the last row number of `tasks_sent`. Clocks
play no part, because a backup may be restored on a machine with a different time.
"""

from typing import Final

from sync.sql import SqlConnection

SCHEMA: Final = (
    """
    CREATE TABLE IF NOT EXISTS tasks_mark (
        only INTEGER PRIMARY KEY CHECK (only = 0),
        era BLOB NOT NULL,
        purged_through INTEGER NOT NULL
    ) STRICT
    """,
    "INSERT INTO tasks_mark VALUES (0, randomblob(8), 0) ON CONFLICT DO NOTHING",
    """
    CREATE TRIGGER IF NOT EXISTS tasks_mark_purged AFTER DELETE ON tasks_sent
    BEGIN UPDATE tasks_mark SET purged_through = max(purged_through, old.number); END
    """,
)
# New rows are numbered from this, because SQLite would reuse the numbers of deleted rows.
LAST_NUMBER: Final = (
    "SELECT max(purged_through, coalesce((SELECT max(number) FROM tasks_sent), 0)) FROM tasks_mark"
)


def current_mark(database: SqlConnection) -> str:
    era = database.value("SELECT era FROM tasks_mark")
    return f"{era.hex()}{database.value(LAST_NUMBER):016x}"


def has_all_since(database: SqlConnection, mark: str) -> bool:
    """Return whether every task that was submitted after `mark` is still stored."""
    ((era, purged_through),) = database.rows("SELECT era, purged_through FROM tasks_mark")
    # Marks have a fixed width, so they compare as text. Those of other eras fall outside the range.
    return f"{era.hex()}{purged_through:016x}" <= mark <= current_mark(database)


def invalidate_marks(database: SqlConnection) -> None:
    database.execute("UPDATE tasks_mark SET era = randomblob(8)")
