"""Queue an agent's tasks, and give each one attempts until it has an outcome.

    accepted ─▶ workspace ─▶ slot ─▶ code is ready ─▶ worker ─▶ attempt ─▶ result batch ─▶ outcome
                              ▲                                    │
                              └── worker lost, or agent restarted ─┘

A short Python task may get its outcome from a trial instead (`trials.py`), once it has a slot.

A task can wait at each arrow. Meanwhile it may be cancelled, and its agent may be paused or get new
code. So every wait is followed by a new check, and a task that loses such a race goes back to the
slot instead of running on a worker that is out of date.

A *slot* is the right to compute. A task that waits for something slow gives its slot away and is
then *overlapping*: it is still in progress, but no longer counts toward the agent's queue.
`worker_lease.py` decides when that happens. The *turn* is the lock on the agent's database and
journal. A task keeps it until its outcome is committed, so that the next task sees its writes.
"""

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial

import trio

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.agents.agent_audit import AgentAudit
from sandbox.agents.agent_context import AgentContext
from sandbox.agents.attempt import Attempt, is_new_task
from sandbox.agents.cleanup import CANCEL_GRACE_S
from sandbox.agents.draft import DRAFT_GONE, DraftSlot
from sandbox.agents.leasing import Leasing, requester_of
from sandbox.agents.pauses import Pauses
from sandbox.agents.pausing import may_ever_pause
from sandbox.agents.pool import Lease, WorkerPool
from sandbox.agents.prefetch import RunTimes
from sandbox.agents.result_batches import BATCH_TASKS_MIN, ResultBatches
from sandbox.agents.task_queue import TaskIntent, TaskQueue
from sandbox.agents.trials import GROUP_BYTES_MAX, GROUP_MAX, TaskTrials, may_have_trials, size_of
from sandbox.agents.worker_lease import Slots, WorkerLease, slots_of
from sandbox.agents.worker_session import KillReason, WorkerBroken, WorkerSession
from sandbox.agents.workspace import ConversationTurns, outcome_in_workspace
from sandbox.errors import (
    INVALID_INPUT,
    MEMORY_REMEDY,
    REJECTED_CODE,
    AgentBusy,
    AgentUnavailable,
    FaultCode,
    InvalidAgent,
    JailMissing,
    PortRefused,
)
from sandbox.ports import (
    AttemptCancelled,
    AttemptCompleted,
    AttemptFailed,
    AttemptInterrupted,
    AttemptParked,
    AttemptPutBack,
    Outcome,
    TaskRun,
)
from sandbox.runtimes.base import (
    CodePort,
    StartFailed,
)

ATTEMPTS_MAX = 3  # per task, when its workers crash
_KILLED_OFTEN = (
    f"the worker was lost {ATTEMPTS_MAX} times, so the machine may be out of memory; "
    f"{MEMORY_REMEDY}"
)
OVERLAPPING_MAX = 2_048  # tasks per agent that wait in memory; excludes parked tasks
_DATA_CAPABILITIES = frozenset({Capability.DATABASE, Capability.JOURNAL})
_NO_CALL = -1  # stands for the number of a host call, in a doubt about the whole task


