"""The replay log of running tasks' host calls, and crash loop protection.

A later attempt at a task replays the recorded results, so no side effect happens twice. A task that
crashes or hangs the node would do so after every restart, so it is eventually *held*: paused until
the operator resumes it.

    running ─┬─ the task finishes ────────────────────────▶ its log is deleted
             ├─ the task is parked ───────────────────────▶ runs again when woken
             ├─ an error pauses it (`pauses.py`) ─────────▶ held
             ├─ the node exits on a signal ───────────────▶ runs again
             ├─ the owner runs `akshi-node stop` ─────────▶ held
             └─ the node crashes: once ───────────────────▶ runs again
                                  twice without progress ─▶ held
    held ─── `task resume` ───▶ runs again

`stop` also holds tasks that are sleeping or waiting for another agent, because a runaway loop
spends most of its time waiting. Tasks that are waiting for a user are not held.

A task made progress if it recorded a host call since the last crash, in which case it is probably
not the cause.

A finished task's recording is kept for replay as long as the task, within TRACES_MAX and
TRACES_BYTES_MAX.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Final, Literal

from sync.errors import TooManyCalls
from sync.sql import SqlConnection

SCHEMA: Final = (
    """
    CREATE TABLE IF NOT EXISTS task_calls (
        task_id BLOB NOT NULL,
        number INTEGER NOT NULL,
        request_hash BLOB NOT NULL,
        answer BLOB NOT NULL,
        PRIMARY KEY (task_id, number)
    ) STRICT
    """,
    """
    CREATE TABLE IF NOT EXISTS tasks_running (
        task_id BLOB PRIMARY KEY,
        is_running INTEGER NOT NULL,
        deaths INTEGER NOT NULL,
        calls INTEGER NOT NULL,
        held TEXT NOT NULL
    ) STRICT, WITHOUT ROWID
    """,
    """
    CREATE TABLE IF NOT EXISTS task_traces (
        number INTEGER PRIMARY KEY,
        task_id BLOB NOT NULL UNIQUE,
        trace BLOB NOT NULL  -- empty if the task must not be recorded
    ) STRICT
    """,
    "CREATE TABLE IF NOT EXISTS tasks_restores (restored_ms INTEGER PRIMARY KEY) STRICT",
    """
    CREATE TABLE IF NOT EXISTS task_calls_in_doubt (
        task_id BLOB NOT NULL,
        number INTEGER NOT NULL,
        PRIMARY KEY (task_id, number)
    ) STRICT, WITHOUT ROWID
    """,
    """
    CREATE TABLE IF NOT EXISTS task_lasting_calls (
        task_id BLOB PRIMARY KEY,  -- without a row, all of the task's calls last
        number INTEGER NOT NULL  -- of the last lasting call, or -1
    ) STRICT, WITHOUT ROWID
    """,
)
# Host calls per task, after which `TooManyCalls` fails it. The sandbox enforces the same limit.
CALLS_MAX: Final = 100_000
ANSWER_BYTES_MAX: Final = (8 << 20) + 1  # the largest host call result, plus its tag byte
TASK_BYTES_MAX: Final = 64 << 20  # total results per task; then TooManyCalls
DELETED_AT_ONCE: Final = 4_096  # results deleted per event loop step; takes 3 ms
# SQLite overwrites deleted data, so a batch also ends at this size.
BYTES_DELETED_AT_ONCE: Final = 512 << 10
# Two marks in `task_calls_in_doubt` that depend on how the task ends. The sandbox sets them, and
# has the same numbers in `sandbox/ports.py`.
FINISHED_SQL: Final = -20  # a step has sent SQL, and has its outcome
AT_SERVER: Final = -21  # the server of a `url` agent has got the task
_HAS_ACTED = -9  # in `task_calls_in_doubt`: the task has begun an irreversible call
_MAY_HAVE_RUN = -8  # there too: a restore has lost what the task did after the backup
_MAY_CHANGE = -7  # there too: a user has approved a change of a task that may have run
# The number of an empty `task_calls` row that marks a task started before release 0.5. The task may
# have caught the refusal of an upload over 512 KiB, so replay needs the same limit.
OLD_UPLOADS_MARK: Final = -1
# A task that this node sends to itself may be marked in `task_calls_in_doubt` before it arrives.
_UNFINISHED: Final = (
    "SELECT id FROM tasks_received WHERE finished_ms IS NULL"
    " UNION SELECT id FROM tasks_sent WHERE ended_ms IS NULL"
)
DEATHS_MAX: Final = 2
DIED: Final = "the node crashed twice while the task ran, and the task made no progress in between"
STOPPED: Final = "it was running when its owner stopped the node"
MAY_REPEAT: Final = "it was sent before the node was restored, so it may have run already"
TRACES_MAX: Final = 1_000
TRACES_BYTES_MAX: Final = 32 << 20
_SLACK: Final = 32  # delete several recordings at once, not one per task


@dataclass(frozen=True, slots=True)
class StoredCall:
    """An agent's call to the node, recorded for replay: the hash of its request, and its result."""

    request_hash: bytes
    answer: bytes


