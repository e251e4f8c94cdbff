"""Run the tasks that the task engine starts, and store their results.

    StartAttempt ─▶ Supervisor.run_task ─▶ outcome
                                             ├─▶ the agent's database commits
                                             └─▶ one transaction: staged entries become
                                                 journal entries, and the result is sealed;
                                                 other tasks may share its commit

The agent's database is a separate file and commits first. That is the task's commit point: if the
node crashes before node.db commits, the next start recovers the result from the agent's file. To
survive a power loss, each file is fsynced before the other depends on it.

A parked task has no result yet; the engine restarts it when it wakes. A task interrupted by a node
shutdown runs again after the next start. While the disk is unwritable, results wait in memory.

Agents and senders control much of the input to this module. An unexpected error, including a failed
`assert`, therefore fails only the task. Only a corrupt database stops the node.
"""

import contextlib
from collections import deque
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, assert_never

import structlog
import trio

from akshi_mesh.features.agents.running.call_log import Flushed
from akshi_mesh.features.agents.running.pauses import PauseAdapter
from akshi_mesh.features.agents.running.redaction import SecretRedactor, without_secrets
from akshi_mesh.router import SharedCommit
from identity.keys import Did
from sandbox import ports
from sandbox.agents.databases import Databases
from sandbox.agents.job_mark import PROMPTED
from sandbox.agents.supervisor import Supervisor
from sandbox.errors import (
    ActFailed,
    AgentBusy,
    AuditUnavailable,
    ChangesLost,
    PortRefused,
    first_of,
    place_of,
)
from sandbox.pacing.spans import CURRENT, OFF, SpanContext, SpanKind, Tracer
from sandbox.rules.permissions import client_in, principal_of
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.errors import DatabaseDamaged, JournalError, StorageUnavailable, StoreError, UnknownTask
from sync.tasks import messages
from sync.tasks.events import (
    AttemptEnded,
    EndFound,
    SlotsFreed,
    StartAttempt,
    TaskHeld,
    TaskParked,
    TasksPutBack,
)
from sync.tasks.running import Recordings, RunningTasks

if TYPE_CHECKING:
    from akshi_mesh.features.agents.labels.port import LabelAdapter

log = structlog.get_logger()

ERROR_PAUSE_S = 1.0  # delay between commit retries
_IN_DOUBT = (
    "the agent's database could not be read at startup, and may already have these entries;"
    " restart the node to check again"
)
_UNREAD = "the agent ended without reading `task.entries` or `task.erasures`, so none was handled"


