"""A FIFO queue of calls whose approval requests cannot be shown yet.

    add ──▶ waiting ── a slot frees up: `call` ──▶ called ── the call resubmits: `remove`

A row only identifies the call, whose task may be parked. A called row reserves its slot for a
while. If the task does not resubmit in time, for example because its agent is stopped, the next row
moves up.
"""

from typing import Final

from sync.storage.database import Database

SCHEMA: Final = (
    """
CREATE TABLE IF NOT EXISTS approvals_queue (
    place INTEGER PRIMARY KEY,
    nonce BLOB NOT NULL UNIQUE,
    task_id BLOB NOT NULL,
    asker TEXT NOT NULL,
    capability TEXT NOT NULL,
    called_ms INTEGER
) STRICT
""",
    "CREATE INDEX IF NOT EXISTS approvals_queue_of_task ON approvals_queue (task_id)",
    "CREATE INDEX IF NOT EXISTS approvals_queue_order ON approvals_queue (asker, called_ms, place)",
)
CALLED_MS: Final = 30_000  # how long a called row reserves its slot


class QuestionQueue:
    """Stores host calls that wait because their agent has too many open approval requests.

    The caller opens the transaction for each write.
    """

    def __init__(self, database: Database) -> None:
        self._database = database

    def add(self, nonce: bytes, task_id: bytes, *, asker: str, capability: str) -> None:
        """Enqueue a call. A call that is already queued keeps its position."""
        self._database.execute(
            "INSERT INTO approvals_queue (nonce, task_id, asker, capability) VALUES (?, ?, ?, ?)"
            " ON CONFLICT (nonce) DO UPDATE SET called_ms = NULL",
            (nonce, task_id, asker, capability),
        )

    def call(self, nonce: bytes, *, now_ms: int) -> None:
        sql = "UPDATE approvals_queue SET called_ms = ? WHERE nonce = ?"
        self._database.execute(sql, (now_ms, nonce))

    def remove(self, nonce: bytes) -> None:
        self._database.execute("DELETE FROM approvals_queue WHERE nonce = ?", (nonce,))

    def remove_task(self, task_id: bytes) -> None:
        self._database.execute("DELETE FROM approvals_queue WHERE task_id = ?", (task_id,))

    def is_called(self, nonce: bytes) -> bool | None:
        """Return whether the queued call `nonce` may now request approval; None if not queued."""
        sql = "SELECT called_ms IS NOT NULL FROM approvals_queue WHERE nonce = ?"
        found = self._database.value(sql, (nonce,))
        return None if found is None else bool(found)

    def asker_of(self, nonce: bytes) -> str | None:
        """Return the quota for which the call `nonce` waits, or None if it is not queued."""
        sql = "SELECT asker FROM approvals_queue WHERE nonce = ?"
        asker: str | None = self._database.value(sql, (nonce,))
        return asker

    def has(self, asker: str) -> bool:
        """Return whether the requester `asker` has a call waiting to request approval."""
        sql = "SELECT 1 FROM approvals_queue WHERE asker = ? AND called_ms IS NULL LIMIT 1"
        return self._database.value(sql, (asker,)) is not None

    def has_task(self, task_id: bytes) -> bool:
        sql = "SELECT 1 FROM approvals_queue WHERE task_id = ? LIMIT 1"
        return self._database.value(sql, (task_id,)) is not None

    def first_tasks(self, limit: int) -> list[bytes]:
        sql = "SELECT task_id FROM approvals_queue ORDER BY place LIMIT ?"
        return [task_id for (task_id,) in self._database.rows(sql, (limit,))]

    def askers(self) -> list[str]:
        """Return the names of the requesters that have calls waiting to request approval."""
        found: list[str] = []
        asker = ""
        sql = "SELECT min(asker) FROM approvals_queue WHERE asker > ?"
        while (asker := self._database.value(sql, (asker,))) is not None:
            if self.has(asker):
                found.append(asker)
        return found

    def next_of(self, asker: str, room: int, *, now_ms: int) -> list[tuple[bytes, str]]:
        """Return (nonce, capability) for the next queued calls that may request approval.

        `room` is how many more approval requests the requester `asker` may open. It is reduced by
        the number of calls that were recently woken but have not left the queue yet.
        """
        called = self._database.value(
            "SELECT count(*) FROM approvals_queue WHERE asker = ? AND called_ms > ?",
            (asker, now_ms - CALLED_MS),
        )
        return self._database.rows(
            "SELECT nonce, capability FROM approvals_queue WHERE asker = ? AND called_ms IS NULL"
            " ORDER BY place LIMIT ?",
            (asker, max(0, room - called)),
        )
