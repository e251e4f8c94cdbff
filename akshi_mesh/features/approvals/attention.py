"""Delays notifications for approval requests that the user can already see in a chat.

    chat ── attend(task) ──▶ this node ── a "shown" message ──▶ the requesting node

The user may have walked away from an open chat, so the delay is limited.
"""

from dataclasses import dataclass
from typing import Final

from akshi_mesh.features.approvals.local import LocalApprovals
from akshi_mesh.features.approvals.operations import ATTEND_S
from akshi_mesh.features.approvals.remote import RemoteApprovals
from sandbox.pacing.signal import Signal
from sandbox.rules.approvals import Approval, ApprovalState

HELD_MS_MAX: Final = 60_000  # measured from the request; capped at half of its timeout
TASKS_MAX: Final = 256  # watched tasks; the oldest is evicted first


@dataclass(eq=False, repr=False)
class Attention:
    """Tracks which tasks a user is watching in a chat, to delay their approval notifications."""

    local: LocalApprovals
    remote: RemoteApprovals
    changed: Signal

    def __post_init__(self) -> None:
        self._tasks: dict[bytes, int] = {}  # task id -> time until which it counts as watched
        self._held: dict[str, int] = {}  # request id -> end of its notification delay
        self.local.listen(self._hold_if_attended)
        self.remote.listen(self._hold_remote)

    def attend(self, task_id: bytes) -> None:
        """Mark a task as watched by a user for the next ATTEND_S seconds."""
        now_ms = self.local.now_ms()
        others = [
            entry for entry in self._tasks.items() if entry[1] > now_ms and entry[0] != task_id
        ]
        self._tasks = dict(others[-TASKS_MAX:]) | {task_id: now_ms + ATTEND_S * 1_000}
        for row in self.local.table.open_of_task(task_id):
            self.hold(row)
        self._hold_remote()

    def hold(self, row: Approval) -> bool:
        """Delay the notification for an approval request, because a user can see it in a chat.

        Return whether a delay was started. None is started if the request is no longer pending, was
        already delayed, or is older than the maximum delay.
        """
        now_ms = self.local.now_ms()
        held_ms = min(HELD_MS_MAX, (row.expires_ms - row.asked_ms) // 2)
        until_ms = row.asked_ms + held_ms
        if row.id in self._held or until_ms <= now_ms or row.state is not ApprovalState.PENDING:
            return False
        self._held = {id: end for id, end in self._held.items() if end > now_ms}
        self._held[row.id] = min(until_ms, now_ms + held_ms)  # a peer's clock may be ahead
        self.changed.notify()
        return True

    def is_held(self, id: str) -> bool:
        """Return whether the notification for this request is still being delayed."""
        return self._held.get(id, 0) > self.local.now_ms()

    def _hold_if_attended(self, row: Approval) -> bool:
        return self._tasks.get(row.task_id, 0) > self.local.now_ms() and self.hold(row)

    def _hold_remote(self) -> None:
        if max(self._tasks.values(), default=0) > self.local.now_ms():
            for seen in self.remote.all():
                if self._hold_if_attended(seen.approval):
                    self.remote.notify_viewed(seen)
