"""Store local tasks' steps and send them to the tasks' senders. See `steps.py`."""

import math
from dataclasses import replace
from typing import Final

from sync.clock import Moment
from sync.errors import MalformedTask
from sync.tasks.dialogue import NODE_KEY, state_update, with_fields
from sync.tasks.events import Changed, Effect
from sync.tasks.outbox import Outbox
from sync.tasks.steps import StepTable, WorkStep
from sync.tasks.store import TaskStore

UPDATE_BYTES_MAX: Final = 48 << 10  # per envelope
UPDATES_A_TURN: Final = 8  # per peer and batch, to leave capacity for other traffic
PAUSE_S: Final = 0.05  # between batches


class StepDelivery:
    """Reports coding agents' actions (steps) to their tasks' senders, in rate-limited batches.

    Call its methods in a transaction.
    """

    def __init__(self, store: TaskStore, table: StepTable, outbox: Outbox, *, me: bytes) -> None:
        self._table = table
        self._store = store
        self._outbox = outbox
        self._me = me
        self._due: dict[bytes, float] = {}  # the next send time for each peer with unsent steps
        self._lossy: set[bytes] = set()  # peers whose link dropped an envelope

    @property
    def deadline(self) -> float:
        """The time at which `wake` must next be called to send pending reports."""
        return min(self._due.values(), default=math.inf)

    def record(
        self, task_id: bytes, step: WorkStep, now: Moment, *, may_have_ended: bool = False
    ) -> tuple[int, list[Effect]]:
        """Store or update a coding agent's action (step), and report it to the task's sender.

        Return the step's number and the side effects to perform.

        Raises:
            MalformedTask: the task has ended, or has no step with this number.
        """
        task = self._store.received.get(task_id)
        count = self._table.count(task_id)
        if task is None or not (task.finished_ms is None or may_have_ended) or step.number > count:
            raise MalformedTask(
                "cannot record the progress step: the task has ended, or has no step with "
                "this number"
            )
        step = replace(step, number=step.number or count + 1)
        self._table.put(task_id, task.peer, [step], is_unsent=task.peer != self._me)
        return step.number, [Changed(task_id), *self._send(task.peer, now)]

    def wake(self, now: Moment) -> list[Effect]:
        due = [peer for peer, at in self._due.items() if at <= now.mono_s]
        return [effect for peer in due for effect in self._send(peer, now)]

    def link_full(self, peer: bytes) -> None:
        if peer not in self._lossy:
            self.doubt(peer)
        self._lossy.add(peer)

    def doubt(self, peer: bytes) -> None:
        """Mark recent steps as lost, before a result's receipt rules out resending them."""
        if peer != self._me and self._table.is_used:
            self._table.doubt(peer)

    def link_room(self, peer: bytes, now: Moment) -> list[Effect]:
        return self.send_again(peer, now) if peer in self._lossy else []

    def send_again(self, peer: bytes, now: Moment) -> list[Effect]:
        """Resend the reports of coding agent actions that `peer` may have missed."""
        self._lossy.discard(peer)
        if peer == self._me or not self._table.is_used:
            return []
        self._table.doubt(peer)
        return self._send(peer, now)

    def _send(self, peer: bytes, now: Moment) -> list[Effect]:
        self._due.pop(peer, None)
        is_ready = self._outbox.delivery.is_up(peer) and peer not in self._lossy
        if not is_ready:
            return []
        key = self._table.series.key
        effects: list[Effect] = []
        for _ in range(UPDATES_A_TURN):
            task_id, steps = self._table.take_unsent(peer, bytes_max=UPDATE_BYTES_MAX)
            if not steps:
                return effects
            task = self._store.received.get(task_id)
            update = state_update(task_id, task and task.context_id, None, now.wall_ms)
            metadata = f'{{"{NODE_KEY}":{{"{key}":[{",".join(steps)}]}}}}'
            update = with_fields(update, metadata=metadata)
            effects += self._outbox.send_progress(peer, task_id, update, now)
        self._due[peer] = now.mono_s + PAUSE_S
        return effects
