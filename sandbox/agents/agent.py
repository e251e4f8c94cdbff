"""The lifecycle of one agent: its tasks, its workers, and its owner's commands.

    starting ─ prepared, admitted, a worker is ready ─▶ ready ◀─ delay over ─┐
        │                                       ├─ worker failed ─▶ backing off
        │ image not admitted, `stop`            │                      │ too often
        ├───────────▶ held ── `start` ──▶ starting                      │
        ├─ invalid agent, no jail ──────────────┼──────────────────────┤
        ▼                                       ▼ jail violation       ▼
     stopped (why)  ◀───────────────────────────┴──────────────────────┘ ── `start` ──▶ starting

A guest error fails the task, not the agent. A task whose worker is killed externally is retried.
Repeated worker failures stop the agent, and a jail violation stops it immediately.

While an agent is held (paused), its tasks wait. If it stopped because of an error, they fail with
that error. A task that has already started keeps its version of the code, so it continues even
while the agent's files are unapproved or unusable.
"""

import contextlib
import math
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import cast

import trio

from sandbox.agent_spec import AgentSpec
from sandbox.agents.agent_context import AgentContext, Usage
from sandbox.agents.attempt import Attempt
from sandbox.agents.pool import Lease, WorkerPool
from sandbox.agents.replay import Replayed, rerun
from sandbox.agents.trace import Trace
from sandbox.agents.worker_lease import Slots, WorkerLease, rights_of, slots_of
from sandbox.agents.worker_session import KillReason, WorkerBroken, WorkerSession
from sandbox.agents.workspace import ConversationTurns, outcome_in_workspace
from sandbox.audit import AuditEvent
from sandbox.errors import (
    INVALID_INPUT,
    MEMORY_REMEDY,
    AgentBusy,
    AgentUnavailable,
    AuditUnavailable,
    FaultCode,
    InvalidAgent,
    JailMissing,
    ModuleRefused,
    PortRefused,
    first_of,
)
from sandbox.jail.memory import TreeMemory
from sandbox.pacing import drain
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal
from sandbox.ports import (
    AttemptCancelled,
    AttemptCompleted,
    AttemptFailed,
    AttemptInterrupted,
    AttemptParked,
    ModuleProblem,
    Outcome,
    TaskRun,
)
from sandbox.rules.permissions import client_in
from sandbox.runtimes.base import (
    CodePort,
    Image,
    ProcessRequest,
    ReservingWorker,
    Runtime,
    StartFailed,
)

# How long a guest may run after `is-cancelled` turns true, before it is killed. Work for a node
# that is no longer trusted must stop within one second, so this has to be shorter.
CANCEL_GRACE_S = 0.5
ATTEMPTS_MAX = 3  # per task, when its workers crash
_KILLED_OFTEN = (
    f"the worker was lost {ATTEMPTS_MAX} times, so the machine may be out of memory; "
    f"{MEMORY_REMEDY}"
)
# The delay before retrying a start that could not be written to the audit log. It doubles each
# time, because a start may involve compilation.
RETRY_S = 5.0
RETRY_S_MAX = 120.0

# While tasks are short, a few are prefetched for each worker, so that it can start the next one
# before the previous result is stored.
AHEAD_MAX = 8  # tasks per worker, including the running one
AHEAD_S = 0.05  # their total expected run time, which other tasks may have to wait
# The weight of each task in the moving average of run times. A task that only waited for a shared
# commit barely moves the average, but one that takes 125 ms turns prefetching off.
_WEIGHT = 0.2

OVERLAPPING_MAX = 2_048  # tasks per agent that wait in memory; excludes parked tasks
# A result waits for the next multiple of the longest interval that is at most a tenth of its task's
# duration. Each interval divides the longer ones, so tasks of different durations share batches.
BATCH_INTERVALS_S = (0.2, 0.1, 0.05, 0.025)
BATCH_TASKS_MIN = 32


def resident_bytes(pids: list[int]) -> int:
    """Return the resident memory of `pids` and their descendants, or 0 without /proc."""
    try:
        memory = TreeMemory()
    except OSError:
        return 0
    with closing(memory):
        return sum(map(memory.resident, pids))


class Condition(StrEnum):
    """An agent's lifecycle state."""

    STARTING = "starting"
    READY = "ready"
    BACKING_OFF = "backing-off"
    STOPPED = "stopped"


