"""The stored state of tasks that clean up after a cancellation or an expiry.

    cancelled or expired ─▶ due ─── its code has cleaned up ──▶ settling ─▶ the result is sent
                             │                                     │
                             └──── skipped, cut off or failed ─────┴──────▶ the outcome is unknown

While the cleanup is *due*, the task runs like any other, and `sandbox/agents/cleanup.py` limits its
calls. A *settling* task is parked until each of its subtasks has ended, and runs no code.

Each phase is a row in `task_calls_in_doubt`. So whatever else ends the task, such as the removal of
its agent, reports an unknown outcome without knowing about cleanups. Spec: docs/spec/cleanup.md.
"""

from dataclasses import replace
from typing import Final

from sync.clock import DAY_MS
from sync.hook import Hook
from sync.tasks.messages import Cancelled, Failed, Outcome
from sync.tasks.parked import NEVER_MS
from sync.tasks.rows import ReceivedTask
from sync.tasks.states import DeliveryStatus, TaskState
from sync.tasks.store import TaskStore

CLEANUP_LIFE_MS: Final = 7 * DAY_MS  # a peer that must undo something may be off for a weekend
# A cleaning task stores only its reason, which tells an expiry from a cancellation by this start.
EXPIRED: Final = "the task expired"
NO_REPLY: Final = f"{EXPIRED} before its question got a reply"
FOR_SUBTASKS: Final = "the end of its subtasks"
_DUE: Final = -30
_SETTLING: Final = -31
_UNFINISHED: Final = -32
_IS_COMPLETED: Final = f"result ->> '$.status.state' IS '{TaskState.COMPLETED}'"
_WAS_SENT: Final = "id NOT IN (SELECT id FROM tasks_unsent)"


