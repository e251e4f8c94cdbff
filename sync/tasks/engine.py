"""The task engine, which sends and receives tasks with exactly-once semantics.

             submit                                             StartAttempt
    user ────────────▶ TaskSender ══TASK══▶ TaskReceiver ──────────────────▶ agent
    or agent               ▲     ◀═RECEIPT═      │  ◀───────────────────────
                           └─────◀═RESULT════════┘      AttemptEnded

The engine does no I/O except through its store:

    with database.transaction():
        effects = tasks.handle(event, now) + tasks.flush(now)
    for effect in effects: perform(effect)         # only after the commit

After a failed transaction, call `load` to rebuild the in-memory state from the database.
docs/spec/tasks.md has the measured cost per task.
"""

import math
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import assert_never

from identity.envelope import Author, Envelope, Kind, own_payload
from identity.keys import Did
from sync.clock import Boot, ClockStep, Moment, is_correction
from sync.errors import MalformedTask
from sync.hook import Hook
from sync.messages import InTransit, LinkDown, LinkRoom, LinkUp, Randomness
from sync.tasks import messages
from sync.tasks.conversations import account_of_client
from sync.tasks.events import (
    AgentReady,
    AgentRemoved,
    AgentStopped,
    AttemptEnded,
    AttemptLost,
    Effect,
    EndFound,
    EnvelopeArrived,
    EnvelopeFromFuture,
    Event,
    ExpiredCopyArrived,
    LinkFull,
    MailRead,
    PeerHello,
    ProgressMade,
    RightsChanged,
    SlotsFreed,
    TaskHeld,
    TaskLimits,
    TaskObserver,
    TaskParked,
    TaskPolicy,
    TaskPosted,
    TaskRefusal,
    TaskResumed,
    TasksPutBack,
    TextWritten,
    TrustLost,
)
from sync.tasks.label_bits import LabelBits
from sync.tasks.lifetime import TaskLifetimes
from sync.tasks.messages import CLOCK_AHEAD, Disposition, ReceiptBody
from sync.tasks.outbox import Outbox, TaskClock
from sync.tasks.pools import OrderQueue
from sync.tasks.questions import Asking, NewReply, Replying
from sync.tasks.receiver import BY_SENDER, TaskReceiver
from sync.tasks.rows import Outgoing
from sync.tasks.sender import NewTask, TaskSender
from sync.tasks.stages import stage_of
from sync.tasks.step_delivery import StepDelivery
from sync.tasks.steps import WorkStep
from sync.tasks.store import TaskStore
from sync.tasks.views import TaskViews
from sync.tasks.waits import WaitNotices

_PURGE_PAUSE_S = 600.0
_PURGE_TASKS = 2_000  # purge early after this many new tasks; a purge scans every row
_FREE_PAUSE_S = 0.05  # delay between batches when freeing storage
MAIL_PAUSE_S = 0.1  # how often to check whether the mailbox has been drained
DEFAULT_LIMITS = TaskLimits()


@dataclass(slots=True)
class _Progress:
    """A running task's unsent progress message, and the earliest time at which it may be sent."""

    next_at: float
    text: str | None = None