@dataclass(frozen=True, slots=True)
class AgentStatus:
    """A snapshot of an agent's state. `why` describes any problem, and `hint` suggests a fix."""

    name: str
    condition: Condition
    why: str
    workers: int
    running: int
    waiting: int
    restarts: int
    cid: str  # empty until the agent's code is prepared
    memory_bytes: int  # of all workers, counting shared pages once per worker
    usage: Usage  # since the node started
    hint: str = ""
    # These are only set for an agent that uses the runner; see `WarmProcesses`.
    queue_reason: str = ""
    import_failure: str = ""
    schema_problem: str = ""


class AgentAudit:
    """Writes an agent's lifecycle events to the log and the audit log.

    Calls `stop` to stop the agent after a sandbox violation.
    """

    def __init__(self, agent_context: AgentContext, stop: Callable[[str], None]) -> None:
        self._agent_context = agent_context
        self._name = agent_context.spec.name
        self._ports = agent_context.host_context.ports
        self._stop = stop

    def worker_lost(self, why: str) -> None:
        self._ports.log.note("agent.worker_lost", agent=self._name, why=why)

    def admitted(self, contents: str) -> None:
        """Record in the audit log that the agent's code may run, and with which capabilities.

        `contents` describes the code, including its hashes. Raises AuditUnavailable.
        """
        granted = " ".join(sorted(self._agent_context.spec.capabilities)) or "nothing"
        detail = f"{contents} may use {granted}"  # stored, and parsed by the dashboard
        self._agent_context.note(AuditEvent.ADMITTED, code="", detail=detail, task=None)

    def violated(self, detail: str, why: str, task: TaskRun | None = None) -> None:
        """Record that a worker process violated the rules of its sandbox, and stop the agent."""
        try:
            self._agent_context.note(
                AuditEvent.VIOLATION, code="violation", detail=detail, task=task
            )
        except AuditUnavailable as unavailable:
            self._stop(str(unavailable))
        name = task.id.hex() if task else ""
        self._ports.log.note("agent.violation", agent=self._name, task=name, why=why)
        self._stop(f"violation: a worker broke the rules of its jail ({why})")

    def killed(self, ending: KillReason, task: TaskRun) -> None:
        # The worker is already dead, so a failure to record that changes nothing.
        with contextlib.suppress(AuditUnavailable):
            detail = f"the node killed the worker: {ending}"
            self._agent_context.note(AuditEvent.KILLED, code=ending.value, detail=detail, task=task)

    def withdraw(self, task: TaskRun) -> None:
        """Withdraw the open approval request of a task; decided requests stay unchanged."""
        approvals = self._ports.approvals
        assert approvals is not None, "the task requested an approval"
        try:
            approvals.withdraw(task.id, "the task has ended")
        except (PortRefused, AuditUnavailable) as error:
            # The request will expire, and approving it before then has no effect.
            self._ports.log.note("approval.not_withdrawn", why=str(error))


