"""Assign pool tasks to members. A pool task is stored first, and bound to a member later.

    submit ──▶ placing ── bind ──▶ bound ── any other receipt, cancel, expiry ──▶ an ordinary task
                │   ▲                │
                │   └── "refused" ───┘      the member remembers that it refused this envelope
                └── cancel, expiry, give up ──▶ finished, without having run anywhere

A timeout or a "busy" receipt never reassigns a task, because the member may still run it. Only an
at-least-once task can `move` later.

The caller of `bind` chooses the member. See docs/spec/pools.md and the model in tla/Placing.tla.
"""

import re
from collections.abc import Collection
from dataclasses import replace
from enum import Enum, auto
from itertools import takewhile
from typing import Final

from identity.envelope import Kind, own_payload
from sync.clock import Moment
from sync.hook import Hook
from sync.tasks.conversations import sent_conversation
from sync.tasks.events import Changed, Effect
from sync.tasks.messages import CANCEL_BODY, Failed, Placement, TaskBody, result_task
from sync.tasks.moving import MovableTable
from sync.tasks.outbox import Outbox
from sync.tasks.pool_outcomes import PoolOutcomes
from sync.tasks.pools import Order, OrderQueue, tag_of
from sync.tasks.rows import Outgoing, SentTask
from sync.tasks.states import DeliveryStatus, SenderPhase
from sync.tasks.store import TaskStore

_TASK_ID: Final = re.compile(r"[0-9a-f]{64}")


class MemberAnswer(Enum):
    """The first news of a task after it was sent to a member."""

    REFUSED = auto()
    COMPLETED = auto()  # so quickly that the result also acknowledged it
    TAKEN = auto()  # anything else: it may be running there, or may have failed


