"""Pool identifiers, and the tables for assigning pool tasks. Methods need a transaction.

    tasks_orders   pool tasks that no member has acknowledged, with their unsigned bodies
    tasks_homes    the member that each conversation is pinned to

A *pool* is the set of nodes with a given tag. Until a task is assigned, the pool's *key* takes the
place of a peer's key in its row and in the counters. The sender's conversations use the pool's key
permanently.
"""
# ruff: noqa: S608 - only this file's constants are interpolated into SQL

from collections import Counter
from typing import Final, NamedTuple

from identity.keys import Did
from sync.sql import SqlConnection

SCHEMA: Final = (
    """
    CREATE TABLE IF NOT EXISTS tasks_orders (
        number INTEGER PRIMARY KEY,
        id BLOB NOT NULL UNIQUE,
        pool BLOB NOT NULL,
        agent TEXT NOT NULL,
        conversation BLOB NOT NULL,
        until_ms INTEGER NOT NULL,
        home BLOB,
        is_behind INTEGER NOT NULL,
        member BLOB,
        body BLOB NOT NULL
    ) STRICT
    """,
    """
    CREATE INDEX IF NOT EXISTS tasks_orders_due ON tasks_orders (pool, agent, home)
        WHERE member IS NULL AND NOT is_behind
    """,
    """
    CREATE INDEX IF NOT EXISTS tasks_orders_bound ON tasks_orders (member, agent)
        WHERE member IS NOT NULL
    """,
    "CREATE INDEX IF NOT EXISTS tasks_orders_conversation ON tasks_orders (conversation)",
    """
    CREATE TABLE IF NOT EXISTS tasks_homes (
        conversation BLOB PRIMARY KEY,
        member BLOB NOT NULL
    ) STRICT, WITHOUT ROWID
    """,
    """
    CREATE TRIGGER IF NOT EXISTS tasks_homes_purged AFTER DELETE ON conversations
    BEGIN DELETE FROM tasks_homes WHERE conversation = old.key; END
    """,
)
_NO_NODE: Final = bytes(32)
_DUE: Final = "member IS NULL AND NOT is_behind"
_IN_QUEUE: Final = (
    f"FROM tasks_orders WHERE {_DUE} AND pool = ? AND agent = ? AND home IS ? ORDER BY number"
)


def pool_key(tag: str) -> bytes:
    """Return the identifier of the pool that consists of the nodes tagged `tag`.

    It is used in place of a node's public key, and is longer so that the two cannot collide.
    """
    return _NO_NODE + tag.encode()


def tag_of(key: bytes) -> str:
    """Return the tag of the node pool that `key` identifies, or "" if it identifies a single node.

    >>> tag_of(pool_key("gpu")), tag_of(bytes(32))
    ('gpu', '')
    """
    return key[len(_NO_NODE) :].decode()


def key_of(node: str) -> bytes:
    """Convert a DID to its public key, or a pool name such as `@gpu` to the pool's identifier."""
    return pool_key(node[1:]) if node.startswith("@") else Did.parse(node).public_key


def node_of(key: bytes) -> str:
    """Convert a key to a node's DID, or to a pool name such as `@gpu`."""
    return f"@{tag}" if (tag := tag_of(key)) else str(Did(key))


class OrderQueue(NamedTuple):
    """Identifies a queue of tasks that wait for assignment to a node in `pool` that runs `agent`.

    If `home` is set, the queue holds the tasks that must go to that node.
    """

    pool: bytes
    agent: str
    home: bytes | None = None

    @property
    def tag(self) -> str:
        return tag_of(self.pool)


class Order(NamedTuple):
    """A task sent to a pool of nodes, none of which has acknowledged it yet.

    Attributes:
        conversation: The sender's key for the task's conversation.
        until_ms: The expiry time for its envelope.
        home: The member that the conversation is pinned to, if any.
        is_behind: Whether the task must wait until an earlier task in its conversation has been
            assigned to a member.
        member: The node that it is tentatively assigned to.
    """

    id: bytes
    pool: bytes
    agent: str
    conversation: bytes
    until_ms: int
    home: bytes | None = None
    is_behind: bool = False
    member: bytes | None = None


_COLUMNS: Final = ", ".join(Order._fields)


