"""Remember the tasks whose messages have left a conversation, until their content is erased.

A *turn* is one task of a conversation, with its messages.

Erasing a conversation also erases each task's result and signed receipt. That needs the task IDs,
which would be lost when old messages are trimmed from one of the owner's conversations. This table
keeps those IDs, and marks them as *due* for erasure when the conversation is deleted or expires.
Rows are written in the transaction that deletes the messages, so a crash loses none.
"""

# ruff: noqa: S608 - only this file's constants are interpolated into SQL

from typing import Final, NamedTuple

from sync.hook import Hook
from sync.sql import SqlConnection

SCHEMA: Final = (
    """
    CREATE TABLE IF NOT EXISTS dropped_turns (
        key BLOB NOT NULL,  -- of the conversation
        task_id BLOB NOT NULL,
        peer BLOB NOT NULL,  -- the node at the other end
        agent TEXT NOT NULL,  -- see `DroppedTurn`
        is_due INTEGER NOT NULL,
        PRIMARY KEY (key, task_id)
    ) STRICT, WITHOUT ROWID
    """,
    "CREATE INDEX IF NOT EXISTS dropped_turns_due ON dropped_turns (key, task_id) WHERE is_due",
)
# A conversation's `account` is the storage quota that it counts against. Only an agent's history,
# which is the receiver's copy of a conversation, counts against a peer. This prefix is stored.
PEER_ACCOUNT_PREFIX: Final = "from "
IS_HISTORY_SQL: Final = f"account GLOB '{PEER_ACCOUNT_PREFIX}*'"
_BATCH_ROWS: Final = 256  # bounds the time that one batch of erasures blocks the event loop
_LAST_NUMBER: Final = (1 << 63) - 1  # the largest integer in SQLite


class DroppedTurn(NamedTuple):
    """A task whose messages are no longer in the conversation `key`.

    `agent` is the local agent whose history the conversation is, or empty for a sender's copy.
    """

    key: bytes
    task_id: bytes
    peer: bytes
    agent: str


class DroppedTurns:
    """The table of dropped turns. Every method runs in the caller's transaction."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database
        self.on_due: Hook[[], None] = Hook(lambda: None)  # called before turns are committed as due

    def add(self, key: bytes, *, through: int = _LAST_NUMBER) -> None:
        """List the tasks of a conversation's messages, up to the message number `through`."""
        self._db.execute(
            "INSERT OR IGNORE INTO dropped_turns"
            f" SELECT key, task_id, peer, iif({IS_HISTORY_SQL}, agent, ''), 0"
            " FROM conversation_messages JOIN conversations USING (key)"
            " WHERE key = ? AND number <= ?",
            (key, through),
        )

    def add_task(self, task_id: bytes, peer: bytes, agent: str) -> None:
        """Mark one task for erasure. See `DroppedTurn` for the arguments."""
        sql = "REPLACE INTO dropped_turns VALUES (x'', ?, ?, ?, 1)"
        self._db.execute(sql, (task_id, peer, agent))
        self.on_due()

    def add_tasks_of(self, agent: str) -> None:
        """Mark a local agent's tasks for erasure, including those that left no message."""
        # The key is empty, because these tasks need not belong to any conversation.
        self._db.execute(
            "REPLACE INTO dropped_turns SELECT x'', id, peer, agent, 1 FROM tasks_received"
            " WHERE agent = ?",
            (agent,),
        )
        self.on_due()

    def make_due(self, key: bytes) -> None:
        """Mark the listed tasks of a conversation for erasure."""
        self._db.execute("UPDATE dropped_turns SET is_due = 1 WHERE key = ?", (key,))
        if self._db.changes():
            self.on_due()

    def due(self, *, after: DroppedTurn | None = None) -> list[DroppedTurn]:
        """Return the next batch of turns to erase. Pass the last turn of a batch as `after`."""
        cursor = (after.key, after.task_id) if after else (b"", b"")
        rows = self._db.rows(
            "SELECT key, task_id, peer, agent FROM dropped_turns"
            " WHERE is_due AND (key, task_id) > (?, ?) ORDER BY key, task_id LIMIT ?",
            (*cursor, _BATCH_ROWS),
        )
        return [DroppedTurn(*row) for row in rows]

    def remove(self, turn: DroppedTurn) -> None:
        sql = "DELETE FROM dropped_turns WHERE key = ? AND task_id = ?"
        self._db.execute(sql, (turn.key, turn.task_id))
