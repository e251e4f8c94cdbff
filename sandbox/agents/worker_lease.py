"""The resources that a task holds, and how it releases them while it waits.

    running    holds a concurrency slot and a process
       │ the guest blocks on a host call
       ▼
    waiting    holds a process; needs a slot again to receive the result
       │ after LINGER_S; immediately if the wait is long or the node has many processes
       ▼
    suspended  holds its open calls and a frame log, which is replayed into a new process
       │ if all open calls can be reissued: after LINGER_S, or immediately if open-ended
       ▼
    parked     exists only in the database; the next attempt is a replay

A task that has made many calls or used much CPU is *kept* in the waiting state, for a time
proportional to its work. Each new process repeats that work, so the total cost would otherwise be
quadratic in the number of steps.

Three things limit what a task releases. If `workers` is configured, the task keeps its slot.
Otherwise, its first use of the database or journal takes the agent's *turn*, an exclusive lock.
Both are only released for an open-ended wait, and a kept task releases the turn only when another
task needs it. Finally, a task with staged SQL keeps its turn and its process.

Native agents cannot be replayed cheaply, so they keep their process, unless the runner's tasks are
parked (`tenancy.py`). Their worker decides whether a waiting task releases its slot, which the task
never reacquires.
"""

import math
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import KW_ONLY, InitVar, dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from identity.trust import Capability
from sandbox.agent_spec import WORKERS_MAX, AgentSpec
from sandbox.agents.attempt import Attempt, is_new_task
from sandbox.agents.frames import FrameLog
from sandbox.agents.pool import Lease, WorkerPool
from sandbox.agents.tenancy import Tenancy
from sandbox.agents.unsent_calls import UnsentCalls
from sandbox.agents.worker_session import WorkerSession
from sandbox.capabilities.base import LONG_WAIT_MS, WaitTerms
from sandbox.errors import ActFailed, PortRefused, WorkerLost
from sandbox.hostcall import Frame, Run
from sandbox.pacing.signal import Signal
from sandbox.ports import TaskRun
from sandbox.runtimes.base import Assignment, Exit, ProgramWorker
from sandbox.runtimes.wasm.forks import FORKS_MAX, ForkedWorker

if TYPE_CHECKING:
    from sandbox.agents.postgres_access import TaskPostgres

LINGER_S = LONG_WAIT_MS / 1_000
# Above this many worker processes per node, waiting tasks release theirs. They must then be forked
# and replayed again, which nearly doubles their cost. The remaining forks are for running tasks.
PROCESSES_MAX = FORKS_MAX - 256
KEPT_MAX = 64  # kept processes; leaves most of the total for short waits
# A task that exceeds either limit is costly to replay, so it keeps its process.
REPLAYED_CALLS_MAX: Final = 32
REPLAYED_S_MAX: Final = 1.0
KEEP_FACTOR: Final = 500  # a replay then costs at most 0.2% of the preceding wait
KEEP_S_MIN: Final = 120.0  # covers a task that polls once a minute
KEEP_S_MAX: Final = 3_600.0
# How long a task keeps its slot while waiting for the turn. Usually the holder is about to finish.
TURN_TIMEOUT_S: Final = 0.05
FUEL_PER_S: Final = 4e9  # on an idle core
CONVERSATIONS_AT_ONCE: Final = 4  # per workspace agent; each can need gigabytes of memory


def slots_of(spec: AgentSpec) -> int:
    """Return how many of the agent's tasks may run concurrently.

    By default, a Python agent gets two tasks per CPU, because a typical task spends half of its
    time waiting for the node. If the result is 1, tasks access the agent's database and journal in
    arrival order.
    """
    if spec.workspace and not spec.keeps_slots:
        return CONVERSATIONS_AT_ONCE
    has_data = bool(spec.used_capabilities & {Capability.DATABASE, Capability.JOURNAL})
    if spec.keeps_slots or (has_data and spec.serializes_data_access) or not spec.is_python:
        return spec.workers
    return min(WORKERS_MAX, 2 * (os.cpu_count() or 1))


