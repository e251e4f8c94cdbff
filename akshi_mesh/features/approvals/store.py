"""The database table of this node's own approval requests.

A request is *open* while it is pending, or approved but not yet used. The column `standing` holds
its `ApprovalState`. Limits apply per *quota*, which is usually the name of the requesting agent.
The column `agent` holds the quota, and keeps the name that released databases have.
"""

from contextlib import suppress
from typing import Final

from akshi_mesh.api.errors import NotFound
from akshi_mesh.features.approvals import queue
from sandbox.errors import MalformedApproval
from sandbox.rules.approvals import DECISIONS_PER_AGENT_MAX, MEMORY_MS, Approval, ApprovalState
from sync.clock import DAY_MS
from sync.storage.database import Database

SCHEMA: Final = (
    """
CREATE TABLE IF NOT EXISTS approvals (
    id TEXT PRIMARY KEY,
    task_id BLOB NOT NULL,
    number INTEGER NOT NULL,
    agent TEXT NOT NULL,
    capability TEXT NOT NULL,
    standing TEXT NOT NULL,
    is_open INTEGER NOT NULL,
    expires_ms INTEGER NOT NULL,
    changed_ms INTEGER NOT NULL,
    record BLOB NOT NULL,
    stamp TEXT NOT NULL DEFAULT ''
) STRICT, WITHOUT ROWID
""",
    "CREATE INDEX IF NOT EXISTS approvals_of_call ON approvals (task_id, number, changed_ms)",
    "CREATE INDEX IF NOT EXISTS approvals_of_agent ON approvals (agent, is_open, changed_ms)",
    "CREATE INDEX IF NOT EXISTS approvals_open ON approvals (expires_ms) WHERE is_open",
    *queue.SCHEMA,
)
CLOSED_PER_AGENT_MAX: Final = 256  # closed requests to retain; the audit log has all of them
# A closed decision holds its answer until its task runs again, and a whole quota can close at once.
CLOSED_DECISIONS_MAX: Final = 2 * DECISIONS_PER_AGENT_MAX
CLOSED_MS_MAX: Final = 30 * DAY_MS
THROTTLE_MS: Final = 60_000  # the period over which an agent's withdrawn requests are counted
LIST_HINT: Final = "akshi-node approvals list"
_UNDER: Final = "agent >= ?1 AND agent < ?1 || '!'"  # a quota, and those that add words to its name


def no_approval(id: str) -> NotFound:
    """Return the error for an approval request ID that is unknown or has been pruned."""
    return NotFound(f"approval request {id!r} not found", hint=LIST_HINT)