class TaskEngine:
    """The state machine that sends and receives tasks with exactly-once delivery.

    Call its methods in a database transaction. They return side effects, such as messages to send,
    which the caller performs after the commit.
    """

    def __init__(
        self,
        *,
        store: TaskStore,
        author: Author,
        policy: TaskPolicy,
        random: Randomness,
        limits: TaskLimits = DEFAULT_LIMITS,
        observer: TaskObserver | None = None,
        settled_ms: Callable[[], int] | None = None,
        boot: Boot | None = None,
    ) -> None:
        """Create an engine. Call `load` before passing it any event.

        `settled_ms` is a clock that ignores brief jumps (see `SettledClock`). Without it, the wall
        clock is assumed not to jump. Without `boot`, the monotonic clock of the events is assumed
        never to start again.
        """
        self._store = store
        self._limits = limits
        self._me = author.public_key
        self._clock = clock = TaskClock(store, settled_ms, boot)
        self._outbox = outbox = Outbox(store, author, limits, random, observer or TaskObserver())
        self.mail = outbox.mail
        self.seal_receipt = outbox.seal_receipt
        self.lifetimes = lifetimes = TaskLifetimes(store)
        # Called inside the transaction of a `TrustLost` event. It must not write.
        self.on_trust_lost: Hook[[], None] = Hook(lambda: None)
        self._sender = TaskSender(store, author, outbox, clock, limits, lifetimes=lifetimes)
        self.receiver = TaskReceiver(
            *(store, policy, outbox, clock, limits),
            me=author.public_key,
            mac=author.mac,
            lifetimes=lifetimes,
            cancel_made_by=self._sender.cancel_made_by,
        )
        self.cleanups = self.receiver.cleanups
        self.placing = self._sender.placing
        self.abandon = self._sender.abandon
        self.views = TaskViews(store, outbox, clock, self.receiver, self._sender.previews)
        self.waits = WaitNotices(store, outbox, self.receiver.notify_if_held)
        self._previews = self.receiver.previews
        self._steps = StepDelivery(store, store.steps, outbox, me=author.public_key)
        self._confirmations = StepDelivery(store, store.confirmations, outbox, me=author.public_key)
        self._of_questions: dict[Kind, Asking | Replying] = {
            Kind.QUESTION: self.receiver.asking,
            Kind.REPLY: self._sender.replying,
        }
        self._progress: dict[bytes, _Progress] = {}
        self._sweep_at = -math.inf
        self._purge_at = -math.inf
        self._free_at = -math.inf
        self._unpark_at = math.inf
        self._new_tasks = 0  # tasks added since the last purge

    # --- the machine ----------------------------------------------------------------------------

    @property
    def deadline(self) -> float:
        """The time on the monotonic clock when `wake` is next due."""
        unpark_at = -math.inf if self._store.parked.has_woken else self._unpark_at
        at = min(self._outbox.deadline, self._sweep_at, unpark_at, self._previews.deadline)
        at = min(at, self._steps.deadline, self._confirmations.deadline)
        if self._store.running.has_leftovers:
            at = min(at, self._free_at)
        for progress in self._progress.values():
            if progress.text is not None:
                at = min(at, progress.next_at)
        return at

    def load(self, now: Moment) -> list[Effect]:
        """Rebuild the in-memory state. Call this at startup and after a failed transaction."""
        self._clock.load()
        self._outbox.load()
        self._sender.load()
        self.lifetimes.forget_support()
        self._sweep_at = now.mono_s
        effects = self.receiver.load(now)
        for peer in self._outbox.delivery.up():
            effects += self._outbox.pump(peer, now)
        return effects

    def rolled_back(self) -> None:
        """Forget task runs started in a failed transaction. Call this before the next commit."""
        self.receiver.rolled_back()

    def handle(self, event: Event, now: Moment) -> list[Effect]:
        """Handle `event` and return its effects.

        Raises:
            MalformedTask: the body of an envelope is invalid; nothing was changed.
        """
        match event:
            case EnvelopeArrived(peer, envelope):
                return self._envelope(peer, envelope, now)
            case EnvelopeFromFuture(peer, envelope_id, ahead_min):
                why = messages.clock_ahead(ahead_min)
                self._outbox.receipts.note(peer, envelope_id, Disposition.BUSY, now.mono_s, why)
                return [TaskRefusal(peer, why)]
            case AttemptEnded(task_id, outcome, label):
                # A result replaces the progress, but the stage tells where a task went wrong.
                is_completed = isinstance(outcome, messages.Completed)
                last = [] if is_completed else self._send_progress(task_id, now)
                self._progress.pop(task_id, None)
                return last + self.receiver.attempt_ended(task_id, outcome, now, label)
            case EndFound(task_id, outcome):
                return self.receiver.end_found(task_id, outcome, now)
            case AttemptLost(task_id):
                self._progress.pop(task_id, None)
                return self.receiver.attempt_lost(task_id, now)
            case TasksPutBack(task_ids):
                return self.receiver.put_back(task_ids, now)
            case TaskParked(task_id):
                last = self._send_progress(task_id, now)
                self._progress.pop(task_id, None)
                self._plan_unpark(now)
                return last + self.receiver.parked(task_id, now)
            case SlotsFreed(agent):
                return self.receiver.start_due(now, agent)
            case TaskHeld(task_id):
                self.receiver.hold(task_id)
                return []
            case TaskResumed(task_id):
                return self.receiver.resume(task_id, now)
            case ProgressMade(task_id, text):
                return self._progress_made(task_id, text, now)
            case TextWritten():
                return self._text_written(event, now)
            case LinkUp() | LinkDown() | LinkFull() | LinkRoom():
                return self._link_changed(event, now)
            case PeerHello() | ExpiredCopyArrived() | TaskPosted() | MailRead():
                return self._catch_up(event, now)
            case AgentReady(agent):
                return self.receiver.agent_ready(agent, now)
            case AgentStopped(agent):
                self.receiver.agent_stopped(agent)
                return []
            case AgentRemoved(agent):
                self._store.events.delete_of_agent(agent)
                return self.receiver.agent_removed(event, now)
            case TrustLost(peer, is_final):
                self._sweep_at = min(self._sweep_at, now.mono_s + _FREE_PAUSE_S)
                self.on_trust_lost()
                if is_final:
                    self._store.events.delete_of_party(str(Did(peer)))
                return self.receiver.trust_lost(peer, now, is_final=is_final)
            case RightsChanged(peer):
                return self.receiver.rights_changed(peer, now)
            case _:
                assert_never(event)

    def wake(self, now: Moment) -> list[Effect]:
        """Run timers: retransmit, expire and purge tasks, and send delayed progress and text."""
        effects = self._outbox.retry(now) + self._previews.wake(now) + self._steps.wake(now)
        effects += self._confirmations.wake(now)
        for task_id, progress in list(self._progress.items()):
            if progress.text is not None and progress.next_at <= now.mono_s:
                effects += self._send_progress(task_id, now)
        is_swept = self._sweep_at <= now.mono_s
        if is_swept:
            # Do not expire a sent task while its result may still be in the mailbox.
            is_unread = self._waits_for_mail(now)
            effects += ([] if is_unread else self._sender.sweep(now)) + self.receiver.sweep(now)
            if self._purge_at <= now.mono_s:
                self._purge(now)
            clock_ms = self._clock.settled_ms(now)
            expiries = (
                self._store.sent.next_expiry_ms(self._limits.result_grace_ms),
                self._store.received.next_expiry_ms(clock_ms),
            )
            next_ms = min((at for at in expiries if at is not None), default=None)
            self._sweep_at = self._sweep_time(now, clock_ms, next_ms)
            if is_unread:
                self._sweep_at = now.mono_s + MAIL_PAUSE_S
            is_behind = self._purge_at <= now.mono_s
            if self.receiver.free() or is_behind:
                self._sweep_at = min(self._sweep_at, now.mono_s + _FREE_PAUSE_S)
        if self._store.running.has_leftovers and self._free_at <= now.mono_s:
            self._free_at = now.mono_s + _FREE_PAUSE_S
            self._store.running.free()
        parked = self._store.parked
        # Also check after every sweep, because the wall clock may have jumped.
        while parked.has_woken or is_swept or self._unpark_at <= now.mono_s:
            parked.has_woken = is_swept = False
            effects += self.receiver.start_due(now)
            self._plan_unpark(now)
        return effects + self._outbox.flush(now)

    def clock_stepped(
        self, step: ClockStep, agrees: Callable[[bytes], bool], now: Moment
    ) -> list[Effect]:
        """Review what was dated before `step`. A peer `agrees` if its clock shows the new time."""
        self._clock.ms(now)
        self._sweep_at = now.mono_s
        if step.was_behind:
            self._store.redate(step)
        delivery = self._outbox.delivery
        effects = self._sender.end_backdated(step, agrees, now)
        if step.by_ms < 0:  # retransmit now, to learn which envelopes the peers find too early
            delivery.forget_all()
        return effects + [sent for peer in delivery.up() for sent in self._outbox.pump(peer, now)]

    def flush(self, now: Moment) -> list[Effect]:
        """Send the receipts that are due. Call this at the end of each batch of events."""
        return self._outbox.flush(now)

    # --- requests from users and agents ---------------------------------------------------------

    def submit(
        self, order: NewTask, now: Moment, *, prefetch: bool = False
    ) -> tuple[bytes, list[Effect]]:
        """Queue the task `order` for delivery. Return its ID and the side effects to perform.

        This is idempotent. If an agent replays the same call, or a caller repeats the same message
        ID and content, the existing task is returned. With `prefetch`, a pool task may wait at a
        member whose recent tasks were short.

        Raises:
            SubmitRefused: The task is too large, its message ID is in use, or the queue is full.
            MalformedTask: The parts or IDs are not valid A2A 1.0.
        """
        task_id, effects = self._sender.submit(order, now, prefetch=prefetch)
        if order.origin is not None:
            self.cleanups.note_subtask(order.origin.task_id, order.origin.call)
        expires_ms = order.expires_ms or now.wall_ms + self._limits.life_ms
        self._note_task(expires_ms, now)
        return task_id, effects

    def cancel(self, task_id: bytes, now: Moment) -> list[Effect]:
        """Request the cancellation of a task that this node sent.

        A `Changed` effect is emitted when the task ends, either by this call or later.

        Raises:
            UnknownTask: this node did not send the task.
        """
        return self._sender.cancel(task_id, now)

    def abort(self, task_id: bytes, why: str, now: Moment) -> list[Effect]:
        """Cancel a sent or received task. If it runs on this node, it ends without its cleanup."""
        effects = self.cancel(task_id, now) if self._store.sent.get(task_id) else []
        if (received := self._store.received.get(task_id)) is not None:
            effects += self.receiver.abort(received, why, now)
        return effects

    def renew(self, task_id: bytes, now: Moment, *, is_held: bool) -> bool:
        """Extend a task that this node sent to itself, if downtime or a clock jump expired it.

        A task that `is_held` for the owner gets the longest life. Return False if the task expired
        before it was accepted, so that it can never run.
        """
        sent = self._store.sent.get(task_id)
        if sent is None or sent.ended_ms is not None:
            return True
        is_stuck = self._clock.settled_ms(now) < sent.expires_ms <= self._clock.ms(now)
        if self._store.received.get(task_id) is None:
            return not is_stuck
        limits = self._limits
        if is_stuck or (is_held and sent.expires_ms <= now.wall_ms + limits.life_ms):
            expires_ms = now.wall_ms + (limits.life_ms_max if is_held else limits.life_ms)
            self._store.sent.set_expiry(task_id, expires_ms)
            self._store.received.set_expiry(task_id, expires_ms)
            self._sweep_at = now.mono_s  # the sweep starts it
        return True

    def give_up(self, queue: OrderQueue, why: str, now: Moment) -> list[Effect]:
        """Reject a batch of the tasks in `queue`, with the reason `why`.

        The tasks were sent to a pool (the nodes with a given tag), and no node in it can run them.
        """
        return self._sender.give_up(queue, why, now)

    def move(
        self, task_id: bytes, member: bytes, tags: Collection[str], now: Moment
    ) -> list[Effect]:
        """Reassign a task that may run more than once to the node `member` of its pool.

        See `Placing.move`.
        """
        if effects := self.placing.move(task_id, member, tags, now):
            self._sender.previews.forget(task_id)
            self._store.drop_steps(task_id)
            self._store.sent.set_stage(task_id, "")
        return effects

    def reply(self, order: NewReply, now: Moment) -> list[Effect]:
        """Reply to the open question of a task that this node sent.

        Raises:
            UnknownTask: This node did not send the task.
            SubmitRefused: The task is not waiting for this reply, or the reply is too large.
            MalformedTask: The parts or ID are not valid A2A 1.0.
        """
        return self._sender.replying.reply(order, now)

    def ask(
        self, task_id: bytes, call: int, parts: str, now: Moment, label: LabelBits | None = None
    ) -> list[Effect]:
        """Send a question from a locally running task to the node that sent the task.

        `call` numbers the agent's request within the task, so that a replay does not ask twice. A
        `Changed` effect is emitted when the reply arrives.

        Raises:
            SubmitRefused: The task has finished, or has asked too many questions.
            MalformedTask: The parts are not valid A2A 1.0.
        """
        asked = self.receiver.asking.ask(task_id, call, parts, now, label)
        return self._previews.flush(task_id, now) + self._send_progress(task_id, now) + asked

    def record_step(self, task_id: bytes, step: WorkStep, now: Moment) -> tuple[int, list[Effect]]:
        """Store one action (step) of a coding agent, and report it to the task's sender.

        Return the step's number and the side effects to perform. Pending streamed text is sent
        before the step.

        Raises:
            MalformedTask: The task has finished, or `step` updates a step that does not exist.
        """
        number, effects = self._steps.record(task_id, step, now)
        return number, self._previews.flush(task_id, now) + effects

    def is_linked(self, peer: bytes) -> bool:
        return self._outbox.delivery.is_up(peer)

    def record_confirmation(
        self, task_id: bytes, step: WorkStep, now: Moment, *, may_have_ended: bool = False
    ) -> list[Effect]:
        """Store the node's own report about a task, and send it to the task's sender.

        Raises:
            MalformedTask: The task is unknown, or has finished and `may_have_ended` is false.
        """
        _, effects = self._confirmations.record(task_id, step, now, may_have_ended=may_have_ended)
        return effects

    def withdraw(self, task_id: bytes, call: int | None, now: Moment) -> list[Effect]:
        """Withdraw the unanswered question that a locally running task asked its sender.

        If `call` is given, do so only if the host call with that number asked the question.
        """
        return self.receiver.asking.withdraw(task_id, call, now)

    def note_history_read(self, task_id: bytes) -> None:
        """Record that the agent running this task has read its conversation history.

        The task is then stored as part of a conversation, even if it has no context ID.
        """
        self.receiver.asking.note_reader(task_id)

    def release(self, client: str, now: Moment) -> list[Effect]:
        """Clean up after the API client `client` was removed.

        Its unfinished tasks and subtasks are cancelled, its tasks are no longer attributed to it,
        and its conversations are closed.
        """
        unfinished = self._store.sent.release(client)
        self._store.conversations.close(account_of_client(client))
        return [effect for task_id in unfinished for effect in self.abort(task_id, BY_SENDER, now)]

    def quota_used(self, peer: bytes) -> float:
        """Return the fraction of `received_rows_max` that the tasks from `peer` occupy."""
        return self._store.peer(peer).received / self._limits.received_rows_max

    def unfinished(self, agent: str) -> list[bytes]:
        """Return the IDs of a local agent's unfinished tasks, except parked (suspended) ones."""
        rows = self._store.received
        most = 2 * self._limits.waiting_max
        waiting = [rows.waiting(agent, queue, 0, most) for queue in rows.queues(agent)]
        return [task_id for queue in waiting for _, task_id in queue]

    def listen_to_outbox(self, need_link: Callable[[bytes], None]) -> None:
        """Register a callback that receives a peer's key whenever a message is queued for the
        peer.
        """
        self._outbox.need_link = need_link

    def watch_transit(self, is_in_transit: InTransit) -> None:
        """Postpone each retransmission for as long as `is_in_transit` returns True."""
        self._outbox.delivery.is_in_transit = is_in_transit

    def clock_high_ms(self, now: Moment) -> int:
        """Return the latest wall-clock time seen, so that expired tasks stay expired."""
        return self._clock.high_ms(now)

    # --- internals ------------------------------------------------------------------------------

    def _link_changed(
        self, event: LinkUp | LinkDown | LinkFull | LinkRoom, now: Moment
    ) -> list[Effect]:
        match event:
            case LinkUp(peer):
                self._outbox.delivery.link_up(peer)
                self._previews.send_again(peer, now)
                self.waits.link_up(peer)
                if peer != self._me:
                    self.waits.resend_stages(peer, held=self.receiver.held_of(peer))
                steps = self._confirmations.send_again(peer, now)
                return steps + self._steps.send_again(peer, now) + self._outbox.pump(peer, now)
            case LinkDown(peer):
                self._outbox.link_down(peer)
                self._confirmations.doubt(peer)  # the result may now go by mail
                return []
            case LinkFull(peer, envelope_id):
                self._outbox.delivery.link_full(peer, envelope_id, now.mono_s)
                if envelope_id is None:
                    self._previews.link_full(peer)
                    self._steps.link_full(peer)
                    self._confirmations.link_full(peer)
                return []
            case LinkRoom(peer):
                self._outbox.delivery.link_room(peer, now.mono_s)
                self._previews.link_room(peer, now)
                steps = self._confirmations.link_room(peer, now) + self._steps.link_room(peer, now)
                return steps + self._outbox.retry(now) + self._outbox.pump(peer, now)
            case _:
                assert_never(event)

    def _catch_up(
        self, event: PeerHello | ExpiredCopyArrived | TaskPosted | MailRead, now: Moment
    ) -> list[Effect]:
        """Handle what arrives after this node or a peer has been away."""
        match event:
            case ExpiredCopyArrived(envelope):
                return self.receiver.expired_copy(envelope, now)
            case PeerHello(peer, epoch):
                self.lifetimes.forget_support()
                if self.mail.serves(peer) and self._store.peer(peer).epoch != epoch:
                    self.mail.peer_restarted(peer)
                return self._sender.hello(peer, epoch, now)
            case TaskPosted(envelope):
                assert envelope.expires_ms is not None, "task envelopes always expire"
                self._note_task(envelope.expires_ms, now)
                return self.receiver.posted_task(envelope, now)
            case MailRead():
                return self.receiver.mail_read(now)
            case _:
                assert_never(event)

    def _envelope(self, peer: bytes, envelope: Envelope, now: Moment) -> list[Effect]:
        if envelope.author != peer:
            raise MalformedTask("the envelope's author is not the peer that sent it")
        match envelope.kind:
            case Kind.TASK:
                effects = self.receiver.task(envelope, now)
                if envelope.expires_ms is not None:
                    self._note_task(envelope.expires_ms, now)
                return effects
            case Kind.RECEIPT:
                return self._receipts(envelope, now)
            case Kind.RESULT:
                return self._sender.result(envelope, now)
            case Kind.PROGRESS:
                return self._sender.progress(envelope)
            case Kind.CANCEL:
                return self.receiver.cancel(envelope, now)
            case Kind.QUESTION:
                return self._sender.replying.question_arrived(envelope, now)
            case Kind.REPLY:
                effects = self.receiver.asking.reply_arrived(envelope, now)
                return effects + self.receiver.notify_if_held(envelope.in_reply_to or b"", now)
            case Kind.PIECE:
                return self._sender.piece(envelope)
            case _:
                raise MalformedTask(f"a {envelope.kind.value} is not a task message")

    def _receipts(self, envelope: Envelope, now: Moment) -> list[Effect]:
        """Process a peer's receipt, which acknowledges or defers messages from our outbox.

        Then send the peer any further messages for which there is now room.
        """
        effects: list[Effect] = []
        signed: list[Outgoing] = []
        for receipt in ReceiptBody.decode(envelope.body).receipts:
            outgoing = self._outbox.offered(envelope.author, receipt.id)
            if outgoing is None:
                continue  # already settled, or sent on an earlier link and due for retransmission
            is_result = outgoing.kind is Kind.RESULT
            of_question = self._of_questions.get(outgoing.kind)
            if receipt.disposition is Disposition.BUSY:
                peer = outgoing.peer
                reason = receipt.reason
                if reason.startswith(CLOCK_AHEAD) and self._must_date_again(outgoing, now):
                    half = of_question or (self.receiver if is_result else self._sender)
                    effects += half.re_sign(outgoing, now)
                    continue
                self.mail.rest(outgoing, now, reason)
                if self._outbox.delivery.rest(peer, outgoing.id, now.mono_s, reason):
                    effects.append(TaskRefusal(peer, f"the peer deferred delivery: {reason}"))
            elif of_question is not None:
                of_question.settled(outgoing)
            elif is_result:
                self.receiver.acknowledged(outgoing)
                if receipt.disposition is Disposition.DONE:
                    signed.append(outgoing)
            else:
                effects += self._sender.acknowledged(outgoing, receipt, now)
        if signed:
            self._outbox.observer.results_acknowledged(signed, envelope)
        return effects + self._outbox.pump(envelope.author, now)

    def _waits_for_mail(self, now: Moment) -> bool:
        """Return whether to postpone expiring overdue tasks until our mailbox on a broker is read.

        The unread messages in that mailbox may include the tasks' results.
        """
        if not self.mail.is_used:
            return False
        next_ms = self._store.sent.next_expiry_ms(self._limits.result_grace_ms)
        is_overdue = next_ms is not None and next_ms <= self._clock.settled_ms(now)
        return is_overdue and not self.mail.is_read()

    def _plan_unpark(self, now: Moment) -> None:
        wait_ms = self._store.parked.next_ms(now.wall_ms) - now.wall_ms
        is_soon = wait_ms <= 1_000 * self._limits.sweep_s
        self._unpark_at = now.mono_s + wait_ms / 1_000 if is_soon else math.inf

    def _progress_made(self, task_id: bytes, text: str, now: Moment) -> list[Effect]:
        if not self.receiver.is_running(task_id):
            return []
        progress = self._progress.setdefault(task_id, _Progress(now.mono_s))
        cut = text[: self._limits.progress_characters_max]
        progress.text = cut.encode(errors="replace").decode()
        if stage := stage_of(progress.text):
            self._store.received.set_stage(task_id, stage)
        return self._send_progress(task_id, now) if progress.next_at <= now.mono_s else []

    def _text_written(self, written: TextWritten, now: Moment) -> list[Effect]:
        task = self._store.received.get(written.task_id)
        if task is None or task.finished_ms is not None or task.cancel:
            return []
        return self._previews.add(task.id, task.peer, written.offset, written.text, now)

    def _send_progress(self, task_id: bytes, now: Moment) -> list[Effect]:
        """Send the latest progress of a task, unless it was sent already."""
        progress = self._progress.get(task_id)
        task = self._store.received.get(task_id)
        if progress is None or progress.text is None or task is None:
            return []
        update = messages.status_update(task_id.hex(), task.context_id, progress.text, now.wall_ms)
        progress.text = None
        self.waits.replaced(task_id)
        progress.next_at = now.mono_s + self._limits.progress_pause_s
        return self._outbox.send_progress(task.peer, task_id, update, now)

    def _purge(self, now: Moment) -> None:
        """Delete one batch of old tasks, and schedule another immediately if more remain."""
        has_more = self._sender.purge(now) | self.receiver.purge(now)
        has_more |= self._store.conversations.purge(self._clock.settled_ms(now))
        self._purge_at = now.mono_s + (0 if has_more else _PURGE_PAUSE_S)
        self._new_tasks = 0

    def _note_task(self, expires_ms: int, now: Moment) -> None:
        """Schedule an expiry check for a new task.

        After every _PURGE_TASKS new tasks, also schedule the deletion of old ones.
        """
        self._new_tasks += 1
        if self._new_tasks == _PURGE_TASKS:
            self._purge_at = self._sweep_at = now.mono_s
        clock_ms = self._clock.ms(now)
        self._sweep_at = min(self._sweep_at, self._sweep_time(now, clock_ms, expires_ms))

    def _sweep_time(self, now: Moment, clock_ms: int, expires_ms: int | None) -> float:
        """Return when, on the monotonic clock, to check for tasks that expire at `expires_ms`."""
        if expires_ms is None:
            return now.mono_s + self._limits.sweep_s
        wait_s = (expires_ms - clock_ms) / 1000
        return now.mono_s + min(max(wait_s, 0.001), self._limits.sweep_s)

    def _must_date_again(self, outgoing: Outgoing, now: Moment) -> bool:
        """Return whether a queued envelope was signed while our clock was far ahead."""
        task = self._store.sent.get(outgoing.task_id) if outgoing.kind is Kind.TASK else None
        if task and self._sender.was_accepted(task):
            return False  # its date was right then, so the clock may be behind now
        issued_ms, _ = own_payload(outgoing.data)
        return is_correction(now.wall_ms, issued_ms)
