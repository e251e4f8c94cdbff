"""An agent's worker pool. Each worker serves one originator, and is replaced if it dies.

An originator's next task reuses its warm worker, while a fresh worker stands by for other
originators. When the component changes, old workers finish their tasks and get no new ones. An idle
agent eventually *rests*: it has no processes until its next task.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass, replace

import trio

from sandbox.agent_spec import AgentSpec
from sandbox.agents.worker_session import limits_of
from sandbox.errors import AgentUnavailable, InvalidAgent, JailMissing
from sandbox.kernel import libc
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal
from sandbox.runtimes.base import (
    Image,
    ImageWithProcess,
    ProgramWorker,
    Runtime,
    StartFailed,
    WarmProcesses,
    Worker,
)
from sandbox.runtimes.wasm.forks import ForkedWorker

RESTART_WINDOW_S = 600.0  # failures within this time are counted together
BACKOFF_S_MAX = 300.0
IDLE_S = 120.0  # idle time before resting; a Python agent repeats its imports on waking
FORK_IDLE_S = 2.0  # a fork is cheap to replace, so it is only kept for a burst of tasks
IDLE_EXTRA = 2  # warm workers for other originators, besides `workers`
# Tasks that wait for a server overlap and then end together, and the next ones need their forks.
IDLE_FORKS_MAX = 16
# Workers are recycled after this many tasks, because wasmtime-py leaks 48 bytes for each `result`
# that a guest returns.
WORKER_TASKS_MAX = 20_000


@dataclass(slots=True)
class Lease:
    """A worker process that one task has borrowed from the pool."""

    worker: Worker
    whose: str  # identifies the task's requester, whose later tasks may reuse the worker
    image: Image
    served: int = 0  # the number of tasks that the worker ran before
    idle_since_s: float = 0.0


@dataclass(eq=False, repr=False)
class WorkerPool:
    """Starts, reuses and replaces the worker processes that run one agent's tasks."""

    spec: AgentSpec
    runtime: Runtime
    _: KW_ONLY
    stop: Callable[[str], None]  # stops the agent, with a reason
    violated: Callable[[str, str], None]  # called if a worker violates its sandbox while starting
    lost: Callable[[str], None]  # called with the reason if a worker fails

    def __post_init__(self) -> None:
        self.limits = limits_of(self.spec)
        self.restarts = 0
        self.error = ""
        self.is_resting = False
        self._used_s = 0.0
        self._used = Signal()
        self._fork_returned = Signal()
        self.image: Image | None = None  # the prepared code, from which new workers are started
        self._warm: deque[Lease] = deque()  # idle workers that have served a requester
        self._fresh: deque[Worker] = deque()
        self._leased: list[Worker] = []
        self._spawning = trio.Lock()
        self._want_fresh = Signal()
        self._not_before_s = float("-inf")
        self._failures: deque[float] = deque()
        self._pause_ended = Signal()  # cuts a backoff delay short

    @property
    def is_pausing(self) -> bool:
        return self._not_before_s > trio.current_time()

    @property
    def idle(self) -> int:
        """The number of workers without a task."""
        return len(self._fresh) + len(self._warm)

    @property
    def processes(self) -> WarmProcesses | None:
        return getattr(self.image, "processes", None)

    def pids(self) -> list[int]:
        if self.processes is not None:
            return sorted({*self.processes.pids(), *(worker.pid for worker in self._leased)})
        warm = (warm.worker for warm in self._warm)
        return sorted({worker.pid for worker in (*self._fresh, *warm, *self._leased)})

    def take_image(self, image: Image) -> None:
        """Use the compiled agent code `image` for new workers.

        Existing workers get no more tasks.
        """
        before = self.image
        self.image = image
        self.kill_idle_workers()
        self._note_use()
        if before is not None and before is not image:
            before.close()
        self._want_fresh.notify()

    def change(self, spec: AgentSpec) -> None:
        """Apply the limits in `spec` to workers started from now on."""
        self.limits = limits_of(spec)
        self.spec = spec

    def forget_failures(self) -> None:
        """Reset the worker failure count and the restart backoff."""
        self._failures.clear()
        self._not_before_s = float("-inf")
        self.error = ""

    async def keep_standby_worker(self) -> None:
        """Keep an unused worker process on standby, until cancelled.

        No standby worker is started while the agent's processes are stopped for inactivity.

        Raises:
            AgentUnavailable: The agent has stopped.
        """
        while True:
            self._want_fresh.clear()
            async with self._spawning:
                if not (self._fresh or self.is_resting):
                    self._fresh.append(await self._spawn())
            await self._want_fresh.wait()

    async def stop_when_idle(self) -> None:
        """Stop the agent's processes whenever it has been idle for IDLE_S, until cancelled.

        Native agents keep state between tasks, so they have their own, longer idle timeout.
        """
        while not self.spec.is_native:
            await trio.sleep_until(self._used_s + IDLE_S)
            async with self._spawning:
                if not self._leased and trio.current_time() >= self._used_s + IDLE_S:
                    self._rest()
            if self.is_resting or self._leased:
                await self._used.wait()

    async def end_idle_forks(self) -> None:
        """End each Python fork that has had no task for FORK_IDLE_S, until cancelled."""
        while True:
            await self._fork_returned.wait()
            while forks := [warm for warm in self._warm if _has_fork(warm.worker)]:
                oldest = forks[0]
                await trio.sleep_until(oldest.idle_since_s + FORK_IDLE_S)
                if oldest in self._warm:
                    _end_fork(oldest.worker)
                    self._trim_warm()

    def _rest(self) -> None:
        self.is_resting = True
        self.kill_idle_workers()
        image: object = self.image
        if isinstance(image, ImageWithProcess):
            image.end_process()
        libc.trim_heap()  # glibc would keep the memory that the agent's tasks used in the node

    def _note_use(self) -> None:
        self.is_resting = False
        self._used_s = trio.current_time()
        self._used.notify()

    async def lease(self, whose: str) -> Lease:
        """Borrow a worker process, preferring an idle one that already served the caller `whose`.

        Different callers share workers only if the agent has `share_originators`.

        Raises:
            AgentUnavailable: the agent has stopped.
        """
        for warm in reversed(self._warm):  # so that the forks that are not needed end
            if warm.whose == whose or self.spec.share_originators:
                self._warm.remove(warm)
                if warm.whose != whose:  # a restored fork never serves a second caller
                    _end_fork(warm.worker)
                return self._leased_out(warm.worker, whose, warm.served)
        # A new originator takes the fresh worker, so start another one in the meantime.
        async with self._spawning:
            worker = self._fresh.popleft() if self._fresh else await self._spawn()
        if self._warm and not self.spec.share_originators:
            self._want_fresh.notify()
        return self._leased_out(worker, whose)

    async def lease_of(self, image: Image, whose: str) -> Lease:
        """Start a single-use worker that runs `image`, another version of the agent's code.

        Raises:
            InvalidAgent, StartFailed, JailMissing: See `Runtime.start`.
        """
        worker = await self.runtime.start(image, self.limits)
        self._leased.append(worker)
        return Lease(worker, whose, image)

    def _leased_out(self, worker: Worker, whose: str, served: int = 0) -> Lease:
        assert self.image is not None, "workers are started from an image"
        self._note_use()
        self._leased.append(worker)
        return Lease(worker, whose, self.image, served)

    def give_back(self, lease: Lease, *, is_reusable: bool) -> None:
        """Return a worker process to the pool.

        Kill it instead if it is not reusable, runs outdated code, or has run WORKER_TASKS_MAX
        tasks.
        """
        self._note_use()
        self._leased.remove(lease.worker)
        served = 0 if self.spec.is_native else lease.served + 1  # a native server keeps its state
        if not is_reusable or lease.image is not self.image or served >= WORKER_TASKS_MAX:
            _dismiss(lease.worker)
            processes: WarmProcesses | None = getattr(lease.image, "processes", None)
            if processes and lease.image is not self.image and not processes.queue_reason:
                processes.retire()
            self._want_fresh.notify()
            return
        self._warm.append(replace(lease, served=served, idle_since_s=trio.current_time()))
        if _has_fork(lease.worker):
            self._fork_returned.notify()
        self._trim_warm()

    def _trim_warm(self) -> None:
        """Dismiss the workers that have been idle longest, if there are too many."""
        forks = sum(_has_fork(warm.worker) for warm in self._warm)
        warm_max = max(self.spec.workers + IDLE_EXTRA, min(forks, IDLE_FORKS_MAX))
        if len(self._warm) > warm_max:
            evictable = [warm for warm in self._warm if not _is_pinned(warm.worker)]
            for warm in evictable[:-warm_max]:
                self._warm.remove(warm)
                _dismiss(warm.worker)

    def close(self) -> None:
        """Kill idle workers and release the agent's prepared code. Busy workers keep running."""
        self.kill_idle_workers()
        self.is_resting = False
        self.end_pause()
        self._want_fresh.notify()
        if self.image is not None:
            self.image.close()
            self.image = None

    def end_pause(self) -> None:
        """Interrupt the current backoff delay, because the agent is stopping or restarting."""
        self._pause_ended.notify()

    def kill_idle_workers(self) -> None:
        for warm in self._warm:
            _dismiss(warm.worker)
        for worker in self._fresh:
            _dismiss(worker)
        self._warm.clear()
        self._fresh.clear()
        self._want_fresh.notify()

    def count_failure(self, why: str) -> None:
        """Record a worker failure. Each one lengthens the backoff, and too many stop the agent."""
        now_s = trio.current_time()
        self._failures.append(now_s)
        while self._failures[0] < now_s - RESTART_WINDOW_S:
            self._failures.popleft()
        self.error = why
        self.lost(why)
        if len(self._failures) > self.spec.max_restarts:
            self.stop(f"gave up after {len(self._failures)} failures; last error: {why}")
            return
        self.restarts += 1
        backoff = Backoff(self.spec.restart_backoff_s, BACKOFF_S_MAX, jitter=0)
        self._not_before_s = now_s + backoff.pause_s(len(self._failures))

    async def pause(self) -> None:
        """Wait until the backoff delay has passed or the agent stops."""
        if self.is_pausing:
            with trio.move_on_at(self._not_before_s):
                await self._pause_ended.watch().wait()

    async def _spawn(self) -> Worker:
        """Start a fresh worker, backing off after failures."""
        while True:
            await self.pause()
            image = self.image
            if image is None:
                raise AgentUnavailable(self.spec.name, why="")
            try:
                worker = await self.runtime.start(image, self.limits)
            except StartFailed as failure:
                if failure.how is not None and failure.how.violation:
                    self.violated(str(failure), failure.why)
                elif failure.how is None or not failure.how.was_lost:
                    self.count_failure(str(failure))
            except (InvalidAgent, JailMissing) as refused:
                self.stop(str(refused))
            else:
                if image is self.image:
                    if self.processes is not None:
                        self.processes.warm_up()
                    return worker
                _dismiss(worker)  # its image was replaced in the meantime


def _is_pinned(worker: object) -> bool:
    # `isinstance` is slow for a protocol, so first rule out workers without the attribute.
    return hasattr(worker, "is_pinned") and isinstance(worker, ProgramWorker) and worker.is_pinned


def _has_fork(worker: Worker) -> bool:
    return isinstance(worker, ForkedWorker) and worker.has_fork


def _end_fork(worker: Worker) -> None:
    if isinstance(worker, ForkedWorker):
        worker.end_fork()


def _dismiss(worker: Worker) -> None:
    worker.kill()
    worker.close()