class OrderTable:
    """Storage for tasks that were sent to a pool of nodes and are not yet acknowledged.

    It also records which node each conversation is pinned to. The number of tasks that are
    bound to each member is cached, so only one instance may write.
    """

    def __init__(self, database: SqlConnection) -> None:
        self._db = database
        self._bound: Counter[tuple[bytes, str]] | None = None  # by member and agent, once read
        database.after_rollback.append(self._forget_counts)

    def _forget_counts(self) -> None:
        self._bound = None

    def _count(self, order: Order, change: int) -> None:
        if self._bound is not None and order.member is not None:
            key = (order.member, order.agent)
            self._bound[key] += change
            if not self._bound[key]:
                del self._bound[key]

    def add(self, order: Order, body: bytes) -> None:
        sql = f"INSERT INTO tasks_orders ({_COLUMNS}, body) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"
        self._db.execute(sql, (*order, body))

    def get(self, task_id: bytes) -> Order | None:
        row = self._db.row(f"SELECT {_COLUMNS} FROM tasks_orders WHERE id = ?", (task_id,))
        return None if row is None else Order(*row)

    def queues(self, count_max: int = 1) -> dict[OrderQueue, int]:
        """Return each queue's number of tasks that are ready to be assigned, up to `count_max`.

        This skips from one queue to the next in the index, so a long backlog costs nothing.
        """
        found = {}
        queue = OrderQueue(b"", "")
        while row := self._db.row(
            "SELECT pool, agent, home, (SELECT count(*) FROM (SELECT 1 FROM tasks_orders"
            f" WHERE {_DUE} AND (pool, agent, home) IS (head.pool, head.agent, head.home) LIMIT ?))"
            f" FROM tasks_orders AS head WHERE {_DUE} AND (pool, agent, home) >= (?, ?, ?)"
            " ORDER BY pool, agent, home LIMIT 1",
            (count_max, queue.pool, queue.agent, (queue.home or b"") + b"\0"),
        ):
            queue = OrderQueue(*row[:3])
            found[queue] = row[3]
        return found

    def first(self, queue: OrderQueue) -> Order | None:
        """Return the queue's oldest task that is ready to be assigned to a node."""
        row = self._db.row(f"SELECT {_COLUMNS} {_IN_QUEUE} LIMIT 1", queue)
        return None if row is None else Order(*row)

    def first_ids(self, queue: OrderQueue, count_max: int) -> list[bytes]:
        rows = self._db.rows(f"SELECT id {_IN_QUEUE} LIMIT ?", (*queue, count_max))
        return [task_id for (task_id,) in rows]

    def assign_first(self, queue: OrderQueue, member: bytes) -> tuple[Order, bytes] | None:
        """Bind the queue's oldest task to `member`, and return it with its body."""
        row = self._db.row(f"SELECT body, {_COLUMNS} {_IN_QUEUE} LIMIT 1", queue)
        if row is None:
            return None
        order = Order(*row[1:])._replace(member=member)
        self._db.execute("UPDATE tasks_orders SET member = ? WHERE id = ?", (member, order.id))
        self._count(order, 1)
        return order, row[0]

    def unassign(self, task_id: bytes) -> bool:
        """Put a bound task back into its queue. Return False if it is no longer an order."""
        order = self.get(task_id)
        if order is not None:
            self._db.execute("UPDATE tasks_orders SET member = NULL WHERE id = ?", (task_id,))
            self._count(order, -1)
        return order is not None

    def bound_to(self, member: bytes, agent: str) -> int:
        """Count the agent's tasks that were sent to `member` but are not yet acknowledged."""
        if self._bound is None:
            sql = "SELECT member, agent FROM tasks_orders WHERE member IS NOT NULL"
            self._bound = Counter((row[0], row[1]) for row in self._db.rows(sql))
        return self._bound[member, agent]

    def has_conversation(self, conversation: bytes) -> bool:
        sql = "SELECT 1 FROM tasks_orders WHERE conversation = ? LIMIT 1"
        return self._db.value(sql, (conversation,)) is not None

    def drop(self, task_id: bytes) -> Order | None:
        """Delete an order, and return it if there was one."""
        sql = f"DELETE FROM tasks_orders WHERE id = ? RETURNING {_COLUMNS}"
        for row in self._db.rows(sql, (task_id,)):
            order = Order(*row)
            self._count(order, -1)
            return order
        return None

    def drop_all(self) -> list[bytes]:
        self._forget_counts()
        return [row[0] for row in self._db.rows("DELETE FROM tasks_orders RETURNING id")]

    def release_next_in_conversation(self, conversation: bytes) -> None:
        """Allow a conversation's oldest queued task to be assigned to a node in its pool."""
        self._db.execute(
            "UPDATE tasks_orders SET is_behind = 0"
            " WHERE number = (SELECT min(number) FROM tasks_orders WHERE conversation = ?)",
            (conversation,),
        )

    def home_of(self, conversation: bytes) -> bytes | None:
        sql = "SELECT member FROM tasks_homes WHERE conversation = ?"
        member: bytes | None = self._db.value(sql, (conversation,))
        return member

    def set_home(self, conversation: bytes, member: bytes) -> None:
        """Route all tasks of a conversation to the node `member`, and unblock the waiting ones."""
        self._db.execute(
            "INSERT OR IGNORE INTO tasks_homes SELECT key, ? FROM conversations WHERE key = ?",
            (member, conversation),
        )
        self._db.execute(
            "UPDATE tasks_orders SET home = ?, is_behind = 0 WHERE conversation = ? AND is_behind",
            (member, conversation),
        )
