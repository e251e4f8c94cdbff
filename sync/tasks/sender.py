"""The sending side of the task engine, which stores a task until its result arrives.

This module decides which `SenderEvent` occurred, and `SENDER_TRANSITIONS` in states.py gives the
next phase. Each transition updates the peer's counters in the same transaction.
"""

import hashlib
import json
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from identity.auto_ids import AUTO_MARK, is_chosen
from identity.envelope import Author, Envelope, Kind
from identity.trust import Scope
from sync.clock import DAY_MS, ClockStep, Moment
from sync.errors import MalformedTask, OutboxFull, ResultGone, SubmitRefused, UnknownTask
from sync.tasks import dialogue, messages
from sync.tasks.conversations import sent_conversation
from sync.tasks.delegated import is_for_owner
from sync.tasks.events import SHARE_OF_AGENTS, Changed, Effect, TaskLimits
from sync.tasks.label_bits import LabelBits
from sync.tasks.lifetime import ARRIVED_LATE, LOST, TaskLifetimes, has_arrived, with_mark
from sync.tasks.mail import ABANDONED, ACCEPTED_EARLIER, MAY_BE_DONE
from sync.tasks.messages import (
    BODY_BYTES_MAX,
    CANCEL_BODY,
    HOPS_MAX,
    Cancelled,
    Completed,
    Disposition,
    Failed,
    JsonBody,
    NeverStarted,
    Outcome,
    Placement,
    Receipt,
    TaskBody,
    check_task,
    is_begun_by_node,
    status_text,
)
from sync.tasks.outbox import Outbox, TaskClock
from sync.tasks.placing import MemberAnswer, Placing, was_forgotten
from sync.tasks.pools import OrderQueue, tag_of
from sync.tasks.previews import IncomingPreviews
from sync.tasks.progress import ProgressUpdate
from sync.tasks.questions import Replying
from sync.tasks.rows import Outgoing, SentTask
from sync.tasks.stages import stage_in
from sync.tasks.states import (
    SENDER_TRANSITIONS,
    DeliveryStatus,
    SenderEvent,
    SenderPhase,
    TaskState,
)
from sync.tasks.steps import steps_in
from sync.tasks.store import TaskStore
from sync.tasks.used_ids import UsedIds

SHORT_LIFE_MS = 7 * DAY_MS  # the signed expiry of a lasting task
_SWEEP_ROWS = 500  # rows handled in one transaction
_LABEL_BYTES = 80  # with less space left, the label is omitted and treated as unknown
_CLIENT_METADATA_BYTES = 64  # overhead for metadata keys and a longer CBOR length prefix


@dataclass(frozen=True, slots=True)
class Origin:
    """Identifies the host call that created a subtask, so that a replay does not create another."""

    task_id: bytes
    call: int

    @property
    def message_id(self) -> str:
        """The subtask's message ID, which is the same on every replay."""
        named = b"akshi-mesh/call" + self.task_id + self.call.to_bytes(8, "big")
        return hashlib.sha256(named).hexdigest()


class NewTask(NamedTuple):
    """A request to send a task to a local or remote agent.

    Attributes:
        peer: The key of a node or pool.
        parts: A2A parts as a JSON array.
        chain: The delegation chain, ending with this node's agent. Empty for a user's task.
        origin: The host call that creates the task, if an agent is sending it.
        message_id: The A2A message ID. By default it is random, or derived from `origin`.
        expires_ms: The wall-clock expiry. The default is one day, or a week for mail.
        extends_to_ms: How long the task may wait once it has begun, or 0. See `lifetime.py`. If
            set, `expires_ms` can only raise the default, and never beyond this time.
        is_lasting: Without `expires_ms`, extend the lifetime to SHORT_LIFE_MS once delivered.
            The peer stores the task for that long, so use this only for interactive tasks.
        scope: The maximum permissions for the task, or None for this node's own work.
        client: The API client sending the task. Message IDs are scoped per client.
        traceparent: The W3C trace context, or an empty string.
        metadata: The A2A message's metadata.
        history: A2A Messages that replace the history stored on the agent's node. The oldest
            are dropped until the task fits in an envelope.
        references: The IDs of related tasks.
        given_id: The message ID to show the agent. If set, deduplication uses only
            `message_id` and ignores the content.
        label: The sending agent's data flow label, if it has one.
        at_least_once: Reassign a pool task if its member is lost.
        builtin: If set, the receiver runs the task only if `agent` is this built-in agent.
        is_attended: The user is looking at a chat that shows the task's confirmations.
        is_bulk: The task is part of a batch, so its result displaces none of the owner's.
    """

    peer: bytes
    agent: str
    parts: str
    chain: tuple[str, ...] = ()
    origin: Origin | None = None
    message_id: str | None = None
    context_id: str | None = None
    expires_ms: int | None = None
    scope: Scope | None = None
    client: str | None = None
    is_lasting: bool = False
    traceparent: str = ""
    metadata: Mapping[str, Any] | None = None
    history: Sequence[Mapping[str, Any]] = ()
    references: Sequence[str] = ()
    given_id: str | None = None
    label: LabelBits | None = None
    at_least_once: bool = False
    builtin: str = ""
    is_attended: bool = False
    is_bulk: bool = False
    extends_to_ms: int = 0

    @property
    def is_owners(self) -> bool:
        """Whether the node's owner sends this task, outside a batch."""
        return not (self.origin or self.chain or self.client or self.is_bulk)

    @property
    def sent_message_id(self) -> str | None:
        """The message ID to send to the peer.

        An API client's ID is hashed with its name, so that clients cannot probe each other's IDs.
        """
        if self.client is None or self.message_id is None:
            return self.message_id
        named = json.dumps(["akshi-mesh/client", self.client, self.message_id])
        return hashlib.sha256(named.encode()).hexdigest()


