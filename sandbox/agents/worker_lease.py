"""What a task holds of its agent, and how it gives that up while it waits.

    computes   has a slot and a process
       │ its guest waits for a call
       ▼
    waits      has a process; its answer needs a slot again
       │ after LINGER_S; at once if the wait is long, or the node has many processes
       ▼
    suspended  has its open calls and its frames, which a new process gets when the answer comes
       │ all open calls can be made anew: after LINGER_S, or at once if the wait is open-ended
       ▼
    parked     is a row, and its next attempt is a replay

A task that has made many calls or has computed long is *kept* at `waits`, the longer the more it
has computed: each new process repeats that, so its steps would cost the square of their number.

Three things hold a task back. With `workers` in its configuration, it keeps its slot. Without, the
first use of the agent's database or journal takes the agent's *turn*, which one task has at a time.
A task gives up both only for an open-ended wait; if it is kept, its turn only when another asks for
it. A task with staged SQL keeps its turn and process.

Native programs cannot be replayed, so they keep their process. Their worker decides whether a task
that waits gives up its slot, and the task does not take it again.
"""

import math
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from identity.trust import Capability
from sandbox.agent_spec import WORKERS_MAX, AgentSpec
from sandbox.agents.attempt import Attempt, WorkerSession
from sandbox.agents.frames import FrameLog
from sandbox.agents.pool import Lease, WorkerPool
from sandbox.capabilities.base import LONG_WAIT_MS, WaitTerms
from sandbox.errors import ActFailed, PortRefused, WorkerLost
from sandbox.hostcall import Frame
from sandbox.pacing.signal import Signal
from sandbox.runtimes.base import Assignment, Exit, ProgramWorker

LINGER_S = LONG_WAIT_MS / 1_000
# Of all tasks of a node; beyond this, one that waits gives up its own. Each takes three files.
PROCESSES_MAX = 256
KEPT_MAX = 64  # of these processes, so that most are left for tasks that wait for seconds
# With more calls or more CPU time, a task is kept.
REPLAYED_CALLS_MAX: Final = 32
REPLAYED_S_MAX: Final = 1.0
KEEP_FACTOR: Final = 500  # then a replay takes at most 0.2 % of the wait before it
KEEP_S_MIN: Final = 120.0  # for a task that looks at something once a minute
KEEP_S_MAX: Final = 3_600.0
# A task that finds the turn taken keeps its slot for this long: the other is mostly just ending.
TURN_TIMEOUT_S: Final = 0.05
CONVERSATIONS_AT_ONCE: Final = 4  # of an agent with a workspace; each may need gigabytes


def slots_of(spec: AgentSpec) -> int:
    """Return how many tasks of the agent may compute at a time.

    A Python task takes milliseconds, and for half of them its process waits for the node. With one
    slot, tasks reach the agent's database and journal in the order in which they came.
    """
    if spec.workspace and not spec.keeps_slots:
        return CONVERSATIONS_AT_ONCE
    has_data = bool(spec.capabilities & {Capability.DATABASE, Capability.JOURNAL})
    if spec.keeps_slots or (has_data and spec.takes_turns) or not spec.is_python:
        return spec.workers
    return min(WORKERS_MAX, 2 * (os.cpu_count() or 1))


class Slots:
    """Slots that tasks get in the order in which they ask; urgent tasks go first."""

    def __init__(self, total: int) -> None:
        self.total = total
        self._holders: dict[bytes, trio.Event] = {}
        self._urgent: dict[bytes, trio.Event] = {}
        self._others: dict[bytes, trio.Event] = {}
        self._given = trio.Event()  # of all tasks that did not have to wait
        self._given.set()
        self.on_wanted: Callable[[], None] = lambda: None  # called when a task has to wait

    @property
    def is_wanted(self) -> bool:
        return bool(self._urgent or self._others)

    def holds(self, task_id: bytes) -> bool:
        return task_id in self._holders

    def is_awaited_by(self, task_id: bytes) -> bool:
        return task_id in self._urgent or task_id in self._others

    def ask(self, task_id: bytes, *, is_urgent: bool = False) -> trio.Event:
        """Return an event that is set when the task has a slot. It waits until `give_back`."""
        for tasks in (self._holders, self._urgent, self._others):
            if task_id in tasks:
                return tasks[task_id]
        if len(self._holders) < self.total:  # then nobody waits
            self._holders[task_id] = self._given
            return self._given
        given = (self._urgent if is_urgent else self._others)[task_id] = trio.Event()
        self.on_wanted()
        return given

    def give_back(self, task_id: bytes) -> None:
        """Free the slot of the task, or end its wait for one; do nothing if it has neither."""
        if self._holders.pop(task_id, None) is not None:
            self._hand_out()
        elif self._urgent or self._others:
            self._urgent.pop(task_id, None)
            self._others.pop(task_id, None)

    def resize(self, total: int) -> None:
        self.total = total
        self._hand_out()

    def _hand_out(self) -> None:
        while len(self._holders) < self.total and (line := self._urgent or self._others):
            task_id = next(iter(line))
            self._holders[task_id] = line.pop(task_id)
            self._holders[task_id].set()


