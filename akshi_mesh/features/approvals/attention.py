"""Know which questions a chat shows, so that no notification tells a person what they look at.

    chat ── attend(task) ──▶ this node ── an answer that only says "shown" ──▶ the node that asks

The person may have left the chat open, so a question is held back only for a while.
"""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from typing import Final

from akshi_mesh.features.approvals.local import LocalApprovals
from akshi_mesh.features.approvals.operations import ATTEND_S
from akshi_mesh.features.approvals.remote import RemoteApproval, RemoteApprovals
from sandbox.rules.approvals import Approval, ApprovalState

HELD_MS_MAX: Final = 60_000  # from the question on; at most half of its time
TASKS_MAX: Final = 256  # that are attended; beyond that, the oldest is forgotten


@dataclass(eq=False, repr=False)
class Attention:
    """The tasks that a chat follows, and their questions that are held back."""

    local: LocalApprovals
    remote: RemoteApprovals
    _: KW_ONLY
    tell: Callable[[RemoteApproval], None]  # tells the node that asks
    changed: Callable[[], None]

    def __post_init__(self) -> None:
        self._tasks: dict[bytes, int] = {}  # until when each is attended
        self._held: dict[str, int] = {}  # until when each question is held back, by its id
        self.local.listen(self._hold_if_attended)
        self.remote.listen(self._hold_remote)

    def attend(self, task_id: bytes) -> None:
        """Note that a person follows a task, for the next ATTEND_S seconds."""
        now_ms = self.local.now_ms()
        others = [one for one in self._tasks.items() if one[1] > now_ms and one[0] != task_id]
        self._tasks = dict(others[-TASKS_MAX:]) | {task_id: now_ms + ATTEND_S * 1_000}
        for row in self.local.table.open_of_task(task_id):
            self.hold(row)
        self._hold_remote()

    def hold(self, row: Approval) -> bool:
        """Hold a question back; return False if it is held already, or too old for that."""
        now_ms = self.local.now_ms()
        held_ms = min(HELD_MS_MAX, (row.expires_ms - row.asked_ms) // 2)
        until_ms = row.asked_ms + held_ms
        if row.id in self._held or until_ms <= now_ms or row.state is not ApprovalState.PENDING:
            return False
        self._held = {id: end for id, end in self._held.items() if end > now_ms}
        self._held[row.id] = min(until_ms, now_ms + held_ms)  # the clock of a peer may be ahead
        self.changed()
        return True

    def is_held(self, id: str) -> bool:
        """Return whether no notification should tell of this question yet."""
        return self._held.get(id, 0) > self.local.now_ms()

    def _hold_if_attended(self, row: Approval) -> bool:
        return self._tasks.get(row.task_id, 0) > self.local.now_ms() and self.hold(row)

    def _hold_remote(self) -> None:
        if max(self._tasks.values(), default=0) > self.local.now_ms():
            for seen in self.remote.all():
                if self._hold_if_attended(seen.approval):
                    self.tell(seen)
