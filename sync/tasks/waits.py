"""Tell a task's sender why it is waiting, using fixed phrases that reveal no request details.

The phrase is sent as ordinary PROGRESS text, so every release can show it. See docs/spec/tasks.md.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Final

from sync.clock import Moment
from sync.tasks import messages
from sync.tasks.events import Effect
from sync.tasks.outbox import Outbox
from sync.tasks.states import WaitReason
from sync.tasks.store import TaskStore

TOLD_AT_ONCE: Final = 32  # notices per batch, since each needs a signature


class WaitNotices:
    """Tells each task's sender why the task is waiting, whenever the reason changes.

    It also resends stages on a new link, because a stage would replace a notice that preceded it.
    """

    def __init__(
        self,
        store: TaskStore,
        outbox: Outbox,
        notify_if_held: Callable[[bytes, Moment], list[Effect]],
    ) -> None:
        self._notify_if_held = notify_if_held
        self._stages_due: dict[bytes, None] = {}  # an ordered set of task IDs
        self._store = store
        self._outbox = outbox
        # By task: its sender and the last reason sent, or None if that may have been lost.
        self._told: dict[bytes, tuple[bytes, WaitReason | None]] = {}

    def due(self, waits: Mapping[bytes, WaitReason]) -> list[bytes]:
        """Return a batch of tasks whose connected senders need an update on why the task waits.

        `waits` maps each waiting task's ID to its current reason.
        """
        changed = (
            task_id
            for task_id in {**waits, **self._told, **self._stages_due}
            if task_id not in waits
            or task_id in self._stages_due
            or self._told.get(task_id, (b"", None))[1] != waits[task_id]
        )
        return list(islice(filter(self._can_tell, changed), TOLD_AT_ONCE))

    def tell(
        self, due: Iterable[bytes], waits: Mapping[bytes, WaitReason], now: Moment
    ) -> list[Effect]:
        """Tell the sender of each task in `due` why it is waiting. Call this in a transaction.

        `waits` maps task IDs to reasons. If a task is no longer listed there, its sender gets an
        empty notice, which clears the earlier reason.
        """
        effects: list[Effect] = []
        for task_id in due:
            task = self._store.received.get(task_id)
            wait = waits.get(task_id)
            assert task is not None, "`due` has just seen it"
            self._told.pop(task_id, None)
            if wait is not None:
                self._told[task_id] = task.peer, wait
            is_stage_due = task_id in self._stages_due
            self._stages_due.pop(task_id, None)
            texts = [task.stage] if is_stage_due else []
            if wait is not None or not is_stage_due:
                texts.append(wait or "")
            for text in texts:
                update = messages.status_update(task_id.hex(), task.context_id, text, now.wall_ms)
                effects += self._outbox.send_progress(task.peer, task_id, update, now)
            effects += self._notify_if_held(task_id, now)
        return effects

    def replaced(self, task_id: bytes) -> None:
        """Record that the agent's progress message replaced the notice of why its task waits."""
        self._told.pop(task_id, None)
        self._stages_due.pop(task_id, None)

    def resend_stages(self, peer: bytes, *, held: Iterable[bytes]) -> None:
        """Arrange to send a reconnected `peer` the stages and pauses that it may have missed."""
        self._stages_due |= dict.fromkeys((*self._store.received.with_stage(peer), *held))

    def link_up(self, peer: bytes) -> None:
        """Arrange to tell a reconnected `peer` again why its tasks are waiting.

        The previous connection may have lost those notices.
        """
        for task_id, (sender, _) in self._told.items():
            if sender == peer:
                self._told[task_id] = peer, None

    def _can_tell(self, task_id: bytes) -> bool:
        peer = self._store.received.sender_of_unfinished(task_id)
        if peer is None:
            self.replaced(task_id)
        return peer is not None and self._outbox.delivery.is_up(peer)
