"""One warm process of the runner: when it may take a task, and when it ends.

Importing an agent's libraries can take seconds, so the process imports the agent once and then
serves many tasks. The pool (`pool.py`) starts it without a task:

    IMPORTING ──▶ UNUSED ──▶ RESERVED ──▶ BUSY ──▶ IDLE
                                ▲          │        │
                                └──────────┴────────┘

An agent's globals outlive each task, so one task can leave data for the next. The first reservation
therefore ties the process permanently to that task's isolation key (`ProcessRequest.whose`). Tasks
only overlap if they also have equal permissions, because one could make calls as another.

A process ends in one of three ways.

It is *retired* if it must not get another task, but its running tasks can still finish. It is then
killed as soon as it has neither a task nor a reservation. That happens when:

- A task fails with a `MemoryError`. The globals may still hold the memory, and fail the next task.
- A task that it ran is erased, or entries of a journal that it may read are erased or removed. It
  may still have that data in memory (`RunnerPool.forget_task` and `forget_journal`).
- The agent gets new code or settings (`RunnerGroup.retire`). If it is stopped, held or restarted,
  the process is retired too, but its tasks are aborted first.
- A mounted folder is replaced or gains a file that the jail must hide, or the agent's code or
  environment is deleted. A running jail's mounts cannot be changed.
- It only imported an agent with mounts in order to publish its schemas (see `pool.py`), or it ran
  a trial task (`worker.py`).
- The node has closed one of its PostgreSQL connections, or its label bars a database
  (`PostgresRelay`).
- It has had too many cancelled tasks to remember them (`TaskFinder.is_worn`).

It is *killed* immediately when:

- It has had no task for `IDLE_S`, which is ten minutes (`ProgramProcess`).
- It is idle, and the pool needs its memory or its place (`RunnerPool.trim`).
- Its tasks were parked (`sandbox.agents.tenancy`), and it has had no other for `VACANT_S`. It does
  not wait if the runner cannot remove them (`in_jail/runner/unwinding.py`), or if it has grown.
- All of its tasks are restarted in processes of their own (`separate_if_blocked`).
- Its import fails or takes longer than `import_s`, or it sends an invalid frame.
- The node has aborted all of its remaining tasks, for example at their time limit. A thread cannot
  be stopped from outside, but the other tasks of the process may finish first.

It *exits* without the node's decision in these cases, which `_outcome` tells apart:

- It crashes, or exceeds `memory_mb` so that the jail kills it. The tasks that it had started fail,
  and the others get another process.
- Something outside kills it, such as the host's OOM killer. Its tasks are attempted again.
- It makes a forbidden system call. Its tasks fail, and the agent is stopped.

An ordinary exception in a task does not end the process.
"""

import math
import signal
import socket
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from enum import Enum, auto
from typing import Final

import trio

from sandbox.errors import InvalidAgent, PortRefused, ProtocolBroken, first_of
from sandbox.hostcall import Faulted, FaultKind, GuestReturned
from sandbox.jail.launcher import EXIT_MEMORY, SIGNALLED
from sandbox.jail.memory import TreeMemory
from sandbox.runtimes.base import ProcessRequest, Tenant
from sandbox.runtimes.native.loopback.tasks import ProgramTask
from sandbox.runtimes.native.output import ProgramOutput
from sandbox.runtimes.native.process import ProgramProcess
from sandbox.runtimes.native.runner.channel import RunnerChannel, RunnerHello
from sandbox.runtimes.native.runner.data_scan import DataFolder, scan

IMPORT_S: Final = 120.0  # or `wall_clock_s` if that is longer; large libraries take seconds
SERVED_MAX: Final = 10_000  # remembered task IDs; after that, a process may have any task's data
RESCAN_S: Final = 1.0  # the shortest pause between two scans of mounted folders
RESCAN_SHARE: Final = 0.01  # of the time, which lengthens that pause for large folders
BLOCKED_S: Final = 5.0  # most subtasks end sooner than other processes could import the agent
RUNNER_ANSWER_S: Final = 5.0  # it takes milliseconds, unless the machine is overloaded
VACANT_S: Final = 10.0  # after parking; tasks that come less often spend little time on imports
GROWTH_SHARE: Final = 0.25  # of `memory_mb`; what parked tasks leave behind must not fail others
_BLOCKED: Final = (
    "a blocking wait held up other tasks, so each task now gets its own process; "
    "in `async def answer`, wait with the NAME_async functions"
)
_MORE_MEMORY: Final = "raise memory_mb in [agents.limits]"