class AgentTasks:
    """Queues the tasks of one agent, and runs their attempts in the workers of `pool`."""

    def __init__(
        self,
        spec: AgentSpec,
        agent_context: AgentContext,
        pool: WorkerPool,
        *,
        pauses: Pauses,
        audit: AgentAudit,
        codes: CodePort | None,
        on_room: Callable[[], None],
    ) -> None:
        self.spec = spec
        self.sessions: dict[bytes, WorkerSession[Attempt]] = {}
        self.run_times = RunTimes()
        self.batches = ResultBatches()
        self.draft = DraftSlot(agent_context.host_context.me)
        self._agent_context = agent_context
        self._ports = agent_context.host_context.ports
        self._usage = agent_context.usage
        self._pool = pool
        self._pauses = pauses
        self._audit = audit
        self._queue = TaskQueue(slots_of(spec), on_room)
        self._slots = self._queue.slots
        self.trials = TaskTrials(agent_context, pool, self._queue, audit, pauses, self._put_back)
        self._turn = Slots(1)  # exclusive access to the database and journal
        self._leasing = Leasing(
            pool, self._queue, turn=self._turn, pauses=pauses, draft=self.draft, codes=codes
        )
        self._conversations = ConversationTurns()
        self._worker_leases: dict[bytes, WorkerLease] = {}
        self._in_conversation: set[bytes] = set()  # accepted tasks that may read earlier answers
        self._unstored: set[bytes] = set()  # tasks inside a `storing` block

    def change(self, spec: AgentSpec) -> None:
        self.spec = spec
        self._slots.resize(slots_of(spec))
        self.trials.end()
        self.draft.replace(None)  # it was prepared with the old permissions

    async def run(self, task: TaskRun, *, is_begun: bool = False) -> Outcome:
        """Run a task when a worker is free, and return its outcome.

        If `is_begun`, the caller already stored the task as running. It must then keep to
        `task_slots`, or a Python agent puts the task back.

        Raises:
            AgentBusy: the queue of the agent is full.
        """
        queue = self._queue
        if queue.active >= self.spec.queue + self._slots.total:
            raise AgentBusy(self.spec.name, queue=self.spec.queue)
        assert task.id not in queue.intents, "a task has only one attempt at a time"
        if is_begun and may_have_trials(self.spec):
            # It was on its way when the trials ended, and must not overtake those put back then.
            if len(queue.intents) >= self.task_slots and is_new_task(self._ports, task):
                return AttemptPutBack()
            queue.ahead[task.id] = task
        queue.intents[task.id] = TaskIntent.RUN
        if '"contextId"' in task.message_json:  # a false match only prevents a batch
            self._in_conversation.add(task.id)
            self.batches.release_short()
        began_s = trio.current_time()
        try:
            outcome = await self._trial_or_attempts(task, began_s, is_begun=is_begun)
            if queue.intents[task.id] is TaskIntent.PUT_BACK:
                return AttemptPutBack()
        except AgentUnavailable:
            outcome = self._not_run()
        finally:
            queue.leave(task.id)
            self._in_conversation.discard(task.id)
            if not self._slots.is_used_besides(task.id):
                self.batches.release_short()  # no task is left that they could wait for
            self._conversations.leave(task.id)
            if task.id not in self._unstored:
                self._turn.give_back(task.id)
        self._count(outcome, began_s)
        if self.spec.url and isinstance(outcome, AttemptFailed):
            self._note_abandoned(task, outcome)
        return outcome

    async def _trial_or_attempts(self, task: TaskRun, began_s: float, *, is_begun: bool) -> Outcome:
        whose = requester_of(task)
        if self._may_try(task):
            tried = await self.trials.run(task, whose)
            if self._queue.is_cancelled(task.id):
                return AttemptCancelled()
            if tried is not None:
                return tried
        elif self.trials.are_on:  # this task may be slow, and no later one may overtake it
            self.trials.end()
        outcome = await self._attempts(task, whose, is_begun=is_begun)
        if isinstance(outcome, AttemptCompleted):
            await self._delay_result(task.id, began_s)
        elif isinstance(outcome, AttemptFailed) and outcome.code == "worker-fault":
            return replace(outcome, pauses=self._pauses_after_crash(task))
        return outcome

    def _may_try(self, task: TaskRun) -> bool:
        if not (self.trials.are_on and task.id in self._queue.ahead) or self._pauses.is_paused:
            return False
        # The next task of a conversation may read this one's result, so they keep their pace.
        if task.id in self._in_conversation or size_of(task) > GROUP_BYTES_MAX:
            return False
        return not self._leasing.is_pinned(task) and is_new_task(self._ports, task)

    def _put_back(self) -> None:
        """Keep only as many tasks ahead as an agent without trials may have."""
        self._queue.put_back(keep=self._prefetch_slots, is_new=partial(is_new_task, self._ports))

    def _never_pauses(self, task: TaskRun) -> bool:
        is_draft = self.draft.is_requested_by(task)
        return is_draft or self._turn.holds(task.id) or not may_ever_pause(self.spec, task)

    def _pauses_after_crash(self, task: TaskRun) -> bool:
        """Return whether to pause a task whose workers keep crashing, or running out of memory."""
        port = self._ports.pauses
        with contextlib.suppress(PortRefused):
            return port is not None and not self._never_pauses(task) and port.may_pause(task.id)
        return False

    def _note_abandoned(self, task: TaskRun, failure: AttemptFailed) -> None:
        """Put a `url` agent's task in doubt if it failed here, while its server may complete it."""
        requests = self._ports.on_cancel
        if requests is None or not requests.is_kept(task.id):
            return
        # A stopped agent continues the task later, and its server's verdict then ends the doubt.
        is_from_server = failure.code in ("guest-error", REJECTED_CODE)
        with contextlib.suppress(PortRefused), self._ports.memory.transaction():
            self._ports.memory.set_in_doubt(task.id, _NO_CALL, is_in_doubt=not is_from_server)

    def _count(self, outcome: Outcome, began_s: float) -> None:
        """Update the agent's usage. Only faults of its current code count as failures in a row."""
        if isinstance(outcome, AttemptFailed):
            self._usage.failed += 1
            is_current = began_s >= self._usage.changed_s
            is_refused = outcome.code == FaultCode.NOT_ALLOWED and self.spec.uses_runner
            is_blameless = outcome.code in ("agent-stopped", INVALID_INPUT, REJECTED_CODE)
            if is_current and not (is_refused or is_blameless):
                self._usage.failed_in_row += 1
                self._usage.failed_s = trio.current_time()
        elif not isinstance(outcome, AttemptParked):
            self._usage.completed += 1
            if not isinstance(outcome, AttemptCancelled):
                self._usage.failed_in_row = 0

    async def _delay_result(self, task_id: bytes, began_s: float) -> None:
        """Let a completed task wait for others, so that their results are stored together.

        A task that holds the agent's database is never delayed, because the next task waits for its
        commit. Nor is a task in a workspace, whose result cannot be replayed after a crash.
        """
        if self._pauses.stop or self.spec.workspace or self._turn.holds(task_id):
            return
        overlapping = self._queue.overlapping
        if self.spec.is_python:  # its tasks share the CPUs, so the running ones end soon too
            is_followed = self._slots.is_used_besides(task_id)
        else:
            is_followed = self._slots.is_wanted and task_id not in overlapping
        if task_id in overlapping and len(overlapping) >= BATCH_TASKS_MIN:
            self._slots.give_back(task_id)
            await self.batches.join_long(task_id, began_s)
        elif is_followed and self._may_batch_short():
            self._slots.give_back(task_id)
            await self.batches.join_short(task_id)

    def _may_batch_short(self) -> bool:
        """Return whether the other tasks will end soon, and need no earlier task's commit.

        One would need it to read its conversation, or data that `_turn` does not guard.
        """
        spec = self.spec
        has_data = spec.builtin or spec.used_capabilities & _DATA_CAPABILITIES
        if self._in_conversation or (has_data and not spec.serializes_data_access):
            return False
        return self.run_times.tasks_per_worker > 1

    @contextlib.contextmanager
    def storing(self, task_id: bytes) -> Iterator[None]:
        """Do not release the task's lock on the agent's database and journal until the block exits.

        Wrap this around both `run` and the commit of the task's outcome, so that the next task
        only gets the lock after that commit.
        """
        self._unstored.add(task_id)
        try:
            yield
        finally:
            self._unstored.remove(task_id)
            self._turn.give_back(task_id)

    def ahead_of(self, task_id: bytes) -> list[bytes]:
        """Return the running tasks that may be blocking `task_id`."""
        if earlier := self._conversations.ahead_of(task_id):
            return [earlier]
        if task_id in self._worker_leases and not self._turn.is_awaited_by(task_id):
            return []
        return [
            other
            for other, worker_lease in self._worker_leases.items()
            if worker_lease.blocks_others
        ]

    def holds_turn(self, task_id: bytes) -> bool:
        return self._turn.holds(task_id)

    def blocks_others(self, task_id: bytes) -> bool:
        """Return whether the agent's other tasks may have to wait for `task_id` to finish."""
        worker_lease = self._worker_leases.get(task_id)
        return worker_lease is not None and worker_lease.blocks_others

    @property
    def capacity(self) -> int:
        """The number of tasks that can be in progress at a time, whether running or waiting."""
        places = self._group_slots if self.trials.are_recent else self._slots.total
        return places + min(len(self._queue.overlapping), OVERLAPPING_MAX)

    @property
    def task_slots(self) -> int:
        """How many tasks the caller should pass to `run` concurrently.

        This counts the tasks that can run at once, the tasks that are paused in a wait, and a few
        extra ones that queue so that workers do not sit idle.
        """
        places = max(self._prefetch_slots, self._group_slots if self.trials.are_on else 0)
        return places + min(len(self._queue.overlapping), OVERLAPPING_MAX)

    @property
    def _group_slots(self) -> int:
        return max(self._slots.total, min(GROUP_MAX, self._slots.total + self.spec.queue))

    @property
    def _prefetch_slots(self) -> int:
        workers = self._slots.total
        if self._ports.memory.has_crash_suspects:
            # No prefetching, so that a node crash can be attributed to one task.
            return workers
        ahead = self.run_times.tasks_per_worker
        return workers + min(self.spec.queue, workers * (ahead - 1))

    @property
    def waiting(self) -> list[bytes]:
        """The accepted tasks that are not yet running in a worker."""
        started = self.sessions.keys() | self.batches.delayed
        return [task_id for task_id in self._queue.intents if task_id not in started]

    def cancel(self, task_id: bytes) -> bool:
        """Cancel a task. Return False if it is neither queued nor running in this agent."""
        if task_id not in self._queue.intents:
            return False
        if self._ports.cleanups and self._ports.cleanups.expiry_of(task_id) is not None:
            if session := self.sessions.get(task_id):  # a later attempt finds out by itself
                session.attempt.context.cleanup.interrupt()
            return True
        self._queue.intents[task_id] = TaskIntent.CANCEL
        if session := self.sessions.get(task_id):
            session.attempt.cancel(grace_s=CANCEL_GRACE_S)
            self._worker_leases[task_id].cancel()
        else:
            self._leasing.cancel(task_id)
            self._queue.wake(task_id)
            self.trials.cancel(task_id)
        self._pauses.changed.notify()
        return True

    @property
    def is_busy(self) -> bool:
        """True while a task is running or waiting."""
        return bool(self._queue.intents)

    @property
    def processes(self) -> int:
        """The number of worker processes that tasks hold."""
        leases = self._worker_leases.values()
        return len(self.trials.groups) + sum(worker_lease.has_process for worker_lease in leases)

    def interrupt(self, ending: KillReason) -> None:
        """End the running attempts and trials, and the waits for a runner process."""
        self.trials.end()
        for session in list(self.sessions.values()):
            session.end(ending)
        self._leasing.interrupt()

    # Running a task.

    async def _attempts(self, task: TaskRun, owner: str, *, is_begun: bool) -> Outcome:
        directory = await self._take_workspace(task)
        left = ATTEMPTS_MAX
        whose = directory or owner
        while left:
            if not (await self._queue.take_slot(task.id) and await self._leasing.may_run(task)):
                return AttemptCancelled()
            self._queue.ahead.pop(task.id, None)
            if self.draft.is_requested_by(task) and self.draft.image_for(task) is None:
                return AttemptFailed("agent-stopped", DRAFT_GONE)
            if failure := self._data_refusal(task):
                return failure
            try:
                lease = await self._leasing.lease(task, whose)
            # The task's pinned code failed to start.
            except StartFailed, InvalidAgent, JailMissing:
                left -= 1
                continue
            if lease is None:
                continue
            worker_lease = self._worker_lease(task, lease)
            session = worker_lease.session
            began_s = trio.current_time()
            try:
                if not is_begun:
                    self._ports.memory.began(task.id)
                    is_begun = True
                self.sessions[task.id] = session
                self._worker_leases[task.id] = worker_lease
                with self._agent_context.host_context.deadlines.watch(session):
                    await session.attempt.prepare()
                    outcome = await self._outcome(session, lease, directory)
                if isinstance(outcome, AttemptCompleted | AttemptFailed):
                    outcome = await self._judged(session.attempt, outcome)
            except PortRefused as refused:  # a write failed; the caller retries
                return AttemptFailed(refused.fault.code.value, refused.fault.why)
            finally:
                self._end_attempt(worker_lease, began_s)
            self.trials.note_attempt(worker_lease, outcome)
            if isinstance(outcome, WorkerBroken | AttemptInterrupted):
                session.attempt.drop_staged_sql()
                if session.kill_reason is KillReason.RESTARTED:
                    # The owner requested the restart, so it does not use up an attempt.
                    continue
            if not isinstance(outcome, WorkerBroken):
                self._close(session, outcome, task)
                return _traced(outcome, session.attempt)
            left -= 1
            if outcome.was_killed and left:
                await self._pause_after_kill(task.id, outcome.why)
            elif self._broken(outcome, task):
                return AttemptFailed("violation", outcome.why)
            elif outcome.was_killed:
                return AttemptFailed("worker-fault", f"{outcome.why}; {_KILLED_OFTEN}")
            elif not outcome.may_retry:
                return AttemptFailed("worker-fault", outcome.why)
        return AttemptFailed("worker-fault", "the worker process crashed too many times")

    def _end_attempt(self, worker_lease: WorkerLease, began_s: float) -> None:
        task_id = worker_lease.attempt.task.id
        self.sessions.pop(task_id, None)
        self._worker_leases.pop(task_id, None)
        worker_lease.leave()
        self.run_times.add(worker_lease.work_s)
        self._usage.run_s += trio.current_time() - began_s
        self._usage.add_fuel(worker_lease.session.fuel_used)

    async def _judged(self, attempt: Attempt, outcome: Outcome) -> Outcome:
        """Return what an outcome means for a task that may pause, or that must clean up."""
        is_exempt = attempt.has_staged_sql or self._never_pauses(attempt.task)
        outcome = await attempt.pausing.judged(outcome, is_exempt=is_exempt)
        postgres = attempt.context.steps.postgres
        if postgres is not None and isinstance(outcome, AttemptFailed) and not outcome.pauses:
            postgres.note_failed()
        return attempt.context.cleanup.judged(outcome)

    def _data_refusal(self, task: TaskRun) -> AttemptFailed | None:
        """Refuse a task without permission for a mount or a database, before it gets a process."""
        spec = self._agent_context.narrowed(self.spec, task.id)
        mounts = spec.filesystem_mounted
        databases = [grant.name for grant in spec.postgres]
        if not (mounts or databases):
            return None
        from sandbox.agents.data_guard import DataGuard

        return DataGuard(self._agent_context, task, mounts, databases).refusal()

    async def _outcome(
        self, session: WorkerSession[Attempt], lease: Lease, directory: str
    ) -> Outcome | WorkerBroken:
        # The process may be older than the configuration, so its own mounts and databases count.
        processes = getattr(lease.image, "processes", None)
        databases = getattr(lease.image, "databases", ())
        if processes or databases:
            from sandbox.agents.data_guard import DataGuard

            task = session.attempt.task
            mounts = processes.mounts if processes else ()
            guard = DataGuard(self._agent_context, task, mounts, databases=databases)
            return await guard.outcome(session, self._pool.limits)
        if self.spec.workspace:
            return await outcome_in_workspace(session, self._pool.limits, directory)
        return await session.outcome(self._pool.limits)

    async def _take_workspace(self, task: TaskRun) -> str:
        """Lock the git workspace of the task's conversation, waiting for earlier tasks to finish.

        Return the workspace directory, or "" if there is none. If the task is cancelled while it
        waits, return the directory without holding the lock.
        """
        port = self._ports.workspaces
        if not self.spec.workspace or port is None:
            return ""
        try:
            directory, number = port.find(task)
        except PortRefused:
            return ""
        with self._queue.waiting(task.id):
            await self._conversations.take(
                task.id, directory, number, on_wait=partial(self._queue.overlap, task.id)
            )
        return str(directory)

    async def _pause_after_kill(self, task_id: bytes, why: str) -> None:
        """Give the machine time to free memory after a worker process was killed.

        The kill does not count as an agent failure, because one memory shortage can kill all of the
        agent's workers.
        """
        self._audit.worker_lost(why)
        self._pool.restarts += 1
        self._pool.kill_idle_workers()  # the idle workers may have been killed as well
        with trio.move_on_after(self.spec.restart_backoff_s):
            while not (self._queue.is_cancelled(task_id) or self._pauses.is_paused):
                await self._pauses.changed.watch().wait()

    def _worker_lease(self, task: TaskRun, lease: Lease) -> WorkerLease:
        return WorkerLease(
            Attempt(self._agent_context, task, lease.image.cid),
            lease,
            self._pool,
            slots=self._slots,
            turn=self._turn,
            lease_again=partial(self._leasing.lease_again, task),
            on_overlap=partial(self._queue.overlap, task.id),
        )

    def _close(self, session: WorkerSession[Attempt], outcome: Outcome, task: TaskRun) -> None:
        # An interrupted, parked or paused task gets another attempt, which still needs its
        # approval request.
        is_paused = isinstance(outcome, AttemptFailed) and outcome.pauses
        goes_on = is_paused or isinstance(outcome, AttemptInterrupted | AttemptParked)
        if session.attempt.approval_requests.has_asked and not goes_on:
            self._audit.withdraw(task)
        if session.kill_reason in (KillReason.TIMEOUT, KillReason.CANCELLED):
            self._audit.killed(session.kill_reason, task)

    def _not_run(self) -> Outcome:
        why = self._pauses.why
        if self._pauses.is_node_stopping:
            return AttemptInterrupted(why)
        return AttemptFailed("agent-stopped", why)

    def _broken(self, broken: WorkerBroken, task: TaskRun) -> bool:
        """Handle a failed worker process, and return whether it violated its sandbox."""
        if broken.is_violation:
            self._audit.violated(broken.why, broken.why, task)
            return True
        if not broken.may_retry:
            self._pool.count_failure(broken.why)
        return False


def _traced(outcome: Outcome, attempt: Attempt) -> Outcome:
    match outcome:
        case AttemptCompleted(parts):
            return AttemptCompleted(parts, attempt.trace(("ok", parts)))
        case AttemptFailed(code, why):
            return replace(outcome, trace=attempt.trace((code, why)))
        case _:
            return outcome