class RunningTasks:
    """Storage for running and paused tasks, and for the logs needed to replay them after a crash.

    `load`, `interrupt`, `hold_unfinished` and `hold_sent_before` open their own transaction. Other
    methods use the caller's.
    """

    def __init__(self, database: SqlConnection) -> None:
        self._db = database
        self._held: dict[bytes, str] = {}
        # Tasks that were running during a crash, but are allowed to run again.
        self.suspects: set[bytes] = set()
        self.with_old_upload_limit: set[bytes] = set()  # see OLD_UPLOADS_MARK
        # A cache of each task's stored bytes. After a rollback it may be too high but never too
        # low, so it is recomputed before a call is refused.
        self._bytes: dict[bytes, int] = {}
        self._to_free: set[bytes] = set()  # finished tasks that may still have recorded calls

    def load(self) -> dict[bytes, str]:
        """Load the state at startup, and return the paused tasks with the reason for each pause.

        A task that is still marked as running was interrupted by a crash, so its crash count is
        incremented. The count restarts at 1 if the task has recorded more host calls since its
        previous crash. A task is paused once its count reaches DEATHS_MAX.
        """
        with self._db.transaction():
            self._db.execute(
                "DELETE FROM tasks_running WHERE task_id NOT IN"
                " (SELECT id FROM tasks_received WHERE finished_ms IS NULL)"
            )
            self._db.execute(  # `forget` leaves those of a task that made no call
                f"DELETE FROM task_calls_in_doubt WHERE task_id NOT IN ({_UNFINISHED})"  # noqa: S608
            )
            rows = self._db.rows(
                "SELECT task_id, deaths, calls, (SELECT count(*) FROM task_calls c"
                " WHERE c.task_id = r.task_id AND number >= 0)"
                " FROM tasks_running r WHERE is_running"
            )
            for task_id, deaths_before, calls_before, calls in rows:
                deaths = 1 if calls > calls_before else deaths_before + 1
                self._db.execute(
                    "UPDATE tasks_running SET is_running = 0, deaths = ?, calls = ?, held = ?"
                    " WHERE task_id = ?",
                    (deaths, calls, DIED if deaths >= DEATHS_MAX else "", task_id),
                )
            found = self._db.rows("SELECT task_id, held FROM tasks_running WHERE held <> ''")
            suspects = self._db.rows(
                "SELECT task_id FROM tasks_running WHERE deaths > 0 AND held = ''"
            )
            ended = self._db.rows(
                "SELECT task_id FROM task_calls"
                " EXCEPT SELECT id FROM tasks_received WHERE finished_ms IS NULL"
            )
            marked = self._db.rows(
                "SELECT task_id FROM task_calls WHERE number = ?", (OLD_UPLOADS_MARK,)
            )
        self.with_old_upload_limit = {task_id for (task_id,) in marked}
        self._to_free = {task_id for (task_id,) in ended}
        self._held = dict(found)
        self.suspects = {task_id for (task_id,) in suspects}
        return dict(self._held)

    def interrupt(self, *, by_owner: bool, tasks_awaiting_worker: Iterable[bytes] = ()) -> None:
        """Record a clean shutdown. If `by_owner`, pause the running tasks until `task resume`.

        `tasks_awaiting_worker` lists tasks that were marked as running but never started. They are
        not paused.
        """
        with self._db.transaction():
            self._db.execute("UPDATE tasks_running SET is_running = 0 WHERE is_running")
            if by_owner:
                self._db.execute("UPDATE tasks_running SET held = ? WHERE held = ''", (STOPPED,))
                self._stop_jobs()
            for task_id in tasks_awaiting_worker:
                self._db.execute(
                    "UPDATE tasks_running SET held = '' WHERE task_id = ? AND held = ?",
                    (task_id, STOPPED),
                )

    def hold_unfinished(self, why: str) -> int:
        """After a restore, pause every unfinished task until `task resume`. Return their number."""
        with self._db.transaction():
            self._db.execute(
                "INSERT INTO tasks_running SELECT id, 0, 0, 0, ? FROM tasks_received"
                " WHERE finished_ms IS NULL"
                " ON CONFLICT DO UPDATE SET is_running = 0, held = excluded.held",
                (why,),
            )
            self._db.execute(
                f"INSERT OR IGNORE INTO task_calls_in_doubt SELECT id, ? FROM ({_UNFINISHED})",  # noqa: S608
                (_MAY_HAVE_RUN,),
            )
            # An approval after an earlier restore says nothing about what followed this backup.
            self._db.execute("DELETE FROM task_calls_in_doubt WHERE number = ?", (_MAY_CHANGE,))
            self._stop_jobs()
        return len(self.waiting())

    def hold_sent_before(self, restored_ms: int) -> None:
        """From the next start, pause each arriving task that a peer sent before `restored_ms`."""
        with self._db.transaction():
            self._db.execute("REPLACE INTO tasks_restores VALUES (?)", (restored_ms,))
            # Only the latest row applies. Keep the previous one for `undo_hold_sent_before`.
            self._db.execute(
                "DELETE FROM tasks_restores WHERE restored_ms NOT IN"
                " (SELECT restored_ms FROM tasks_restores ORDER BY 1 DESC LIMIT 2)"
            )

    def undo_hold_sent_before(self) -> None:
        """Undo the latest call of `hold_sent_before`."""
        latest = "SELECT max(restored_ms) FROM tasks_restores"
        with self._db.transaction():
            self._db.execute(f"DELETE FROM tasks_restores WHERE restored_ms = ({latest})")  # noqa: S608

    def hold_if_lost(self, task_id: bytes, sent_ms: int) -> bool:
        """Pause a new task if `hold_sent_before` applies to it. Return whether it does."""
        if sent_ms >= self._restored_ms:
            return False
        self.hold(task_id, MAY_REPEAT)
        self.set_may_have_run(task_id, may_have_run=True)
        return True

    def may_have_run(self, task_id: bytes) -> bool:
        """Return whether a restore may have lost some of the task's work, even if it runs again."""
        return self.has_doubt(task_id, _MAY_HAVE_RUN)

    def set_may_have_run(self, task_id: bytes, *, may_have_run: bool) -> None:
        """Mark a task for `may_have_run`, or unmark it because the owner accepts any repeat."""
        self.set_in_doubt(task_id, _MAY_HAVE_RUN, is_in_doubt=may_have_run)

    def must_ask_again(self, task_id: bytes) -> bool:
        """Return whether the task's next change to the outside needs approval, after a restore."""
        return self.may_have_run(task_id) and not self.has_doubt(task_id, _MAY_CHANGE)

    def allow_changes(self, task_id: bytes) -> None:
        self.set_in_doubt(task_id, _MAY_CHANGE, is_in_doubt=True)

    def has_acted(self, task_id: bytes) -> bool:
        """Return whether the task has begun an irreversible call, or has sent SQL or a subtask."""
        sql = (  # the number -1 stands for SQL
            "SELECT 1 FROM task_calls_in_doubt WHERE task_id = ?1"
            " AND (number >= -1 OR number IN (?2, ?3))"
            " UNION ALL SELECT 1 FROM tasks_sent WHERE origin_task = ?1 LIMIT 1"
        )
        return bool(self._db.value(sql, (task_id, _HAS_ACTED, FINISHED_SQL)))

    def note_act(self, task_id: bytes) -> None:
        """Make `has_acted` true, in the transaction of a local call that cannot be undone."""
        self.set_in_doubt(task_id, _HAS_ACTED, is_in_doubt=True)

    def has_doubt(self, task_id: bytes, number: int) -> bool:
        sql = "SELECT 1 FROM task_calls_in_doubt WHERE task_id = ? AND number = ?"
        return bool(self._db.value(sql, (task_id, number)))

    def hold(self, task_id: bytes, why: str) -> None:
        """Pause a task that is not running, in the open transaction."""
        self._db.execute("REPLACE INTO tasks_running VALUES (?, 0, 0, 0, ?)", (task_id, why))
        self._held[task_id] = why

    @cached_property
    def _restored_ms(self) -> int:
        rows = self._db.rows("SELECT restored_ms FROM tasks_restores")
        return max((restored_ms for (restored_ms,) in rows), default=0)

    def _stop_jobs(self) -> None:
        """Mark all unfinished workspace jobs as stopped. See sandbox/agents/job_mark.py."""
        self._db.execute(
            "UPDATE task_calls SET answer = CAST('s' AS BLOB)"
            " WHERE number = 0 AND substr(answer, 1, 1) = CAST('r' AS BLOB)"
            " AND task_id IN (SELECT id FROM tasks_received WHERE finished_ms IS NULL)"
        )

    def began(self, task_id: bytes) -> None:
        self._db.execute(
            "INSERT INTO tasks_running VALUES (?, 1, 0, 0, '')"
            " ON CONFLICT DO UPDATE SET is_running = 1",
            (task_id,),
        )

    def rest(self, task_id: bytes, *, is_for_person: bool) -> None:
        """Record that a task is only waiting, so that it is not blamed if the node crashes.

        If the owner stops the node, a waiting task normally has to be resumed manually afterward.
        Set `is_for_person` to exempt a task that is waiting for a user.
        """
        self.release(task_id)
        # Keep a row so that `stop` pauses the task, unless it is waiting for a user.
        if not is_for_person:
            self._db.execute("INSERT INTO tasks_running VALUES (?, 0, 0, 0, '')", (task_id,))

    def forget(self, task_id: bytes) -> None:
        """Delete a finished task's replay state.

        Only the first batch of recorded host calls is deleted now. `free` deletes the others.
        """
        self.release(task_id)
        if self._delete_oldest(task_id, BYTES_DELETED_AT_ONCE):
            self._db.execute("DELETE FROM task_calls_in_doubt WHERE task_id = ?", (task_id,))
            self._db.execute("DELETE FROM task_lasting_calls WHERE task_id = ?", (task_id,))
            if self.last_call(task_id) >= 0:
                self._to_free.add(task_id)

    def drop_recording(self, task_id: bytes, *, containing: bytes = b"") -> None:
        """Delete a task's recording, if it has the bytes `containing`."""
        sql = "DELETE FROM task_traces WHERE task_id = ?1 AND (?2 = x'' OR instr(trace, ?2))"
        self._db.execute(sql, (task_id, containing))

    def recorded_tasks(self, agent: str) -> list[bytes]:
        """Return the IDs of an agent's tasks that have a recording."""
        rows = self._db.rows(
            "SELECT task_id FROM task_traces WHERE ? IN ("
            " (SELECT agent FROM tasks_received WHERE id = task_id),"
            " (SELECT agent FROM tasks_sent WHERE id = task_id))",
            (agent,),
        )
        return [task_id for (task_id,) in rows]

    def prevent_recordings(self, agent: str) -> None:
        """Keep no recording of an agent's unfinished tasks that may have made a host call.

        A running task counts even without a stored call, because its results may be buffered.
        """
        self._db.execute(
            "REPLACE INTO task_traces (task_id, trace) SELECT id, x'' FROM tasks_received"
            " WHERE agent = ? AND finished_ms IS NULL"
            " AND (id IN (SELECT task_id FROM tasks_running)"
            " OR EXISTS (SELECT 1 FROM task_calls WHERE task_id = id))",
            (agent,),
        )

    @property
    def has_leftovers(self) -> bool:
        """Whether `free` may have recorded calls to delete."""
        return bool(self._to_free)

    def free(self) -> bool:
        """Delete one batch of finished tasks' recorded calls. Return whether there may be more."""
        while self._to_free:
            task_id = min(self._to_free)
            if self._delete_leftovers(task_id, BYTES_DELETED_AT_ONCE):
                return True
            self._to_free.remove(task_id)
        return False

    def _delete_leftovers(self, task_id: bytes, size_bytes: int) -> bool:
        # Check that the task really finished. After a rollback, it still needs its log.
        sql = "SELECT 1 FROM tasks_received WHERE id = ? AND finished_ms IS NULL"
        return not self._db.value(sql, (task_id,)) and self._delete_oldest(task_id, size_bytes)

    def _delete_oldest(self, task_id: bytes, size_bytes: int) -> bool:
        """Delete a batch of the task's oldest calls. Return False if it has no calls."""
        last = self._batch_end(task_id, size_bytes, "ASC")
        if last is None:
            return False
        sql = "DELETE FROM task_calls WHERE task_id = ? AND number <= ?"
        self._db.execute(sql, (task_id, last))
        return True

    def _batch_end(
        self, task_id: bytes, size_bytes: int, order: Literal["ASC", "DESC"]
    ) -> int | None:
        """Return the number of the call that completes a batch, or None if there are no calls.

        A batch is complete at DELETED_AT_ONCE calls, or when its results reach `size_bytes`.
        """
        calls = self._db.execute(
            "SELECT number, length(answer) FROM task_calls"  # noqa: S608 - constants
            f" WHERE task_id = ? ORDER BY number {order} LIMIT ?",
            (task_id, DELETED_AT_ONCE),
        )
        last: int | None = None
        for number, answer_bytes in calls:
            last = number
            size_bytes -= answer_bytes
            if size_bytes <= 0:
                break
        return last

    # --- held tasks -----------------------------------------------------------------------------

    def why_held(self, task_id: bytes) -> str:
        """Return why the task is waiting for `task resume`, or an empty string if it is not."""
        return self._held.get(task_id, "")

    def waiting(self, agent: str | None = None) -> list[bytes]:
        """Return the tasks that are waiting for `task resume`, optionally for one agent."""
        # CROSS JOIN fixes the join order. Otherwise SQLite would scan every received task.
        rows = self._db.rows(
            "SELECT task_id FROM tasks_running CROSS JOIN tasks_received ON id = task_id"
            " WHERE held <> '' AND finished_ms IS NULL AND agent = coalesce(?, agent)"
            " ORDER BY number",
            (agent,),
        )
        return [task_id for (task_id,) in rows]

    def release(self, task_id: bytes) -> None:
        """Unpause the task and reset its crash count."""
        self._held.pop(task_id, None)
        self.suspects.discard(task_id)
        self._bytes.pop(task_id, None)
        self._db.execute("DELETE FROM tasks_running WHERE task_id = ?", (task_id,))

    # --- host calls -----------------------------------------------------------------------------

    def recall(self, task_id: bytes, number: int) -> StoredCall | None:
        row = self._db.row(
            "SELECT request_hash, answer FROM task_calls WHERE task_id = ? AND number = ?",
            (task_id, number),
        )
        return None if row is None else StoredCall(*row)

    def remember(
        self, task_id: bytes, number: int, request_hash: bytes, answer: bytes, *, lasts: bool = True
    ) -> None:
        """Record a host call's result for replay. If it `lasts`, so do all calls before it.

        Raises:
            TooManyCalls: The task exceeded its call or byte limit, and must fail.
        """
        if not 0 <= number < CALLS_MAX:
            raise TooManyCalls(
                task_id, f"could not record host call {number}: the limit is {CALLS_MAX} calls"
            )
        _check_size(task_id, answer)
        if self._bytes.get(task_id, TASK_BYTES_MAX) + len(answer) > TASK_BYTES_MAX:
            self._bytes[task_id] = self._stored_bytes(task_id)
            if self._bytes[task_id] + len(answer) > TASK_BYTES_MAX:
                raise TooManyCalls(
                    task_id, f"its recorded host call results exceed {TASK_BYTES_MAX} bytes"
                )
        self._bytes[task_id] += len(answer)
        # Delete as much as is added, or a fast agent could outpace `free` and fill the disk.
        for finished in sorted(self._to_free):
            if self._delete_leftovers(finished, len(answer)):
                break
        if lasts:
            sql = "UPDATE task_lasting_calls SET number = ?2 WHERE task_id = ?1 AND number < ?2"
            self._db.execute(sql, (task_id, number))
        else:
            sql = "INSERT OR IGNORE INTO task_lasting_calls VALUES (?, ?)"
            self._db.execute(sql, (task_id, self.last_call(task_id)))
        self._db.execute(
            "INSERT INTO task_calls VALUES (?, ?, ?, ?)", (task_id, number, request_hash, answer)
        )

    def last_call(self, task_id: bytes) -> int:
        """Return the number of the task's last recorded call, or -1."""
        sql = "SELECT coalesce(max(number), -1) FROM task_calls WHERE task_id = ?"
        return int(self._db.value(sql, (task_id,)))

    def set_last_lasting(self, task_id: bytes, number: int) -> None:
        """Make `rewind` delete the calls after `number`, even those that were stored as lasting."""
        self._db.execute("REPLACE INTO task_lasting_calls VALUES (?, ?)", (task_id, number))

    def rewind(self, task_id: bytes) -> bool:
        """Delete the newest batch of calls after the last lasting one. Return False if none."""
        self._db.execute(
            "DELETE FROM task_calls WHERE task_id = ?1"
            " AND number > (SELECT max(number, ?2 - 1) FROM task_lasting_calls WHERE task_id = ?1)",
            (task_id, self._batch_end(task_id, BYTES_DELETED_AT_ONCE, "DESC")),
        )
        has_deleted = bool(self._db.changes())
        if self.last_call(task_id) < 0:  # `forget` skips the position of a task without calls
            self._db.execute("DELETE FROM task_lasting_calls WHERE task_id = ?", (task_id,))
        return has_deleted

    def conclude(self, task_id: bytes, number: int, answer: bytes) -> None:
        """Store the result of the task's host call `number`, which was recorded before it finished.

        The per-task storage limits do not apply, because the call's side effect has already
        happened.

        Raises:
            TooManyCalls: The result exceeds ANSWER_BYTES_MAX.
        """
        _check_size(task_id, answer)
        if task_id in self._bytes:
            self._bytes[task_id] += len(answer)
        self._db.execute(
            "UPDATE task_calls SET answer = ? WHERE task_id = ? AND number = ?",
            (answer, task_id, number),
        )

    def empty(
        self, task_id: bytes, numbers: Iterable[int], request_hash: bytes, answer: bytes
    ) -> None:
        """Overwrite the recorded calls of a finished step, which no replay will repeat."""
        sql = "UPDATE task_calls SET request_hash = ?, answer = ? WHERE task_id = ? AND number = ?"
        for number in numbers:
            self._db.execute(sql, (request_hash, answer, task_id, number))

    def set_in_doubt(self, task_id: bytes, number: int, *, is_in_doubt: bool) -> None:
        """Record whether an irreversible call has started and has no known outcome."""
        sql = "DELETE FROM task_calls_in_doubt WHERE task_id = ? AND number = ?"
        if is_in_doubt:
            sql = "INSERT OR IGNORE INTO task_calls_in_doubt VALUES (?, ?)"
            if number >= 0:
                self._db.execute(sql, (task_id, _HAS_ACTED))
        self._db.execute(sql, (task_id, number))

    def is_in_doubt(
        self,
        task_id: bytes,
        *,
        has_diverged: bool = False,
        is_given_up: bool = False,
        is_asking: bool = False,
    ) -> bool:
        """Return whether an irreversible call or an ended subtask has no known outcome.

        After a replay `has_diverged`, the agent cannot report what it did, so any of them counts.
        A task that may have run before a restore is in doubt until a user lets it make changes.

        A task `is_given_up` if it is cancelled, or ended while it does not run. Its finished steps
        are then no doubt, because the result names them. But a server may still complete it, unless
        that server `is_asking` a question.
        """
        if self.must_ask_again(task_id):
            return True
        sql = (
            "SELECT 1 FROM task_calls_in_doubt WHERE task_id = ?1"
            " AND (?2 OR number NOT IN (?3, ?4, ?5, ?6, ?7))"
            " UNION ALL SELECT 1 FROM tasks_sent WHERE origin_task = ?1 AND"
            " (?2 OR result ->> '$.metadata.inDoubt'"
            " OR result ->> '$.metadata.code' IN ('unknown', 'interrupted')) LIMIT 1"
        )
        harmless = (
            *(_HAS_ACTED, _MAY_HAVE_RUN, _MAY_CHANGE),
            FINISHED_SQL if is_given_up else _HAS_ACTED,
            _HAS_ACTED if is_given_up and not is_asking else AT_SERVER,
        )
        return bool(self._db.value(sql, (task_id, has_diverged, *harmless)))

    def has_unknown_call(self, task_id: bytes) -> bool:
        """Return whether a request, a statement or an ended subtask has no known outcome.

        Unlike `is_in_doubt`, this ignores the doubts that another attempt can still settle.
        """
        sql = (
            "SELECT 1 FROM task_calls_in_doubt WHERE task_id = ?1 AND number >= -1"
            " AND number NOT IN (SELECT origin_call FROM tasks_sent WHERE origin_task = ?1)"
            " UNION ALL SELECT 1 FROM tasks_sent WHERE origin_task = ?1 AND"
            " (result ->> '$.metadata.inDoubt'"
            " OR result ->> '$.metadata.code' IN ('unknown', 'interrupted')) LIMIT 1"
        )
        return bool(self._db.value(sql, (task_id,)))

    def _stored_bytes(self, task_id: bytes) -> int:
        total: int | None = self._db.value(
            "SELECT sum(length(answer)) FROM task_calls WHERE task_id = ?", (task_id,)
        )
        return total or 0


