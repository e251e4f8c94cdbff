"""Start, share and end the runner's processes, within one memory budget for the node.

`process.py` has the states of one process, and lists every reason for which it ends.

A task reserves a process before its attempt begins, so waiting for one uses none of its time limit.
If a new process does not fit, idle ones are ended, and then the task queues. Waiting tasks
are parked to make room for it, if they can be (`sandbox.agents.tenancy`).

Other waiting tasks keep their processes, so the budget could deadlock them with their subtasks. A
task may therefore exceed it if it is nested more deeply than every running task of its agent. The
deepest task can always run, and each agent can always run one.

An import that something else kills, such as the OOM killer, says nothing about the agent's code. It
counts as a lost worker of the first queued task, which has a few attempts, and the others stay.

Schemas and import errors are public. If an agent has mounts, they therefore come from a first
process without any, which runs no task.
"""

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from typing import Final

import trio

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.errors import SandboxError
from sandbox.formats.a2a.profile import Profile
from sandbox.rules.data_folders import advice
from sandbox.runtimes.base import ProcessRequest
from sandbox.runtimes.native.image import NativeImage
from sandbox.runtimes.native.process import Jailer
from sandbox.runtimes.native.runner.channel import RunnerHello
from sandbox.runtimes.native.runner.data_scan import DataFolder
from sandbox.runtimes.native.warm.process import RunnerProcess
from sandbox.runtimes.native.worker import BUSY_PROCESSES_MAX, ProcessTable

TICK_S: Final = 0.5  # between measurements of memory, and checks for long waits
RETRY_S: Final = 5.0  # after a failed import, tasks fail without repeating it for this long
LOST_IMPORTS_MAX: Final = 3  # in a row; after that, only a task starts another import
PROCESSES_MAX: Final = 64  # per node, however small they are; each takes about 20 descriptors
_IMPORTING: Final = "importing its code"


@dataclass(eq=False, slots=True)
class ProcessReservation:
    """A task's place in the queue. If it is settled without a process, the code was replaced."""

    request: ProcessRequest
    process: RunnerProcess | None = None
    settled: trio.Event = field(default_factory=trio.Event)


@dataclass(eq=False, repr=False)
class RunnerPool:
    """The runner's processes of all agents."""

    table: ProcessTable
    jailer: Jailer
    budget_bytes: int
    groups: dict[RunnerProcess, RunnerGroup] = field(default_factory=dict)
    queued: dict[RunnerGroup, None] = field(default_factory=dict)  # an ordered set

    @property
    def over_budget(self) -> str:
        """The reason for which a task queues when no further process fits."""
        return (
            f"another process would exceed the memory budget of {self.budget_bytes >> 20} MiB; "
            "raise warm_memory_mb in [sandbox]"
        )

    def dispatch(self) -> None:
        for group in list(self.queued):
            group.dispatch()
        self.table.offer_slots()

    def needed(self, agent: str = "") -> list[RunnerProcess]:
        """Return the processes that import or have a task, of all agents or of `agent`."""
        own = (process for process in self.groups if agent in ("", process.image.agent))
        return [process for process in own if not (process.is_idle or process.is_ending)]

    def fits(self, size_bytes: int) -> bool:
        """Return whether another process would fit if the idle ones were ended."""
        needed = self.needed()
        return len(needed) < PROCESSES_MAX and _size(needed) + size_bytes <= self.budget_bytes

    def trim(self) -> None:
        """End the longest idle processes until the rest fit, or only one is left."""
        alive = [process for process in self.groups if not process.is_ending]
        for process in sorted(alive, key=lambda process: process.used_s):
            if len(alive) <= PROCESSES_MAX and _size(alive) <= self.budget_bytes:
                return
            if process.is_idle and len(alive) > 1:
                process.kill()
                alive.remove(process)

    def forget_task(self, task_id: bytes) -> None:
        for process in self.groups:
            if process.may_have_served(task_id):
                process.retire()

    def forget_journal(self, journal: str) -> None:
        for process, group in self.groups.items():
            if process.request and group.spec.may_read_journal(journal):
                process.retire()


