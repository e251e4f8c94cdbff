"""Remember the tasks whose messages have left a conversation, until their content is erased.

A task leaves more behind than its messages, such as its result and a signed receipt. Those are
found by the task's ID, which would be lost with the messages. So a long conversation of the owner
lists the turns that it has trimmed, and they become *due* when the conversation is deleted or
expires. The rows are written in the transaction that deletes the messages, so a crash loses none.
"""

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
_BATCH_ROWS: Final = 256
_LAST_NUMBER: Final = (1 << 63) - 1


class DroppedTurn(NamedTuple):
    """A task whose messages are no longer in the conversation `key`.

    `agent` is the local agent whose history the conversation is, or empty for a sender's copy.
    """

    key: bytes
    task_id: bytes
    peer: bytes
    agent: str


class DroppedTurns:
    """The table of dropped turns. Every method runs in the caller's transaction.

    Attributes:
        on_due: Called when turns have become due, before the commit.
    """

    def __init__(self, database: SqlConnection) -> None:
        self._db = database
        self.on_due: Hook[[], None] = Hook(lambda: None)

    def add(self, key: bytes, *, through: int = _LAST_NUMBER) -> None:
        """List the tasks of a conversation's messages, up to the message number `through`."""
        self._db.execute(
            "INSERT OR IGNORE INTO dropped_turns"
            " SELECT key, task_id, peer, iif(account GLOB 'from *', agent, ''), 0"
            " FROM conversation_messages JOIN conversations USING (key)"
            " WHERE key = ? AND number <= ?",
            (key, through),
        )

    def add_tasks_of(self, agent: str) -> None:
        """Mark a local agent's tasks for erasure, including those that left no message."""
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
        """Return the next batch of turns to erase."""
        rows = self._db.rows(
            "SELECT key, task_id, peer, agent FROM dropped_turns"
            " WHERE is_due AND (key, task_id) > (?, ?) ORDER BY key, task_id LIMIT ?",
            (*(after[:2] if after else (b"", b"")), _BATCH_ROWS),
        )
        return [DroppedTurn(*row) for row in rows]

    def remove(self, turn: DroppedTurn) -> None:
        self._db.execute("DELETE FROM dropped_turns WHERE key = ? AND task_id = ?", turn[:2])
