"""Remember the message IDs that callers chose, long after their tasks are deleted.

A repeated ID normally finds its task. Once retention has deleted that task, this table still keeps
the ID from running again. An ID such as an order number is easy to guess, so only a hash that is
keyed with the node's key is stored.

Both sides of a task use the table. The sender adds an ID when it deletes the task, and can then
refuse a repeat at once. The receiver adds it on arrival, for a sender that has lost its own table.

The receiver also keeps the ID of a subtask whose parent may outlive the subtask's row, because a
parent that is restored from a backup sends its subtasks again.
"""

import json
from collections.abc import Callable
from typing import Final

from identity.auto_ids import is_chosen
from sync.sql import SqlConnection
from sync.tasks.events import TaskLimits
from sync.tasks.rows import PurgedReceivedTask

SCHEMA: Final = (
    """
    CREATE TABLE IF NOT EXISTS tasks_used_ids (
        caller BLOB NOT NULL,  -- empty for the owner, a client's name, or a peer's key
        number INTEGER NOT NULL,  -- counts the caller's IDs
        mark BLOB NOT NULL,
        node BLOB,  -- a hash of the task's other node, or NULL for a pool
        used_ms INTEGER NOT NULL,
        PRIMARY KEY (caller, number)
    ) STRICT, WITHOUT ROWID
    """,
    "CREATE INDEX IF NOT EXISTS tasks_used_ids_mark ON tasks_used_ids (mark)",
    "CREATE INDEX IF NOT EXISTS tasks_used_ids_age ON tasks_used_ids (used_ms)",
)
_MARK_BYTES: Final = 16
_NODE_BYTES: Final = 8  # only tells apart the nodes that got the same ID
_PURGE_ROWS: Final = 500  # rows deleted in one transaction


class UsedIds:
    """The IDs of either the sent or the received tasks. Change them in a transaction.

    An ID is used for one agent on one node. With a `node` of None, which stands for a pool, it is
    used for the agents of that name on all nodes.
    """

    def __init__(
        self, database: SqlConnection, mac: Callable[[bytes], bytes], limits: TaskLimits, side: str
    ) -> None:
        self._db = database
        self._mac = mac
        self._limits = limits
        self._side = side

    def has(self, message_id: str, agent: str, node: bytes | None) -> bool:
        sql = "SELECT 1 FROM tasks_used_ids WHERE mark = ?1 AND coalesce(node = ?2, 1)"
        return bool(self._db.value(sql, self._hashes(message_id, agent, node)))

    def add(
        self, message_id: str, agent: str, node: bytes | None, *, caller: bytes, used_ms: int
    ) -> None:
        """Store an ID. If `caller` has too many, forget its oldest."""
        sql = "SELECT coalesce(max(number), 0) + 1 FROM tasks_used_ids WHERE caller = ?"
        number = self._db.value(sql, (caller,))
        self._db.execute(
            "INSERT INTO tasks_used_ids VALUES (?, ?, ?, ?, ?)",
            (caller, number, *self._hashes(message_id, agent, node), used_ms),
        )
        self._db.execute(
            "DELETE FROM tasks_used_ids WHERE caller = ? AND number <= ?",
            (caller, number - self._limits.used_ids_max),
        )

    def keep_if_subtask(self, task: PurgedReceivedTask, *, sponsor: bytes) -> None:
        """Store the ID of a deleted subtask for as long as its parent can live."""
        message_id = task.message_id
        if message_id is None or task.extends_to_ms <= task.expires_ms:
            return
        # The row has lost its chain. A subtask's ID looks chosen, but was not stored on arrival.
        if is_chosen(message_id) and not self.has(message_id, task.agent, task.peer):
            used_ms = task.extends_to_ms - self._limits.used_ids_kept_ms  # deleted at that time
            caller = sponsor + b" subtasks"  # so that they displace no chosen IDs
            self.add(message_id, task.agent, task.peer, caller=caller, used_ms=used_ms)

    def purge(self, now_ms: int) -> bool:
        """Delete one batch of both sides' expired IDs. Return whether there may be more."""
        self._db.execute(
            "DELETE FROM tasks_used_ids WHERE (caller, number) IN"
            " (SELECT caller, number FROM tasks_used_ids WHERE used_ms < ? LIMIT ?)",
            (now_ms - self._limits.used_ids_kept_ms, _PURGE_ROWS),
        )
        return self._db.changes() == _PURGE_ROWS

    def _hashes(
        self, message_id: str, agent: str, node: bytes | None
    ) -> tuple[bytes, bytes | None]:
        named = json.dumps(["akshi-mesh/used-id", self._side, agent, message_id]).encode()
        node_hash = None if node is None else self._mac(named + node)[:_NODE_BYTES]
        return self._mac(named)[:_MARK_BYTES], node_hash
