"""Parked tasks, which have started but are waiting in the database without using memory.

    running ── add ──▶ parked ── timeout, or `wake` with a key ──▶ due ── take ──▶ running

A key is any byte string that the waiter and waker agree on, such as a subtask's ID. Call `wake` in
the transaction that stores the awaited event, so that a crash cannot lose the wakeup. It also wakes
in-memory waiters. After a spurious wakeup, a task simply waits again.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Final

from sync.hook import Hook
from sync.sql import SqlConnection

SCHEMA: Final = (
    """
    CREATE TABLE IF NOT EXISTS tasks_parked (
        task_id BLOB PRIMARY KEY,
        agent TEXT NOT NULL,
        until_ms INTEGER NOT NULL,
        why TEXT NOT NULL
    ) STRICT, WITHOUT ROWID
    """,
    "CREATE INDEX IF NOT EXISTS tasks_parked_due ON tasks_parked (agent, until_ms)",
    """
    CREATE TABLE IF NOT EXISTS tasks_parked_keys (
        key BLOB NOT NULL,
        task_id BLOB NOT NULL,
        PRIMARY KEY (key, task_id)
    ) STRICT, WITHOUT ROWID
    """,
    "CREATE INDEX IF NOT EXISTS tasks_parked_keys_of_task ON tasks_parked_keys (task_id)",
    # Per agent, the last task that read its database or journal and has recorded call results.
    """
    CREATE TABLE IF NOT EXISTS tasks_turn (
        agent TEXT PRIMARY KEY,
        task_id BLOB NOT NULL
    ) STRICT, WITHOUT ROWID
    """,
)
NEVER_MS: Final = (1 << 63) - 1
_WOKEN_MS: Final = 0
# What a task that is parked for an approval waits for, as `approval_requests.py` words it.
FOR_APPROVAL: Final = "a person's approval"


class ParkedTasks:
    """Storage for parked tasks, which are suspended until an event or a timeout.

    Attributes:
        on_wake: Called with the key of each event that occurs. It must not write to the database.
        has_woken: Set when an event makes a task ready to resume. The task engine resets it.
    """

    def __init__(self, database: SqlConnection) -> None:
        self.on_wake: Hook[[bytes], None] = Hook(lambda _key: None)
        self.has_woken = False
        self._db = database
        self._counts: Counter[str] | None = None
        database.after_rollback.append(self._forget_counts)

    @property
    def counts(self) -> Counter[str]:
        """The number of parked (suspended) tasks per agent."""
        if self._counts is None:
            rows = self._db.rows("SELECT agent, count(*) FROM tasks_parked GROUP BY agent")
            self._counts = Counter(dict(rows))
        return self._counts

    def add(
        self, task_id: bytes, agent: str, *, keys: Iterable[bytes], until_ms: int, why: str
    ) -> None:
        self.counts[agent] += 1
        row = (task_id, agent, until_ms, why)
        self._db.execute("INSERT INTO tasks_parked VALUES (?, ?, ?, ?)", row)
        for key in set(keys):
            self._db.execute("INSERT INTO tasks_parked_keys VALUES (?, ?)", (key, task_id))

    def take(self, task_id: bytes, agent: str) -> bool:
        """Remove a task from the parked (suspended) tasks. Return False if it was not parked."""
        if not self.counts[agent]:
            return False
        self._db.execute("DELETE FROM tasks_parked WHERE task_id = ?", (task_id,))
        if not self._db.changes():
            return False
        self._db.execute("DELETE FROM tasks_parked_keys WHERE task_id = ?", (task_id,))
        self._counts = self.counts - Counter({agent: 1})
        return True

    def wake(self, key: bytes) -> None:
        """Wake the tasks that wait for the event `key`, whether suspended to disk or in memory."""
        if self.counts:
            self._db.execute(
                "UPDATE tasks_parked SET until_ms = ? WHERE task_id IN"
                " (SELECT task_id FROM tasks_parked_keys WHERE key = ?)",
                (_WOKEN_MS, key),
            )
            self.has_woken |= bool(self._db.changes())
        self.on_wake(key)

    def wake_task(self, task_id: bytes) -> None:
        """Wake one task, whatever it waits for. Do nothing if it is not parked."""
        sql = "UPDATE tasks_parked SET until_ms = ? WHERE task_id = ?"
        self._db.execute(sql, (_WOKEN_MS, task_id))
        self.has_woken |= bool(self._db.changes())

    def due(self, agent: str, now_ms: int, limit: int) -> list[bytes]:
        """Return the IDs of the agent's parked (suspended) tasks that are ready to resume.

        Tasks that were explicitly woken come before those whose wait timed out.
        """
        if not self.counts[agent]:
            return []
        rows = self._db.rows(
            "SELECT task_id FROM tasks_parked WHERE agent = ? AND until_ms <= ?"
            " ORDER BY until_ms LIMIT ?",
            (agent, now_ms, limit),
        )
        return [task_id for (task_id,) in rows]

    def next_ms(self, after_ms: int) -> int:
        """Return the earliest wakeup time after `after_ms`, or NEVER_MS."""
        sql = "SELECT min(until_ms) FROM tasks_parked WHERE agent = ? AND until_ms > ?"
        times = (self._db.value(sql, (agent, after_ms)) for agent in self.counts)
        return min((at for at in times if at is not None), default=NEVER_MS)

    def find(self, task_id: bytes) -> tuple[str, int] | None:
        """Return what a parked (suspended) task waits for and until when, or None if not parked."""
        if not self.counts:
            return None
        return self._db.row("SELECT why, until_ms FROM tasks_parked WHERE task_id = ?", (task_id,))

    def keys_of(self, task_id: bytes) -> list[bytes]:
        sql = "SELECT key FROM tasks_parked_keys WHERE task_id = ?"
        return [key for (key,) in self._db.rows(sql, (task_id,))]

    def note_turn(self, agent: str, task_id: bytes) -> None:
        """Record that the task `task_id` holds the lock on `agent`'s database and journal.

        After a restart, that task is replayed before the agent's other tasks.
        """
        self._db.execute("INSERT OR REPLACE INTO tasks_turn VALUES (?, ?)", (agent, task_id))

    def turn_of(self, agent: str) -> bytes | None:
        found: bytes | None = self._db.value(
            "SELECT task_id FROM tasks_turn WHERE agent = ?", (agent,)
        )
        return found

    def _forget_counts(self) -> None:
        self._counts = None
