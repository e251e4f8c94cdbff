"""The table of at-least-once pool tasks, which may be reassigned and so may run twice.

A row lasts until its task finishes. See `Placing.move` and docs/spec/pools.md.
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
MOVES_MAX: Final = 3  # a task that crashes its node can affect at most four members


class MovableTask(NamedTuple):
    """A pool task that may be reassigned to another node, and so may run more than once.

    `member` is the node that has it now, and `former` holds the nodes that had it before.
    """

    id: bytes
    pool: bytes
    agent: str
    member: bytes
    former: frozenset[bytes]


class MovableTable:
    """Storage for tasks that may be reassigned to another node. Writes need a transaction."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database
        self._has_rows: bool | None = None  # None until it is read
        database.after_rollback.append(self._forget_size)

    def _forget_size(self) -> None:
        self._has_rows = None

    @property
    def has_rows(self) -> bool:
        """Whether any task may run twice. Most nodes have none, and need no statement for them."""
        if self._has_rows is None:
            self._has_rows = self._db.value("SELECT 1 FROM tasks_movable LIMIT 1") is not None
        return self._has_rows

    def add(self, task_id: bytes, body: bytes, *, until_ms: int) -> None:
        sql = "INSERT INTO tasks_movable VALUES (?, ?, x'', ?)"
        self._db.execute(sql, (task_id, until_ms, body))
        self._has_rows = True

    def drop(self, task_id: bytes) -> None:
        if self.has_rows:
            self._db.execute("DELETE FROM tasks_movable WHERE id = ?", (task_id,))
            self._forget_size()

    def bound(self, only: bytes | None = None) -> list[MovableTask]:
        """Return the tasks that are assigned to a node in a pool and may be reassigned now.

        `only` restricts the result to one task ID. Tasks that were cancelled or have asked a
        question cannot be reassigned.
        """
        if not self.has_rows:
            return []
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
        """Record that a pool task is being reassigned to another node.

        Return its body and expiry.
        """
        former = b"".join(sorted(task.former | {task.member}))
        sql = "UPDATE tasks_movable SET former = ? WHERE id = ? RETURNING body, until_ms"
        ((body, until_ms),) = self._db.rows(sql, (former, task.id))
        return body, until_ms


def _keys(joined: bytes) -> frozenset[bytes]:
    starts = range(0, len(joined), PUBLIC_KEY_BYTES)
    return frozenset(joined[at : at + PUBLIC_KEY_BYTES] for at in starts)