class Placing:
    """Assigns each task sent to a pool (the nodes with a given tag) to one of those nodes.

    The callbacks below must not write to the database.

    Attributes:
        on_change: Called when a task may have become ready to assign.
        on_answer: Called with an assigned node's key, and its first answer to the task.
    """

    def __init__(self, store: TaskStore, outbox: Outbox) -> None:
        self.on_change: Hook[[], None] = Hook(lambda: None)
        self.on_answer: Hook[[bytes, MemberAnswer], None] = Hook(lambda _member, _answer: None)
        self.orders = store.orders
        self.movable = MovableTable(store.database)
        self.outcomes = PoolOutcomes()
        self._store = store
        self._outbox = outbox
        # The orders that may wait at a member. This is not stored: after a restart, the few open
        # tasks of a batch are placed as ordinary ones, which is only slower.
        self._prefetched: set[bytes] = set()

    def add(self, task: SentTask, body: bytes, *, until_ms: int, prefetch: bool) -> None:
        """Queue a new task until a node in its pool is chosen to run it.

        Until then, `task.peer` identifies the pool instead of a node.
        """
        context_id = task.context_id or task.id.hex()
        conversation = sent_conversation(task.peer, task.agent, context_id, task.client).key
        home = self.orders.home_of(conversation) or self._member_of_first(task)
        is_behind = home is None and self.orders.has_conversation(conversation)
        order = Order(task.id, task.peer, task.agent, conversation, until_ms, home, is_behind)
        self.orders.add(order, body)
        self._store.unsent.add(task.id)
        if prefetch:
            self._prefetched.add(task.id)
        self.on_change()

    def count_prefetched(self, queue: OrderQueue, count_max: int) -> int:
        """Count the tasks at the front of `queue` that may wait at a member, up to `count_max`."""
        if not self._prefetched:
            return 0
        task_ids = self.orders.first_ids(queue, count_max)
        return len(list(takewhile(self._prefetched.__contains__, task_ids)))

    def _member_of_first(self, task: SentTask) -> bytes | None:
        """Return the pool member that got the earlier task that `task` follows up on, or None.

        A follow-up uses the earlier task's ID as its context ID.
        """
        if not _TASK_ID.fullmatch(task.context_id or ""):
            return None
        first = self._store.sent.get(bytes.fromhex(task.context_id or ""))
        if first is None or first.is_placing or self.orders.get(first.id) is not None:
            return None
        caller = (first.pool, first.agent, first.client, first.context_id)
        return first.peer if caller == (task.pool, task.agent, task.client, None) else None

    def bind(
        self, queue: OrderQueue, member: bytes, tags: Collection[str], now: Moment
    ) -> list[Effect]:
        """Send the oldest task in `queue` to `member`, whose verified tags are `tags`.

        Returns no effects if the node is not eligible or no task is ready.
        """
        if queue.tag not in tags or queue.home not in {None, member}:
            return []
        found = self.orders.assign_first(queue, member)
        if found is None:
            return []
        order, stored = found
        task = self._store.sent.get(order.id)
        assert task is not None, "a queued pool task has a row in tasks_sent"
        placement = Placement(queue.tag, may_move=order.home is None)
        body = stored  # it was stored as a task that may move
        if not placement.may_move:
            body = replace(TaskBody.decode(stored), placement=placement).encode()
        row, effects = self._outbox.put(
            Kind.TASK, body, peer=member, now=now, until_ms=order.until_ms, task_id=task.id
        )
        self._hand_over(task, member, outbox=row.number)
        if not placement.may_move:
            self.settle(task._replace(peer=member))
        return [Changed(task.id), *effects]

    def take_back(self, task: SentTask) -> bool:
        """Requeue a task that the chosen node refused, so that another in the pool can get it.

        Return False if the task cannot be reassigned.
        """
        if task.pool is None or task.outbox is None or not self.orders.unassign(task.id):
            return False
        self._outbox.drop(task.peer, task.outbox)
        self._hand_over(task, task.pool, outbox=None)
        self.on_answer(task.peer, MemberAnswer.REFUSED)
        self.on_change()
        return True

    def resend_pinned(self, task: SentTask, refused: Outgoing, now: Moment) -> list[Effect]:
        """Send a task that its member has forgotten to that member again, as one that may not move.

        No other member may get the task, because it may already have run.
        """
        assert task.pool is not None, "only a pool task may move"
        issued_ms, body = own_payload(refused.data)
        placement = Placement(tag_of(task.pool), may_move=False)
        self._outbox.drop(task.peer, refused.number)
        # The member needs the original issue time to tell that the task predates its restore.
        row, effects = self._outbox.put(
            Kind.TASK,
            replace(TaskBody.decode(body), placement=placement).encode(),
            peer=task.peer,
            now=replace(now, wall_ms=issued_ms),
            until_ms=refused.until_ms,
            task_id=task.id,
        )
        self._store.sent.set_peer(task.id, task.peer, row.number)
        return effects

    def move(
        self, task_id: bytes, member: bytes, tags: Collection[str], now: Moment
    ) -> list[Effect]:
        """Reassign a task that may run more than once to `member`, cancelling it on its old node.

        Returns no effects if the task may not move to this node.
        """
        found = self.movable.bound(only=task_id)
        task = self._store.sent.get(task_id)
        if not found or task is None or task.pool is None or task.outbox is None:
            return []
        if tag_of(task.pool) not in tags or member in {task.peer, *found[0].former}:
            return []
        stored, until_ms = self.movable.leave(found[0])
        self.orders.drop(task.id)
        self._prefetched.discard(task.id)
        self._outbox.drop(task.peer, task.outbox)
        _, effects = self._outbox.put(
            Kind.CANCEL, CANCEL_BODY, peer=task.peer, now=now, until_ms=until_ms, about=task.id
        )
        placement = Placement(tag_of(task.pool), may_move=False)
        body = replace(TaskBody.decode(stored), placement=placement).encode()
        row, sending = self._outbox.put(
            Kind.TASK, body, peer=member, now=now, until_ms=until_ms, task_id=task.id
        )
        if task.status is DeliveryStatus.ACKNOWLEDGED:
            self._store.count(task.peer, acknowledged=-1, queued=1, queued_bytes=task.size_bytes)
            self._store.sent.set_status(task.id, DeliveryStatus.QUEUED)
        self._hand_over(task, member, outbox=row.number)
        self.on_change()
        return [Changed(task.id), *effects, *sending]

    def settle(self, task: SentTask, answer: MemberAnswer = MemberAnswer.TAKEN) -> None:
        """Stop trying to assign `task` to a node in its pool, and unblock its conversation.

        Later tasks in the conversation are routed to the same node, if `task` was assigned to one.
        Call this once the task has finished, or once its assigned node may have received it.
        """
        order = self.orders.drop(task.id)
        if order is None:
            return
        self._prefetched.discard(task.id)
        if order.member is not None:
            self.orders.set_home(order.conversation, order.member)
            self.on_answer(order.member, answer)
        else:
            self.orders.release_next_in_conversation(order.conversation)
        self.on_change()

    def _hand_over(self, task: SentTask, peer: bytes, *, outbox: int | None) -> None:
        """Reassign a queued task to `peer`, updating both peers' counters."""
        self._store.count(task.peer, sent=-1, queued=-1, queued_bytes=-task.size_bytes)
        self._store.count(peer, sent=1, queued=1, queued_bytes=task.size_bytes)
        self._store.sent.set_peer(task.id, peer, outbox)


def was_forgotten(task: SentTask, refused: Outgoing) -> bool:
    """Return whether a member has refused a movable task that it once acknowledged.

    A member that was restored from a backup does this if it is busy when the task is resent.
    """
    if task.pool is None or task.status is not DeliveryStatus.ACKNOWLEDGED or task.cancel:
        return False
    _, body = own_payload(refused.data)
    placement = TaskBody.decode(body).placement
    return placement is not None and placement.may_move


def end_restored_orders(store: TaskStore, now_ms: int) -> None:
    """After restoring a backup, fail the tasks that still wait for a node in their pool.

    They may already have run after the backup was made.
    """
    outcome = Failed("unknown", "this node was restored from a backup; it may have been done")
    for task_id in store.orders.drop_all():
        task = store.sent.get(task_id)
        if task is not None and task.is_placing:
            MovableTable(store.database).drop(task_id)
            store.count(task.peer, queued=-1, queued_bytes=-task.size_bytes, expired=1)
            result = result_task(task.id.hex(), task.context_id, outcome, now_ms)
            phase = SenderPhase.EXPIRED
            store.sent.end(task.id, phase, ended_ms=now_ms, reason=outcome.why, result=result)