class WorkerLease:
    """The `Worker` of one attempt, whose process may be replaced.

    Args:
        attempt: answers the calls.
        lease: the first process.
        pool: takes processes back.
        slots, turn: of the agent; the task has a slot.
        lease_again: returns another process with the task's code, or None if there is none.
        on_overlap: called when the task gives up its slot, so that another task may begin.
    """

    def __init__(
        self,
        attempt: Attempt,
        lease: Lease,
        pool: WorkerPool,
        *,
        slots: Slots,
        turn: Slots,
        lease_again: Callable[[], Awaitable[Lease | None]],
        on_overlap: Callable[[], None],
    ) -> None:
        self.session = WorkerSession(self, attempt)
        self.computed_s = 0.0  # the time with a slot, until the last wait
        self._attempt = attempt
        self._id = attempt.task.id
        self._spec = attempt.agent_context.spec
        self._node = attempt.agent_context.host_context
        self._lease: Lease | None = lease
        self.process = lease.worker  # the last one
        self._pool = pool
        self._slots = slots
        self._turn = turn
        self._lease_again = lease_again
        self._on_overlap = on_overlap
        self._frames = FrameLog(None if self._spec.command else attempt.stored_from)
        self._is_killed = False
        self._is_behind = False  # it gave up its process, and no new one has got all frames
        self._since_s = trio.current_time()
        self._lingering: trio.CancelScope | None = None  # while the guest waits
        self._changed = Signal()
        self._node.processes += 1
        attempt.context.worker_lease = self
        self._program: ProgramWorker | None = None
        if self._spec.command and isinstance(lease.worker, ProgramWorker):
            self._program = lease.worker
            self._program.assign(self._assignment(lease.whose))

    def _assignment(self, whose: str) -> Assignment:
        task = self._attempt.task
        context = self._attempt.context

        def store_answers() -> None:
            with context.storing([]):
                pass

        return Assignment(
            "" if self._spec.share_originators else whose,
            (task.sender, task.originator, task.chain, task.scope, task.principal),
            context.answers.earlier_calls,
            store_answers,
            self._free_slot,
            context.join_process,
            Path(whose) if self._spec.workspace else None,
        )

    def cancel(self) -> None:
        """Tell a native program that its task is cancelled."""
        if self._program is not None:
            self._program.cancel()

    @property
    def has_process(self) -> bool:
        return self._lease is not None

    @property
    def blocks_others(self) -> bool:
        """True if other tasks of the agent may have to wait until this one has ended."""
        return self._turn.holds(self._id) or (self._spec.keeps_slots or self._is_native_alone)

    @property
    def _is_native_alone(self) -> bool:
        return bool(self._spec.command) and self._slots.holds(self._id)

    def leave(self) -> None:
        """Give back the process, after the session has ended."""
        if self._slots.holds(self._id):
            self.computed_s += trio.current_time() - self._since_s
        self._node.kept.discard(self._id)
        self._give_back(is_whole=self.session.is_whole and self.session.ending is None)

    # --- for the calls of the task ----------------------------------------------------------------

    async def take_turn(self) -> None:
        """Wait until no other task uses the agent's database or journal. Raises ActFailed."""
        if not self._spec.takes_turns:
            return
        given = self._turn.ask(self._id)
        context = self._attempt.context
        if not given.is_set():
            with context.clock_paused():
                with trio.move_on_after(TURN_TIMEOUT_S):
                    await context.waited(given.wait())
                if not given.is_set():
                    self.waits()
                    await context.waited(given.wait())
        context.has_turn = True
        self._turn.on_wanted = self._changed.notify

    def waits(self) -> None:
        """Begin to give up what the task holds, because its guest waits for a call."""
        if self._spec.command:
            self._attempt.rest_if_long()
            if self._program is not None and not self._spec.keeps_slots:
                waiting = self._attempt.waiting()
                self._program.waits(is_long=waiting is not None and waiting.is_long)
        elif self._lingering is None and self.session.nursery is not None:
            self._lingering = trio.CancelScope()
            self.session.nursery.start_soon(self._linger, self._lingering)
            if not self._spec.keeps_slots and (self._may_suspend or not self._is_crowded):
                self._free_slot()

    def notify(self) -> None:
        """Look again whether the task can be parked, because a started call has begun to wait."""
        self._changed.notify()

    async def _linger(self, scope: trio.CancelScope) -> None:
        now_s = trio.current_time()
        late_s = now_s + LINGER_S
        kept_s = now_s + self._keep_s()
        if kept_s > now_s and not scope.cancel_called:
            self._node.kept.add(self._id)
        # If the disk refuses, the task waits in memory.
        with scope, suppress(PortRefused):
            while not scope.cancel_called:
                self._changed.clear()
                now_s = trio.current_time()
                if now_s >= kept_s or self._is_crowded or self._sleeps_beyond(kept_s - now_s):
                    self._node.kept.discard(self._id)
                if await self._give_up(scope, is_late=now_s >= late_s):
                    return
                next_s = min((at for at in (late_s, kept_s) if at > now_s), default=math.inf)
                with trio.move_on_at(next_s):
                    await self._changed.wait()

    def _keep_s(self) -> float:
        """Return the time for which keeping the process costs less than a replay."""
        is_costly = self._frames.calls > REPLAYED_CALLS_MAX or (
            self.computed_s > REPLAYED_S_MAX and _cpu_s(self.pid) > REPLAYED_S_MAX
        )
        if not is_costly or len(self._node.kept) >= KEPT_MAX:
            return 0.0
        return min(max(KEEP_FACTOR * self.computed_s, KEEP_S_MIN), KEEP_S_MAX)

    def _sleeps_beyond(self, seconds: float) -> bool:
        """Return True if nothing can end the guest's wait within this time."""
        waiting = self._attempt.waiting()
        calls = self._attempt.context.calls.values()
        if waiting is None or waiting.keys:
            return False
        return min(call.until_ms for call in calls) - self._node.wall_ms() > 1_000 * seconds

    async def _give_up(self, scope: trio.CancelScope, *, is_late: bool) -> bool:
        """Give up what the wait is long enough for; return True if the task is parked."""
        attempt = self._attempt
        is_kept = self._id in self._node.kept
        waiting = attempt.waiting()
        is_long = is_late or (waiting is not None and waiting.is_long)
        if self._may_suspend and not is_kept and (is_long or self._is_crowded):
            self._is_behind = True
            self._give_back(is_whole=False)
        if waiting is None or not is_long:
            return False
        await attempt.context.store_earlier_answers()
        if (
            (waiting := attempt.waiting()) is None
            or scope.cancel_called
            or attempt.context.is_abandoned
        ):
            return False
        may_leave = self._may_leave(waiting, is_late=is_late)
        is_in_the_way = self._spec.keeps_slots or (
            self._turn.holds(self._id) and self._turn.is_wanted
        )
        if may_leave and (is_in_the_way or not is_kept) and attempt.park(waiting):
            self.session.park()
            return True
        attempt.rest(waiting, stores_read=may_leave)
        return False

    def _may_leave(self, waiting: WaitTerms, *, is_late: bool) -> bool:
        """Return True if the task may be parked, unless it is kept."""
        is_due = waiting.is_open_ended or (is_late and not self.blocks_others)
        return is_due and not self._attempt.has_staged_sql

    @property
    def _may_suspend(self) -> bool:
        return self._frames.can_repeat and not self._attempt.has_staged_sql

    @property
    def _is_crowded(self) -> bool:
        return self._node.processes > PROCESSES_MAX

    def _free_slot(self) -> None:
        if self._slots.holds(self._id):
            self.computed_s += trio.current_time() - self._since_s
            self._slots.give_back(self._id)
            self._on_overlap()

    def _give_back(self, *, is_whole: bool) -> None:
        if self._lease is not None:
            lease = self._lease
            self._lease = None
            self._node.processes -= 1
            self._pool.give_back(lease, is_whole=is_whole)

    def stop_waiting(self) -> None:
        """Give up nothing more: the guest's call has its answer, or the session ends."""
        if self._lingering is not None:
            self._lingering.cancel()
            self._lingering = None
            self._node.kept.discard(self._id)

    async def _go_on(self) -> None:
        """Get a slot and a process for the answer. Raises WorkerLost, Nondeterministic."""
        context = self._attempt.context
        with context.clock_paused(), suppress(ActFailed):  # a cancelled guest ends without a slot
            if not self._slots.holds(self._id):
                given = self._slots.ask(self._id, is_urgent=True)
                if not given.is_set():
                    await context.waited(given.wait())
                self._since_s = trio.current_time()
            if self._lease is None and not context.is_abandoned:
                await context.waited(self._replace_process())
                return
        if self._is_behind:
            if self._attempt.is_cancelled:
                self.session.expire()
            raise WorkerLost(why="the task has ended while it had no process")

    async def _replace_process(self) -> None:
        lease = await self._lease_again()
        if lease is None:
            raise WorkerLost(why="no process could be started for its answer")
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
        if self._lease is None or not (self._spec.command or self._slots.holds(self._id)):
            await self._go_on()
        if self._is_killed and self._program is None:  # it may have made further calls ahead
            raise WorkerLost(why="it was killed")
        try:
            await self._frames.send(self.process, frame)
        except PortRefused as refused:
            if not self._attempt.context.is_abandoned:
                raise
            self.session.expire()
            raise WorkerLost(why=refused.fault.why) from refused

    async def receive(self) -> Frame:
        return await self._frames.receive(self.process)

    def kill(self) -> None:
        self._is_killed = True
        if (lease := self._lease) is not None:
            lease.worker.kill()

    async def wait(self) -> Exit:
        return Exit() if self._is_behind and self._lease is None else await self.process.wait()

    def close(self) -> None:
        """Do nothing: `leave` gives the process to the pool."""


def _cpu_s(pid: int) -> float:
    """Return the CPU time of a process, which a busy machine does not lengthen; 0 if it is gone."""
    try:
        return time.clock_gettime(~pid << 3 | 2) if pid else 0.0  # as clock_getcpuclockid(3)
    except OSError:
        return 0.0