@dataclass(eq=False, repr=False)
class RunnerGroup:
    """The `WarmProcesses` of one version of an agent."""

    pool: RunnerPool
    spec: AgentSpec
    image: NativeImage
    wait_installed: Callable[[], Awaitable[None]]

    def __post_init__(self) -> None:
        self.queue: list[ProcessReservation] = []
        self.queue_reason = self.import_failure = self.schema_problem = ""
        self._importing: dict[RunnerProcess, trio.CancelScope] = {}  # each cancels an installation
        self._latest: RunnerProcess | None = None  # the last one to finish or fail its import
        self._size_bytes = 0  # of a process after its import
        self._retry_at_s = -math.inf
        self._vacated_s = -math.inf  # when tasks were last parked in a process that stayed
        self._lost_imports = 0  # since an import last finished or failed
        self._is_admitted = self._is_closed = self._has_imported = False
        self._is_shared = True  # whether an async agent's tasks may overlap in a process
        self.mounts = tuple(dict.fromkeys(self.spec.filesystem_mounted))

    @property
    def starting(self) -> str:
        if self._latest is not None or self._lost_imports >= LOST_IMPORTS_MAX:
            return ""
        is_installing = self._importing and not any(self.pids())
        return "preparing its libraries" if is_installing else _IMPORTING

    def pids(self) -> list[int]:
        return [process.pid for process in self._alive() if process.pid]

    def warm_up(self) -> None:
        self._is_admitted = True
        if not (self._latest or self._importing):
            self._start()

    def retire(self) -> None:
        for installation in self._importing.values():
            installation.cancel()
        self._importing.clear()
        for process in self._alive():
            process.retire()
        self._latest = None
        self._lost_imports = 0
        self._retry_at_s = -math.inf

    def stop_sharing(self) -> None:
        if self._is_shared:
            self._is_shared = False
            for process in self._alive():
                process.is_shared = False

    async def retire_replaced(self) -> None:
        """Retire the processes whose mounted folder was replaced, as they would read old data."""
        mounted = {process: process.image.data for process in self._alive() if process.hello}

        def outdated() -> list[RunnerProcess]:
            return [
                process
                for process, data in mounted.items()
                if not all(map(DataFolder.is_at, data, self.mounts, strict=False))
            ]

        for process in await trio.to_thread.run_sync(outdated, abandon_on_cancel=True):
            process.retire()

    def close(self) -> None:
        self._is_closed = True
        self.retire()
        self.dispatch()

    def _alive(self) -> list[RunnerProcess]:
        groups = self.pool.groups
        return [process for process in groups if groups[process] is self and not process.is_ending]

    def dispatch(self) -> None:
        """Give the queued tasks their processes in order, and start those that are missing."""
        self.queue_reason = ""
        # These processes will soon be free, and no earlier task in the queue will take them.
        spare = len(self._importing) + sum(process.is_vacating for process in self._alive())
        # Later tasks with the same isolation key and depth would meet the same obstacle.
        blocked: set[tuple[str, float]] = set()
        # Subtasks go first, so that no other task takes a process that was started for them.
        for reservation in sorted(self.queue, key=lambda waiting: -waiting.request.depth):
            request = reservation.request
            if (request.whose, request.depth) not in blocked:
                if self._settle(reservation):
                    continue
                # Only the first import shows how large a process is, so it runs alone.
                if spare or (self._importing and not self._latest):
                    spare = max(0, spare - 1)
                    self.queue_reason = _IMPORTING
                    continue
                if any(process.vacate_for(request) for process in self._alive()):
                    self.queue_reason = _IMPORTING
                    continue
                if not (obstacle := self._obstacle(request)):
                    self._start()
                    self.queue_reason = _IMPORTING
                    continue
                self.queue_reason = obstacle
                blocked.add((request.whose, request.depth))
            if Capability.A2A in self.spec.capabilities:
                request.free_slot()  # a subtask that would free a process may be queued behind it
        self.queue = [waiting for waiting in self.queue if not waiting.settled.is_set()]
        if self.queue:
            self.pool.queued[self] = None
        else:
            self.pool.queued.pop(self, None)

    def _settle(self, reservation: ProcessReservation) -> bool:
        """End a task's wait if that is possible now, and return whether it has ended."""
        request = reservation.request
        suitable = [process for process in self._alive() if process.suits(request)]
        if suitable and not self._is_at_workers(request):
            # Prefer the sender's own process, which leaves the unused ones for other senders.
            process = max(suitable, key=lambda found: (bool(found.request), found.used_s))
            process.reserve(request)
            reservation.process = process
        elif trio.current_time() < self._retry_at_s:
            reservation.process = self._latest  # the task fails with the error of its import
        elif not self._is_closed:
            return False
        reservation.settled.set()
        return True

    def _is_at_workers(self, request: ProcessRequest) -> bool:
        if not self.spec.keeps_slots or math.isinf(request.depth):
            return False
        running = sum(bool(process.request) for process in self.pool.needed(self.spec.name))
        return running >= self.spec.workers

    def _obstacle(self, request: ProcessRequest) -> str:
        """Return why no process may be started for `request`, or ""."""
        needed = self.pool.needed(self.spec.name)
        all_busy = f"all {len(needed)} of its processes have tasks"
        if self._is_at_workers(request):
            return all_busy
        if all(process.request and process.request.depth < request.depth for process in needed):
            return ""  # the exception that prevents a deadlock; see the top of this module
        if len(needed) >= (self.spec.workers if self.spec.keeps_slots else BUSY_PROCESSES_MAX):
            return all_busy
        return "" if self.pool.fits(self._size_bytes) else self.pool.over_budget

    def _start(self) -> None:
        pool = self.pool
        process: RunnerProcess = RunnerProcess(
            self.image,
            self.spec.memory_mb << 20,
            pool.jailer,
            whose="",
            on_room=lambda: self._note_change(process),
        )
        process.import_s = max(process.import_s, self.spec.wall_clock_s)
        process.size_bytes = self._size_bytes
        process.is_shared = self._is_shared
        process.mounts = self.mounts if self._has_imported else ()
        pool.groups[process] = self
        pool.trim()
        installation = self._importing[process] = trio.CancelScope()
        assert pool.table.nursery is not None, "the runtime runs before its agents"
        pool.table.nursery.start_soon(self._run, process, installation)

    async def _run(self, process: RunnerProcess, installation: trio.CancelScope) -> None:
        try:
            with installation:
                await self.wait_installed()
        except (SandboxError, OSError) as failure:
            process.hello = RunnerHello(error=f"its libraries are not installed: {failure}")
        if not (process.hello or process.is_killed):
            self.pool.table.running.append(process)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._watch, process)
                for untaken in await process.run():
                    untaken.end(None)
                nursery.cancel_scope.cancel()
            self.pool.table.running.remove(process)
        del self.pool.groups[process]
        why = f"the import was killed by {process.how.explained}"
        if process.hello or process.is_killed:
            process.hello = process.hello or RunnerHello(error=why)
        elif self._importing.pop(process, None):
            self._note_lost_import(process, why)
        self._note_change(process)

    def _note_lost_import(self, process: RunnerProcess, why: str) -> None:
        self._lost_imports += 1
        if self.queue:
            reservation = self.queue.pop(0)
            reservation.process = process  # it has ended, so the task loses its worker
            reservation.settled.set()
        if self._lost_imports < LOST_IMPORTS_MAX:
            if self._is_admitted:
                self.warm_up()
        elif not process.mounts:
            self.import_failure = why

    async def _watch(self, process: RunnerProcess) -> None:
        while True:
            await trio.sleep(TICK_S)
            if process.hello:
                await process.measure()
                code = self.image.code
                if code and not (code.source.exists() and code.environment.exists()):
                    process.retire()  # its jail would show empty folders, even after a rebuild
            self.pool.dispatch()
            self.pool.trim()
            process.separate_if_blocked(self.stop_sharing)
            process.park_if_due(self._is_wanted)
            process.end_if_vacant(self._vacated_s)

    def _is_wanted(self) -> bool:
        """Return whether a queued task would benefit if one of this agent's processes ended."""
        return any(
            group.queue_reason == self.pool.over_budget
            or (group.spec.name == self.spec.name and group.queue_reason != _IMPORTING)
            for group in self.pool.queued
        )

    def _note_change(self, process: RunnerProcess) -> None:
        """Record the outcome of an import that has just ended, and serve the queues."""
        if process.is_vacating:
            self._vacated_s = trio.current_time()
        if (hello := process.hello) and self._importing.pop(process, None):
            self._latest = process
            self._lost_imports = 0
            self._size_bytes = process.size_bytes
            self._retry_at_s = trio.current_time() + RETRY_S if hello.error else -math.inf
            if not process.mounts:
                error = hello.error + advice(self.spec, hello.error, is_import=True)
                process.hello = replace(hello, error=error)
                self._publish(process.hello)
            if process.mounts != self.mounts:
                process.retire()
        self.pool.dispatch()

    def _publish(self, hello: RunnerHello) -> None:
        self._has_imported = not hello.error
        self.import_failure = hello.error.rpartition("\n")[2]
        self.schema_problem = hello.schema_problem
        if self._is_admitted:
            self.pool.jailer.on_card(self.spec.name, Profile(schemas=hello.schemas))


def _size(processes: list[RunnerProcess]) -> int:
    return sum(process.size_bytes for process in processes)