@dataclass(eq=False, repr=False)
class Attempts:
    """Runs the tasks that this node's agents receive, and stores their results.

    Start it with ``await nursery.start(attempts.run)``.
    """

    mesh: SyncEngine
    supervisor: Supervisor
    databases: Databases
    traces: Recordings
    running: RunningTasks
    _: KW_ONLY
    clock: Callable[[], Moment]
    secrets: SecretRedactor
    commit: SharedCommit
    flushed: Flushed = trio.lowlevel.checkpoint_if_cancelled
    tracer: Tracer = OFF
    token_of: Callable[[str], bytes] = lambda _: b""  # see `ClientsProvider.token_of`
    is_unrestricted_device: Callable[[bytes], bool] = lambda _: False
    approvals: ports.ApprovalPort | None = None
    labels: LabelAdapter | None = None
    pauses: PauseAdapter | None = None
    is_cleaning_up: Callable[[bytes], bool] = lambda _: False

    def __post_init__(self) -> None:
        self._traced: dict[bytes, bytes] = {}
        self._nursery: trio.Nursery | None = None
        self._is_stopping = False
        self._ongoing: set[bytes] = set()
        self._cancelled: set[bytes] = set()  # the cancelled tasks among `_ongoing`
        self._begun: set[bytes] = set()  # marked as running by `_note_start`, but not yet run
        self._parked: set[bytes] = set()  # the parked tasks among `_ongoing`
        self._put_back: set[bytes] = set()  # likewise, until the engine has queued them again
        self._starting: deque[StartAttempt] = deque()
        self._with_free_slots: set[str] = set()  # agents with a pending `SlotsFreed` event
        self.mesh.on_start.fill(self._note_start)
        self.supervisor.on_room = self._note_free_slot

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Recover task results saved before a crash, then run tasks until cancelled."""
        with contextlib.closing(self.databases):
            await self._recover_results()
            self._hold_unsafe_tasks()
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                task_status.started()
                try:
                    await trio.sleep_forever()
                finally:
                    self._is_stopping = True

    def tasks_awaiting_worker(self) -> list[bytes]:
        """Return the IDs of the tasks that have been dispatched but are still awaiting a worker."""
        return [*self._begun, *self._put_back, *self.supervisor.waiting()]

    @property
    def ongoing(self) -> int:
        return len(self._ongoing)

    def _note_start(self, attempt: StartAttempt) -> None:
        """Mark a task as running, within the database transaction that dispatches it.

        This saves a separate commit later. It is skipped if the agent is not ready, or if any task
        was running during an earlier node crash and may have caused it.
        """
        if self.supervisor.is_ready(attempt.agent) and not self.running.suspects:
            self.running.began(attempt.task_id)
            self._begun.add(attempt.task_id)
        else:  # an earlier start may have been rolled back
            self._begun.discard(attempt.task_id)

    def start(self, attempt: StartAttempt) -> None:
        assert self._nursery is not None, "attempts start while the service runs"
        # After a failed transaction, the engine may start the same task twice. Tasks started during
        # shutdown are left for the node's next run.
        if attempt.task_id not in self._ongoing and not self._is_stopping:
            self._ongoing.add(attempt.task_id)
            self._starting.append(attempt)
            self._nursery.start_soon(self._run_next)

    def cancel(self, task_id: bytes) -> None:
        self.supervisor.cancel(task_id)
        if task_id in self._ongoing and not self.is_cleaning_up(task_id):
            self._cancelled.add(task_id)
        else:  # it was parked, or it goes on without what it has asked for
            self._withdraw(task_id)

    def _withdraw(self, task_id: bytes) -> None:
        """Cancel any approval requests left by earlier attempts of a task."""
        if self.approvals is not None:
            # If this fails, the request expires later, and approving it has no effect.
            with contextlib.suppress(PortRefused, AuditUnavailable):
                self.approvals.withdraw(task_id, "the task has ended")

    def _note_free_slot(self, agent: str) -> None:
        if (
            agent not in self._with_free_slots
            and self._nursery is not None
            and not self._is_stopping
        ):
            self._with_free_slots.add(agent)
            self._nursery.start_soon(self._fill_slots, agent)

    async def _fill_slots(self, agent: str) -> None:
        self._with_free_slots.discard(agent)
        with contextlib.suppress(StorageUnavailable):  # on recovery, the engine starts all it can
            self.mesh.handle_task_event(SlotsFreed(agent))

    def _note_put_back(self, task_id: bytes) -> None:
        if not self._put_back and self._nursery is not None and not self._is_stopping:
            self._nursery.start_soon(self._queue_again)
        self._put_back.add(task_id)

    async def _queue_again(self) -> None:
        """Return the tasks that were put back to the engine, all at once to keep their order."""
        while True:
            task_ids = tuple(self._put_back)
            self._ongoing -= self._put_back
            self._cancelled -= self._put_back
            try:
                self.mesh.handle_task_event(TasksPutBack(task_ids))
            except StorageUnavailable:
                await trio.sleep(ERROR_PAUSE_S)
            else:
                self._put_back.clear()
                return

    async def _run_next(self) -> None:
        # Trio may reverse the order of new tasks, but an agent must get the engine's order.
        await self._run(self._starting.popleft())

    async def _run(self, attempt: StartAttempt) -> None:
        task_id = attempt.task_id
        with self.supervisor.storing(attempt.agent, task_id):
            await self._attempt_in_span(attempt)
        if self.labels is not None:
            self.labels.leave(task_id)
        if task_id in self.databases.tasks:
            if self.databases.has_written(task_id):
                await self.flushed()  # keep the result there until node.db is durable
            self.databases.finish(task_id)
        if task_id in self._parked:
            for tasks in (self._parked, self._ongoing, self._cancelled):
                tasks.discard(task_id)
            while True:
                try:
                    self.mesh.handle_task_event(TaskParked(task_id))
                    return
                except StorageUnavailable as error:
                    _log_unsaved(attempt, error)
                    await trio.sleep(ERROR_PAUSE_S)

    def _hold_unsafe_tasks(self) -> None:
        """Pause tasks that repeatedly crashed the node or were interrupted by the owner."""
        for task_id, why in self.running.load().items():
            first = self.running.recall(task_id, 0)
            # A coding agent's own marker decides whether its task resumes.
            if first is not None and first.request_hash == PROMPTED:
                with self.mesh.transaction():
                    self.running.release(task_id)
                continue
            hint = f"akshi-node task resume {task_id.hex()}"
            log.warning("task.held", id=task_id.hex(), why=why, hint=hint)
            self.mesh.handle_task_event(TaskHeld(task_id))

    async def _recover_results(self) -> None:
        for agent in self.databases.agents():
            unfinished = self.mesh.tasks.unfinished(agent)
            if not unfinished:
                self.databases.schedule_result_deletion(agent)
                continue
            try:
                ended = await self.databases.ended(agent)
                for task_id in ended.keys() & set(unfinished):
                    self._recover_result(agent, task_id, ended[task_id])
                await self.flushed()
                await self.databases.forget(agent, ended)
            except ActFailed as error:
                log.error("task.end_unknown", agent=agent, why=error.why)
                for task_id in filter(self.mesh.journals.consumers.of_task, unfinished):
                    with self.mesh.transaction():
                        self.running.hold(task_id, _IN_DOUBT)
                        # If the task expires or fails, the consumer must not retry by itself.
                        self.mesh.journals.consumers.note_effect(task_id, changes=1)

    def _recover_result(self, agent: str, task_id: bytes, result: bytes) -> None:
        """Complete a task with a result that was found in the agent's database after a crash.

        The result stands even if the task was cancelled after it was saved.
        """
        now = self.clock()
        # The agent can write to this file, so a malformed result fails the task.
        found = messages.Completed(result.decode(errors="replace"))
        is_from_owner = self._is_from_owner(task_id, *self.mesh.tasks.views.sender_of(task_id))
        outcome = without_secrets(found, self.secrets, is_from_owner=is_from_owner)
        with self.mesh.transaction():
            effects = self.mesh.tasks.handle(EndFound(task_id, outcome), now)
            if effects:
                log.info("task.end_found", id=task_id.hex(), agent=agent)
                self.mesh.journals.commit_staged(task_id)
                self.mesh.after_commit(self.mesh.journals.flush(now))
            self.mesh.after_commit(effects)

    async def _attempt_in_span(self, attempt: StartAttempt) -> None:
        """Run a task attempt in a tracing span that continues the sender's distributed trace.

        The `traceparent` is removed from the task's message, so that the agent does not see it.
        """
        message, traceparent = messages.split_traceparent(attempt.message)
        CURRENT.set(SpanContext.read(traceparent) if traceparent else None)
        if not traceparent and not self.tracer.is_on:
            await self._store_outcome(attempt, await self._run_with_writable_disk(attempt))
            return
        tracer = self.tracer
        name = attempt.agent
        received_ns = attempt.received_ms * 1_000_000
        about = {"task": attempt.task_id.hex(), "peer": str(Did(attempt.peer))}
        with tracer.span(
            f"receive {name}",
            SpanKind.CONSUMER,
            began_ns=received_ns,
            identity=attempt.task_id,
            **about,
        ) as span:
            if span is not None and self.running.last_call(attempt.task_id) >= 0:
                span.is_kept = False  # a replay runs under the span of the first attempt
            else:
                with tracer.span(f"queue {name}", began_ns=received_ns):
                    pass
            await self._attempt(attempt._replace(message=message))

    async def _attempt(self, attempt: StartAttempt) -> None:
        with self.tracer.span(f"run {attempt.agent}") as span:
            outcome = await self._run_with_writable_disk(attempt)
            goes_on = attempt.task_id in self._parked or attempt.task_id in self._put_back
            if span is not None and not (goes_on or isinstance(outcome, messages.Completed)):
                span.error = outcome.code if isinstance(outcome, messages.Failed) else "cancelled"
        await self._store_outcome(attempt, outcome)

    async def _store_outcome(self, attempt: StartAttempt, outcome: messages.Outcome | None) -> None:
        while outcome is not None:
            try:
                is_from_owner = self._is_from_owner(attempt.task_id, attempt.peer, attempt.chain)
                shown = without_secrets(outcome, self.secrets, is_from_owner=is_from_owner)
                if isinstance(shown, messages.Completed):
                    if self.databases.has_written(attempt.task_id):
                        # The task and its staged entries must be durable first.
                        await self.flushed()
                        # The agent can measure its own file. If the stored result depended on the
                        # owner-only redaction, the agent could test guesses of a secret.
                        kept = without_secrets(outcome, self.secrets, is_from_owner=False)
                        assert isinstance(kept, messages.Completed), (
                            "the outcome is the same for every reader"
                        )
                        await self.databases.commit(attempt.task_id, kept.parts.encode())
                else:
                    self.databases.roll_back(attempt.task_id)
                    self._withdraw(attempt.task_id)  # replay may have ended before the pending call
                await self.commit(partial(self._end, attempt, shown))
            except JournalError as refusal:  # without its staged entries, the task fails
                outcome = messages.Failed("journal", str(refusal))
            except ChangesLost as lost:
                outcome = messages.Failed("database", lost.why)
            except (StorageUnavailable, ActFailed) as error:
                _log_unsaved(attempt, error)
                await trio.sleep(ERROR_PAUSE_S)
            except Exception as bug:
                outcome = _failed_by(bug, attempt)
                await trio.sleep(ERROR_PAUSE_S)
            else:
                self._ongoing.discard(attempt.task_id)
                self._cancelled.discard(attempt.task_id)
                self._traced.pop(attempt.task_id, None)
                self.databases.unlock(attempt.task_id)
                return
        self.databases.roll_back(attempt.task_id)

    def _is_from_owner(self, task_id: bytes, peer: bytes, chain: tuple[str, ...]) -> bool:
        """Return whether the owner sent the task directly, rather than an agent, peer or client."""
        if peer != self.mesh.me or chain:
            return False
        try:
            return self.mesh.tasks.views.get(task_id).client is None
        except UnknownTask:
            return False

    async def _run_with_writable_disk(self, attempt: StartAttempt) -> messages.Outcome | None:
        """Run the task, and retry it if it failed while the node's disk was unwritable."""
        while True:
            before = self.mesh.failures
            try:
                outcome = await self._outcome(attempt)
            except Exception as bug:
                outcome = _failed_by(bug, attempt)
            if not isinstance(outcome, messages.Failed) or self.mesh.failures == before:
                return outcome
            self.databases.roll_back(attempt.task_id)
            await self._wait_writable(attempt)

    async def _wait_writable(self, attempt: StartAttempt) -> None:
        while True:
            await trio.sleep(ERROR_PAUSE_S)
            try:
                self.mesh.touch()
                return
            except StorageUnavailable as error:
                _log_unsaved(attempt, error)

    def _end(self, attempt: StartAttempt, outcome: messages.Outcome) -> None:
        """Store a task's outcome, in the caller's transaction.

        The task's pending journal entries are committed if it succeeded, and dropped otherwise.
        """
        now = self.clock()
        if isinstance(outcome, messages.Completed):
            if self.mesh.journals.commit_staged(attempt.task_id):
                self.mesh.after_commit(self.mesh.journals.flush(now))
        else:
            self.mesh.journals.drop_staged(attempt.task_id)
        label = None if self.labels is None else self.labels.seal(attempt.task_id)
        ended = AttemptEnded(attempt.task_id, outcome, label)
        self.mesh.after_commit(self.mesh.tasks.handle(ended, now))
        trace = self._traced.get(attempt.task_id)
        if trace is not None:
            self.traces.keep(attempt.task_id, trace)

    def _note_trace(self, attempt: StartAttempt, trace: bytes | None) -> None:
        """Hold the recording of a task's run, used for replay, until the task ends.

        If the task runs again, the new recording replaces this one.
        """
        if trace is None:
            self._traced.pop(attempt.task_id, None)
        else:
            self._traced[attempt.task_id] = trace

    async def _outcome(self, attempt: StartAttempt) -> messages.Outcome | None:
        is_begun = attempt.task_id in self._begun
        self._begun.discard(attempt.task_id)
        if attempt.task_id in self._cancelled:
            return messages.Cancelled()
        task = task_run(attempt, self.mesh.me, self.token_of)
        if task.id in self.running.with_old_upload_limit:
            task = replace(task, allows_large_uploads=False)
        if self.pauses is not None and self.pauses.numbers_logs(task.id):
            task = replace(task, numbers_logs=True)
        peer = attempt.peer
        if attempt.is_attended and (peer == self.mesh.me or self.is_unrestricted_device(peer)):
            task = replace(task, is_attended=True)
        consumers = self.mesh.journals.consumers
        consumers.received.discard(attempt.task_id)
        try:
            ended = await self.supervisor.run_task(task, is_begun=is_begun)
        except AgentBusy as busy:
            consumers.note_error(attempt.task_id, "busy")
            return messages.Failed("busy", str(busy))
        match ended:
            case ports.AttemptCompleted(parts, trace):
                self._note_trace(attempt, trace)
                if consumers.is_unread(attempt.task_id):
                    return messages.Failed("journal", _UNREAD)
                return messages.Completed(parts)
            case ports.AttemptFailed(code, why, pauses=True):
                await self._pause(attempt, messages.Failed(code, why))
                return None
            case ports.AttemptFailed(code, why, trace):
                self._note_trace(attempt, trace)
                consumers.note_error(attempt.task_id, code)
                log.info("task.failed", id=attempt.task_id.hex(), agent=attempt.agent, code=code)
                return messages.Failed(code, why)
            case ports.AttemptCancelled():
                return messages.Cancelled()
            case ports.AttemptInterrupted():
                return None
            case ports.AttemptParked():
                self._parked.add(attempt.task_id)
                return None
            case ports.AttemptPutBack():
                self._note_put_back(attempt.task_id)
                return None
            case _:
                assert_never(ended)

    async def _pause(self, attempt: StartAttempt, failure: messages.Failed) -> None:
        assert self.pauses is not None, "the sandbox has the same port"
        while attempt.task_id not in self._parked:
            try:
                self.pauses.pause(attempt.task_id, attempt.agent, failure)
                self._parked.add(attempt.task_id)
            except StorageUnavailable as error:
                _log_unsaved(attempt, error)
                await trio.sleep(ERROR_PAUSE_S)


