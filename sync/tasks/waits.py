"""Tell the sender of a task why it waits here, in fixed words that say nothing of any request.

The words are the text of a PROGRESS, so every release shows them. Spec: docs/spec/tasks.md.
"""

from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Final

from identity.envelope import Kind
from sync.clock import Moment
from sync.tasks import messages
from sync.tasks.events import Effect
from sync.tasks.outbox import Outbox
from sync.tasks.states import WaitReason
from sync.tasks.store import TaskStore

TOLD_AT_ONCE: Final = 32  # each needs a signature; the others follow with the next call


class WaitNotices:
    """What each sender was told last."""

    def __init__(self, store: TaskStore, outbox: Outbox) -> None:
        self._store = store
        self._outbox = outbox
        # By task: its sender, and the reason; None if that may have been lost.
        self._told: dict[bytes, tuple[bytes, WaitReason | None]] = {}

    def due(self, waits: Mapping[bytes, WaitReason]) -> list[bytes]:
        """Return some tasks whose senders know something other than `waits`, and have a link."""
        changed = (
            task_id
            for task_id in {**waits, **self._told}
            if task_id not in waits or self._told.get(task_id, (b"", None))[1] != waits[task_id]
        )
        return list(islice(filter(self._can_tell, changed), TOLD_AT_ONCE))

    def tell(
        self, due: Iterable[bytes], waits: Mapping[bytes, WaitReason], now: Moment
    ) -> list[Effect]:
        """Send each task's reason, or an empty text if it has none. Call it in a transaction."""
        effects: list[Effect] = []
        for task_id in due:
            task = self._store.received.get(task_id)
            wait = waits.get(task_id)
            assert task is not None, "`due` has just seen it"
            self._told.pop(task_id, None)
            if wait is not None:
                self._told[task_id] = task.peer, wait
            update = messages.status_update(task_id.hex(), task.context_id, wait or "", now.wall_ms)
            body = messages.JsonBody(update).encode()
            effects += self._outbox.send_once(
                Kind.PROGRESS, body, peer=task.peer, now=now, about=task_id
            )
        return effects

    def replaced(self, task_id: bytes) -> None:
        """Note that the sender has got the agent's own progress in place of a reason."""
        self._told.pop(task_id, None)

    def link_up(self, peer: bytes) -> None:
        """Tell `peer` everything again: the last link may have lost it."""
        for task_id, (sender, _) in self._told.items():
            if sender == peer:
                self._told[task_id] = peer, None

    def _can_tell(self, task_id: bytes) -> bool:
        peer = self._store.received.sender_of_unfinished(task_id)
        if peer is None:
            self._told.pop(task_id, None)
        return peer is not None and self._outbox.delivery.is_up(peer)
