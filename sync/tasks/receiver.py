"""The receiving side of the task engine, which stores, acknowledges and runs each task once.

`RECEIVER_TRANSITIONS` in states.py lists the states and why each is entered. A task is stopped when
its sender cancels it or loses permission to use the agent. Results are retransmitted until
acknowledged.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from operator import countOf, itemgetter
from typing import Any, Self

from identity.auto_ids import is_chosen
from identity.envelope import Envelope, Kind
from identity.keys import Did
from sync.clock import Moment
from sync.errors import MalformedTask
from sync.hook import Hook
from sync.tasks import messages
from sync.tasks.cleanups import EXPIRED, NO_REPLY, Cleanups, outcome_after_cleanup
from sync.tasks.delegated import is_from_client
from sync.tasks.dialogue import (
    in_context,
    is_attended,
    node_metadata,
    required_builtin,
    without_node_metadata,
)
from sync.tasks.events import (
    SHARE_OF_AGENTS,
    AgentRemoved,
    CancelAttempt,
    Changed,
    DropStaged,
    Effect,
    StartAttempt,
    TaskLimits,
    TaskPolicy,
    TaskRefusal,
)
from sync.tasks.label_bits import LabelBits, bits_in, with_bits
from sync.tasks.lifetime import ARRIVED_LATE, TaskLifetimes, lock_limit_ms, without_mark
from sync.tasks.messages import (
    BODY_BYTES_MAX,
    CANCEL_BODY,
    Cancelled,
    Completed,
    Disposition,
    Failed,
    JsonBody,
    NeverStarted,
    Outcome,
    TaskBody,
    load_task,
)
from sync.tasks.outbox import Outbox, TaskClock
from sync.tasks.own_devices import OwnDevices
from sync.tasks.pauses import BROKEN
from sync.tasks.previews import OutgoingPreviews
from sync.tasks.questions import Asking
from sync.tasks.rows import Outgoing, Queue, ReceivedTask, write_provenance
from sync.tasks.states import TaskState
from sync.tasks.store import TaskStore
from sync.tasks.used_ids import UsedIds

RESULT_BYTES_MAX = BODY_BYTES_MAX - 2_048  # leaves space for ids, state and time of the A2A Task
WHY_CHARACTERS_MAX = 2_000  # longer failure reasons are truncated
BY_SENDER = "cancelled by its sender"
BY_OWNER = "cancelled on its agent's node"
_GONE = Failed(
    "unknown",
    "the message id was already used by a task whose result is no longer stored, so nothing ran",
)
NOT_UNDONE = ", and were not undone"  # in a task's `steps_note`
_PURGE_ROWS = 500  # rows deleted in one transaction
_FREED_ROWS = 64  # rows cleared in one transaction: up to 4 MB

_DUE_ROWS = 16  # parked tasks examined per free slot
_TURNS_MAX = 16_384  # round-robin positions; reset when full, since peers can mint keys
# The levels of round-robin scheduling: (quota owner, sent by an agent), then peer, then origin.
_Turn = tuple[tuple[bytes, bool], bytes, str]


class TaskReceiver:
    """Accepts tasks from peers, schedules them on local agents, and sends back their results.

    Call its methods in a transaction.
    """

    def __init__(
        self,
        store: TaskStore,
        policy: TaskPolicy,
        outbox: Outbox,
        clock: TaskClock,
        limits: TaskLimits,
        *,
        me: bytes,
        mac: Callable[[bytes], bytes],
        lifetimes: TaskLifetimes,
        cancel_made_by: Callable[[bytes, Moment], list[Effect]],
    ) -> None:
        # Hooks for pools. `why_not_free` returns why an agent declines a peer's reassignable task,
        # or None. `on_load` is called inside the transaction when an agent's load may have
        # changed, and must not write.
        self.why_not_free: Hook[[str, bytes], str | None] = Hook(lambda _agent, _peer: None)
        self.on_load: Hook[[str], None] = Hook(lambda _agent: None)
        self._cancel_made_by = cancel_made_by
        self._store = store
        self._me = me
        self._policy = policy
        self._outbox = outbox
        self._clock = clock
        self._limits = limits
        self._lifetimes = lifetimes
        self.devices = OwnDevices(store.conversations, me=me)
        self.asking = Asking(store, outbox, limits, policy, self.devices)
        self.previews = OutgoingPreviews(outbox)
        self.cleanups = Cleanups(store)
        self._used_ids = UsedIds(store.database, mac, limits, "received")
        # Results up to this size are never dropped, since even the maximum number fits the quota.
        self._short_bytes = limits.kept_bytes_max // limits.received_rows_max
        self._ready_agents: set[str] = set()
        self._removed: dict[str, Failed] = {}  # the outcome for each removed agent's tasks
        # Running task -> (agent, commit count when it started). If that transaction failed, the
        # attempt never started.
        self._running: dict[bytes, tuple[str, int]] = {}
        # Entries removed from `_running` in the latest transaction, and the commit count before it.
        # A rollback restores them, because their outcomes will be reported again.
        self._ended: dict[bytes, tuple[str, int]] = {}
        self._ended_at = 0
        self._first: dict[str, bytes | None] = {}  # by agent: the task to replay first
        self._held_tasks: set[bytes] = set()  # tasks paused until the operator resumes them
        self._posted: dict[bytes, str] = {}  # mailed tasks awaiting `MailRead`, with their agents
        # The last row that was started, by agent and queue, so that each start need not read the
        # earlier rows again.
        self._started_rows: dict[str, dict[Queue, int]] = {}
        # Peer that is no longer trusted -> the last row whose storage was freed.
        self._to_free: dict[bytes, int] = {}
        # The round-robin position at each level of a `_Turn`, keyed by agent and the levels above.
        self._last_turn: dict[tuple[str, tuple[object, ...]], Any] = {}
        # By peer, the agents that skipped its tasks because its trust is awaiting renewal.
        self._await_renewal: dict[bytes, set[str]] = {}
        # Agents with tasks that are expired only according to a recent clock jump.
        self._maybe_expired: set[str] = set()

    def load(self, now: Moment) -> list[Effect]:
        """Reset the scheduling state, and start any queued tasks that have a free slot."""
        self.rolled_back()
        self._started_rows.clear()
        self.cleanups.due()  # so that no task pays for the query
        return self._restart_queues(self._ready_agents, now)

    def rolled_back(self) -> None:
        """Restore the set of running tasks after a failed transaction."""
        commits = self._store.commits
        if self._ended_at >= commits:
            self._running.update(self._ended)
        self._ended.clear()
        for task_id, (_, begun_at) in list(self._running.items()):
            if begun_at >= commits:
                del self._running[task_id]

    def is_running(self, task_id: bytes) -> bool:
        return task_id in self._running

    def state_of(self, task: ReceivedTask) -> TaskState:
        if (final := task.final_state) is not None:
            return final
        if self._store.asked.open(task.id) is not None:
            return TaskState.INPUT_REQUIRED
        has_begun = task.id in self._running or self._store.parked.find(task.id) is not None
        is_working = has_begun and task.id not in self._held_tasks
        return TaskState.WORKING if is_working else TaskState.SUBMITTED

    def is_ready(self, agent: str) -> bool:
        return agent in self._ready_agents

    # --- envelopes ------------------------------------------------------------------------------

    def task(self, envelope: Envelope, now: Moment) -> list[Effect]:
        """Handle a new or retransmitted task envelope."""
        offer = _Offer.of(envelope, self._limits)
        # Look for a duplicate before checking limits or permissions. A retransmission must get the
        # original decision, or the sender could be told that a task that ran was refused.
        known = self._store.received.get(envelope.id)
        if known is None and offer.task_id != envelope.id:
            known = self._store.received.get(offer.task_id)
        if known is not None:
            return self._answer_repeat(known, envelope.id, now)
        is_of_agents = bool(offer.body.chain)
        refusal = self._reason_to_refuse(envelope, now, is_of_agents=is_of_agents)
        if refusal is not None:
            self._acknowledge(envelope, *refusal, now)
            return []
        agent = offer.body.agent
        same = self._store.received.by_message_id(envelope.author, agent, offer.body.message_id)
        if same is not None:
            return self._answer_same_message(same, offer, now)
        # The sending side of this node remembers the IDs of its own tasks.
        keeps_id = envelope.author != self._me and offer.is_id_chosen
        named = (offer.body.message_id, agent, envelope.author)
        # A parent can outlive the row of its subtask. See `UsedIds.keep_if_subtask`.
        has_purged = self._store.peer(envelope.author).purged_through_ms > 0
        may_be_old_subtask = is_of_agents and has_purged and envelope.author != self._me
        if (keeps_id or may_be_old_subtask) and self._used_ids.has(*named):
            result = messages.result_task(offer.task_id.hex(), offer.context_id, _GONE, now.wall_ms)
            return self._answer_without_running(offer, result, _GONE.why, now)
        row = offer.row(now)
        reason = self._why_not_allowed(row)
        if reason is None and offer.body.placement is not None and offer.body.placement.may_move:
            reason = self.why_not_free(agent, envelope.author)
        if reason is not None:
            # Store the refusal. A retransmission may arrive after the operator has granted the
            # permission, and must not run a task that the sender believes was refused.
            return self._refuse(offer, Disposition.REFUSED, reason, now)
        if not self._has_room(envelope.author, agent, is_of_agents=is_of_agents):
            self._acknowledge(envelope, Disposition.BUSY, "its queue is full", now)
            return []
        self._add(row, envelope, now)
        if keeps_id:
            self._used_ids.add(*named, caller=self._sponsor(row.peer), used_ms=now.wall_ms)
        self.devices.keep_opening(row, now)
        receipts = self._outbox.receipts
        receipts.note(row.peer, envelope.id, Disposition.ACCEPTED, now.mono_s, task_id=row.id)
        if row.peer != self._me and self._store.running.hold_if_lost(row.id, envelope.issued_ms):
            self.hold(row.id)
            return self.notify_if_held(row.id, now)
        return self._fill_slots(agent, now)

    def expired_copy(self, envelope: Envelope, now: Moment) -> list[Effect]:
        """Tell a sender whether this node still has a task that may outlive its signed expiry."""
        if (known := self._store.received.get(envelope.id)) is not None:
            return self._answer_repeat(known, envelope.id, now)
        self._acknowledge(envelope, Disposition.UNKNOWN, "", now)
        return [TaskRefusal(envelope.author, ARRIVED_LATE)]

    def posted_task(self, envelope: Envelope, now: Moment) -> list[Effect]:
        """Handle a task that arrived through this node's mailbox on a broker.

        If the task has expired, the sender is still told whether it ran. The exception is an
        unknown expired task that is old enough for its record to have been deleted, or whose sender
        is over its quota: that task gets no result.
        """
        offer = _Offer.of(envelope, self._limits)
        peer = envelope.author
        if self._store.received.get(envelope.id) or self._store.received.get(offer.task_id):
            return self.task(envelope, now)
        row = offer.row(now, copy=True)
        if row.expires_ms > self._clock.ms(now):
            self._posted[row.id] = row.agent
            return self.task(envelope, now)
        # If rows this old were purged, the task may already have run, so do not report a rejection.
        is_forgotten = row.expires_ms <= self._store.peer(peer).purged_through_ms
        if is_forgotten or self._why_over_quota(peer, share=SHARE_OF_AGENTS):
            return self.expired_copy(envelope, now) if offer.extends_to_ms else []
        self._add(row, envelope, now)
        return self._finish(row, NeverStarted("expired", ARRIVED_LATE), now)

    def mail_read(self, now: Moment) -> list[Effect]:
        """Start the tasks that arrived through the broker, now that the whole mailbox is read."""
        agents = set(self._posted.values())
        self._posted = {}
        return self._restart_queues(agents, now)

    def cancel(self, envelope: Envelope, now: Moment) -> list[Effect]:
        """Cancel a task at the request of its sender."""
        if envelope.body != CANCEL_BODY:
            raise MalformedTask("a cancellation must have an empty body")
        task_id = envelope.in_reply_to
        assert task_id is not None, "cancel envelopes always have in_reply_to"
        task = self._store.received.get(task_id)
        if task is None:
            self._acknowledge(envelope, Disposition.UNKNOWN, "", now)
            return []
        if task.peer != envelope.author:
            raise MalformedTask("received a cancellation from a node that did not send the task")
        self._acknowledge(envelope, Disposition.DONE, "", now)
        return self.cancel_here(task, now, why=BY_SENDER)

    def cancel_here(self, task: ReceivedTask, now: Moment, *, why: str = BY_OWNER) -> list[Effect]:
        """Cancel a task. If it may have something to undo, it ends after its cleanup."""
        if self.cleanups.is_needed(task):
            return self._begin_cleanup(task, why, now) + self._fill_slots(task.agent, now)
        return [] if task.cancel else self._stop(task, why, now)

    def abort(self, task: ReceivedTask, why: str, now: Moment) -> list[Effect]:
        """End a task, and its subtasks on this node, without any cleanup."""
        if task.finished_ms is not None:
            return []
        self.cleanups.skip(task)
        subtasks = self.cleanups.awaited(task.id)
        effects = self._stop(task, why, now)
        for subtask_id in subtasks:
            if (subtask := self._store.received.get(subtask_id)) is not None:
                effects += self.abort(subtask, BY_SENDER, now)
        return effects

    def acknowledged(self, result: Outgoing) -> None:
        """Handle the peer's acknowledgment of a result."""
        self._outbox.drop(result.peer, result.number)
        self._store.received.set_outbox(result.task_id, None)
        if len(result.data) > self._short_bytes:
            self._evict_results(result)

    def _evict_results(self, result: Outgoing) -> None:
        """Enforce a peer's storage quota after it acknowledged `result`.

        The content of its oldest acknowledged results is deleted first. If a limited scan frees too
        little, the content of `result` is deleted as well. For a task that this node sent to
        itself, the content is always deleted, because the sent record has a copy.
        """
        rows = self._store.received
        sponsor = self._sponsor(result.peer)
        if result.peer != self._me:
            surplus = self._store.with_sponsored(sponsor).kept_bytes - self._limits.kept_bytes_max
            if surplus <= 0:
                return
            for task_id, peer in rows.oldest_answers(sponsor, self._short_bytes):
                freed = rows.drop_answer(task_id)
                self._store.count(peer, kept_bytes=-freed)
                surplus -= freed
                if surplus <= 0:
                    return
        self._store.count(result.peer, kept_bytes=-rows.drop_answer(result.task_id))

    def re_sign(self, result: Outgoing, now: Moment) -> list[Effect]:
        """Re-sign a result that the peer deferred because our clock was ahead when it was
        signed.
        """
        self._outbox.drop(result.peer, result.number)
        task = self._store.received.get(result.task_id)
        assert task is not None, "a result in the outbox has its task"
        return self._offer_again(task, now)

    # --- attempts -------------------------------------------------------------------------------

    def agent_ready(self, agent: str, now: Moment) -> list[Effect]:
        if agent not in self._ready_agents:
            self._ready_agents.add(agent)
            self._removed.pop(agent, None)
            self._first[agent] = self._store.parked.turn_of(agent)
        return self._fill_slots(agent, now)

    def start_due(self, now: Moment, agent: str | None = None) -> list[Effect]:
        """Start the tasks of `agent` that are ready to run.

        Without `agent`, do so for every agent that has parked (suspended) tasks.
        """
        agents = sorted(self._store.parked.counts) if agent is None else [agent]
        return [effect for name in agents for effect in self._fill_slots(name, now)]

    def agent_stopped(self, agent: str) -> None:
        self._ready_agents.discard(agent)

    def agent_removed(self, event: AgentRemoved, now: Moment) -> list[Effect]:
        """Fail a removed agent's tasks that are not running. The sandbox stops the running ones."""
        agent = event.agent
        self.agent_stopped(agent)
        self._removed[agent] = outcome = Failed("agent-stopped", event.why)
        had_cleanups = event.had_cleanups or self.cleanups.can_clean_up(agent)
        effects: list[Effect] = []
        for task in self._listed(self._store.received.unfinished_for(agent)):
            if had_cleanups:
                self.cleanups.lose_code(task)
            if task.finished_ms is None and task.id not in self._running:
                effects += self._finish_idle(task, outcome, now)
        return effects

    def attempt_ended(
        self, task_id: bytes, outcome: Outcome, now: Moment, label: LabelBits | None = None
    ) -> list[Effect]:
        """Store the outcome, and send it to the peer until the peer acknowledges it."""
        if task_id not in self._running:
            return []  # the attempt began in a failed transaction, or its end was reported twice
        task = self._leave(task_id)
        if task.finished_ms is not None:
            return []
        self.cleanups.settle_if_cleaned_up(task.id)
        if self.cleanups.is_settling(task):
            if isinstance(outcome, Cancelled):
                return self._settle(task, now, label) + self._fill_slots(task.agent, now)
            self.cleanups.close(task.id)  # it ended before the cancellation reached it
        elif task.id in self.cleanups.due() and not isinstance(outcome, Completed):
            problem = f": {outcome.why}" if isinstance(outcome, Failed) else ""
            outcome = outcome_after_cleanup(task, f"its cleanup did not finish{problem}")
        elif isinstance(outcome, Cancelled):
            outcome = Cancelled(task.reason or outcome.why)
        elif isinstance(outcome, Failed) and task.latest_expiry_ms <= now.wall_ms:
            self.cleanups.skip(task)  # it was killed at its expiry, before `sweep` ran
        return [*self._finish(task, outcome, now, label), *self._fill_slots(task.agent, now)]

    def parked(self, task_id: bytes, now: Moment) -> list[Effect]:
        """Free the concurrency slot of a task that was just parked (suspended), or paused.

        If the task was cancelled or its agent removed in the meantime, end it.
        """
        if task_id not in self._running:
            return []
        task = self._leave(task_id)
        if task.agent in self._removed and task.finished_ms is None:
            return self._finish_idle(task, self._removed[task.agent], now)
        is_stopped = task.cancel and task.id not in self.cleanups.due()
        effects = self._stop(task, task.reason, now) if is_stopped else []
        if self._store.running.why_held(task_id):
            self.hold(task_id)
            effects += [Changed(task_id), *self.notify_if_held(task_id, now)]
        return effects + self._fill_slots(task.agent, now)

    def put_back(self, task_ids: Iterable[bytes], now: Moment) -> list[Effect]:
        """Queue tasks again as if they had never started. End those that were stopped meanwhile."""
        tasks = [self._leave(task_id) for task_id in task_ids if task_id in self._running]
        effects: list[Effect] = []
        for task in tasks:
            self._store.running.release(task.id)
            if task.agent in self._removed and task.finished_ms is None:
                effects += self._finish_idle(task, self._removed[task.agent], now)
            else:
                effects += self._stop(task, task.reason, now) if task.cancel else [Changed(task.id)]
        return effects + self._restart_queues({task.agent for task in tasks}, now)

    def _leave(self, task_id: bytes) -> ReceivedTask:
        if self._ended_at != self._store.commits:
            self._ended.clear()
            self._ended_at = self._store.commits
        self._ended[task_id] = self._running.pop(task_id)
        task = self._store.received.get(task_id)
        assert task is not None, "an unfinished task is not purged"
        return task

    def end_found(self, task_id: bytes, outcome: Outcome, now: Moment) -> list[Effect]:
        """Store an outcome recovered after a crash, unless the task already has one."""
        assert task_id not in self._running, "outcomes are recovered before agents start"
        task = self._store.received.get(task_id)
        if task is None or task.finished_ms is not None:
            return []
        return self._finish(task, outcome, now)

    def attempt_lost(self, task_id: bytes, now: Moment) -> list[Effect]:
        agent, _ = self._running.pop(task_id, ("", 0))
        return self._restart_queues([agent], now) if agent else []

    def hold(self, task_id: bytes) -> None:
        """Do not start the task until `resume`. The task can still be cancelled or expire."""
        assert task_id not in self._running, "tasks are held before agents are ready"
        self._held_tasks.add(task_id)
        # A task that an error has paused stays parked, so that a bug cannot fill its agent's queue.
        is_broken = self._store.running.why_held(task_id) == BROKEN
        if not is_broken and (task := self._store.received.get(task_id)) is not None:
            self._store.received.unpark(task)

    def held_of(self, peer: bytes) -> list[bytes]:
        unfinished = self._store.received.unfinished_of(peer) if self._held_tasks else ()
        return [task_id for task_id in unfinished if task_id in self._held_tasks]

    def resume(self, task_id: bytes, now: Moment) -> list[Effect]:
        task = self._store.received.get(task_id)
        if task_id not in self._held_tasks or task is None:
            return []
        self._held_tasks.remove(task_id)
        self._store.received.unpark(task)
        notice = self._tell_sender(task, TaskState.WORKING, messages.RESUMED, now)
        return notice + self._restart_queues([task.agent], now)

    def notify_if_held(self, task_id: bytes, now: Moment) -> list[Effect]:
        """Notify a task's sender if the task is paused until the operator resumes it.

        The sender would otherwise assume that the task is running.
        """
        task = self._store.received.get(task_id) if task_id in self._held_tasks else None
        return self._tell_sender(task, TaskState.SUBMITTED, messages.HELD, now) if task else []

    def _tell_sender(
        self, task: ReceivedTask, state: TaskState, text: str, now: Moment
    ) -> list[Effect]:
        if task.peer == self._me or task.finished_ms is not None:
            return []
        update = messages.status_update(task.id.hex(), task.context_id, text, now.wall_ms, state)
        return self._outbox.send_progress(task.peer, task.id, update, now)

    def trust_lost(self, peer: bytes, now: Moment, *, is_final: bool = True) -> list[Effect]:
        """Stop all tasks from `peer`, which is no longer trusted, including those delegated onward.

        A task that reached this node through other nodes was limited by `peer`'s permissions. If it
        kept running, only the intermediaries' permissions would apply.
        """
        effects: list[Effect] = []
        if is_final:
            self._to_free[peer] = 0
            self._await_renewal.pop(peer, None)
        rows = self._store.received
        lost = str(Did(peer))
        for task in self._listed((*rows.unfinished_of(peer), *rows.unfinished_through(lost))):
            if task.peer == peer and not is_final and task.id not in self._running:
                continue
            if task.peer == peer or any(hop.partition("/")[0] == lost for hop in task.chain):
                effects += self.abort(task, "its sender is no longer trusted", now)
        return effects

    def rights_changed(self, peer: bytes, now: Moment) -> list[Effect]:
        """Recheck `peer`'s tasks after its permissions changed.

        Stop those that are no longer allowed, and start those that were waiting for expired trust
        to be renewed.
        """
        effects: list[Effect] = []
        may_renew = self._policy.may_renew(peer)
        for task in self._listed(self._store.received.unfinished_of(peer)):
            reason = self._why_not_allowed(task)
            if reason is not None and (task.id in self._running or not may_renew):
                effects += self.abort(task, f"no longer allowed: {reason}", now)
        return effects + self._restart_queues(self._await_renewal.pop(peer, ()), now)

    def free(self) -> bool:
        """Delete one batch of stored results for untrusted peers. Return whether more remain.

        Each task's final state is kept, so that it cannot run twice if the peer is trusted again.
        """
        for peer, after in list(self._to_free.items())[:1]:
            last, freed = self._store.received.empty(peer, after, _FREED_ROWS)
            self._store.count(peer, kept_bytes=-freed)
            if last is None:
                del self._to_free[peer]
            else:
                self._to_free[peer] = last
        return bool(self._to_free)

    def sweep(self, now: Moment) -> list[Effect]:
        """Expire tasks. The sandbox stops the running ones that need no cleanup."""
        agents = self._maybe_expired
        self._maybe_expired = set()
        effects = self._restart_queues(agents, now)  # the clock may have been corrected
        clock_ms = self._clock.settled_ms(now)
        for overdue in self._listed(self._store.received.overdue(clock_ms)):
            task = self._extended(overdue, now)
            if task.expires_ms > clock_ms or task.finished_ms is not None:
                continue
            if task.id not in self._running or self.cleanups.is_needed(task):
                effects += self._expire(task, now)
            if task.id in self.cleanups.due():
                effects += self._fill_slots(task.agent, now)
        return effects

    def purge(self, now: Moment) -> bool:
        """Delete one batch of finished, expired tasks. Return whether there may be more.

        This cannot cause a second run, because retransmissions that old are always rejected.
        """
        self._clock.ms(now, exact=True)
        clock_ms = self._clock.settled_ms(now)
        purged = self._store.received.purge(clock_ms, self._clock.since_boot(now), _PURGE_ROWS)
        for task in purged:
            self._started_rows.clear()  # SQLite reuses the numbers of deleted rows
            self._store.raise_purged(task.peer, task.expires_ms)
            self._store.count(task.peer, received=-1, kept_bytes=-task.result_bytes)
            if task.extends_to_ms and task.peer != self._me:
                self._used_ids.keep_if_subtask(task, sponsor=self._sponsor(task.peer))
        overdue = self._store.outbox.overdue(clock_ms, _PURGE_ROWS)
        for outgoing in overdue:
            self._outbox.drop(outgoing.peer, outgoing.number)
            if outgoing.kind is Kind.RESULT:
                self._store.received.set_outbox(outgoing.task_id, None)
            elif outgoing.kind is Kind.CANCEL:
                self._store.sent.set_cancel(outgoing.task_id, None)
            else:
                table = self._store.questions if outgoing.kind is Kind.REPLY else self._store.asked
                table.unset_outbox(outgoing.task_id, outgoing.number)
        return bool(overdue) or len(purged) == _PURGE_ROWS

    def _extended(self, task: ReceivedTask, now: Moment) -> ReceivedTask:
        is_running = task.id in self._running
        return self._lifetimes.extended(task, self._clock.ms(now), is_running=is_running)

    def _listed(self, task_ids: Iterable[bytes]) -> Iterator[ReceivedTask]:
        """Load tasks lazily, because finishing one task may modify another."""
        for task_id in dict.fromkeys(task_ids):
            task = self._store.received.get(task_id)
            assert task is not None, "it was listed in this transaction"
            yield task

    # --- admission ------------------------------------------------------------------------------

    def _reason_to_refuse(
        self, envelope: Envelope, now: Moment, *, is_of_agents: bool
    ) -> tuple[Disposition, str] | None:
        """Return a receipt code and reason if the task has expired or its sender is over quota.

        Otherwise, return None. No record of the task is stored for these refusals.
        """
        clock_ms = self._clock.ms(now)  # may correct the stored clock
        purged_through_ms = self._store.peer(envelope.author).purged_through_ms
        assert envelope.expires_ms is not None, "task envelopes always expire"
        if envelope.expires_ms <= max(clock_ms, purged_through_ms):
            self._clock.ms(now, exact=True)
            return Disposition.EXPIRED, ARRIVED_LATE
        why = self._why_over_quota(envelope.author, share=SHARE_OF_AGENTS if is_of_agents else 1.0)
        return (Disposition.BUSY, why) if why else None

    def _why_not_allowed(self, task: ReceivedTask) -> str | None:
        reason = self._policy.may_task(task.peer, task.agent)
        builtin = None if reason else required_builtin(task.message)
        if builtin is not None and builtin != self._policy.builtin_of(task.agent):
            return f"the task is for a built-in agent, but another agent is now named {task.agent}"
        return reason or self.devices.refusal(task.peer, task.named_context)

    def _why_over_quota(self, peer: bytes, *, share: float) -> str:
        """Return a refusal message if `peer` has used the fraction `share` of any task quota.

        Otherwise, return an empty string.
        """
        account = self._store.with_sponsored(self._sponsor(peer))
        limits = self._limits
        if account.received >= share * limits.received_rows_max:
            return "the sender has too many tasks that have not expired yet"
        if (
            account.owed >= share * limits.outbox_rows_max
            or account.owed_bytes >= share * limits.outbox_bytes_max
        ):
            return "too many results are waiting for the sender's acknowledgement"
        return ""

    def _answer_repeat(self, known: ReceivedTask, envelope_id: bytes, now: Moment) -> list[Effect]:
        """Respond to a retransmitted task with the original decision, resending any result."""
        disposition = Disposition.DUPLICATE
        reason = ""
        effects: list[Effect] = []
        if known.disposition is not None:
            disposition = Disposition(known.disposition)
            reason = known.reason
        elif known.finished_ms is not None:
            disposition = Disposition.DONE
            if known.outbox is None:
                # The peer acknowledged the result, but then lost it in a restore or a power loss.
                effects = self._offer_again(known, now)
        else:
            effects = self.asking.ask_again(known, now) + self.notify_if_held(known.id, now)
        self._outbox.receipts.note(known.peer, envelope_id, disposition, now.mono_s, reason)
        return effects

    def _answer_same_message(self, same: ReceivedTask, offer: _Offer, now: Moment) -> list[Effect]:
        """Handle the incoming task `offer`, which reuses the message ID of the stored task `same`.

        It is refused if the content differs, deferred while `same` is unfinished, and otherwise
        given the same result.
        """
        if same.body_hash != offer.body_hash:
            reason = f"task {same.id.hex()} already used this message id with different content"
            return self._refuse(offer, Disposition.CONFLICT, reason, now)
        if same.finished_ms is None:
            reason = f"the same message is being worked on as task {same.id.hex()}"
            self._acknowledge(offer.envelope, Disposition.BUSY, reason, now)
            return []
        # The work is done already: send its result for this envelope as well, instead of running it
        # twice.
        result = messages.readdressed(_repeatable(same, now), offer.task_id.hex())
        return self._answer_without_running(offer, result, same.reason, now)

    def _answer_without_running(
        self, offer: _Offer, result: str, reason: str, now: Moment
    ) -> list[Effect]:
        task = offer.row(now, copy=True)
        self._add(task, offer.envelope, now)
        effects = self._store_result(task, result, reason, now)
        self._acknowledge(offer.envelope, Disposition.DONE, "", now)
        return effects

    def _has_room(self, peer: bytes, agent: str, *, is_of_agents: bool) -> bool:
        """Return whether the agent's queue can accept another task from `peer`.

        For fairness, a peer must have fewer queued tasks than the queue has free slots.
        `is_of_agents` means that an agent or API client, rather than a user, sent the task. All
        local agents together count as one peer, while this node's owner may exceed the queue's
        limit slightly.
        """
        if self._store.parked.counts[agent] >= self._limits.parked_max:
            return False
        waiting = self._store.received.queues(agent)
        most = self._limits.waiting_max
        total = sum(waiting.values())
        if peer == self._me and not is_of_agents:
            return total < most + most // 8
        if total < most - total:  # under half full, so no peer can be over its share
            return True
        sponsor = self._sponsor(peer)
        own = sum(
            count
            for (other, origin), count in waiting.items()
            if self._sponsor(other) == sponsor and (other != self._me or origin)
        )
        return own < most - total

    def _sponsor(self, peer: bytes) -> bytes:
        return peer if peer == self._me else self._policy.sponsor_of(peer)

    def _refuse(
        self, offer: _Offer, disposition: Disposition, reason: str, now: Moment
    ) -> list[Effect]:
        """Permanently refuse the task envelope in `offer`.

        A task addressed to a pool of nodes may still be sent again in a new envelope.
        """
        row = offer.row(now, copy=True)._replace(id=offer.envelope.id)
        row = row._replace(finished_ms=now.wall_ms, disposition=disposition, reason=reason)
        self._add(row, offer.envelope, now)
        self._acknowledge(offer.envelope, disposition, reason, now)
        return [TaskRefusal(row.peer, reason)]

    def _add(self, task: ReceivedTask, envelope: Envelope, now: Moment) -> None:
        # The lifetime comes from the sender's two dates, because our clock may already be fast.
        life_ms = min(task.expires_ms - envelope.issued_ms, self._limits.life_ms_max)
        boot, boot_ms = self._clock.since_boot(now)
        self._store.received.add(task, kept_until=(boot, boot_ms + life_ms))
        self._store.sponsor(task.peer, self._sponsor(task.peer))
        self._store.count(task.peer, received=1)

    def _acknowledge(
        self, envelope: Envelope, disposition: Disposition, reason: str, now: Moment
    ) -> None:
        self._outbox.receipts.note(envelope.author, envelope.id, disposition, now.mono_s, reason)

    # --- starting and ending --------------------------------------------------------------------

    def _restart_queues(self, agents: Iterable[str], now: Moment) -> list[Effect]:
        """Like `_fill_slots`, but also reconsider the tasks that were skipped earlier."""
        effects: list[Effect] = []
        for agent in sorted(agents):
            self._started_rows.pop(agent, None)
            effects += self._fill_slots(agent, now)
        return effects

    def _fill_slots(self, agent: str, now: Moment) -> list[Effect]:
        """Start tasks up to the agent's concurrency limit.

        Suspended tasks that were woken go first, then queued tasks in round-robin order.
        """
        self.on_load(agent)
        effects: list[Effect] = []
        while agent in self._ready_agents:
            running = countOf(map(itemgetter(0), self._running.values()), agent)
            waits = running < self._store.received.unfinished(agent)
            if not (waits or self._store.parked.counts[agent]):
                break
            if running >= self._policy.slots(agent):
                break
            row = self._next_to_resume(agent, now) or (self._next_task(agent) if waits else None)
            if row is None:
                break
            effects += self._start(row, now)
        return effects

    def _next_to_resume(self, agent: str, now: Moment) -> ReceivedTask | None:
        """Return the agent's next task to resume, or None.

        That is the task that must be replayed first after a restart, or else a suspended task that
        was woken.
        """
        rows = self._store.received
        parked = self._store.parked
        first = self._first.pop(agent, None)
        if first is not None and first not in self._held_tasks and parked.find(first) is None:
            row = rows.get(first)
            if row is not None and row.finished_ms is None and first not in self._running:
                return row
        # A task counts as running until `parked` is called, which then checks again.
        for task_id in parked.due(agent, now.wall_ms, _DUE_ROWS):
            row = None if task_id in self._running else rows.get(task_id)
            row = row and self._extended(row, now)
            if row is not None and row.expires_ms > self._clock.ms(now):  # else `sweep` ends it
                rows.unpark(row)
                return row
        return None

    def _next_task(self, agent: str) -> ReceivedTask | None:
        """Return the agent's next queued task, chosen round-robin among senders, or None.

        The round-robin has three nested levels: the quota that a task counts against, the peer that
        sent it, and the agent or API client that originated it.
        """
        turns: list[_Turn] = [
            ((self._sponsor(peer), bool(origin)), peer, origin)
            for peer, origin in self._store.received.queues(agent)
        ]
        if len(self._last_turn) > _TURNS_MAX:
            self._last_turn.clear()
        if len(turns) > 1:
            turns.sort(key=partial(self._round_robin_key, agent))
        for turn in turns:
            row = self._next_of(Queue(*turn[1:]), agent)
            if row is not None:
                for depth, step in enumerate(turn):
                    self._last_turn[agent, turn[:depth]] = step
                return row
        return None

    def _round_robin_key(self, agent: str, turn: _Turn) -> list[tuple[bool, Any]]:
        """Return a sort key that orders the agent's task queues for round-robin scheduling.

        `turn` identifies a queue by (quota, peer, originating agent or API client). For each of the
        three, the order starts just after the most recently served value and wraps around.
        """
        place = []
        for depth, step in enumerate(turn):
            last = self._last_turn.get((agent, turn[:depth]))
            place.append((last is not None and last >= step, step))
        return place

    def _next_of(self, queue: Queue, agent: str) -> ReceivedTask | None:
        """Return the oldest task of the queue that can start."""
        begun = self._started_rows.setdefault(agent, {})
        if len(begun) > 2 * self._limits.waiting_max:  # a peer can invent any number of origins
            begun.clear()
        while rows := self._store.received.waiting(agent, queue, begun.get(queue, 0), 1):
            ((begun[queue], task_id),) = rows
            is_held = task_id in self._held_tasks or task_id in self._posted
            if task_id not in self._running and not is_held:
                return self._store.received.get(task_id)
        return None

    def _start(self, row: ReceivedTask, now: Moment) -> list[Effect]:
        row = self._extended(row, now)
        if self.cleanups.is_settling(row):
            return self._settle(row, now)
        if row.cancel and row.id not in self.cleanups.due():
            return self._finish_idle(row, Cancelled(row.reason), now)
        if row.expires_ms <= self._clock.settled_ms(now):
            return self._expire(row, now)
        # Only the unsettled clock says that the task expired. Neither run nor fail it yet.
        if row.expires_ms <= self._clock.ms(now):
            self._maybe_expired.add(row.agent)
            return []
        reason = self._why_not_allowed(row)
        if reason is not None and self._policy.may_renew(row.peer):
            self._await_renewal.setdefault(row.peer, set()).add(row.agent)
            return []
        # The peer lost permission while the task was queued, possibly while this node was stopped.
        if reason is not None:
            return self.abort(row, f"no longer allowed: {reason}", now)
        self._running[row.id] = (row.agent, self._store.commits)
        message = without_node_metadata(row.message)
        named = row.named_context
        return [
            StartAttempt(
                row.id,
                row.agent,
                row.peer,
                row.chain,
                message if named is None else in_context(message, named.name),
                row.latest_expiry_ms,
                row.scope,
                row.created_ms,
                None if named is None else named.device,
                is_attended=not row.chain and is_attended(row.message),
                lock_ms=lock_limit_ms(row, now.wall_ms, self._limits),
            ),
            Changed(row.id),
        ]

    def _stop(self, task: ReceivedTask, why: str, now: Moment) -> list[Effect]:
        if task.finished_ms is not None:
            return []
        if task.id not in self._running:
            return self._finish_idle(task, Cancelled(why), now)
        self._store.received.set_cancel(task.id, why)
        return [CancelAttempt(task.id)]

    def _expire(self, task: ReceivedTask, now: Moment) -> list[Effect]:
        self._clock.ms(now, exact=True)
        if self.cleanups.has_begun(task):
            late = outcome_after_cleanup(task, "its cleanup did not finish in time")
            return self._finish_idle(task, late, now)
        if task.id in self._held_tasks and (error := self._store.pauses.error(task.id)):
            # An exception has passed through the task's handlers. A kill or a trap has not.
            if error.failure.code != "guest-error":
                self.cleanups.skip(task)
            return self._finish_idle(task, error.failure, now) + self._cancel_made_by(task.id, now)
        outcome: Failed | NeverStarted = NeverStarted("expired", "expired before it was started")
        if self._store.asked.open(task.id) is not None:
            outcome = Failed("expired", NO_REPLY)
        elif (parked := self._store.parked.find(task.id)) is not None:
            outcome = Failed("timeout", f"{EXPIRED} while it waited for {parked[0]}")
        elif task.id in self._running:
            outcome = Failed("timeout", f"{EXPIRED} before it had a result")
        elif self._store.running.last_call(task.id) >= 0:
            outcome = Failed("timeout", f"{EXPIRED} before it could continue")
        if self.cleanups.is_needed(task) and task.id not in self._held_tasks:
            return self._begin_cleanup(task, outcome.why, now)
        self.cleanups.skip(task)
        return self._finish_idle(task, outcome, now) + self._cancel_made_by(task.id, now)

    def _begin_cleanup(self, task: ReceivedTask, why: str, now: Moment) -> list[Effect]:
        """Tell the task's code to clean up. The caller then fills the agent's slots."""
        self.cleanups.begin(task, why, self._clock.ms(now))
        self._started_rows.pop(task.agent, None)  # it may have been skipped as expired
        effects = [CancelAttempt(task.id), Changed(task.id), *self._cancel_made_by(task.id, now)]
        return effects + self.asking.withdraw(task.id, None, now)

    def _settle(
        self, task: ReceivedTask, now: Moment, label: LabelBits | None = None
    ) -> list[Effect]:
        """End a task that has cleaned up, or park it while a subtask has no result."""
        if self.cleanups.park_for_subtasks(task):
            return [Changed(task.id)]
        self.cleanups.close(task.id)
        return self._finish(task, outcome_after_cleanup(task), now, label, is_settled=True)

    def _finish_idle(self, task: ReceivedTask, outcome: Outcome, now: Moment) -> list[Effect]:
        """End a task that is not running, discarding earlier attempts' uncommitted changes."""
        was_parked = self._store.parked.find(task.id) is not None
        cancel = [CancelAttempt(task.id)] if was_parked else []
        return [DropStaged(task.id), *cancel, *self._finish(task, outcome, now, is_idle=True)]

    def _finish(
        self,
        task: ReceivedTask,
        outcome: Outcome,
        now: Moment,
        label: LabelBits | None = None,
        *,
        is_idle: bool = False,
        is_settled: bool = False,
    ) -> list[Effect]:
        """Store and send a task's result, and delete its replay log."""
        self._held_tasks.discard(task.id)
        # A cleanup may have undone the steps, and the subtasks that are left are its own.
        has_cleaned = is_settled or self.cleanups.has_begun(task)
        note = task.steps_note.replace(NOT_UNDONE, "") if has_cleaned else task.steps_note
        outcome = _with_steps_note(sendable(outcome), note)
        reason = "" if isinstance(outcome, Completed) else outcome.why
        has_diverged = isinstance(outcome, Failed) and outcome.code == "nondeterministic"
        is_in_doubt = not isinstance(outcome, Completed) and self._store.running.is_in_doubt(
            task.id,
            has_diverged=has_diverged,
            is_given_up=is_idle or is_settled or isinstance(outcome, Cancelled),
            is_asking=self._store.asked.open(task.id) is not None,
        )
        result = messages.result_task(
            task.id.hex(), task.context_id, outcome, now.wall_ms, is_in_doubt=is_in_doubt
        )
        if label is not None and bits_in(task.message) is not None:
            result = with_bits(result, label)
        self.asking.ended(task, result, now)
        effects = self.previews.end(task.id, now) + self._store_result(task, result, reason, now)
        self._store.running.forget(task.id)
        self._store.pauses.forget(task.id)
        self.cleanups.forget(task.id)
        if isinstance(outcome, Cancelled | NeverStarted) and not has_cleaned:
            effects += self._cancel_made_by(task.id, now)
        return [Changed(task.id), *effects]

    def _store_result(
        self, task: ReceivedTask, result: str, reason: str, now: Moment
    ) -> list[Effect]:
        row, effects = self._offer_result(task, result, now)
        self._store.received.finish(
            task, finished_ms=now.wall_ms, reason=reason, result=result, outbox=row.number
        )
        self._store.count(task.peer, kept_bytes=len(result.encode()))
        return effects

    def _offer_again(self, task: ReceivedTask, now: Moment) -> list[Effect]:
        row, effects = self._offer_result(task, _repeatable(task, now), now)
        self._store.received.set_outbox(task.id, row.number)
        return effects

    def _offer_result(
        self, task: ReceivedTask, result: str, now: Moment
    ) -> tuple[Outgoing, list[Effect]]:
        until_ms = now.wall_ms + self._limits.result_kept_ms
        if task.extends_to_ms:  # its sender waits that long
            until_ms = max(until_ms, task.extends_to_ms + self._limits.result_grace_ms)
        body = JsonBody(result).encode()
        row, effects = self._outbox.put(
            Kind.RESULT, body, peer=task.peer, now=now, until_ms=until_ms, about=task.id
        )
        self._outbox.observer.result_offered(task, row, body, messages.state_of(result))
        if self._outbox.delivery.number(task.peer, row.id) is not None:
            # The result also acknowledges the task, so the receipt is redundant.
            self._outbox.receipts.forget(task.peer, task.id, now.mono_s)
        return row, effects