class Agent:
    """Runs one agent: queues its tasks and manages its worker processes.

    Nothing starts until `run` is called.
    """

    def __init__(
        self,
        spec: AgentSpec,
        agent_context: AgentContext,
        runtime: Runtime,
        codes: CodePort | None = None,
    ) -> None:
        self.spec = spec
        self._codes = codes
        self._lacks_code = False  # paused only because its files are unapproved or unusable
        self.sessions: dict[bytes, WorkerSession[Attempt]] = {}
        self._agent_context = agent_context
        self._ports = agent_context.host_context.ports
        self._runtime = runtime
        self.usage: Usage = agent_context.usage
        self._records = records = AgentAudit(agent_context, self.stop)
        self._pool = WorkerPool(
            spec, runtime, stop=self.stop, violated=records.violated, lost=records.worker_lost
        )
        self.on_room: Callable[[], None] = lambda: None  # called when `task_slots` grows
        self._slots = Slots(slots_of(spec))
        self._turn = Slots(1)  # exclusive access to the database and journal
        self._conversations = ConversationTurns()
        self._worker_leases: dict[bytes, WorkerLease] = {}
        self._overlapping: set[bytes] = set()  # accepted tasks that released their slot
        self._unstored: set[bytes] = set()  # tasks inside a `storing` block
        self._admitted: dict[bytes, bool] = {}  # accepted task -> whether it was cancelled
        self._waits: dict[bytes, trio.CancelScope] = {}  # tasks waiting for a slot or workspace
        self._reserving: dict[bytes, trio.CancelScope] = {}  # tasks waiting for a runner process
        self._delayed: dict[bytes, trio.CancelScope] = {}  # finished tasks that await their batch
        self._expected_s = AHEAD_S  # moving average of task run times
        self._changed = Signal()  # a waiting task should check again
        self._stopped_why = ""
        self._held_why = ""
        self._held_hint = ""
        self.module_problem: ModuleProblem | None = None  # the reason why its component may not run
        self._node_stops = False
        self._barred_why = ""
        # Finite while waiting to retry a start that could not be audited.
        self._retry_at_s = math.inf
        self._failed_starts = 0

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep a worker process ready for the agent's next task, until cancelled.

        Calls `task_status.started()` after comparing the agent's files with the approved version.
        """
        try:
            await self._check_files()
            task_status.started()
            while not self._node_stops:
                if self._is_paused:  # until `start` or `change`
                    with trio.move_on_at(self._retry_at_s):
                        await self._changed.watch().wait()
                    if self._retry_at_s <= trio.current_time():
                        self.try_again()
                else:
                    await self._serve()
                await self._check_files()
        finally:
            self._pool.close()

    async def _check_files(self) -> None:
        """Pause the agent if its files differ from the version that the owner approved."""
        if self._is_paused:
            return
        try:
            cid = await self._runtime.cid(self.spec)
            note = ""
            if self.spec.command and self._ports.modules.changed(self.spec, cid):
                from sandbox.runtimes.native.bytecode import bytecode_note

                note = await trio.to_thread.run_sync(bytecode_note, Path(self.spec.source))
            problem = self._ports.modules.changed(self.spec, cid)  # it may be approved by now
        except (InvalidAgent, OSError, AuditUnavailable):
            return  # `_serve` will hit the same error and report it
        if problem is not None:
            self._refuse(replace(problem, why=f"{problem.why}; {note}") if note else problem)

    async def _serve(self) -> None:
        """Run the agent until it is paused, stopped or reconfigured."""
        try:
            self._admit(await self._prepare())
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._end_of_service, nursery.cancel_scope, self.spec)
                nursery.start_soon(self._pool.stop_when_idle)
                await self._pool.keep_standby_worker()
        except* AgentUnavailable:
            pass  # the status and every task already report the reason
        except* (InvalidAgent, OSError) as failures:  # the files can change or vanish at any time
            self.stop(str(first_of(failures)))
        finally:
            self._pool.close()

    async def _end_of_service(self, scope: trio.CancelScope, spec: AgentSpec) -> None:
        while not self._is_paused and self.spec is spec:
            await self._changed.watch().wait()
        scope.cancel()

    @property
    def _is_paused(self) -> bool:
        return bool(self._stopped_why or self._held_why)

    async def run_task(self, task: TaskRun, *, is_begun: bool = False) -> Outcome:
        """Run a task when a worker is free, and return its outcome.

        If `is_begun`, the caller has stored the task as running already.

        Raises:
            AgentBusy: the queue of the agent is full.
        """
        if len(self._admitted) - len(self._overlapping) >= self.spec.queue + self._slots.total:
            raise AgentBusy(self.spec.name, queue=self.spec.queue)
        assert task.id not in self._admitted, "a task has only one attempt at a time"
        self._admitted[task.id] = False
        began_s = trio.current_time()
        try:
            outcome = await self._attempts(task, is_begun=is_begun)
            if isinstance(outcome, AttemptCompleted):
                await self._join_result_batch(task.id, began_s)
        except AgentUnavailable:
            outcome = self._not_run(self._stopped_why)
        finally:
            del self._admitted[task.id]
            self._overlapping.discard(task.id)
            self._slots.give_back(task.id)
            self._conversations.leave(task.id)
            if task.id not in self._unstored:
                self._turn.give_back(task.id)
        if isinstance(outcome, AttemptFailed):
            self.usage.failed += 1
            is_current = began_s >= self.usage.changed_s
            is_refused = outcome.code == FaultCode.NOT_ALLOWED and self.spec.uses_runner
            if is_current and not (is_refused or outcome.code in ("agent-stopped", INVALID_INPUT)):
                self.usage.failed_in_row += 1
                self.usage.failed_s = trio.current_time()
        elif not isinstance(outcome, AttemptParked):
            self.usage.completed += 1
            if not isinstance(outcome, AttemptCancelled):
                self.usage.failed_in_row = 0
        return outcome

    @property
    def module_cid(self) -> str:
        return self._agent_context.module_cid

    def calls_left(self) -> dict[str, float]:
        """Return how many calls each capability with a rate limit may make now."""
        rates = self._agent_context.rates.items()
        return {capability.value: bucket.left(trio.current_time()) for capability, bucket in rates}

    @contextlib.contextmanager
    def storing(self, task_id: bytes) -> Iterator[None]:
        """Do not release the task's lock on the agent's database and journal until the block exits.

        Wrap this around both `run_task` and the commit of the task's outcome, so that the next task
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
        return self._slots.total + min(len(self._overlapping), OVERLAPPING_MAX)

    @property
    def task_slots(self) -> int:
        """How many tasks the caller should pass to `run_task` concurrently.

        This counts the tasks that can run at once, the tasks that are paused in a wait, and a few
        extra ones that queue so that workers do not sit idle.
        """
        workers = self._slots.total
        overlapping = min(len(self._overlapping), OVERLAPPING_MAX)
        if self._ports.memory.has_crash_suspects:
            # No prefetching, so that a node crash can be attributed to one task.
            return overlapping + workers
        ahead = max(1, min(AHEAD_MAX, int(AHEAD_S / max(self._expected_s, AHEAD_S / AHEAD_MAX))))
        return overlapping + workers + min(self.spec.queue, workers * (ahead - 1))

    @property
    def waiting(self) -> list[bytes]:
        """The accepted tasks that are not yet running in a worker."""
        started = self.sessions.keys() | self._delayed.keys()
        return [task_id for task_id in self._admitted if task_id not in started]

    def cancel(self, task_id: bytes) -> bool:
        """Cancel a task. Return False if it is neither queued nor running in this agent."""
        if task_id not in self._admitted:
            return False
        self._admitted[task_id] = True
        if session := self.sessions.get(task_id):
            session.attempt.cancel(grace_s=CANCEL_GRACE_S)
            self._worker_leases[task_id].cancel()
        elif wait := self._waits.get(task_id) or self._reserving.get(task_id):
            wait.cancel()
        self._changed.notify()
        return True

    # Commands from the owner and the supervisor.

    def stop(self, why: str, *, node_stops: bool = False) -> None:
        """Stop the agent and kill its workers, without waiting."""
        if not (node_stops or self._stopped_why):
            self._ports.log.note("agent.stopped", agent=self.spec.name, why=why)
        self._stopped_why = self._stopped_why or why
        self._lacks_code = False
        self._retry_at_s = math.inf
        self._node_stops = self._node_stops or node_stops
        for delay in self._delayed.values():  # the node may exit before the next batch
            delay.cancel()
        self._end_sessions(KillReason.NODE_STOPS if node_stops else KillReason.AGENT_STOPPED)

    def bar(self, why: str) -> None:
        """Like `stop`, but also refuse to start or compile the agent until the node restarts."""
        self._barred_why = why
        self.stop(why)

    def hold(self, why: str, *, hint: str = "") -> None:
        """Pause the agent until `start` is called.

        Its running and queued tasks wait, whereas `stop` fails them.
        """
        self._held_why = why
        self._held_hint = hint
        self._lacks_code = False
        self._retry_at_s = math.inf
        self._end_sessions(KillReason.RESTARTED)

    def _refuse(self, problem: ModuleProblem) -> None:
        self.module_problem = problem
        with self._losing_code():
            self.hold(problem.why, hint=problem.hint)

    @contextlib.contextmanager
    def _losing_code(self) -> Iterator[None]:
        """Let started tasks finish on their old code while the `with` block pauses the agent.

        Use this when the block pauses or stops the agent because its current code cannot run.
        Started tasks are paused as well if the agent was already paused, or if the code change
        cannot be stored.
        """
        may_continue = not self._is_paused
        yield
        with contextlib.suppress(AuditUnavailable):  # on failure, they pause with the rest
            self._change_code(None)
            self._lacks_code = may_continue

    def _change_code(self, image: Image | None) -> None:
        if self._codes is not None:
            self._codes.change(self.spec, image, waiting=self.waiting)

    def start(self) -> None:
        """Restart a stopped or paused agent, and reset its failure count.

        An agent that was disabled with `bar` stays stopped.
        """
        self._held_why = self._held_hint = ""
        self.try_again()

    def try_again(self) -> None:
        """Start the agent if an error stopped it, but not if its owner paused it."""
        if self._node_stops or self._barred_why:
            return
        if self.module_problem is not None:
            self.module_problem = None
            self._held_why = ""
            self._held_hint = ""
        self._stopped_why = ""
        self._retry_at_s = math.inf
        self._lacks_code = False
        self._pool.forget_failures()
        self._changed.notify()

    def change(self, spec: AgentSpec) -> None:
        """Apply a new configuration.

        Running tasks finish under their original rules, but cannot use a revoked permission.
        """
        self.spec = spec
        self._agent_context.change(spec)
        self._pool.close()  # the next tasks wait for workers with the new code and limits
        self._pool.change(spec)
        self._slots.resize(slots_of(spec))
        self.usage.reset_failures(trio.current_time())
        self.try_again()

    def restart(self) -> None:
        """Replace all of the agent's worker processes immediately.

        Running tasks start over, and reuse the stored results of their earlier host calls.
        """
        self._pool.kill_idle_workers()
        self._end_sessions(KillReason.RESTARTED)

    async def restart_in_order(self, on_restart: Callable[[], None]) -> None:
        """Restart the agent once its in-flight external calls have finished.

        The restart is skipped if the agent is stopped in the meantime.
        """
        acts = self._ports.acts
        was_paused = self._is_paused
        with acts.draining(self.spec.name):
            if what := acts.describe(self.spec.name):
                self._ports.log.note("agent.draining", agent=self.spec.name, waits_for=what)
            with trio.move_on_after(drain.DRAIN_S):
                await acts.wait_arrived(self.spec.name)
            if was_paused or not self._is_paused:
                on_restart()
                self.restart()
                self.start()

    async def reload(self, *, approved: str | None = None) -> str:
        """Load the current files and return their CID, which must match `approved` if given.

        Running tasks finish in their old workers. If this fails, the agent keeps running unchanged.

        Raises:
            ModuleRefused: The file is not approved.
            InvalidAgent, StartFailed, OSError: The file is not a valid agent.
            AgentUnavailable: The agent was disabled with `bar`.
        """
        spec = self.spec
        if self._barred_why:
            raise AgentUnavailable(spec.name, why=self._barred_why)
        self._check_approved(await self._runtime.cid(spec), approved)
        image = await self._runtime.prepare(spec)
        cid = image.cid
        try:
            if self.spec is not spec:
                raise ModuleRefused(
                    spec.name, why="its configuration changed during the reload; try again"
                )
            self._check_approved(cid, approved)  # check again: the file may have changed
            self._approve(cid, approved)
        except (ModuleRefused, AuditUnavailable):
            image.close()
            raise
        self.usage.reset_failures(trio.current_time())
        if self._is_paused:
            image.close()
            self.start()
        else:
            self._pool.forget_failures()
            self._pool.end_pause()
            self._admit(image)
        return cid

    def _check_approved(self, cid: str, approved: str | None) -> None:
        if approved is not None and approved != cid:
            raise ModuleRefused(self.spec.name, why=f"its file has CID {cid}, not {approved}")
        if approved is not None and not self.spec.is_pinned:
            return
        problem = self._ports.modules.changed(self.spec, cid)
        if problem is not None:
            raise ModuleRefused(self.spec.name, why=problem.why, hint=problem.hint)

    def _approve(self, cid: str, approved: str | None) -> None:
        modules = self._ports.modules
        if approved is not None and not self.spec.is_pinned:
            modules.approve(self.spec.name, cid)
        else:
            modules.problem(self.spec, cid)  # trust on first use: approves a new agent's component

    async def replay(self, trace: Trace) -> Replayed:
        """Replay a finished task from its trace in a fresh worker, without side effects.

        Raises:
            AgentUnavailable: The agent is not running.
        """
        if self._is_paused:
            raise AgentUnavailable(self.spec.name, why=self._stopped_why or self._held_why)
        lease = await self._pool.lease(f"a replay of {trace.task_id.hex()}")
        try:
            return await rerun(lease.worker, self._agent_context, trace, self._pool.limits)
        finally:
            self._pool.give_back(lease, is_reusable=False)

    def _end_sessions(self, ending: KillReason) -> None:
        for session in list(self.sessions.values()):
            session.end(ending)
        for wait in self._reserving.values():
            wait.cancel()
        if self._pool.processes is not None:
            self._pool.processes.retire()
        self._pool.kill_idle_workers()
        self._pool.end_pause()
        self._changed.notify()

    @property
    def is_busy(self) -> bool:
        """True while a task is running or waiting."""
        return bool(self._admitted)

    @property
    def condition(self) -> Condition:
        if self._is_paused:
            return Condition.STOPPED
        if self._pool.is_pausing:
            return Condition.BACKING_OFF
        if self._pool.processes is not None:
            return Condition.STARTING if self._pool.processes.starting else Condition.READY
        is_ready = self._pool.idle or self._pool.is_resting or self.sessions
        return Condition.READY if is_ready else Condition.STARTING

    @property
    def status(self) -> AgentStatus:
        condition = self.condition
        error = self._pool.error if condition != Condition.READY else ""
        image = self._pool.image
        status = AgentStatus(
            name=self.spec.name,
            condition=condition,
            why=self._stopped_why or self._held_why or error,
            workers=self._pool.idle
            + sum(worker_lease.has_process for worker_lease in self._worker_leases.values()),
            running=len(self.sessions),
            waiting=len(self.waiting),
            restarts=self._pool.restarts,
            cid=image.cid if image else "",
            memory_bytes=resident_bytes(self._pool.pids()),
            usage=self.usage,
            hint="" if self._stopped_why else self._held_hint,
        )
        if (processes := self._pool.processes) is None:
            return status
        return replace(
            status,
            why=status.why or processes.starting,
            workers=len(processes.pids()),
            queue_reason=processes.queue_reason,
            import_failure=processes.import_failure,
            schema_problem=processes.schema_problem,
        )

    # Running a task.

    async def _attempts(self, task: TaskRun, *, is_begun: bool) -> Outcome:
        directory = await self._take_workspace(task)
        left = ATTEMPTS_MAX
        whose = directory or _worker_owner(task)
        while left:
            if not (await self._take_slot(task.id) and await self._may_run(task)):
                return AttemptCancelled()
            if failure := self._mount_refusal(task):
                return failure
            try:
                lease = await self._lease(task, whose)
            # The task's pinned code failed to start.
            except (StartFailed, InvalidAgent, JailMissing):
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
            except PortRefused as refused:  # a write failed; the caller retries
                return AttemptFailed(refused.fault.code.value, refused.fault.why)
            finally:
                self.sessions.pop(task.id, None)
                self._worker_leases.pop(task.id, None)
                worker_lease.leave()
                self._expected_s += _WEIGHT * (worker_lease.computed_s - self._expected_s)
                self.usage.run_s += trio.current_time() - began_s
                self.usage.add_fuel(session.fuel_used)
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

    def _mount_refusal(self, task: TaskRun) -> AttemptFailed | None:
        """Refuse a task without permission for a mount, before it starts or reserves a process."""
        if not (mounts := self.spec.filesystem_mounted):
            return None
        from sandbox.agents.mount_guard import MountGuard

        return MountGuard(self._agent_context, task, mounts, self._is_pinned(task)).refusal()

    async def _outcome(
        self, session: WorkerSession[Attempt], lease: Lease, directory: str
    ) -> Outcome | WorkerBroken:
        # The process may be older than the configuration, so its own mounts count.
        if processes := getattr(lease.image, "processes", None):
            from sandbox.agents.mount_guard import MountGuard

            guard = MountGuard(self._agent_context, session.attempt.task, processes.mounts)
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
        with trio.CancelScope() as self._waits[task.id]:
            try:
                await self._conversations.take(
                    task.id, directory, number, on_wait=partial(self._overlap, task.id)
                )
            finally:
                del self._waits[task.id]
        return str(directory)

    async def _pause_after_kill(self, task_id: bytes, why: str) -> None:
        """Give the machine time to free memory after a worker process was killed.

        The kill does not count as an agent failure, because one memory shortage can kill all of the
        agent's workers.
        """
        self._records.worker_lost(why)
        self._pool.restarts += 1
        self._pool.kill_idle_workers()  # the idle workers may have been killed as well
        with trio.move_on_after(self.spec.restart_backoff_s):
            while not (self._admitted[task_id] or self._is_paused):
                await self._changed.watch().wait()

    def _worker_lease(self, task: TaskRun, lease: Lease) -> WorkerLease:
        return WorkerLease(
            Attempt(self._agent_context, task, lease.image.cid),
            lease,
            self._pool,
            slots=self._slots,
            turn=self._turn,
            lease_again=partial(self._lease_again, task),
            on_overlap=partial(self._overlap, task.id),
        )

    async def _join_result_batch(self, task_id: bytes, began_s: float) -> None:
        """Briefly delay a long task's result if many other tasks are in progress.

        Results that are stored together share a commit, an fsync and a signed receipt, on both
        nodes. Short tasks, and tasks that hold the agent's database, are never delayed. Nor are
        tasks in a workspace, whose result cannot be replayed after a crash.
        """
        if self._stopped_why or self.spec.workspace:
            return
        now_s = trio.current_time()
        is_crowded = task_id in self._overlapping and len(self._overlapping) >= BATCH_TASKS_MIN
        delay_s_max = (now_s - began_s) / 10
        interval_s = next((each_s for each_s in BATCH_INTERVALS_S if each_s <= delay_s_max), None)
        if is_crowded and interval_s is not None and not self._turn.holds(task_id):
            self._slots.give_back(task_id)
            with trio.CancelScope() as self._delayed[task_id]:
                try:
                    await trio.sleep(interval_s - now_s % interval_s)
                finally:
                    del self._delayed[task_id]

    def _overlap(self, task_id: bytes) -> None:
        if task_id not in self._overlapping:
            self._overlapping.add(task_id)
            self.on_room()

    async def _lease_again(self, task: TaskRun) -> Lease | None:
        """Return a new worker for a suspended task, or None if none can be started."""
        with contextlib.suppress(AgentUnavailable, StartFailed, InvalidAgent, JailMissing):
            while await self._may_run(task):
                if lease := await self._lease(task, _worker_owner(task)):
                    return lease
        return None

    async def _lease(self, task: TaskRun, whose: str) -> Lease | None:
        """Borrow a worker process that runs the task's version of the agent's code.

        `whose` identifies the task's requester; only tasks from the same requester reuse the
        worker. Return None if the task was cancelled, the agent stopped, or the task's code version
        changed in the meantime. The caller must then call `_may_run` again.
        """
        if self._codes is not None and self._codes.is_pinned(task.id):
            image = await self._codes.image(self.spec, task.id)
            if image is None:
                return None
            lease = await self._pool.lease_of(image, whose)
            was_pinned = True
        else:
            try:
                lease = await self._pool.lease(whose)
                was_pinned = False
            except AgentUnavailable:
                return None
        if hasattr(lease.worker, "reserve") and not await self._reserve(task, lease):
            return None
        # The task or the agent may have changed state while the worker was starting.
        is_stopped = self._is_paused and not (was_pinned and self._lacks_code)
        if self._admitted[task.id] or is_stopped or was_pinned != self._is_pinned(task):
            self._pool.give_back(lease, is_reusable=False)
            return None
        return lease

    async def _reserve(self, task: TaskRun, lease: Lease) -> bool:
        """Wait for one of the runner's processes. If that is interrupted, give back `lease`."""

        def free_slot() -> None:
            self._slots.give_back(task.id)
            self._overlap(task.id)

        whose = "" if self.spec.share_originators else lease.whose
        depth = math.inf if self._turn.holds(task.id) else len(task.chain)
        request = ProcessRequest(whose, rights_of(task), depth, free_slot)
        is_reserved = False
        try:
            with trio.CancelScope() as self._reserving[task.id]:
                if not self._admitted[task.id]:
                    is_reserved = await cast(ReservingWorker, lease.worker).reserve(request)
        finally:
            is_reserved &= not self._reserving.pop(task.id).cancel_called
            if not is_reserved:
                self._pool.give_back(lease, is_reusable=False)
        return is_reserved

    def _is_pinned(self, task: TaskRun) -> bool:
        return self._codes is not None and self._codes.is_pinned(task.id)

    async def _may_run(self, task: TaskRun) -> bool:
        """Wait until the agent is ready. Return False if the task is cancelled first.

        Raises:
            AgentUnavailable: The agent has stopped.
        """
        while True:
            if self._admitted[task.id]:
                return False
            if self._lacks_code and self._is_pinned(task):
                return True
            if self._stopped_why:
                raise AgentUnavailable(self.spec.name, why=self._stopped_why)
            if self._pool.image is not None:
                return True
            await self._changed.watch().wait()

    def _close(self, session: WorkerSession[Attempt], outcome: Outcome, task: TaskRun) -> None:
        # An interrupted or parked task gets another attempt, which still needs its approval
        # request.
        if session.attempt.has_asked and not isinstance(
            outcome, AttemptInterrupted | AttemptParked
        ):
            self._records.withdraw(task)
        if session.kill_reason in (KillReason.TIMEOUT, KillReason.CANCELLED):
            self._records.killed(session.kill_reason, task)

    def _not_run(self, why: str) -> Outcome:
        return AttemptInterrupted(why) if self._node_stops else AttemptFailed("agent-stopped", why)

    def _broken(self, broken: WorkerBroken, task: TaskRun) -> bool:
        """Handle a failed worker process, and return whether it violated its sandbox."""
        if broken.is_violation:
            self._records.violated(broken.why, broken.why, task)
            return True
        if not broken.may_retry:
            self._pool.count_failure(broken.why)
        return False

    async def _take_slot(self, task_id: bytes) -> bool:
        """Wait for a concurrency slot. Return False if the task is cancelled first."""
        given = self._slots.ask(task_id, is_urgent=task_id in self._overlapping)
        if given.is_set() or self._admitted[task_id]:
            return not self._admitted[task_id]
        with trio.CancelScope() as scope:
            self._waits[task_id] = scope
            try:
                await given.wait()
            finally:
                del self._waits[task_id]
        return not scope.cancelled_caught

    # Loading the agent's code.

    def _admit(self, image: Image) -> None:
        """Make `image` the code for new workers, if the owner has approved that code.

        The change only takes effect once it is recorded in the audit log.

        Raises:
            AgentUnavailable: The image was not accepted, and the agent is paused or stopped.
        """
        is_approved = False
        try:
            problem = self._ports.modules.problem(self.spec, image.cid)
            if problem is None:
                is_approved = True
                self._records.admitted(image.contents)
                self._change_code(image)
                self._failed_starts = 0
            else:
                self._refuse(problem)
        except AuditUnavailable as unavailable:
            if not self._is_paused:
                self._failed_starts += 1
                retry_s = Backoff(RETRY_S, RETRY_S_MAX, jitter=0).pause_s(self._failed_starts)
                why = f"{unavailable}; retrying in {retry_s:g} s"
                if is_approved:
                    self.stop(why)
                else:
                    self._refuse(ModuleProblem(why))
                self._retry_at_s = trio.current_time() + retry_s
        if self._is_paused:
            image.close()
            raise AgentUnavailable(self.spec.name, why=self._stopped_why or self._held_why)
        self._agent_context.module_cid = image.cid
        self._pool.take_image(image)
        self._changed.notify()

    async def _prepare(self) -> Image:
        while True:
            await self._pool.pause()
            if self._is_paused:
                raise AgentUnavailable(self.spec.name, why=self._stopped_why)
            spec = self.spec
            error = ""
            try:
                image = await self._runtime.prepare(spec)
                if self.spec is spec:
                    return image
                image.close()
            except StartFailed as failure:
                self._pool.count_failure(str(failure))
            except InvalidAgent as failure:
                error = str(failure)
            except OSError as failure:
                error = f"{spec.path}: {(failure.strerror or 'unreadable').lower()}"
            if error and self.spec is spec:
                with self._losing_code():
                    self.stop(error)


def _traced(outcome: Outcome, attempt: Attempt) -> Outcome:
    match outcome:
        case AttemptCompleted(parts):
            return AttemptCompleted(parts, attempt.trace(("ok", parts)))
        case AttemptFailed(code, why):
            return AttemptFailed(code, why, attempt.trace((code, why)))
        case _:
            return outcome


def _worker_owner(task: TaskRun) -> str:
    """Return a key that identifies who requested `task`, for deciding which workers it may reuse.

    The key lists the nodes that delegated the task, its originator and its API client. The direct
    sender comes first, because the other nodes are only its unverified claims.
    """
    nodes = dict.fromkeys(hop.partition("/")[0] for hop in (task.sender, *task.chain))
    client = client_in(task.chain)
    return " ".join((*nodes, task.originator, client, task.principal if client else ""))