def _failed_by(bug: Exception, attempt: StartAttempt) -> messages.Failed:
    """Log an unexpected error in the node, and return a failed outcome for the task.

    The exception's message is omitted because it may contain a secret.
    """
    if isinstance(first_of(bug), DatabaseDamaged):
        raise bug
    name = type(first_of(bug)).__name__
    place = place_of(bug)
    log.error("task.broke", id=attempt.task_id.hex(), agent=attempt.agent, error=name, place=place)
    return messages.Failed("worker-fault", f"an unexpected error in the node ({name})")


def _log_unsaved(attempt: StartAttempt, error: StoreError | ActFailed) -> None:
    task = attempt.task_id.hex()
    log.error("task.unsaved", id=task, why=str(error), hint=error.hint)


def task_run(
    attempt: StartAttempt, me: bytes, token_of: Callable[[str], bytes] = lambda _: b""
) -> ports.TaskRun:
    """Build the sandbox's description of the task that `attempt` starts.

    `me` is this node's public key. `token_of` returns the token hash of an API client.
    """
    peer = str(Did(attempt.peer))
    chain = attempt.chain
    sender = chain[-1] if chain else peer
    client = client_in(chain)
    # A continued conversation keeps the agent memory and limits of the node that started it.
    first = sender if attempt.begun_by is None else str(Did(attempt.begun_by))
    return ports.TaskRun(
        id=attempt.task_id,
        agent=attempt.agent,
        sender=sender if attempt.begun_by == me else first,
        originator=originator_of(peer, str(Did(me)), chain),
        chain=chain,
        message_json=attempt.message,
        expires_ms=attempt.expires_ms,
        lock_ms=attempt.lock_ms,
        received_ms=attempt.received_ms,
        scope=attempt.scope,
        principal=principal_of(first, chain, token_of(client) if client else b""),
    )


def originator_of(sender: str, me: str, chain: tuple[str, ...]) -> str:
    """Return the sender on whose behalf a task runs, as far as this node can verify.

    `chain` lists the senders that delegated the task, oldest first. Delegations within this node
    (`me`) are skipped, so the result is the most recent sender on another node, or `me` if there is
    none. That sender's node signed the task, whereas earlier entries are unverified claims.
    """
    if sender != me:
        return chain[-1] if chain else sender
    theirs = len(chain)
    while theirs and chain[theirs - 1].partition("/")[0] == me:
        theirs -= 1
    return chain[theirs - 1] if theirs else me
