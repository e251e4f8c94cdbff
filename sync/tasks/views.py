"""Read-only queries about tasks: their state, and the reasons for it."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from sync.clock import Moment
from sync.errors import UnknownTask
from sync.tasks import messages
from sync.tasks.conversations import StoredQuestion, sent_conversation
from sync.tasks.label_bits import without_bits
from sync.tasks.lifetime import received_expiry_ms, sent_expiry_ms
from sync.tasks.lists import Page, TaskLists, Wanted
from sync.tasks.mail import ABANDONED, MAY_BE_DONE
from sync.tasks.messages import Disposition
from sync.tasks.outbox import Outbox, TaskClock
from sync.tasks.previews import IncomingPreviews
from sync.tasks.progress import ProgressUpdate
from sync.tasks.receiver import TaskReceiver
from sync.tasks.rows import ReceivedTask, SentTask
from sync.tasks.states import DeliveryStatus, TaskState
from sync.tasks.store import ERASED, TaskStore

Role = Literal["sent", "received"]
Fact = str | int | bool | None
LIST_ROWS_MAX = 1_000


class TaskView(NamedTuple):
    """A task from the point of view of this node."""

    id: bytes
    role: Role
    peer: bytes  # the peer that runs the task, or that sent it
    agent: str
    message_id: str | None
    state: TaskState
    created_ms: int
    expires_ms: int
    ended_ms: int | None
    reason: str  # the reason for a failure or a delay; else empty
    progress: str | None  # the latest A2A TaskStatusUpdateEvent, as JSON
    result: str | None  # the final A2A Task, as JSON
    is_by_peer: bool = False  # the reason comes from the peer, not from this node
    title: str = ""  # the start of the task's text
    context_id: str = ""  # the A2A context ID; defaults to the task ID
    client: str | None = None  # the API client that sent it, if any
    updated_ms: int = 0
    delivery: DeliveryStatus | None = None  # only for sent tasks
    progress_count: int = 0
    pool: bytes | None = None  # the pool's key, which is also `peer` until it is assigned
    is_cancel_asked: bool = False  # only for sent tasks
    origin_task: bytes | None = None  # the parent task, if an agent of this node sent it
    never_ran: bool = False  # a sent task is known to have ended without reaching its agent
    stage: str = ""  # the start of the agent's last progress text

    @property
    def is_placing(self) -> bool:
        return self.peer == self.pool

    @property
    def step(self) -> int:
        """A counter that increases as the task advances, so that watchers can detect changes.

        It starts at 0, and goes up by one when the task starts, reports progress or ends.
        """
        if self.state is TaskState.SUBMITTED and not self.progress_count:
            return 0
        return 1 + self.progress_count + self.is_ended

    @property
    def is_ended(self) -> bool:
        return self.ended_ms is not None


@dataclass(frozen=True, slots=True)
class DeliveryTotals:
    """The number of sent tasks by status. `sent` equals the sum of the others."""

    peer: bytes
    sent: int
    acknowledged: int
    queued: int
    expired: int
    refused: int

    @property
    def conserved(self) -> bool:
        return self.sent == self.acknowledged + self.queued + self.expired + self.refused


class TaskViews:
    """Read-only task queries. They do not need a transaction."""

    def __init__(
        self,
        store: TaskStore,
        outbox: Outbox,
        clock: TaskClock,
        receiver: TaskReceiver,
        previews: IncomingPreviews,
    ) -> None:
        self.conversations = store.conversations
        self.steps = store.steps
        self.confirmations = store.confirmations
        self._previews = previews
        self._store = store
        self.lists = TaskLists(store.database)
        self._outbox = outbox
        self._clock = clock
        self._receiver = receiver

    def ledger(self, peer: bytes | None) -> DeliveryTotals:
        """Count the tasks sent to `peer`, or to all peers if it is None, by delivery status."""
        account = self._store.all_peers() if peer is None else self._store.peer(peer)
        return DeliveryTotals(
            peer=peer or b"",
            sent=account.sent,
            acknowledged=account.acknowledged,
            queued=self._store.sent.queued(peer),
            expired=account.expired,
            refused=account.refused,
        )

    def ledgers(self) -> list[DeliveryTotals]:
        return [self.ledger(peer) for peer in self._store.peers()]

    def get(self, task_id: bytes, role: Role | None = None) -> TaskView:
        """Look up a task, or raise UnknownTask.

        `role` selects the "sent" or "received" record. If both exist, the default is the sent one.
        """
        if role != "received" and (sent := self._store.sent.get(task_id)) is not None:
            return _view_sent(sent, self._store)
        if role != "sent" and (received := self._store.received.get(task_id)) is not None:
            return self._view_received(received)
        raise UnknownTask(task_id)

    def paused(self, task_id: bytes) -> ReceivedTask | None:
        """Return the received task `task_id` if it waits for the owner to resume or cancel it."""
        return self._store.received.get(task_id) if self._store.running.why_held(task_id) else None

    def pause_error(self, task_id: bytes) -> str:
        """Return the error that has paused a task, or "". Only the owner may read it."""
        error = self._store.pauses.error(task_id) if self._store.running.why_held(task_id) else None
        return "" if error is None else error.text

    def of_own_device(self, task_id: bytes) -> ReceivedTask | None:
        """Return the received task `task_id` if the node's owner sent it from another device.

        Otherwise return None, including for tasks from that device's agents or API clients. A
        finished task no longer has the delegation chain that tells these apart, so it qualifies if
        it is stored in one of the owner's conversations from that device.
        """
        task = self._store.received.get(task_id)
        devices = self._receiver.devices
        if task is None or task.finished_ms is None:
            return task if task is not None and devices.is_owners(task) else None
        keys = devices.copy_of(task.agent, task.context).key, task.conversation_key
        is_kept = any(self.conversations.has_task(key, task_id) for key in keys)
        return task if is_kept and devices.is_other(task.peer) else None

    def continued_by(self, task_id: bytes) -> tuple[bytes, str, str] | None:
        """Return the (node, agent, context ID) to which a follow-up to this task should be sent.

        Return None if the node's owner did not send the task, or if it was erased. For a task sent
        to a pool, the pool takes the place of the node.
        """
        if (sent := self._store.sent.get(task_id)) is not None:
            is_own = sent.client is None and sent.origin_task is None and sent.reason != ERASED
            context_id = sent.context_id or task_id.hex()
            return (sent.pool or sent.peer, sent.agent, context_id) if is_own else None
        if (task := self.of_own_device(task_id)) is None:
            return None
        copy = self._receiver.devices.copy_of(task.agent, task.context)
        return copy.peer, copy.agent, copy.context_id

    def opening(self, task_id: bytes) -> str | None:
        """Return the A2A Message with which a task began, or None if it is no longer stored."""
        if (sent := self._store.sent.get(task_id)) is not None:
            context_id = sent.context_id or task_id.hex()
            kept = sent_conversation(sent.pool or sent.peer, sent.agent, context_id, sent.client)
            if sent.reason == ERASED:
                return None
            if message := self.conversations.opening(kept.key, task_id):
                return message
        if (task := self._store.received.get(task_id)) is None or task.reason == ERASED:
            return None
        return task.message or self.conversations.opening(task.conversation_key, task_id)

    def is_stopping(self, view: TaskView) -> bool:
        """Return whether an unfinished task was told to stop."""
        task = self._store.received.get(view.id) if view.role == "received" else None
        return view.is_cancel_asked or (task is not None and task.cancel)

    def is_cleaning_up(self, task_id: bytes) -> bool:
        """Return whether a task of a local agent has begun its cleanup."""
        task = self._store.received.get(task_id)
        return task is not None and self._receiver.cleanups.has_begun(task)

    def held_back(self, view: TaskView) -> str:
        """Return the peer's stated reason for deferring a queued task, or an empty string."""
        reason = self._outbox.delivery.reason(view.peer, self._envelope_of(view))
        return reason or self._outbox.mail.posting(view.peer, view.id)[1]

    def _envelope_of(self, view: TaskView) -> bytes:
        """Return the id of the envelope that carries a task."""
        task = None if view.pool is None else self._store.sent.get(view.id)
        row = task and task.outbox and self._store.outbox.get(task.peer, task.outbox)
        return row.id if row else view.id

    def delivery_status_text(self, view: TaskView) -> str:
        """Return a task's delivery status as the API reports it, such as "queued" or "expired"."""
        if view.delivery is None:
            return "accepted"
        if view.delivery is DeliveryStatus.QUEUED and self.posted_ms(view):
            return "posted"
        may_be_done = view.reason in (MAY_BE_DONE, ABANDONED)
        is_unknown = view.delivery is DeliveryStatus.EXPIRED and may_be_done
        return "unknown" if is_unknown else view.delivery.name.lower()

    def posted_ms(self, view: TaskView) -> int:
        """Return when an unacknowledged task was last stored at a broker, or 0."""
        is_queued = view.delivery is DeliveryStatus.QUEUED
        return self._outbox.mail.posting(view.peer, view.id)[0] if is_queued else 0

    def question(self, view: TaskView) -> StoredQuestion | None:
        """Return the task's unanswered question, or None."""
        if view.state is not TaskState.INPUT_REQUIRED:
            return None
        table = self._store.questions if view.role == "sent" else self._store.asked
        return table.open(view.id)

    def has_asked(self, task_id: bytes, call: int) -> bool:
        """Return whether a local task asked its sender a question in the host call numbered `call`.

        A withdrawn question does not count.
        """
        return self._store.asked.by_call(task_id, call) is not None

    def reply_to(self, task_id: bytes, call: int) -> str | None:
        """Return the reply to the question that a task asked in its host call `call`, or None."""
        question = self._store.asked.by_call(task_id, call)
        return None if question is None or question.reply is None else without_bits(question.reply)

    def history(self, task_id: bytes, limit: int) -> Sequence[str]:
        """Return the last `limit` A2A Messages that precede a local task in its conversation."""
        return self._receiver.asking.history(task_id, limit)

    def earlier_task_with(self, task_id: bytes, text: str) -> bytes | None:
        """Return the latest earlier task of the same conversation with `text` in a message."""
        return self._receiver.asking.earlier_task_with(task_id, text)

    def preview(self, task_id: bytes, *, after: int, role: Role = "sent") -> str:
        """Return a task's streamed text, skipping the first `after` characters."""
        previews = self._previews if role == "sent" else self._receiver.previews
        return previews.text(task_id, after=after)

    def sender_of(self, task_id: bytes) -> tuple[bytes, tuple[str, ...]]:
        """Return the sending peer and delegation chain of an unfinished received task."""
        task = self._store.received.get(task_id)
        assert task is not None, "an unfinished task is stored"
        return task.peer, task.chain

    def parked_for(self, task_id: bytes) -> str | None:
        """Return what a parked (suspended) task waits for, or None if it is not parked."""
        found = self._store.parked.find(task_id)
        return None if found is None else found[0]

    def awaited_keys(self, task_id: bytes) -> Sequence[bytes]:
        """Return the keys of the events that would wake a parked task, such as subtasks' IDs."""
        return self._store.parked.keys_of(task_id)

    def missed(self, view: TaskView, *, after: int) -> list[ProgressUpdate]:
        """Return the task's buffered progress updates that a watcher missed.

        These are the updates whose step counter is strictly between `after` and `view.step`.
        """
        return self._store.recent_progress.between(view.id, after, view.step)

    def made_by(self, task_id: bytes, *, limit: int) -> list[TaskView]:
        """Return a task's subtasks, oldest first, without their output."""
        return [_view_sent(task, self._store) for task in self.lists.made_by(task_id, limit)]

    def list(
        self,
        role: Role,
        wanted: Wanted,
        *,
        limit: int = 100,
        below: int | None = None,
        besides: bytes = b"",
    ) -> Page[TaskView]:
        """Return one page of the tasks that match `wanted`, newest first.

        Tasks received from the peer `besides` are excluded. A task with a large result takes up to
        3 ms.
        """
        limit = max(0, min(limit, LIST_ROWS_MAX))
        if role == "sent":
            sent = self.lists.sent(wanted, limit, below)
            return Page(
                [_view_sent(task, self._store) for task in sent.tasks], sent.below, sent.numbers
            )
        received = self.lists.received(wanted, limit, below, besides=besides)
        views = [self._view_received(task) for task in received.tasks]
        return Page(views, received.below, received.numbers)

    def why(self, task_id: bytes, now: Moment) -> dict[str, Fact]:
        """Return diagnostic fields that explain a task's state. Raises UnknownTask."""
        view = self.get(task_id)
        facts: dict[str, Fact] = {
            "task": task_id.hex(),
            "role": view.role,
            "peer": view.peer.hex(),
            "agent": view.agent,
            "state": str(view.state),
            "reason": view.reason,
            "expires_in_s": (view.expires_ms - self._clock.high_ms(now)) // 1000,
            "link": "up" if self._outbox.delivery.is_up(view.peer) else "down",
        }
        if view.role == "sent":
            sent = self._store.sent.get(task_id)
            assert sent is not None, "it was found just now"
            facts["counted"] = sent.status.name.lower()
            facts["answered_by_peer"] = sent.answered
            facts["cancel_asked"] = sent.cancel
            facts["held_back"] = self.held_back(view)
            facts["attempts"] = self._outbox.delivery.attempts(view.peer, self._envelope_of(view))
            if (word := self.delivery_status_text(view)) != facts["counted"]:
                facts["delivery"] = word
            if sent.origin_task is not None:
                facts["made_by_task"] = sent.origin_task.hex()
                facts["made_by_call"] = sent.origin_call
            return facts
        received = self._store.received.get(task_id)
        assert received is not None, "it was found just now"
        facts["running"] = self._receiver.is_running(task_id)
        facts["parked"] = self.parked_for(task_id) is not None
        facts["agent_ready"] = self._receiver.is_ready(received.agent)
        facts["waiting_for_agent"] = self._store.received.unfinished(received.agent)
        facts["result_delivered"] = received.result is not None and received.outbox is None
        facts["cancel_asked"] = received.cancel
        if received.disposition is not None:
            facts["turned_away"] = Disposition(received.disposition).name.lower()
        return facts

    def _view_received(self, task: ReceivedTask) -> TaskView:
        return TaskView(
            id=task.id,
            role="received",
            peer=task.peer,
            agent=task.agent,
            message_id=task.message_id,
            state=self._receiver.state_of(task),
            created_ms=task.created_ms,
            expires_ms=received_expiry_ms(
                task, self._store, is_running=self._receiver.is_running(task.id)
            ),
            ended_ms=task.finished_ms,
            reason=task.reason,
            progress=None,
            result=task.result,
            title=task.title,
            context_id=task.context_id or task.id.hex(),
            updated_ms=task.finished_ms or task.created_ms,
            stage=task.stage,
        )


def _view_sent(task: SentTask, store: TaskStore) -> TaskView:
    state = task.state
    reason = task.reason
    if task.result is not None and not reason and state is not TaskState.COMPLETED:
        reason = messages.status_text(task.result)
    return TaskView(
        id=task.id,
        role="sent",
        peer=task.peer,
        agent=task.agent,
        message_id=task.message_id,
        state=state,
        created_ms=task.created_ms,
        expires_ms=sent_expiry_ms(task),
        ended_ms=task.ended_ms,
        reason=reason,
        progress=task.progress,
        result=task.result,
        is_by_peer=task.answered or (task.status is DeliveryStatus.REFUSED and not task.is_placing),
        title=task.title,
        context_id=task.context_id or task.id.hex(),
        client=task.client,
        updated_ms=task.updated_ms,
        delivery=task.status,
        progress_count=task.progress_count,
        pool=task.pool,
        is_cancel_asked=task.cancel,
        origin_task=task.origin_task,
        stage=task.stage,
        never_ran=task.ended_ms is not None and not task.answered and task.id in store.unsent,
    )
