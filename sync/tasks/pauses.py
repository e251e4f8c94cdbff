"""What decides whether an error pauses a task, and the error of a task that it has paused.

    running ── an error, after a decision or a long wait ──▶ paused: held and parked
    paused ─── `task resume` ──▶ tries the current code ─┬─ it repeats the log ─▶ running
                                                         └─ it does not ────────▶ paused

The error stays until the current code has repeated the log, or the task ends. While the task is
paused, only the owner can read it. Spec: docs/spec/tasks.md#pauses.
"""

from typing import Final, NamedTuple

from sync.sql import SqlConnection
from sync.tasks.messages import Failed

SCHEMA: Final = (
    """
    CREATE TABLE IF NOT EXISTS task_pauses (
        task_id BLOB PRIMARY KEY,
        waited_ms INTEGER NOT NULL DEFAULT 0,
        waited_until_ms INTEGER NOT NULL DEFAULT 0,  -- the end of the last wait
        numbers_logs INTEGER NOT NULL DEFAULT 0,
        error TEXT NOT NULL DEFAULT '',  -- the latest, for the owner
        code TEXT NOT NULL DEFAULT '',  -- of the failure at expiry; empty without an error
        why TEXT NOT NULL DEFAULT ''  -- likewise, as the sender may read it
    ) STRICT
    """,
)
WAITED_MS: Final = 600_000  # after this much waiting, nobody is likely to be watching the task
BROKEN: Final = "its agent met an error"  # the reason for the pause, which API clients see too
ERASED: Final = "the error was erased, because it could quote erased data"


class PauseError(NamedTuple):
    text: str  # for the owner
    failure: Failed  # for the sender, if the task expires


class TaskPauses:
    """Storage for the tasks that an error may pause. Writes join the caller's transaction.

    Most tasks have no row. The IDs of the others are cached, so that those tasks cost no query.
    """

    def __init__(self, database: SqlConnection) -> None:
        self._db = database
        self._cached_ids: set[bytes] | None = None
        database.after_rollback.append(self._drop_cache)

    def _drop_cache(self) -> None:
        self._cached_ids = None

    @property
    def _ids(self) -> set[bytes]:
        if self._cached_ids is None:
            rows = self._db.rows("SELECT task_id FROM task_pauses")
            self._cached_ids = {task_id for (task_id,) in rows}
        return self._cached_ids

    def _value(self, task_id: bytes, column: str) -> int:
        sql = f"SELECT {column} FROM task_pauses WHERE task_id = ?"  # noqa: S608 - constants
        return (self._db.value(sql, (task_id,)) or 0) if task_id in self._ids else 0

    def _update(self, task_id: bytes, columns: str, *params: object) -> None:
        if task_id not in self._ids:
            self._db.execute("INSERT INTO task_pauses (task_id) VALUES (?)", (task_id,))
            self._ids.add(task_id)
        sql = f"UPDATE task_pauses SET {columns} WHERE task_id = ?1"  # noqa: S608 - constants
        self._db.execute(sql, (task_id, *params))

    def qualify(self, task_id: bytes) -> None:
        """Let an error pause the task from now on, however briefly it has waited."""
        self._update(task_id, "waited_ms = max(waited_ms, ?2)", WAITED_MS)

    def note_wait(self, task_id: bytes, *, began_ms: int, ended_ms: int) -> None:
        """Add a wait that has ended. Time in which the task had several waits counts once."""
        self._update(
            task_id,
            "waited_ms = waited_ms + max(0, ?3 - max(?2, waited_until_ms)), waited_until_ms = ?3",
            began_ms,
            ended_ms,
        )

    def is_qualified(self, task_id: bytes, *, open_wait_ms: int = 0) -> bool:
        return self._value(task_id, "waited_ms") + open_wait_ms >= WAITED_MS

    def numbers_logs(self, task_id: bytes) -> bool:
        """Return whether the task began before format 39, when logs and progress had numbers."""
        return bool(self._value(task_id, "numbers_logs"))

    def keep_error(self, task_id: bytes, error: PauseError) -> None:
        """Store an error. If the task has one already, that one remains its failure at expiry."""
        self._update(
            task_id,
            "error = ?2, code = iif(code = '', ?3, code), why = iif(code = '', ?4, why)",
            error.text,
            error.failure.code,
            error.failure.why,
        )

    def has_error(self, task_id: bytes) -> bool:
        return bool(self._value(task_id, "code <> ''"))

    def error(self, task_id: bytes) -> PauseError | None:
        sql = "SELECT error, code, why FROM task_pauses WHERE task_id = ? AND code <> ''"
        row = self._db.row(sql, (task_id,)) if task_id in self._ids else None
        return None if row is None else PauseError(row[0], Failed(row[1], row[2]))

    def drop_error(self, task_id: bytes) -> None:
        self._update(task_id, "error = '', code = '', why = ''")

    def erase_errors(self, agent: str) -> None:
        """Delete the texts of the errors of an agent's tasks, which stay paused."""
        if self._ids:
            self._db.execute(
                "UPDATE task_pauses SET error = ?2, why = ?2 WHERE code <> ''"
                " AND (SELECT agent FROM tasks_received WHERE id = task_id) = ?1",
                (agent, ERASED),
            )

    def forget(self, task_id: bytes) -> None:
        if task_id in self._ids:
            self._db.execute("DELETE FROM task_pauses WHERE task_id = ?", (task_id,))
            self._ids.remove(task_id)