class Cleanups:
    """Decides which received tasks clean up, and tracks their phase. Writes need a transaction.

    Attributes:
        can_clean_up: Returns whether an agent's SDK turns a cancellation into an exception.
    """

    def __init__(self, store: TaskStore) -> None:
        self.can_clean_up: Hook[[str], bool] = Hook(lambda _agent: False)
        self._store = store
        self._db = store.database
        self._expiries: dict[bytes, int] | None = None  # of the due tasks; each attempt looks here
        self._cleaned_up: set[bytes] = set()  # see `note_cleaned_up`
        self._db.after_rollback.append(self._forget_due)

    def due(self) -> dict[bytes, int]:
        """Return the tasks whose code has yet to clean up, each with its new expiry."""
        if self._expiries is None:
            self._expiries = dict(
                self._db.rows(
                    "SELECT id, expires_ms FROM task_calls_in_doubt AS mark"
                    " CROSS JOIN tasks_received ON id = task_id"
                    " WHERE mark.number = ? AND finished_ms IS NULL",
                    (_DUE,),
                )
            )
        return self._expiries

    def is_settling(self, task: ReceivedTask) -> bool:
        sql = "SELECT 1 FROM task_calls_in_doubt WHERE task_id = ? AND number = ?"
        return task.cancel and bool(self._db.value(sql, (task.id, _SETTLING)))

    def has_begun(self, task: ReceivedTask) -> bool:
        """Return whether a task is due to clean up, or is settling."""
        return task.id in self.due() or self.is_settling(task)

    def is_needed(self, task: ReceivedTask) -> bool:
        """Return whether a task that was not cancelled before may have something to undo."""
        if task.finished_ms is not None or task.cancel or not self.can_clean_up(task.agent):
            return False
        return self._store.running.has_acted(task.id)

    def begin(self, task: ReceivedTask, why: str, now_ms: int) -> None:
        """Make the task's cleanup due, and wake the task."""
        # The row must stay until the signed expiry, which an extended task has already outlived.
        is_extended = 0 < task.extends_to_ms <= task.expires_ms
        expires_ms = max(now_ms + CLEANUP_LIFE_MS, 0 if is_extended else task.expires_ms)
        self._store.received.set_cancel(task.id, why)
        self._store.received.set_expiry(task.id, expires_ms)
        self._mark(task.id, _DUE)
        self.due()[task.id] = expires_ms
        if not self._store.running.why_held(task.id):  # a paused task cleans up when it is resumed
            self._store.parked.wake_task(task.id)

    def note_subtask(self, task_id: bytes, call: int) -> None:
        """Put a cleaning task in doubt until the subtask of its host call `call` has completed."""
        if task_id in self.due():
            self._store.running.set_in_doubt(task_id, call, is_in_doubt=True)

    def note_cleaned_up(self, task_id: bytes) -> None:
        """Note that the task's code has nothing left to do. Its attempt is about to end.

        This is only stored together with the attempt's outcome, which drops the staged writes and
        may be the agent's own failure. After a crash in between, the task is replayed.
        """
        self._cleaned_up = {*self._cleaned_up, task_id} & self.due().keys()

    def settle_if_cleaned_up(self, task_id: bytes) -> None:
        if task_id in self._cleaned_up and task_id in self.due():
            self._mark(task_id, _SETTLING)

    def skip(self, task: ReceivedTask) -> None:
        """Record that a task ends without the cleanup that it may need, or without its rest."""
        if self.is_needed(task) or self.has_begun(task):
            self._mark(task.id, _UNFINISHED)

    def lose_code(self, task: ReceivedTask) -> None:
        """Like `skip`, for a task of a removed agent. One that was cancelled has its mark."""
        if not task.cancel and self._store.running.has_acted(task.id):
            self._mark(task.id, _UNFINISHED)

    def park_for_subtasks(self, task: ReceivedTask) -> bool:
        """Park a settling task until its next subtask ends. Return False if none is left."""
        awaited = self.awaited(task.id)[:1]
        if awaited:
            self._store.running.release(task.id)  # neither `stop` nor a crash pauses it
            self._store.received.park(task.id, keys=awaited, until_ms=NEVER_MS, why=FOR_SUBTASKS)
        return bool(awaited)

    def close(self, task_id: bytes) -> None:
        """End the settling. A doubt remains unless the fate of each subtask is known."""
        self._db.execute(
            "DELETE FROM task_calls_in_doubt WHERE task_id = ?1 AND (number = ?2 OR number IN"  # noqa: S608 - constants
            f" (SELECT origin_call FROM tasks_sent WHERE origin_task = ?1 AND {_IS_COMPLETED}))",
            (task_id, _SETTLING),
        )
        if self._subtasks(task_id, f"NOT answered AND {_WAS_SENT}"):
            self._mark(task_id, _UNFINISHED)

    def forget(self, task_id: bytes) -> None:
        self.due().pop(task_id, None)

    def awaited(self, task_id: bytes) -> list[bytes]:
        """Return the task's subtasks whose result is still expected."""
        return self._store.sent.open_of(task_id) + self.withdrawn(task_id)

    def withdrawn(self, task_id: bytes) -> list[bytes]:
        """Return the subtasks that were cancelled before their receipt, and may yet have run.

        This node has ended them with a result of its own, which the peer's will replace.
        """
        is_withdrawn = f"cancel AND counted = {DeliveryStatus.EXPIRED:d} AND NOT answered"
        return self._subtasks(task_id, f"{is_withdrawn} AND {_WAS_SENT}")

    def unconfirmed(self, task_id: bytes) -> list[bytes]:
        """Return the subtasks whose result a cleanup must not get yet, since it may be wrong."""
        return self.withdrawn(task_id) if task_id in self.due() else []

    def has_lost_subtask(self, task_id: bytes) -> bool:
        """Return whether a subtask was cancelled, and has not completed in spite of that."""
        is_cancelled = f"cancel OR result ->> '$.status.state' IS '{TaskState.CANCELED}'"
        return bool(self._subtasks(task_id, f"({is_cancelled}) AND NOT {_IS_COMPLETED}"))

    def _subtasks(self, task_id: bytes, condition: str) -> list[bytes]:
        sql = f"SELECT id FROM tasks_sent WHERE origin_task = ? AND {condition}"  # noqa: S608
        return [subtask_id for (subtask_id,) in self._db.rows(sql, (task_id,))]

    def _mark(self, task_id: bytes, phase: int) -> None:
        self.forget(task_id)
        for mark in (_DUE, _SETTLING, _UNFINISHED):
            self._store.running.set_in_doubt(task_id, mark, is_in_doubt=mark == phase)

    def _forget_due(self) -> None:
        self._expiries = None


def outcome_after_cleanup(task: ReceivedTask, problem: str = "") -> Outcome:
    """Return the outcome that started the task's cleanup, with whatever went wrong in that."""
    outcome: Cancelled | Failed = Cancelled(task.reason)
    if task.reason.startswith(EXPIRED):
        outcome = Failed("expired" if task.reason == NO_REPLY else "timeout", task.reason)
    return replace(outcome, why=f"{task.reason}; {problem}") if problem else outcome