class TaskSender:
    """Sends tasks to peers, and tracks each task until it ends.

    Call its methods in a transaction.
    """

    def __init__(
        self,
        store: TaskStore,
        author: Author,
        outbox: Outbox,
        clock: TaskClock,
        limits: TaskLimits,
        *,
        lifetimes: TaskLifetimes,
    ) -> None:
        self._store = store
        self._author = author
        self._outbox = outbox
        self._clock = clock
        self._limits = limits
        self._lifetimes = lifetimes
        self.replying = Replying(store, store.questions, outbox, limits)
        self.placing = Placing(store, outbox)
        self.previews = IncomingPreviews()
        self._used_ids = UsedIds(store.database, author.mac, limits, "sent")
        self._offered_at = math.inf  # the commit count when acknowledged tasks were requeued

    def load(self) -> None:
        """At startup, queue the acknowledged but unfinished tasks to be sent again.

        A power loss or a restore may have erased results that peers consider delivered. Receiving
        the task again makes a peer resend its result. Repeated calls do nothing once this has been
        committed.
        """
        commits = self._store.commits
        if commits <= self._offered_at:  # not offered yet, or that transaction failed
            for peer in self._store.peers():
                self._store.outbox.requeue_acknowledged(peer)
            self._offered_at = commits

    def submit(
        self, order: NewTask, now: Moment, *, prefetch: bool = False
    ) -> tuple[bytes, list[Effect]]:
        """Queue a task, and send it now if the peer is connected. Return its ID and the effects."""
        origin = order.origin
        message_id = order.sent_message_id or self._author.nonce().hex() + AUTO_MARK
        self._require_own_conversation(order)
        require_movable(order)
        if origin is not None:
            message_id = origin.message_id
            for same in self._store.sent.by_message_id(message_id):
                if (same.origin_task, same.origin_call) == (origin.task_id, origin.call):
                    return same.id, []
        task_body, body, body_hash, title = self._body(order, message_id)
        if order.message_id is not None and (known := self._same(order, message_id, body_hash)):
            return known, []
        expires_ms = self._expiry(order, now)
        until_ms = expires_ms  # the envelope's expiry, copied to the row once acknowledged
        if order.is_lasting and order.expires_ms is None:
            until_ms = max(expires_ms, now.wall_ms + SHORT_LIFE_MS)
        pool = order.peer if tag_of(order.peer) else None
        extends_to_ms = 0 if pool else self._extension(order, until_ms, now)
        peers_hash = task_body.hash(body)
        body, extends_to_ms = _with_mark_and_trace(order, task_body, body, extends_to_ms)
        self._require_capacity(order, len(body))
        effects: list[Effect] = []
        if pool is None:
            # A user gets the task ID only after an fsync anyway. A subtask must be durable before
            # it is sent, or a replay after a crash would not know about it.
            waits = origin is not None
            row, effects = self._outbox.put(
                Kind.TASK, body, peer=order.peer, now=now, until_ms=until_ms, needs_flush=waits
            )
            task_id, size, outbox = row.id, len(row.data), row.number
        else:
            task_id = TaskBody.decode(body).pool_task_id(self._author.public_key) or b""
            size, outbox = len(body), None
        task = SentTask(
            id=task_id,
            peer=order.peer,
            agent=order.agent,
            message_id=message_id,
            context_id=order.context_id,
            body_hash=body_hash,
            origin_task=origin.task_id if origin else None,
            origin_call=origin.call if origin else None,
            created_ms=now.wall_ms,
            expires_ms=expires_ms,
            size_bytes=size,
            outbox=outbox,
            is_named=origin is not None or order.message_id is not None,
            title=title,
            client=order.client,
            pool=pool,
            extends_to_ms=extends_to_ms,
            peers_hash=None if peers_hash == body_hash else peers_hash,
        )
        self._add(order, task, body, now)
        if pool is not None:
            self.placing.add(task, body, until_ms=until_ms, prefetch=prefetch)
        if order.at_least_once:
            self.placing.movable.add(task_id, body, until_ms=until_ms)
        return task_id, effects

    def _extension(self, order: NewTask, until_ms: int, now: Moment) -> int:
        """Return the time to mark a task with, or 0 if it keeps the signed expiry `until_ms`."""
        extends_to_ms = min(order.extends_to_ms, now.wall_ms + self._limits.life_ms_max)
        is_useless = extends_to_ms <= until_ms or self._lifetimes.is_ignored_by(order.peer)
        return 0 if is_useless else extends_to_ms

    def _add(self, order: NewTask, task: SentTask, body: bytes, now: Moment) -> None:
        has_auto_id = not is_chosen(order.message_id)
        self._store.sent.add(task, is_owners=order.is_owners, has_auto_id=has_auto_id)
        self._store.count(order.peer, sent=1, queued=1, queued_bytes=task.size_bytes)
        self._keep_opening(order, task.id, body, now)

    def _same(self, order: NewTask, message_id: str, body_hash: bytes) -> bytes | None:
        """If `order` is a retry of an earlier task, return that task's ID.

        Otherwise return None.

        Raises SubmitRefused if a different task to the same agent already used `message_id`. If
        either task is addressed to a pool of nodes, agents with the same name on any node count as
        the same agent. The content is not compared if `order.given_id` is set. Raises ResultGone if
        the earlier task has been deleted.
        """
        hint = "use a unique id for each new message"
        for same in self._store.sent.by_message_id(message_id):
            is_same_target = (same.pool or same.peer) == order.peer
            if same.agent != order.agent or not (is_same_target or same.pool or tag_of(order.peer)):
                continue
            if order.client is not None and same.client is None:  # its client was removed
                why = (
                    "cannot reuse this message id: an earlier token with this name already used it"
                )
                raise SubmitRefused(why, hint=hint)
            if not is_same_target or (same.body_hash != body_hash and order.given_id is None):
                # `message_id` may be a hash of the ID that the caller knows.
                why = (
                    f"the message id {order.given_id or order.message_id!r} was already used for "
                    f"a different message, in task {same.id.hex()}"
                )
                raise SubmitRefused(why, hint=hint)
            return same.id
        node = None if tag_of(order.peer) else order.peer
        if is_chosen(order.message_id) and self._used_ids.has(message_id, order.agent, node):
            raise ResultGone(
                f"the message id {order.given_id or order.message_id!r} was already used by a task "
                "whose result is no longer stored, so nothing was sent",
                hint=hint,
            )
        return None

    def _require_own_conversation(self, order: NewTask) -> None:
        """Raise SubmitRefused if a task would continue the conversation of a removed API client.

        Peers identify clients only by name, so a new client with that name would inherit the
        history.
        """
        if order.client is None or order.context_id is None:
            return
        found = sent_conversation(order.peer, order.agent, order.context_id, order.client)
        if self._store.conversations.is_closed(found.key):
            raise SubmitRefused(
                "cannot continue this conversation: an earlier token with this name already "
                "used the context id",
                hint="start a new conversation",
            )

    def _keep_opening(self, order: NewTask, task_id: bytes, body: bytes, now: Moment) -> None:
        if order.origin is not None and not is_for_owner(order.context_id, order.chain):
            return  # a subtask for a peer or client is not one of the owner's conversations
        if (order.context_id or order.given_id) and (task := self._store.sent.get(task_id)):
            message, _ = messages.split_traceparent(TaskBody.decode(body).message)
            opening = dialogue.as_opening(message, task_id, order.context_id)
            self.replying.keep(task, "task", opening, now)

    def cancel(self, task_id: bytes, now: Moment) -> list[Effect]:
        """Cancel a task: withdraw it if it was not acknowledged, and ask the peer to stop it.

        An unacknowledged task may still have arrived, so the peer is always told. If the task was
        already done, its result still arrives.
        """
        task = self._store.sent.get(task_id)
        if task is None:
            raise UnknownTask(task_id)
        if task.ended_ms is not None or task.cancel:
            return []
        if task.is_placing:
            outcome = Cancelled("withdrawn before a pool member received it")
            return self._end(task, SenderEvent.CANCELLED, outcome, now)
        until_ms = self._peers_expiry_ms(task) + self._limits.result_grace_ms
        if SENDER_TRANSITIONS[task.phase][SenderEvent.CANCELLED].is_ended:
            outcome = Cancelled("withdrawn before the peer acknowledged it")
            if task_id in self._store.unsent:
                outcome = Cancelled("withdrawn before it was sent")
            self._end(task, SenderEvent.CANCELLED, outcome, now)
        return [Changed(task_id), *self._offer_cancel(task.peer, task_id, until_ms, now)]

    def cancel_made_by(self, task_id: bytes, now: Moment) -> list[Effect]:
        """Cancel a cancelled task's subtasks, whose results are no longer needed."""
        effects: list[Effect] = []
        for made in self._store.sent.open_of(task_id):
            effects += self.cancel(made, now)
        return effects

    def give_up(self, queue: OrderQueue, why: str, now: Moment) -> list[Effect]:
        """Reject a batch of the oldest tasks that wait in `queue` for a node in their pool."""
        effects: list[Effect] = []
        while len(effects) < _SWEEP_ROWS and (order := self._store.orders.first(queue)):
            task = self._store.sent.get(order.id)
            assert task is not None, "a queued pool task has a row in tasks_sent"
            effects += self._end(task, SenderEvent.REFUSED, NeverStarted("refused", why), now)
        return effects

    def abandon(self, task_id: bytes, peer: bytes, now: Moment) -> list[Effect]:
        """End a task that waits for `peer` as `unknown`, unless it can move to another node."""
        task = self._store.sent.get_for(task_id, peer)
        if task is None or task.ended_ms is not None or self.placing.movable.bound(only=task_id):
            return []
        if task.status is DeliveryStatus.ACKNOWLEDGED:
            self._outbox.observer.result_missed(task)
        self._store.unsent.discard(task_id)  # the proof would contradict this outcome
        return self._end(task, SenderEvent.TIMED_OUT, Failed("unknown", ABANDONED), now)

    def acknowledged(self, outgoing: Outgoing, line: Receipt, now: Moment) -> list[Effect]:
        """Handle the peer's receipt for a task or cancellation."""
        if outgoing.kind is Kind.CANCEL:
            self._outbox.drop(outgoing.peer, outgoing.number)
            # The task is not found if it moved to another pool member.
            if task := self._store.sent.get_for(outgoing.task_id, outgoing.peer):
                self._store.sent.set_cancel(task.id, None)
                if task.origin_task and task.ended_ms and line.disposition is Disposition.UNKNOWN:
                    self._store.sent.expect_no_result(task.id)
                    return [Changed(task.id)]
            return []
        task = self._store.sent.get(outgoing.task_id)
        assert task is not None, "a task in the outbox has its row"
        is_refusal = line.disposition in {Disposition.REFUSED, Disposition.CONFLICT}
        # After an earlier link, the peer may have run the task and forgotten it in a restore.
        if is_refusal and self._outbox.delivery.is_first(outgoing.peer, outgoing.id):
            self._store.unsent.add(task.id)
        match line.disposition:
            case Disposition.ACCEPTED | Disposition.DUPLICATE | Disposition.DONE:
                phase = self._transition(task, SenderEvent.ACCEPTED)
                self._store.sent.set_status(task.id, phase.status)
                if outgoing.until_ms > task.expires_ms:
                    self._store.sent.set_expiry(task.id, outgoing.until_ms)
                if task.extends_to_ms and self._lifetimes.is_ignored_by(task.peer):
                    self._store.sent.drop_extension(task.id, outgoing.until_ms)
                self._outbox.keep(outgoing)
                return [Changed(task.id)]
            case Disposition.UNKNOWN | Disposition.EXPIRED if self._was_lost(task):
                return self._end(task, SenderEvent.TIMED_OUT, Failed("unknown", LOST), now)
            case Disposition.UNKNOWN if task.extends_to_ms:
                return []  # the peer's clock may be ahead, so retry until the task expires here
            case Disposition.EXPIRED:
                expired = Failed("expired", "expired before the peer received it")
                return self._end(task, SenderEvent.UNDELIVERABLE, expired, now)
            case Disposition.REFUSED if self.placing.take_back(task):
                return [Changed(task.id)]
            case Disposition.REFUSED if was_forgotten(task, outgoing):
                return self.placing.resend_pinned(task, outgoing, now)
            case Disposition.CONFLICT:
                why = line.reason or "another task has this message id"
                return self._end(task, SenderEvent.REFUSED, NeverStarted("conflict", why), now)
            case _:
                why = line.reason or "no reason given"
                if task.status is DeliveryStatus.ACKNOWLEDGED:  # the peer was restored since then
                    why += ACCEPTED_EARLIER
                return self._end(task, SenderEvent.REFUSED, NeverStarted("refused", why), now)

    def _was_lost(self, task: SentTask) -> bool:
        """Return whether a peer that does not know an extendable task once had it."""
        return bool(task.extends_to_ms) and has_arrived(task)

    def re_sign(self, outgoing: Outgoing, now: Moment) -> list[Effect]:
        """Handle an envelope that was timestamped while our clock was ahead.

        A cancellation is re-signed. Re-signing a task would change its ID, so the task fails and
        must be sent again.
        """
        if outgoing.kind is Kind.CANCEL:
            self._outbox.drop(outgoing.peer, outgoing.number)
            until_ms = now.wall_ms + self._limits.result_kept_ms
            return self._offer_cancel(outgoing.peer, outgoing.task_id, until_ms, now)
        task = self._store.sent.get(outgoing.task_id)
        assert task is not None, "a task in the outbox has its row"
        return self._end_misdated(task, "ahead", "expired", now)

    def _end_misdated(self, task: SentTask, way: str, code: str, now: Moment) -> list[Effect]:
        why = f"the task was sent while this node's clock was {way}; send it again"
        if task.id not in self._store.unsent:
            why += ", but if the peer's clock was also wrong, first check there that it did not run"
        return self._end(task, SenderEvent.UNDELIVERABLE, Failed(code, why), now)

    def was_accepted(self, task: SentTask) -> bool:
        return task.status is DeliveryStatus.ACKNOWLEDGED or bool(self._store.received.get(task.id))

    def end_backdated(
        self, step: ClockStep, agrees: Callable[[bytes], bool], now: Moment
    ) -> list[Effect]:
        """Fail one batch of the tasks that a slow clock gave an expiry that was already past.

        The new time may be the wrong one, so an earlier time or the task's peer must confirm it.
        """
        effects: list[Effect] = []
        for task in self._store.sent.overdue(DeliveryStatus.QUEUED, now.wall_ms, _SWEEP_ROWS):
            life_ms = self._sealed_expiry_ms(task) - task.created_ms
            if (
                step.first_ms <= task.created_ms <= step.last_ms
                and life_ms <= step.by_ms + 1_000  # the step is not measured exactly
                and task.peer != self._author.public_key
                and (step.was_behind or agrees(task.peer))
            ):
                code = "unknown" if self._outbox.mail.may_have_arrived(task) else "expired"
                effects += self._end_misdated(task, "behind", code, now)
        return effects

    def result(self, envelope: Envelope, now: Moment) -> list[Effect]:
        """Handle the result of a task that we sent; it also acknowledges the task."""
        task_id = envelope.in_reply_to
        assert task_id is not None, "result envelopes always have in_reply_to"
        text = JsonBody.decode(envelope.body).text
        state = messages.check_result(text, task_id.hex())
        task = self._store.sent.get_for(task_id, envelope.author)
        if task is None:
            disposition = Disposition.UNKNOWN
        elif task.peer != envelope.author:
            raise MalformedTask("received a result from a node that did not get the task")
        else:
            disposition = Disposition.DONE
        has_backlog = bool(task and task.pool and self._store.peer(task.pool).queued)
        self._outbox.receipts.note(
            envelope.author, envelope.id, disposition, now.mono_s, expects_more=has_backlog
        )
        if task is None:
            return []
        self._outbox.observer.result_received(
            self._lifetimes.as_hashed_by_peer(task), envelope, state
        )
        if task.answered:
            return []
        is_late = state is TaskState.REJECTED and status_text(text) == ARRIVED_LATE
        if is_late and self._was_lost(task):
            # This answers a copy that went by mail, after a restore made the peer forget the task.
            lost = Failed("unknown", LOST)
            return [] if task.ended_ms else self._end(task, SenderEvent.TIMED_OUT, lost, now)
        is_completed = state is TaskState.COMPLETED
        first_answer = MemberAnswer.COMPLETED if is_completed else MemberAnswer.TAKEN
        phase = self._transition(task, SenderEvent.ANSWERED, first_answer)
        self.placing.outcomes.count(task, state)
        self._store.sent.end(task_id, phase, ended_ms=now.wall_ms, reason="", result=text)
        if task.context_id and (answer := dialogue.as_answer(text, task_id, task.context_id)):
            self.replying.keep(task, "answer", answer, now)
        return [Changed(task_id), *self._outbox.pump(task.peer, now)]

    def progress(self, envelope: Envelope) -> list[Effect]:
        """Handle a progress update of a task that we sent; only the latest is stored."""
        task_id = envelope.in_reply_to
        assert task_id is not None, "progress envelopes always have in_reply_to"
        update = JsonBody.decode(envelope.body).text
        messages.check_update(update, task_id.hex())
        task = self._store.sent.get_for(task_id, envelope.author)
        table = self._store.confirmations
        if (steps := steps_in(update, table.series.key)) is None:
            table = self._store.steps
            steps = steps_in(update, table.series.key)
        # Steps may arrive after the result. Ignore them if the task was erased, which clears its
        # title.
        if task is None or (task.ended_ms is not None and not (steps and task.title)):
            return []
        if task.peer != envelope.author:
            raise MalformedTask("received progress from a node that did not get the task")
        if steps is not None:
            table.put(task_id, task.peer, steps)
            return [Changed(task_id)]
        if envelope.issued_ms < task.progress_ms:
            return []
        if (stage := stage_in(update)) and stage != task.stage:
            self._store.sent.set_stage(task_id, stage)
        if question := self._store.questions.open(task_id):
            if not dialogue.withdraws(update, question.id):
                return []
            self._store.questions.drop_from(task_id, question.number)
        step = task.progress_count + 2
        at_ms = max(task.created_ms, envelope.issued_ms)
        self._store.recent_progress.add(task_id, ProgressUpdate(step, at_ms, status_text(update)))
        self._store.sent.set_progress(task_id, update, envelope.issued_ms)
        return [Changed(task_id)]

    def piece(self, envelope: Envelope) -> list[Effect]:
        """Handle a chunk of streamed text for a task that we sent. It is kept only in memory."""
        task_id = envelope.in_reply_to
        assert task_id is not None, "piece envelopes always have in_reply_to"
        piece = dialogue.PieceBody.decode(envelope.body)
        task = self._store.sent.get_for(task_id, envelope.author)
        if task is None or task.ended_ms is not None:
            return []
        if task.peer != envelope.author:
            raise MalformedTask("received streamed text from a node that did not get the task")
        return [Changed(task_id)] if self.previews.add(task_id, piece) else []

    def hello(self, peer: bytes, epoch: bytes, now: Moment) -> list[Effect]:
        """If the peer has restarted, resend the acknowledged tasks that it may have lost."""
        if self._store.peer(peer).epoch == epoch:
            return []
        self._store.set_epoch(peer, epoch)
        if self._store.outbox.requeue_acknowledged(peer):
            self._outbox.delivery.from_start(peer)
        return self._outbox.pump(peer, now)

    def sweep(self, now: Moment) -> list[Effect]:
        """Fail tasks that expired unacknowledged, or that have no result after the grace period."""
        effects: list[Effect] = []
        clock_ms = self._clock.settled_ms(now)
        for task in self._store.sent.overdue(DeliveryStatus.QUEUED, clock_ms, _SWEEP_ROWS):
            if self._lifetimes.extend_sent(task):
                continue
            outcome: Outcome = Failed("expired", "expired before the peer acknowledged it")
            if task.is_placing:
                outcome = Failed("expired", "expired before a pool member accepted it")
            elif task.id in self._store.unsent:
                outcome = Failed("expired", "expired before it was sent")
            elif self._outbox.mail.may_have_arrived(task):
                outcome = Failed("unknown", MAY_BE_DONE)
            until_ms = self._peers_expiry_ms(task)
            effects += self._end(task, SenderEvent.TIMED_OUT, outcome, now)
            if until_ms > task.expires_ms:  # the peer may have it, with the longer expiry
                effects += self._offer_cancel(task.peer, task.id, until_ms, now)
        late_ms = clock_ms - self._limits.result_grace_ms
        for task in self._store.sent.overdue(DeliveryStatus.ACKNOWLEDGED, late_ms, _SWEEP_ROWS):
            if self._lifetimes.extend_sent(task):
                continue
            outcome = Failed("unknown", "no result arrived; it may have been done")
            effects += self._end(task, SenderEvent.TIMED_OUT, outcome, now)
            self._outbox.observer.result_missed(task)
        if effects:
            self._clock.ms(now, exact=True)
        return effects

    def purge(self, now: Moment) -> bool:
        """Delete some old ended tasks and message IDs, and return True if there may be more."""
        now_ms = self._clock.settled_ms(now)
        before_ms = now_ms - self._limits.finished_kept_ms
        purged = self._store.sent.purge(before_ms, self._limits.finished_rows_max, _SWEEP_ROWS)
        for task in purged:
            if task.is_id_chosen:
                caller = task.client.encode()
                self._used_ids.add(
                    task.message_id, task.agent, task.node, caller=caller, used_ms=task.ended_ms
                )
        return self._used_ids.purge(now_ms) or len(purged) == _SWEEP_ROWS

    def _sealed_expiry_ms(self, task: SentTask) -> int:
        """Return the expiry in an unfinished task's signed message, which the peer enforces."""
        offered = None if task.outbox is None else self._store.outbox.get(task.peer, task.outbox)
        return task.expires_ms if offered is None else offered.until_ms

    def _peers_expiry_ms(self, task: SentTask) -> int:
        """Return the latest time at which the peer may still be working on an unfinished task."""
        sealed_ms = self._sealed_expiry_ms(task)
        if task.extends_to_ms and task.id not in self._store.unsent:
            return task.extends_to_ms
        return sealed_ms

    def _offer_cancel(
        self, peer: bytes, task_id: bytes, until_ms: int, now: Moment
    ) -> list[Effect]:
        row, effects = self._outbox.put(
            Kind.CANCEL, CANCEL_BODY, peer=peer, now=now, until_ms=until_ms, about=task_id
        )
        if self._store.sent.get_for(task_id, peer):  # not found if it moved to another member
            self._store.sent.set_cancel(task_id, row.number)
        return effects

    def _body(self, order: NewTask, message_id: str) -> tuple[TaskBody, bytes, bytes, str]:
        """Validate the task `order`. Return (its body, the encoded body, content hash, title)."""
        if len(order.chain) > HOPS_MAX + is_begun_by_node(order.chain):
            hops = f"{len(order.chain)} agents, at most {HOPS_MAX} are allowed"
            raise SubmitRefused(
                f"the delegation chain is too long: the task was delegated through {hops}"
            )
        if dialogue.NODE_KEY in (order.metadata or ()):
            raise MalformedTask(f"the metadata key {dialogue.NODE_KEY!r} is reserved")
        bare = messages.user_message(order.parts, message_id, order.context_id, order.references)
        ours = {dialogue.BUILTIN: order.builtin} if order.builtin else {}
        metadata = {**(order.metadata or {}), **({dialogue.NODE_KEY: ours} if ours else {})}
        message = dialogue.with_metadata(bare, metadata)
        title = messages.check_message(message).title
        placement = Placement(tag, may_move=True) if (tag := tag_of(order.peer)) else None
        task = TaskBody(order.agent, message_id, order.chain, message, order.scope, placement)
        body = task.encode()
        if len(body) > BODY_BYTES_MAX:
            too_long = f"{len(body)} bytes, but the limit is {BODY_BYTES_MAX}"
            raise SubmitRefused(f"the task is too large: it has {too_long}")
        if order.scope is not None:  # a scope's limits are only checked on decoding
            TaskBody.decode(body)
        check_task(task, self._author.public_key)
        # Hash before adding history, labels and tracing, which may differ on a retry.
        body_hash = task.hash(body)
        if order.history or order.given_id or message_id != (order.message_id or message_id):
            task = replace(task, message=_with_client_data(order, bare, BODY_BYTES_MAX - len(body)))
            body = task.encode()
        elif order.label is not None and len(body) + _LABEL_BYTES <= BODY_BYTES_MAX:
            metadata[dialogue.NODE_KEY] = ours | order.label.metadata[dialogue.NODE_KEY]
            task = replace(task, message=dialogue.with_metadata(bare, metadata))
            body = task.encode()
        if order.is_attended and not order.chain and not tag_of(order.peer):
            marked = replace(task, message=dialogue.as_attended(task.message))
            if len(marked.encode()) <= BODY_BYTES_MAX:  # otherwise the stricter rules apply
                task = marked
                body = task.encode()
        return task, body, body_hash, title

    def _expiry(self, order: NewTask, now: Moment) -> int:
        from_ms = self._clock.ms(now)
        until_ms = now.wall_ms + self._limits.life_ms_max
        expires_ms = order.expires_ms
        if expires_ms is None or order.extends_to_ms:
            # Start from the highest clock seen: otherwise, after a clock was set back, a new task
            # could be expired already.
            expires_ms = min(from_ms + self._limits.life_ms, until_ms)
            if self._outbox.mail.serves(order.peer):
                expires_ms = max(expires_ms, now.wall_ms + self._limits.mail_life_ms)
            if order.extends_to_ms:
                longest_ms = min(order.extends_to_ms, until_ms)
                expires_ms = min(max(expires_ms, order.expires_ms or 0), longest_ms)
        elif order.origin is not None:  # the clock may have gone back since the parent was sent
            expires_ms = min(expires_ms, until_ms)
        if not from_ms < expires_ms <= until_ms:
            span = f"between {from_ms} and {until_ms} ms"
            raise SubmitRefused(
                f"the task's expiry is in the past or too far ahead: {expires_ms} ms is not {span}"
            )
        return expires_ms

    def _require_capacity(self, order: NewTask, size: int) -> None:
        account = self._store.peer(order.peer)
        limits = self._limits
        is_of_owner = order.origin is None and order.client is None
        share = 1.0 if is_of_owner else SHARE_OF_AGENTS
        if (
            account.queued >= share * limits.outbox_rows_max
            or account.queued_bytes + size > share * limits.outbox_bytes_max
        ):
            waiting = f"{account.queued} tasks ({account.queued_bytes} bytes)"
            kind = "pool" if tag_of(order.peer) else "peer"
            hint = "send many tasks as a batch: akshi-node task map TARGET FILE --output PATH"
            if kind == "peer" and not self._outbox.delivery.is_up(order.peer):
                hint = f"wait until the peer is back, cancel some tasks, or {hint}"
            why = f"the outbox is full: {waiting} are already queued for this {kind}"
            raise OutboxFull(why, hint=hint)

    def _end(
        self, task: SentTask, event: SenderEvent, outcome: Outcome, now: Moment
    ) -> list[Effect]:
        """Finish a task with a locally generated result, because the peer sent none."""
        phase = self._transition(task, event)
        assert not isinstance(outcome, Completed), "only the peer can complete a task"
        if not isinstance(outcome, Cancelled):
            self.placing.outcomes.count(task, TaskState.FAILED)
        self._store.sent.end(
            task.id,
            phase,
            ended_ms=now.wall_ms,
            reason=outcome.why,
            result=messages.result_task(task.id.hex(), task.context_id, outcome, now.wall_ms),
        )
        return [Changed(task.id)]

    def _transition(
        self, task: SentTask, event: SenderEvent, answer: MemberAnswer = MemberAnswer.TAKEN
    ) -> SenderPhase:
        """Return the task's next phase after `event`. The caller must store it.

        This updates the peer's counters and, if the task has finished, removes its envelopes from
        the outbox.
        """
        phase = SENDER_TRANSITIONS[task.phase][event]
        if phase.status is not task.status:
            changes = {task.status.name.lower(): -1, phase.status.name.lower(): 1}
            if task.status is DeliveryStatus.QUEUED:
                changes["queued_bytes"] = -task.size_bytes
            self._store.count(task.peer, **changes)
        if task.pool is not None:
            self.placing.settle(task, answer)
            if phase.is_ended:
                self.placing.movable.drop(task.id)
        if phase.is_ended:
            self.replying.ended(task)
            for number in (task.outbox, task.cancel_outbox):
                if number is not None:
                    self._outbox.drop(task.peer, number)
        return phase