class RunnerState(Enum):
    """What a process is doing. It can be retired in any of these states."""

    IMPORTING = auto()  # this includes the wait for its libraries to be installed
    UNUSED = auto()  # it has never been reserved, so any sender may get it
    RESERVED = auto()  # a task is about to be added, perhaps next to running ones
    BUSY = auto()
    IDLE = auto()


class RunnerProcess(ProgramProcess):
    """A process that the pool starts without a task. It also calls `on_room` after the import."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self.import_s = IMPORT_S
        self.mounts: tuple[str, ...] = ()
        self.hello: RunnerHello | None = None  # the outcome of the import, once there is one
        self.request: ProcessRequest | None = None  # of its latest reservation
        self.size_bytes = 0
        self.is_shared = True  # False once its version of the agent has stopped sharing
        self.used_s = trio.current_time()
        self.is_vacating = False  # it is about to be free, as its tasks are being parked
        self._has_tried_vacating = False  # since its latest task came
        self._vacated_s = -math.inf
        self._import_bytes = 0
        self._parked: set[str] = set()  # the IDs of the tasks that were parked here
        self._is_reserved = False
        self._is_retired = False
        self._served: set[str] = set()
        self._channel: RunnerChannel | None = None
        self._is_parking = False
        self._has_reported_block = False

    @property
    def state(self) -> RunnerState:
        if self.hello is None:
            return RunnerState.IMPORTING
        if self._is_reserved:
            return RunnerState.RESERVED
        if self.is_busy:
            return RunnerState.BUSY
        return RunnerState.UNUSED if self.request is None else RunnerState.IDLE

    @property
    def is_idle(self) -> bool:
        """Whether the process could be killed without affecting a task or an import."""
        return self.state in (RunnerState.UNUSED, RunnerState.IDLE)

    def suits(self, request: ProcessRequest) -> bool:
        """Return whether the task that made `request` may start here now."""
        state = self.state
        if self.is_vacating or not self._may_serve(request):
            return False
        if state in (RunnerState.IMPORTING, RunnerState.RESERVED):
            return False
        if self.request is None or state is RunnerState.IDLE:
            return True
        return self.request.rights == request.rights and self.has_room()

    def _may_serve(self, request: ProcessRequest) -> bool:
        # A replay must not find the globals that its own first attempt has changed.
        if self._is_retired or self._finder.is_worn or request.task_id.hex() in self._parked:
            return False
        return self.request is None or self.request.whose == request.whose

    def has_room(self) -> bool:
        return self.is_shared and super().has_room()

    def tenants(self) -> list[Tenant]:
        """See `ProgramWorker.tenants`."""
        tasks = self._table.tasks.values()
        if self._is_reserved or any(task.calls.has_ended for task in tasks):
            return []
        return [task.assignment.tenant for task in tasks if task.assignment.tenant]

    def park_if_due(self, is_wanted: Callable[[], bool]) -> bool:
        """Park the tasks if all are due. `is_wanted` says if another task needs the process.

        Return whether they are due. They are parked later, and only if the runner is idle.
        """

        def are_due() -> bool:
            tenants = self.tenants()
            wanted = is_wanted()
            return bool(tenants) and all(tenant.is_due(is_wanted=wanted) for tenant in tenants)

        async def park(channel: RunnerChannel) -> None:
            is_idle = False
            with suppress(trio.BrokenResourceError), trio.move_on_after(RUNNER_ANSWER_S):
                is_idle = await channel.is_idle()
            # A surplus call is on its way to its task's attempt, or its result is coming back.
            is_idle &= channel.open_calls <= sum(task.waiting_calls for task in self.tenants())
            is_parked = is_idle and not self.is_ending and are_due() and self._park_tasks()
            if is_parked:
                await self._vacate(channel)
            self._is_parking = self.is_vacating = False
            self.on_room()

        is_free = not (self._is_parking or self.is_ending)
        if not (self._channel and self._nursery and is_free and are_due()):
            return False
        self._is_parking = True
        self._nursery.start_soon(park, self._channel)
        return True

    def vacate_for(self, request: ProcessRequest) -> bool:
        """Start parking tasks that are blocked on decisions, if `request` could then run here."""
        if self._is_parking:
            return False
        is_blocked = self._channel is not None and self._channel.is_blocked
        # A runner that was not idle may never be, so the queue waits for it only once.
        if not is_blocked or self._has_tried_vacating or not self._may_serve(request):
            return False
        self.is_vacating = self._has_tried_vacating = self.park_if_due(lambda: False)
        return self.is_vacating

    def _park_tasks(self) -> bool:
        try:
            return all(tenant.park(keeps_process=True) for tenant in self.tenants())
        except PortRefused:  # the remaining tasks wait in memory
            return False

    async def _vacate(self, channel: RunnerChannel) -> None:
        """Have the runner remove the tasks that were just parked, or else kill it."""
        tasks = list(self._table.tasks.values())
        # The agent would see a library's request fail before the runner could stop its code.
        has_request = sum(task.calls.waiting for task in tasks) > channel.open_calls
        if has_request or self._is_retired:
            self.kill()
            return
        self.is_vacating = True
        for task in tasks:
            self._parked.add(task.id)
            self._table.remove(task)
            task.end(None)
        self.used_s = self._vacated_s = trio.current_time()
        self._start_idle_timer()
        self._count_tasks()
        self.on_room()  # at once, or other processes would make the same room
        is_reusable = False
        with suppress(trio.BrokenResourceError), trio.move_on_after(RUNNER_ANSWER_S):
            # No checkpoint may come before this. The frame must precede the faults with which
            # `task.end` has answered the open calls, so that the runner ignores those.
            await channel.unwind()
            await self.measure()
            is_reusable = self.size_bytes - self._import_bytes < GROWTH_SHARE * self.memory_bytes
        if not is_reusable or len(self._parked) >= SERVED_MAX:
            self.kill()

    def end_if_vacant(self, group_vacated_s: float) -> None:
        """Kill the process if only parking has left it without a task, for `VACANT_S`.

        That includes an unused process, if the task that it was started for may have taken a
        vacated one instead. `group_vacated_s` is when the agent's tasks last left any process.
        """
        vacated_s = group_vacated_s if self.request is None else self._vacated_s
        is_due = self.used_s <= vacated_s <= trio.current_time() - VACANT_S
        if is_due and self.is_idle and not self.is_vacating:
            self.kill()

    def separate_if_blocked(self, stop_sharing: Callable[[], None]) -> None:
        """Restart the tasks in processes of their own, if one has blocked the others for long.

        A call such as `akshi.approval` in an `async def answer` blocks the shared event loop,
        perhaps for weeks. The other tasks cannot reach a wait, so the process is never parked.

        Once the process has sent SQL, its tasks have to stay. The relay cannot tell which task sent
        a statement, so restarting any of them could repeat it. Only later tasks are then separated.
        """
        if self.is_ending or not self._channel or self._channel.blocked_s < BLOCKED_S:
            return
        tenants = self.tenants()
        must_stay = any(tenant.is_bound for tenant in tenants)
        if len(tenants) < 2 or not (must_stay or all(tenant.may_restart for tenant in tenants)):
            return
        if not self._has_reported_block:
            self._has_reported_block = True
            self._log.write_text(_BLOCKED, "warning", b"")
            stop_sharing()
        if not must_stay:
            for tenant in tenants:
                tenant.restart()

    def reserve(self, request: ProcessRequest) -> None:
        """Keep the process for a request that it `suits`, until `end_reservation`."""
        self._is_reserved = True
        self.request = request

    def add(self, task: ProgramTask) -> None:
        super().add(task)
        self._has_tried_vacating = False
        if len(self._served) < SERVED_MAX:
            self._served.add(task.id)

    def may_have_served(self, task_id: bytes) -> bool:
        return task_id.hex() in self._served or len(self._served) == SERVED_MAX

    def retire(self) -> None:
        """End the process as soon as its tasks have finished."""
        self._is_retired = True
        self._end_if_retired()

    def end_reservation(self) -> None:
        self._is_reserved = False
        self._end_if_retired()
        self.on_room()

    def _end_if_retired(self) -> None:
        if self._is_retired and not (self.is_busy or self._is_reserved):
            self.kill()

    async def measure(self) -> None:
        if self.pid:
            self.size_bytes = await trio.to_thread.run_sync(_resident_bytes, self.pid)

    async def _serve_runner(self, connected: socket.socket) -> None:
        channel = self._channel = RunnerChannel(
            connected, self._table, self._finish, self._log, on_out_of_memory=self.retire
        )
        self._table.stays.set()
        try:
            with self._share.charged():
                await self._import(channel)
                if self.mounts and self._nursery:
                    self._nursery.start_soon(self._retire_if_data_changes)
                await channel.serve()
        except* trio.BrokenResourceError:
            pass  # the exit code gives the reason
        except* ProtocolBroken as broken:
            why = str(first_of(broken))
            self.hello = self.hello or RunnerHello(error=why)
            for task in self._table.tasks.values():
                task.end(Faulted(FaultKind.WORKER, why))
            self.kill()

    async def _scan(self) -> tuple[DataFolder, ...]:
        hidden = self.jailer.hidden
        return await trio.to_thread.run_sync(scan, self.mounts, hidden, abandon_on_cancel=True)

    async def _retire_if_data_changes(self) -> None:
        """Retire once a folder is replaced, or gains something that the jail must not see."""
        with suppress(InvalidAgent):
            while True:
                began_s = trio.current_time()
                if await self._scan() != self.image.data:
                    break
                await trio.sleep(max(RESCAN_S, (trio.current_time() - began_s) / RESCAN_SHARE))
        self.retire()

    async def _import(self, channel: RunnerChannel) -> None:
        remedy = "move slow work into answer(), or raise wall_clock_s in [agents.limits] above that"
        hello = RunnerHello(error=f"the import took over {self.import_s:g} s; {remedy}")
        with trio.move_on_after(self.import_s):
            hello = await channel.hello()
        await self.measure()
        self._import_bytes = self.size_bytes
        self.hello = hello
        self._table.overlaps = hello.is_async
        self._start_idle_timer()
        if hello.error:
            self.kill()
        self.on_room()

    async def _run(self, first: ProgramTask | None) -> Faulted | GuestReturned | None:
        if self.mounts:
            try:
                self.image = replace(self.image, data=await self._scan())
            except InvalidAgent as unsafe:
                self.hello = RunnerHello(error=unsafe.why)
                return None
        outcome = await super()._run(first)
        if self.state is RunnerState.IMPORTING:  # so the process has exited during its import
            match outcome:
                case Faulted(why=why) | GuestReturned(text=why):
                    self.hello = RunnerHello(error=f"the import failed: {why}")
        return outcome

    def _outcome(self, code: int, output: ProgramOutput) -> Faulted | GuestReturned | None:
        """Return the failure for the tasks that were running when the process exited."""
        outcome = super()._outcome(code, output)
        if not isinstance(outcome, GuestReturned):
            return outcome
        if code == EXIT_MEMORY:
            why = f"the agent used more than {self.memory_bytes >> 20} MiB; {_MORE_MEMORY}"
        else:  # the last line of the log is left out, because it can have the host's paths
            is_signal = code - SIGNALLED in set(signal.Signals)
            how = signal.Signals(code - SIGNALLED).name if is_signal else f"exit code {code}"
            why = (
                f"the agent's process ended with {how}; a library may have crashed or run out of "
                f"memory: see `akshi-node agents logs {self.image.agent}`, or {_MORE_MEMORY}"
            )
        return GuestReturned(ok=False, text=why, fuel_used=0, is_bug=True)

    def _finish(self, task: ProgramTask, outcome: GuestReturned) -> None:
        self.used_s = trio.current_time()
        super()._finish(task, outcome)
        if self._finder.is_worn:  # which this task's cancellation may just have caused
            self._is_retired = True
        self._end_if_retired()


def _resident_bytes(pid: int) -> int:
    try:
        with closing(TreeMemory()) as memory:
            return memory.resident(pid)
    except OSError:
        return 0