@dataclass(frozen=True, slots=True)
class _Offer:
    """A task envelope whose content has been checked."""

    envelope: Envelope
    task_id: bytes
    body: TaskBody
    body_hash: bytes
    context_id: str | None
    title: str
    extends_to_ms: int

    @classmethod
    def of(cls, envelope: Envelope, limits: TaskLimits) -> Self:
        body = load_task(envelope.body, envelope.author)
        message = messages.check_message(body.message)
        if message.message_id != body.message_id:
            raise MalformedTask("the message id in the envelope body does not match the message")
        task_id = body.pool_task_id(envelope.author) or envelope.id
        bare, extends_to_ms = without_mark(body, envelope, limits)
        body_hash = bare.hash(envelope.body if bare is body else bare.encode())
        context_id = message.context_id
        return cls(envelope, task_id, bare, body_hash, context_id, message.title, extends_to_ms)

    @property
    def is_id_chosen(self) -> bool:
        """Whether a user or an API client chose the message ID. An agent cannot."""
        if not self.body.chain:
            return is_chosen(self.body.message_id)
        if not is_from_client(self.body.chain):
            return False
        own_id = node_metadata(self.body.message, "messageId").get("messageId")
        return is_chosen(own_id if isinstance(own_id, str) else self.body.message_id)

    def row(self, now: Moment, *, copy: bool = False) -> ReceivedTask:
        """Build the database row for this received task.

        `copy` marks a task that will never run because it is a duplicate, refused or expired. Its
        message, message ID and delegation chain are omitted.
        """
        assert self.envelope.expires_ms is not None, "task envelopes always expire"
        return ReceivedTask(
            id=self.task_id,
            peer=self.envelope.author,
            agent=self.body.agent,
            message_id=None if copy else self.body.message_id,
            context_id=self.context_id,
            body_hash=self.body_hash,
            created_ms=now.wall_ms,
            expires_ms=self.envelope.expires_ms,
            provenance="" if copy else write_provenance(self.body.chain, self.body.scope),
            message="" if copy else self.body.message,
            title=self.title,
            extends_to_ms=0 if copy else self.extends_to_ms,
        )


