"""The table of the tasks of pools that may go to another member, and so may run twice.

A row lasts until its task ends. `Placing.move` moves a task. Spec: docs/spec/pools.md.
"""

from typing import Final, NamedTuple

from identity.keys import PUBLIC_KEY_BYTES
from sync.sql import SqlConnection

SCHEMA: Final = (
    """
    CREATE TABLE IF NOT EXISTS tasks_movable (
        id BLOB PRIMARY KEY,
        until_ms INTEGER NOT NULL,
        former BLOB NOT NULL,  -- the keys of the members that it has left
        body BLOB NOT NULL
    ) STRICT
    """,
)
MOVES_MAX: Final = 3  # a task that brings its members down takes no more than four with it


class MovableTask(NamedTuple):
    """A task that `member` has, or is about to get; it has left the `former` ones."""

    id: bytes
    pool: bytes
    agent: str
    member: bytes
    former: frozenset[bytes]


class MovableTable:
    """Reads and writes the table. Write in a transaction."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database

    def add(self, task_id: bytes, body: bytes, *, until_ms: int) -> None:
        sql = "INSERT INTO tasks_movable VALUES (?, ?, x'', ?)"
        self._db.execute(sql, (task_id, until_ms, body))

    def drop(self, task_id: bytes) -> None:
        self._db.execute("DELETE FROM tasks_movable WHERE id = ?", (task_id,))

    def bound(self, only: bytes | None = None) -> list[MovableTask]:
        """Return the tasks that could move now, or `only` that one.

        A task that was cancelled stays, and so does one that has asked its sender a question.
        """
        sql = (
            "SELECT id, pool, agent, peer, former FROM tasks_movable CROSS JOIN tasks_sent"
            " USING (id) WHERE peer != pool AND ended_ms IS NULL AND NOT cancel"
            " AND length(former) < ? AND NOT EXISTS"
            " (SELECT 1 FROM task_questions WHERE task_id = tasks_movable.id AND side = 0)"
        )
        most = MOVES_MAX * PUBLIC_KEY_BYTES
        if only is None:
            rows = self._db.rows(f"{sql} ORDER BY tasks_movable.rowid", (most,))
        else:
            rows = self._db.rows(f"{sql} AND id = ?", (most, only))
        return [MovableTask(row[0], row[1], row[2], row[3], _keys(row[4])) for row in rows]

    def leave(self, task: MovableTask) -> tuple[bytes, int]:
        """Note that a task leaves its member; return its body and its expiry."""
        former = b"".join(sorted(task.former | {task.member}))
        sql = "UPDATE tasks_movable SET former = ? WHERE id = ? RETURNING body, until_ms"
        ((body, until_ms),) = self._db.rows(sql, (former, task.id))
        return body, until_ms


def _keys(joined: bytes) -> frozenset[bytes]:
    starts = range(0, len(joined), PUBLIC_KEY_BYTES)
    return frozenset(joined[at : at + PUBLIC_KEY_BYTES] for at in starts)
