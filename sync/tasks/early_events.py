"""The events that one task of an agent has stored for another, until that one takes them.

An event belongs to a *party*, which is the node or the API client that the notifying task ran for.
Both matching and the quota are by party, so one firm cannot affect another's events. A taken event
is deleted, and lives on only in its receiver's replay log. Spec: docs/spec/events.md.
"""

import hashlib
from typing import Final, NamedTuple

from sync.sql import SqlConnection

SCHEMA: Final = (
    """
    CREATE TABLE IF NOT EXISTS task_events (
        number INTEGER PRIMARY KEY,
        agent TEXT NOT NULL,
        party TEXT NOT NULL,
        key TEXT NOT NULL,
        sponsor BLOB,  -- the node that admitted the party, if they share a quota
        task_id BLOB NOT NULL,  -- of the notifying task
        first_task_id BLOB NOT NULL,  -- of the task that local agents delegated it from
        created_ms INTEGER NOT NULL,
        label TEXT,  -- NULL if the agent had no labels
        data TEXT NOT NULL
    ) STRICT
    """,
    "CREATE INDEX IF NOT EXISTS task_events_matching ON task_events (party, agent, key)",
    "CREATE INDEX IF NOT EXISTS task_events_of_task ON task_events (task_id)",
    "CREATE INDEX IF NOT EXISTS task_events_of_first_task ON task_events (first_task_id)",
    "CREATE INDEX IF NOT EXISTS task_events_by_age ON task_events (created_ms)",
    """
    CREATE INDEX IF NOT EXISTS task_events_sponsored
        ON task_events (sponsor, agent) WHERE sponsor IS NOT NULL
    """,
)
KEPT_MS: Final = 30 * 24 * 3_600_000  # the longest life of a task
PER_PARTY_MAX: Final = 1_000  # for each agent; at most 60 MB
PER_SPONSOR_MAX: Final = 10_000  # for each agent, or a sponsor could multiply its quota with keys
PURGED_AT_ONCE: Final = 32  # up to 2 MB, which takes a few milliseconds


class Topic(NamedTuple):
    """What a waiting task and an event must agree on."""

    agent: str
    party: str
    key: str

    @property
    def wake_key(self) -> bytes:
        """The key for `ParkedTasks`. Only the last field can contain a line feed."""
        return hashlib.sha256("\n".join(("event", *self)).encode()).digest()


class StoredEvent(NamedTuple):
    sponsor: bytes | None
    task_id: bytes
    first_task_id: bytes
    created_ms: int
    label: str | None
    data: str


class EarlyEvents:
    """Storage for the events that no task has taken yet. Writes join the caller's transaction."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database

    def count(self, agent: str, party: str) -> int:
        sql = "SELECT count(*) FROM task_events WHERE party = ? AND agent = ?"
        return int(self._db.value(sql, (party, agent)))

    def count_sponsored(self, agent: str, sponsor: bytes) -> int:
        sql = "SELECT count(*) FROM task_events WHERE sponsor = ? AND agent = ?"
        return int(self._db.value(sql, (sponsor, agent)))

    def add(self, topic: Topic, event: StoredEvent) -> None:
        sql = "INSERT INTO task_events VALUES (NULL, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
        self._db.execute(sql, (*topic, *event))

    def oldest(self, topic: Topic, now_ms: int) -> int | None:
        """Return the number of the oldest event that matches, and has not expired."""
        number: int | None = self._db.value(
            "SELECT number FROM task_events INDEXED BY task_events_matching"
            " WHERE agent = ? AND party = ? AND key = ? AND created_ms > ? ORDER BY number LIMIT 1",
            (*topic, now_ms - KEPT_MS),
        )
        return number

    def take(self, number: int) -> StoredEvent:
        row = self._db.row(
            "SELECT sponsor, task_id, first_task_id, created_ms, label, data FROM task_events"
            " WHERE number = ?",
            (number,),
        )
        assert row is not None, "`oldest` has just found it"
        self._db.execute("DELETE FROM task_events WHERE number = ?", (number,))
        return StoredEvent(*row)

    def owners(self) -> list[tuple[str, str]]:
        """Return each agent and party that have an event."""
        return self._db.rows("SELECT DISTINCT agent, party FROM task_events")

    def delete_of_task(self, task_id: bytes) -> None:
        sql = "DELETE FROM task_events WHERE task_id = ?1 OR first_task_id = ?1"
        self._db.execute(sql, (task_id,))

    def delete_of_party(self, party: str) -> None:
        self._db.execute("DELETE FROM task_events WHERE party = ?", (party,))

    def delete_of_agent(self, agent: str) -> None:
        if self._db.has_table("task_events"):  # the node's first start creates it
            self._db.execute("DELETE FROM task_events WHERE agent = ?", (agent,))

    def purge(self, now_ms: int) -> bool:
        """Delete a batch of expired events, and return whether more may remain."""
        self._db.execute(
            "DELETE FROM task_events WHERE number IN"
            " (SELECT number FROM task_events WHERE created_ms <= ? LIMIT ?)",
            (now_ms - KEPT_MS, PURGED_AT_ONCE),
        )
        return self._db.changes() == PURGED_AT_ONCE