def rights_of(task: TaskRun) -> object:
    """Return a value that is equal for tasks with the same permissions."""
    return task.sender, task.originator, task.chain, task.scope, task.principal


class Slots:
    """A FIFO semaphore keyed by task id, in which urgent tasks go first."""

    def __init__(self, total: int) -> None:
        self.total = total
        self._holders: dict[bytes, trio.Event] = {}
        self._urgent: dict[bytes, trio.Event] = {}
        self._others: dict[bytes, trio.Event] = {}
        self._given = trio.Event()  # shared by all tasks that get a slot immediately
        self._given.set()
        self.on_wanted: Callable[[], None] = lambda: None  # called when a task has to wait

    @property
    def is_wanted(self) -> bool:
        return bool(self._urgent or self._others)

    def is_used_besides(self, task_id: bytes) -> bool:
        """Return whether another task holds a slot or waits for one."""
        return self.is_wanted or any(holder != task_id for holder in self._holders)

    def holds(self, task_id: bytes) -> bool:
        return task_id in self._holders

    def is_awaited_by(self, task_id: bytes) -> bool:
        return task_id in self._urgent or task_id in self._others

    def ask(self, task_id: bytes, *, is_urgent: bool = False) -> trio.Event:
        """Request a slot for a task, and return an event that is set once the slot is granted.

        Call `give_back` to release the slot or withdraw the request.
        """
        for tasks in (self._holders, self._urgent, self._others):
            if task_id in tasks:
                return tasks[task_id]
        if len(self._holders) < self.total:  # a free slot implies an empty queue
            self._holders[task_id] = self._given
            return self._given
        given = (self._urgent if is_urgent else self._others)[task_id] = trio.Event()
        self.on_wanted()
        return given

    def give_back(self, task_id: bytes) -> None:
        """Release the task's slot, or remove the task from the queue. Safe to call repeatedly."""
        if self._holders.pop(task_id, None) is not None:
            self._hand_out()
        elif self._urgent or self._others:
            self._urgent.pop(task_id, None)
            self._others.pop(task_id, None)

    def resize(self, total: int) -> None:
        self.total = total
        self._hand_out()

    def _hand_out(self) -> None:
        while len(self._holders) < self.total and (queue := self._urgent or self._others):
            task_id = next(iter(queue))
            self._holders[task_id] = queue.pop(task_id)
            self._holders[task_id].set()