def require_movable(order: NewTask) -> None:
    """Refuse `at_least_once` for a task that cannot be retried on another node."""
    if order.at_least_once and not tag_of(order.peer):
        why = "only a task sent to a pool can be retried on another node"
        raise SubmitRefused(why, hint="send it to @TAG/AGENT, or leave out --at-least-once")
    if order.at_least_once and order.context_id is not None:
        why = "a conversation cannot move to another pool member, which would not have its history"
        raise SubmitRefused(why, hint="leave out --conversation, or --at-least-once")


def _with_mark_and_trace(
    order: NewTask, task: TaskBody, body: bytes, extends_to_ms: int
) -> tuple[bytes, int]:
    """Add the lifetime's mark and the trace context to `body`, which encodes `task`, if they fit.

    Return the new body, and `extends_to_ms` or 0 if the body has no mark.
    """
    if extends_to_ms:
        marked = replace(task, message=with_mark(task.message, extends_to_ms))
        if len(marked_body := marked.encode()) <= BODY_BYTES_MAX:
            task = marked
            body = marked_body
        else:
            extends_to_ms = 0
    if order.traceparent and "traceparent" not in (order.metadata or ()):
        message = messages.with_traceparent(task.message, order.traceparent)
        if len(traced := replace(task, message=message).encode()) <= BODY_BYTES_MAX:
            body = traced
    return body, extends_to_ms


def _with_client_data(order: NewTask, bare: str, room: int) -> str:
    """Add an API client's message ID and history from `order` to the A2A Message JSON `bare`.

    They are stored as metadata. The oldest history is dropped until the additions fit in `room`
    bytes.
    """
    own_id = order.given_id or (order.message_id if order.client is not None else None)
    room -= len(dialogue.compact(own_id).encode()) + _CLIENT_METADATA_BYTES
    history: list[Mapping[str, Any]] = []
    if room < 0:
        return dialogue.with_metadata(bare, order.metadata or {})
    for earlier in reversed(order.history):
        text = dialogue.compact(earlier)
        room -= len(text.encode()) + 1
        if room < 0:
            break
        messages.read_message(text)
        history.append(earlier)
    metadata = {**(order.metadata or {}), **dialogue.client_metadata(own_id, history[::-1])}
    message = dialogue.with_metadata(bare, metadata)
    messages.check_message(message)  # embedding the history increases its nesting depth
    return message