def _repeatable(task: ReceivedTask, now: Moment) -> str:
    """Return the A2A Task JSON to send in response to a duplicate of the finished `task`.

    This is the stored result. If its output was deleted after delivery, it is a failure that says
    so.
    """
    assert task.result is not None, "an accepted task has a result once it finishes"
    if task.final_state is not TaskState.COMPLETED or '"artifacts":[' in task.result:
        return task.result
    gone = Failed(
        "unknown",
        "the task completed, but its result was already delivered and is no longer stored",
    )
    return messages.result_task(task.id.hex(), task.context_id, gone, now.wall_ms)


def _with_steps_note(outcome: Outcome, note: str) -> Outcome:
    """Add the steps that ran to the reason for a failure or a cancellation, which undoes none."""
    if not note or isinstance(outcome, Completed):
        return outcome
    is_rejection = isinstance(outcome, Failed) and outcome.code == "rejected"
    return outcome if is_rejection else replace(outcome, why=outcome.why.rstrip() + note)


def sendable(outcome: Outcome) -> Outcome:
    """Return a version of a task's `outcome` that is valid and small enough to send.

    A long failure reason is truncated. An invalid or oversized result becomes a failure.
    """
    if isinstance(outcome, Completed):
        try:
            messages.check_parts(outcome.parts)
        except MalformedTask as failure:
            return Failed(
                "invalid-result", f"the agent's result is not valid A2A parts: {failure.why}"
            )
        size = len(outcome.parts.encode())
        if size > RESULT_BYTES_MAX:
            return Failed(
                "invalid-result",
                f"the agent's result has {size} bytes, but the limit is {RESULT_BYTES_MAX}",
            )
        return outcome
    # Replace lone surrogates, which the peer and our own database would reject.
    why = outcome.why[:WHY_CHARACTERS_MAX].encode(errors="replace").decode()
    return replace(outcome, why=why)