@dataclass(eq=False, repr=False)
class WorkerLease:
    """A `Worker` for one attempt, whose underlying process can be released and replaced."""

    attempt: Attempt
    lease: InitVar[Lease]  # the initial process
    pool: WorkerPool
    _: KW_ONLY
    slots: Slots  # limits how many of the agent's tasks run at once; this task already holds one
    turn: Slots  # the lock on the agent's database and journal
    lease_again: Callable[[], Awaitable[Lease | None]]  # returns a new process, or None on failure
    on_overlap: Callable[[], None]  # called when the task releases its slot

    def __post_init__(self, lease: Lease) -> None:
        attempt = self.attempt
        self.session = WorkerSession(self, attempt)
        self.computed_s = 0.0  # time spent holding a slot, up to the latest wait
        self._in_worker_s = 0.0  # the part of it in which the node waited for the process
        self._id = attempt.task.id
        self._spec = attempt.agent_context.spec
        self._node = attempt.agent_context.host_context
        self._lease: Lease | None = lease
        self.process = lease.worker  # the most recent process
        self._frames = FrameLog(None if self._spec.is_native else attempt.stored_from)
        self._is_killed = False
        self._is_behind = False  # the process was released, and no new one has caught up yet
        self._since_s = trio.current_time()
        self._lingering: trio.CancelScope | None = None  # set while the guest waits
        self._changed = Signal()
        self._node.processes += 1
        attempt.context.worker_lease = self
        self.postgres: TaskPostgres | None = None
        if getattr(lease.image, "databases", ()):
            from sandbox.agents import postgres_access

            self.postgres = postgres_access.TaskPostgres(attempt)
            attempt.context.steps.postgres = self.postgres
        self._program: ProgramWorker | None = None
        self._tenancy: Tenancy | None = None
        if self._spec.is_native and isinstance(lease.worker, ProgramWorker):
            self._program = lease.worker
            if self._spec.uses_runner:
                self._tenancy = Tenancy(self.session, lease.worker, lambda: self.turn.is_wanted)
            self._program.assign(self._assignment(lease.whose))
        elif self._spec.uses_runner:
            self.session.is_pinned_wasm = True
            attempt.context.is_native = False

    def _assignment(self, whose: str) -> Assignment:
        task = self.attempt.task
        context = self.attempt.context

        def store_answers() -> None:
            with context.storing([]):
                pass

        return Assignment(
            "" if self._spec.share_originators else whose,
            rights_of(task),
            context.answers.earlier_calls,
            store_answers,
            self._free_slot,
            context.join_process,
            Path(whose) if self._spec.workspace else None,
            context.ports.blobs.bodies(task) if context.ports.blobs else None,
            task.allows_large_uploads,
            context.answers.is_lone_prompt,
            delays_new_calls=self._spec.uses_runner,
            unsent=UnsentCalls(context),
            postgres=self.postgres,
            steps=context.steps,
            is_cleaning_up=lambda: context.cleanup.is_due,
            tenant=self._tenancy,
        )

    def cancel(self) -> None:
        """Notify a native agent that its task was cancelled."""
        if self._program is not None:
            self._program.cancel()

    @property
    def work_s(self) -> float:
        """After `leave`, estimate how long the task would have held its slot on an idle machine.

        A guest's time stretches with the machine's load, so its fuel is counted instead. A native
        agent and a guest that was killed report no fuel.
        """
        if not (fuel := self.session.task_fuel):
            return self.computed_s
        in_node_s = max(0.0, self.computed_s - self._in_worker_s)
        return min(self.computed_s, in_node_s + fuel / FUEL_PER_S)

    @property
    def shares_process(self) -> bool:
        return self._program is not None and len(self._program.tenants()) > 1

    @property
    def has_process(self) -> bool:
        return self._lease is not None

    @property
    def blocks_others(self) -> bool:
        """Whether the agent's other tasks may have to wait for this task to finish."""
        return self.turn.holds(self._id) or (self._spec.keeps_slots or self._is_native_alone)

    @property
    def _is_native_alone(self) -> bool:
        # In the runner, every wait that lasts releases the slot.
        return bool(self._spec.command) and self.slots.holds(self._id)

    def leave(self) -> None:
        """Return the worker process to the pool at the end of the task's attempt."""
        if self.slots.holds(self._id):
            self.computed_s += trio.current_time() - self._since_s
        self._node.kept.discard(self._id)
        self._give_back(is_reusable=self.session.is_reusable and self.session.kill_reason is None)

    # --- for the calls of the task ----------------------------------------------------------------

    async def take_turn(self) -> None:
        """Wait until no other task uses the agent's database or journal. Raises ActFailed."""
        if not self._spec.serializes_data_access:
            return
        given = self.turn.ask(self._id)
        context = self.attempt.context
        if not given.is_set():
            with context.clock_paused():
                with trio.move_on_after(TURN_TIMEOUT_S):
                    await context.waited(given.wait())
                if not given.is_set():
                    self.waits()
                    await context.waited(given.wait())
        if not context.has_turn and (lock_ms := context.task.lock_ms) is not None:
            self.session.lock_ends_s = trio.current_time() + lock_ms / 1_000
            context.end_in(lock_ms / 1_000)
        context.has_turn = True
        self.turn.on_wanted = self._changed.notify

    async def wait_alone(self) -> None:
        """Wait until all SQL of the process is this task's, as a step needs. Raises ActFailed."""
        if self._tenancy is not None and self.postgres is not None:
            await self._tenancy.wait_alone()

    def waits(self) -> None:
        """Start releasing the task's worker and concurrency slot, because the task is now waiting.

        The task keeps its worker, its slot or both if the agent's configuration or the task's state
        requires that.
        """
        if self._spec.is_native:
            self.attempt.checkpoint_if_long_wait()
            if self._tenancy is not None:
                self._tenancy.park_if_deciding()
            if self._program is not None and (self._tenancy or not self._spec.keeps_slots):
                waiting = self.attempt.waiting()
                self._program.waits(is_long=waiting is not None and waiting.is_long)
        elif self._lingering is None and self.session.nursery is not None:
            self._lingering = trio.CancelScope()
            self.session.nursery.start_soon(self._linger, self._lingering)
            if not self._spec.keeps_slots and (self._may_suspend or not self._is_crowded):
                self._free_slot()

    def notify(self) -> None:
        """Recheck whether the task can be suspended, after a host call blocked or finished."""
        self._changed.notify()

    async def _linger(self, scope: trio.CancelScope) -> None:
        now_s = trio.current_time()
        late_s = now_s + LINGER_S
        kept_s = now_s + self._keep_s()
        if kept_s > now_s and not scope.cancel_called:
            self._node.kept.add(self._id)
        # If a write fails, the task keeps waiting in memory.
        with scope, suppress(PortRefused):
            while not scope.cancel_called:
                self._changed.clear()
                now_s = trio.current_time()
                if now_s >= kept_s or self._is_crowded or self._sleeps_beyond(kept_s - now_s):
                    self._node.kept.discard(self._id)
                if await self._release_resources(scope, is_late=now_s >= late_s):
                    return
                next_s = min((at for at in (late_s, kept_s) if at > now_s), default=math.inf)
                with trio.move_on_at(next_s):
                    await self._changed.wait()

    def _keep_s(self) -> float:
        """Return how many seconds a waiting task may keep its worker process.

        A task that loses its process must later be replayed from the start. Return 0 if that would
        be cheap, or if too many tasks already keep their processes.
        """
        is_costly = self._frames.calls > REPLAYED_CALLS_MAX or (
            self.computed_s > REPLAYED_S_MAX and _cpu_s(self.pid) > REPLAYED_S_MAX
        )
        if not is_costly or len(self._node.kept) >= KEPT_MAX:
            return 0.0
        return min(max(KEEP_FACTOR * self.computed_s, KEEP_S_MIN), KEEP_S_MAX)

    def _sleeps_beyond(self, seconds: float) -> bool:
        """Return whether the guest is only waiting on timers that are more than `seconds` away."""
        waiting = self.attempt.waiting()
        calls = self.attempt.context.calls.values()
        if waiting is None or waiting.keys:
            return False
        return min(call.until_ms for call in calls) - self._node.wall_ms() > 1_000 * seconds

    async def _release_resources(self, scope: trio.CancelScope, *, is_late: bool) -> bool:
        """Release a waiting task's process, or park the task, if its wait is long enough.

        Return True if the task was parked, which means that it now exists only in the database.
        """
        attempt = self.attempt
        is_kept = self._id in self._node.kept
        waiting = attempt.waiting()
        is_long = is_late or (waiting is not None and waiting.is_long)
        if self._may_suspend and not is_kept and (is_long or self._is_crowded):
            self._is_behind = True
            self._give_back(is_reusable=False)
        if waiting is None or not is_long:
            return False
        await attempt.context.store_earlier_answers()
        # Storing may have yielded to the event loop, so check that the task is still waiting.
        if (
            (waiting := attempt.waiting()) is None
            or scope.cancel_called
            or attempt.context.is_abandoned
        ):
            return False
        may_leave = self._may_leave(waiting, is_late=is_late)
        is_in_the_way = self._spec.keeps_slots or (
            self.turn.holds(self._id) and self.turn.is_wanted
        )
        if may_leave and (is_in_the_way or not is_kept) and attempt.park(waiting):
            self.session.park()
            return True
        attempt.rest(waiting, stores_read=may_leave)
        return False

    def _may_leave(self, waiting: WaitTerms, *, is_late: bool) -> bool:
        """Return whether the waiting task may be parked (moved from memory to the database).

        This ignores the cost of replaying the task afterward.
        """
        is_due = waiting.is_open_ended or (is_late and not self.blocks_others)
        return is_due and not self.attempt.has_staged_sql

    @property
    def _may_suspend(self) -> bool:
        return self._frames.can_repeat and not self.attempt.has_staged_sql

    @property
    def _is_crowded(self) -> bool:
        return self._node.processes > PROCESSES_MAX

    def _free_slot(self) -> None:
        if self.slots.holds(self._id):
            self.computed_s += trio.current_time() - self._since_s
            self.slots.give_back(self._id)
            self.on_overlap()

    def _give_back(self, *, is_reusable: bool) -> None:
        if self._lease is not None:
            lease = self._lease
            self._lease = None
            self._node.processes -= 1
            self.pool.give_back(lease, is_reusable=is_reusable)

    def stop_waiting(self) -> None:
        """Cancel the pending release of the worker process, because the task's wait is over."""
        if self._lingering is not None:
            self._lingering.cancel()
            self._lingering = None
            self._node.kept.discard(self._id)

    async def _resume(self) -> None:
        """Reacquire a concurrency slot and a process, so the guest can receive a call's result.

        Raises WorkerLost, Nondeterministic.
        """
        context = self.attempt.context
        with context.clock_paused(), suppress(ActFailed):  # a cancelled guest needs no slot to exit
            if not self.slots.holds(self._id):
                given = self.slots.ask(self._id, is_urgent=True)
                if not given.is_set():
                    await context.waited(given.wait())
                self._since_s = trio.current_time()
            if self._lease is None and not context.is_abandoned:
                await context.waited(self._replace_process())
                return
        if self._is_behind:
            if self.attempt.is_cancelled:
                self.session.expire()
            raise WorkerLost(why="the task was interrupted while it was suspended")

    async def _replace_process(self) -> None:
        lease = await self.lease_again()
        if lease is None:
            raise WorkerLost(why="could not start a process to resume the task")
        self._lease = lease
        self.process = lease.worker
        self._node.processes += 1
        if self._is_killed:
            lease.worker.kill()
        await self._frames.repeat(lease.worker)
        self._is_behind = False

    # --- the worker -------------------------------------------------------------------------------

    @property
    def pid(self) -> int:
        return self.process.pid

    async def send(self, frame: Frame) -> None:
        if self._lease is None or not (self._spec.is_native or self.slots.holds(self._id)):
            await self._resume()
        if self._is_killed and self._program is None:  # its pipelined calls must not be processed
            raise WorkerLost(why="the worker was killed")
        if isinstance(frame, Run):
            frame = self._with_key(frame)
        began_s = trio.current_time()
        try:
            await self._frames.send(self.process, frame)
        except PortRefused as refused:
            if not self.attempt.context.is_abandoned:
                raise
            self.session.expire()
            raise WorkerLost(why=refused.fault.why) from refused
        self._in_worker_s += trio.current_time() - began_s

    def _with_key(self, run: Run) -> Run:
        """Send the result of a new Python task's first call along, which saves a round trip."""
        process = self.process
        if not (isinstance(process, ForkedWorker) and process.begins_with_key):
            return run
        if not is_new_task(self._node.ports, self.attempt.task):
            return run
        return replace(run, key=self.attempt.take_key())

    async def receive(self) -> Frame:
        began_s = trio.current_time()
        frame = await self._frames.receive(self.process)
        self._in_worker_s += trio.current_time() - began_s
        return frame

    def kill(self) -> None:
        self._is_killed = True
        if (lease := self._lease) is not None:
            lease.worker.kill()

    async def wait(self) -> Exit:
        return Exit() if self._is_behind and self._lease is None else await self.process.wait()

    def close(self) -> None:
        """Do nothing, because `leave` returns the process to the pool."""


def _cpu_s(pid: int) -> float:
    """Return a process's CPU time, or 0 if it has exited. Unlike wall time, this ignores load."""
    try:
        return time.clock_gettime(~pid << 3 | 2) if pid else 0.0  # as clock_getcpuclockid(3)
    except OSError:
        return 0.0