def _check_size(task_id: bytes, answer: bytes) -> None:
    if len(answer) > ANSWER_BYTES_MAX:
        why = f"a host call result of {len(answer)} bytes is too large to record"
        raise TooManyCalls(task_id, why)


class Recordings:
    """Storage for the host call traces of finished tasks, in the format of `sandbox.gate.Trace`."""

    def __init__(
        self,
        database: SqlConnection,
        *,
        are_kept: bool = True,
        has_secret: Callable[[bytes], bool] = lambda _: False,
    ) -> None:
        """Open the table. If `are_kept` is false, delete all existing recordings.

        A recording for which `has_secret` is true is discarded, since it could not be replayed
        after redaction.
        """
        self._db = database
        self._has_secret = has_secret
        self._are_kept = are_kept
        if not are_kept:
            database.execute("DELETE FROM task_traces")
        self._count, self._bytes = self._measured()

    def keep(self, task_id: bytes, trace: bytes) -> None:
        """Store a task's call trace in the open transaction, evicting old ones over the limit.

        Nothing is stored if recording is disabled, the trace contains a secret, or
        `prevent_recordings` was called while the task ran.
        """
        if not self._are_kept or self._has_secret(trace):
            return
        self._db.execute(
            "INSERT INTO task_traces (task_id, trace) VALUES (?, ?)"
            " ON CONFLICT DO UPDATE SET trace = excluded.trace WHERE trace != x''",
            (task_id, trace),
        )
        self._count += 1
        self._bytes += len(trace)
        if self._count > TRACES_MAX + _SLACK or self._bytes > TRACES_BYTES_MAX:
            self._evict_oldest()

    def find(self, task_id: bytes) -> bytes | None:
        """Return the recorded trace of a task's host calls, or None if there is none."""
        found: bytes | None = self._db.value(
            "SELECT trace FROM task_traces WHERE task_id = ?", (task_id,)
        )
        return found or None

    def _evict_oldest(self) -> None:
        self._db.execute(
            "DELETE FROM task_traces WHERE number <="
            " (SELECT number FROM task_traces ORDER BY number DESC LIMIT 1 OFFSET ?)",
            (TRACES_MAX,),
        )
        self._count, self._bytes = self._measured()
        while self._bytes > TRACES_BYTES_MAX:
            self._db.execute(
                "DELETE FROM task_traces WHERE number IN"
                " (SELECT number FROM task_traces ORDER BY number LIMIT ?)",
                (max(1, self._count // 4),),
            )
            self._count, self._bytes = self._measured()

    def _measured(self) -> tuple[int, int]:
        return self._db.rows("SELECT COUNT(*), COALESCE(SUM(LENGTH(trace)), 0) FROM task_traces")[0]


def running_task_ids(database: SqlConnection) -> list[tuple[bytes]]:
    sql = "SELECT task_id FROM tasks_running"
    return database.rows(sql)


def task_ids_with_calls(database: SqlConnection) -> list[tuple[bytes]]:
    sql = "SELECT DISTINCT task_id FROM task_calls"
    return database.rows(sql)


def is_task_unfinished(database: SqlConnection, task_id: bytes | None) -> bool:
    sql = "SELECT 1 FROM tasks_received WHERE id = ? AND finished_ms IS NULL"
    return bool(database.value(sql, (task_id,)))


def has_unfinished_tasks(database: SqlConnection, agent: str = "") -> bool:
    """Return whether a task of `agent`, or of any, is unfinished. The tables need not exist."""
    sql = "SELECT 1 FROM tasks_received WHERE finished_ms IS NULL AND ? IN ('', agent) LIMIT 1"
    return database.has_table("tasks_received") and database.row(sql, (agent,)) is not None


def has_trace_table(database: SqlConnection) -> bool:
    return database.has_table("task_traces")