class ApprovalStore:
    """The table of approval requests. The caller opens the transaction for each write.

    Each row holds an encoded `Approval`, with a few fields copied into columns for queries. A row
    that cannot be decoded never counts as approved.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        self._open: dict[bytes, Approval] = {}  # by encoding; every listing reads hundreds of them

    def save(self, approval: Approval, *, quota: str = "") -> None:
        """Insert or replace the row for `approval`. `quota` defaults to the name of its agent."""
        subject = approval.subject
        self._database.execute(
            "INSERT OR REPLACE INTO approvals (id, task_id, number, agent, capability, standing,"
            " is_open, expires_ms, changed_ms, record) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            (
                approval.id,
                approval.task_id,
                approval.number,
                quota or subject.agent,
                subject.capability.value,
                approval.state.value,
                int(approval.is_open),
                approval.expires_ms,
                approval.changed_ms,
                approval.encode(),
            ),
        )

    def stamp(self, id: str, stamp: str) -> None:
        """Store the stamp of an approved request (see `carrying.py`), until its next `save`."""
        self._database.execute("UPDATE approvals SET stamp = ? WHERE id = ?", (stamp, id))

    def stamp_of(self, id: str) -> str:
        return str(self._database.value("SELECT stamp FROM approvals WHERE id = ?", (id,)))

    def get(self, id: str) -> Approval | None:
        """Return the request `id`, or None.

        Raises:
            MalformedApproval: The row cannot be decoded.
        """
        found = self._database.value("SELECT record FROM approvals WHERE id = ?", (id,))
        return None if found is None else Approval.decode(found)

    def get_if_readable(self, id: str) -> Approval | None:
        """Return the approval request `id`, or None if it is missing or cannot be decoded."""
        found = self._read("SELECT record FROM approvals WHERE id = ?", (id,))
        return found[0] if found else None

    def ids_with_prefix(self, prefix: str) -> list[str]:
        """Return up to two ids that start with `prefix`, which is enough to detect ambiguity."""
        rows = self._database.rows(
            "SELECT id FROM approvals WHERE id >= ? AND id < ? ORDER BY id LIMIT 2",
            (prefix, prefix + "\x7f"),  # sorts after every character of an ID
        )
        return [id for (id,) in rows]

    def last_of_call(self, task_id: bytes, number: int) -> Approval | None:
        """Return the latest approval request for a host call, or None.

        Raises:
            MalformedApproval: The row cannot be decoded.
        """
        found = self._database.value(
            "SELECT record FROM approvals WHERE task_id = ? AND number = ?"
            # Withdrawn requests may be future-dated by a wrong clock, so sort them last.
            " ORDER BY standing = ?, changed_ms DESC, is_open DESC LIMIT 1",
            (task_id, number, ApprovalState.WITHDRAWN.value),
        )
        return None if found is None else Approval.decode(found)

    def forget_calls(self, task_id: bytes, after: int) -> None:
        """Let a task ask again for the calls after `after`, which had no effect and are repeated.

        Their used approvals stay used, but `last_of_call` no longer finds them.
        """
        self._database.execute(
            "UPDATE approvals SET number = -1 WHERE task_id = ? AND number > ? AND standing = ?",
            (task_id, after, ApprovalState.USED.value),
        )

    def open_of_task(self, task_id: bytes) -> list[Approval]:
        return self._read("SELECT record FROM approvals WHERE task_id = ? AND is_open", (task_id,))

    def open(self) -> list[Approval]:
        """Return the requests that are pending or approved but unused, in order of expiry."""
        sql = "SELECT record FROM approvals WHERE is_open ORDER BY expires_ms, id"
        known = self._open
        self._open = {}
        for (data,) in self._database.rows(sql):
            with suppress(MalformedApproval):  # `check` reports it
                self._open[data] = known.get(data) or Approval.decode(data)
        return list(self._open.values())

    def open_changed_after(self, at_ms: int) -> list[Approval]:
        return self._read("SELECT record FROM approvals WHERE is_open AND changed_ms > ?", (at_ms,))

    def pending_tasks(self) -> list[bytes]:
        """Return the task ID of each pending request."""
        rows = self._database.rows(
            "SELECT task_id FROM approvals WHERE is_open AND standing = ?",
            (ApprovalState.PENDING.value,),
        )
        return [task_id for (task_id,) in rows]

    def overdue(self, now_ms: int) -> list[Approval]:
        """Return the requests that have expired but are still marked open."""
        return self._read(
            "SELECT record FROM approvals WHERE is_open AND expires_ms <= ?", (now_ms,)
        )

    def closed(self, *, limit: int, skip: int = 0) -> list[Approval]:
        """Return the last `limit` closed requests, newest first."""
        return self._read(
            "SELECT record FROM approvals WHERE NOT is_open"
            " ORDER BY changed_ms DESC LIMIT ? OFFSET ?",
            (limit, skip),
        )

    def unused(self, agent: str) -> list[Approval]:
        """Return the agent's requests that were denied or withdrawn, or have expired."""
        sql = f"SELECT record FROM approvals WHERE {_UNDER} AND NOT is_open AND standing <> ?2"  # noqa: S608
        rows = self._read(sql, (agent, ApprovalState.USED.value))
        return [row for row in rows if not row.subject.is_deployment]

    def erase_content(self, approval: Approval) -> None:
        sql = "UPDATE approvals SET record = ? WHERE id = ?"
        self._database.execute(sql, (approval.without_content().encode(), approval.id))

    def close_expired_rows(self, now_ms: int) -> None:
        """Mark every expired row as closed, without updating the request that it holds.

        This is for rows that cannot be decoded, which `overdue` skips. The caller must first save
        the requests from `overdue` as expired, or they would be closed while still pending.
        """
        self._database.execute(
            "UPDATE approvals SET is_open = 0 WHERE is_open AND expires_ms <= ?", (now_ms,)
        )

    def next_expiry_ms(self) -> int | None:
        sql = "SELECT MIN(expires_ms) FROM approvals WHERE is_open"
        found: int | None = self._database.value(sql)
        return found

    def count_open(self, quota: str) -> int:
        sql = "SELECT COUNT(*) FROM approvals WHERE agent = ? AND is_open"
        return int(self._database.value(sql, (quota,)))

    def count_open_under(self, quota: str) -> int:
        """Count the open requests of `quota`, and of the quotas whose names extend it."""
        sql = f"SELECT COUNT(*) FROM approvals WHERE {_UNDER} AND is_open"  # noqa: S608
        return int(self._database.value(sql, (quota,)))

    def denied_ms(self, quota: str, capability: str, *, now_ms: int) -> list[int]:
        """Return the times at which the quota's recent requests for `capability` were denied.

        Denials from before the latest approved request are omitted.
        """
        rows = self._database.rows(
            "SELECT standing, changed_ms FROM approvals WHERE agent = ?"
            " AND changed_ms > ? AND capability = ? ORDER BY changed_ms DESC",
            (quota, now_ms - MEMORY_MS, capability),
        )
        denied: list[int] = []
        for state, changed_ms in rows:
            if state in {ApprovalState.APPROVED.value, ApprovalState.USED.value}:
                break
            if state == ApprovalState.DENIED.value:
                denied.append(changed_ms)
        return denied

    def count_withdrawn(self, quota: str, *, since_ms: int) -> int:
        count: int = self._database.value(
            "SELECT COUNT(*) FROM approvals WHERE agent = ? AND NOT is_open AND changed_ms > ?"
            " AND standing = ?",
            (quota, since_ms, ApprovalState.WITHDRAWN.value),
        )
        return count

    def latest_change_ms(self) -> int:
        """Return the latest modification time in the table, or 0."""
        found: int | None = self._database.value("SELECT MAX(changed_ms) FROM approvals")
        return found or 0

    def prune(self, quota: str, *, now_ms: int, are_decisions: bool = False) -> None:
        """Delete the quota's closed requests that exceed the age or count limit."""
        count_max = CLOSED_DECISIONS_MAX if are_decisions else CLOSED_PER_AGENT_MAX
        self._database.execute(
            "DELETE FROM approvals WHERE agent = ?1 AND NOT is_open AND (changed_ms < ?2 OR id IN"
            " (SELECT id FROM approvals WHERE agent = ?1 AND NOT is_open"
            " ORDER BY changed_ms DESC LIMIT -1 OFFSET ?3))",
            (quota, now_ms - CLOSED_MS_MAX, count_max),
        )

    def erase(self, task_id: bytes, *, now_ms: int) -> None:
        """Delete a task's closed approval requests.

        Those withdrawn in the last minute count toward a rate limit, so only their content goes.
        """
        self._database.execute(
            "DELETE FROM approvals WHERE task_id = ? AND NOT is_open"
            " AND NOT (standing = ? AND changed_ms > ?)",
            (task_id, ApprovalState.WITHDRAWN.value, now_ms - THROTTLE_MS),
        )
        sql = "SELECT record FROM approvals WHERE task_id = ? AND NOT is_open"
        for approval in self._read(sql, (task_id,)):
            self.erase_content(approval)

    def check(self) -> list[str]:
        """Return an error message for each corrupt row in the table of approval requests.

        A row is corrupt if its request cannot be decoded, or disagrees with its ID or state column.
        """
        problems: list[str] = []
        if not self._database.has_table("approvals"):
            return problems
        for id, state, data in self._database.execute(
            "SELECT id, standing, record FROM approvals ORDER BY id"
        ):
            try:
                approval = Approval.decode(data)
            except MalformedApproval as malformed:
                problems.append(f"approval {id} cannot be read: {malformed.why}")
                continue
            if (approval.id, approval.state.value) != (id, state):
                problems.append(f"approval {id} does not match the id or state in its row")
        return problems

    def _read(self, sql: str, params: tuple[object, ...]) -> list[Approval]:
        """Run a query for approval requests, skipping any row that cannot be decoded."""
        found: list[Approval] = []
        for (data,) in self._database.rows(sql, params):
            with suppress(MalformedApproval):  # `check` reports it
                found.append(Approval.decode(data))
        return found
