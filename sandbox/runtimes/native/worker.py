"""Workers for native agents. Each runs one task at a time, in a process that may be shared.

    Run ──▶ an existing or new process ──▶ host calls ──▶ the outcome

A worker keeps its last process for later tasks. A process is killed when no worker keeps it.

A task occupies the agent's slot while the program computes. While it waits, the next task may start
if the process has capacity. A long wait, for an approval or a reply, also justifies starting
another process.
"""

import json
import signal
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import trio

from sandbox.errors import WorkerLost
from sandbox.hostcall import Answer, Frame, Run
from sandbox.runtimes.base import Assignment, Exit, Tenant
from sandbox.runtimes.native.image import NativeImage
from sandbox.runtimes.native.loopback.tasks import ProgramTask
from sandbox.runtimes.native.process import Jailer, ProgramProcess

BUSY_PROCESSES_MAX: Final = 8  # per agent, matching the maximum of `workers`; more tasks wait


class ProcessTable:
    """Tracks the native programs that are running on a node.

    Attributes:
        waiting: Workers whose task is waiting, and whose agent may start another task as soon as a
            process has capacity for it. There is at most one per agent.
    """

    def __init__(self, jailer: Jailer) -> None:
        self.nursery: trio.Nursery | None = None  # runs the processes; set by `NativeRuntime.run`
        self.running: list[ProgramProcess] = []
        self.waiting: set[NativeWorker] = set()
        self._jailer = jailer
        self._workers: dict[ProgramTask, NativeWorker] = {}

    def place(self, task: ProgramTask, worker: NativeWorker) -> ProgramProcess:
        """Assign `task` to a suitable process, starting one if needed, and return the process."""
        image = worker.image
        process = next(
            (candidate for candidate in self.running if candidate.takes(image, task)), None
        )
        if process is None:
            process = ProgramProcess(
                image,
                worker.memory_bytes,
                self._jailer,
                whose=task.assignment.whose,
                on_room=self.offer_slots,
                workspace=task.assignment.workspace,
            )
            self.running.append(process)
            assert self.nursery is not None, "the runtime runs before its agents"
            self.nursery.start_soon(self._run, process)
        process.add(task)
        self._workers[task] = worker
        return process

    def forget(self, task: ProgramTask) -> None:
        """Stop tracking `task`, because its worker no longer waits for it."""
        self.waiting.discard(self._workers.pop(task))

    def has_room(self, agent: str) -> bool:
        """Return whether `agent` is below its limit of busy processes."""
        busy = sum(process.is_busy for process in self.running if process.image.agent == agent)
        return busy < BUSY_PROCESSES_MAX

    async def end_in(self, workspace: Path, *, before: ProgramProcess | None = None) -> None:
        """Kill the processes that use `workspace`, and wait for them to exit.

        If `before` is given, only processes that were created before it are killed.
        """
        earlier = self.running[: self.running.index(before) if before else None]
        for process in earlier:
            if process.workspace == workspace:
                process.kill()
                await process.ended.wait()

    async def _run(self, process: ProgramProcess) -> None:
        try:
            if process.workspace:
                # Two processes must never use a workspace at the same time.
                await self.end_in(process.workspace, before=process)
            untaken = await process.run()
        finally:
            self.running.remove(process)
        for task in untaken:
            if worker := self._workers.get(task):
                worker.keep(self.place(task, worker))
        self.offer_slots()

    def offer_slots(self) -> None:
        for worker in list(self.waiting):
            worker.offer_slot()


class NativeWorker:
    """Runs a native agent's tasks. `memory_bytes` applies to each instance of the program."""

    def __init__(self, image: NativeImage, memory_bytes: int, processes: ProcessTable) -> None:
        self.image = image
        self.memory_bytes = memory_bytes
        self._processes = processes
        self._loop = trio.lowlevel.current_trio_token()
        self._process: ProgramProcess | None = None
        self._assignment: Assignment | None = None
        self._task: ProgramTask | None = None  # the current one, or the last
        self._is_killed = self._has_slot = self._waits_long = False

    @property
    def pid(self) -> int:
        return 0 if self._process is None else self._process.pid

    @property
    def is_pinned(self) -> bool:
        return self._process is not None and self._process.is_kept_alive

    def assign(self, assignment: Assignment) -> None:
        self._forget_task()
        self._assignment = assignment
        self._has_slot = True
        self._waits_long = False

    async def send(self, frame: Frame) -> None:
        """Start the task in a `Run` frame, or deliver the result of a host call."""
        await trio.lowlevel.checkpoint_if_cancelled()
        if self._is_killed:
            raise WorkerLost(why="the worker was killed")
        if isinstance(frame, Answer):
            assert self._task is not None, "a result needs a running task"
            self._task.calls.answered(frame)
            return
        assert isinstance(frame, Run), "nothing else is sent to a worker"
        assert self._assignment is not None, "`assign` comes first"
        task_data = json.loads(frame.task)  # already validated; may exceed the guest nesting limit
        task = ProgramTask(task_data, self._assignment, partial(self.waits, is_long=False))
        self._place(task)
        self._task = task
        self._end_task_if_killed()  # another thread may have killed us since the check above

    def _place(self, task: ProgramTask) -> None:
        self.keep(self._processes.place(task, self))

    async def receive(self) -> Frame:
        """Return the next host call, or the outcome of the task."""
        assert self._task is not None, "`Run` comes first"
        try:
            return await self._task.frames.receive()
        except trio.EndOfChannel as ended:
            raise WorkerLost(why="the program was killed") from ended

    def tenants(self) -> Sequence[Tenant]:
        return ()  # a native program has no steps and is never parked

    def stop_sharing(self) -> None:
        pass

    def waits(self, *, is_long: bool) -> None:
        if self._has_slot and not self.image.has_workers:
            self._waits_long |= is_long
            self._processes.waiting.add(self)
            self.offer_slot()

    def offer_slot(self) -> None:
        """Release this worker's concurrency slot while its task waits, so another task can start.

        The slot is released only if the agent's processes have capacity for another task.
        """
        task = self._task
        process = self._process
        if task is None or process is None or task.calls.has_ended:
            self._processes.waiting.discard(self)
        elif self._processes.has_room(self.image.agent) and (
            (self._waits_long and not process.is_serial) or process.has_room()
        ):
            self._processes.waiting.discard(self)
            self._has_slot = False
            task.assignment.free_slot()

    def cancel(self) -> None:
        if self._task is not None and self._process is not None:
            self._process.cancel(self._task)

    def kill(self) -> None:
        self._is_killed = True
        self._end_task_if_killed()

    def _end_task_if_killed(self) -> None:
        task = self._task
        process = self._process
        if self._is_killed and task and process and not task.calls.has_ended:
            task.is_killed = True
            process.kill_if_all_aborted()
            with suppress(trio.RunFinishedError):
                self._loop.run_sync_soon(_end_killed, task, process)

    async def wait(self) -> Exit:
        """Return the exit status of this worker's process, waiting for it only if it was killed.

        The process may still be running, for example because other workers share it. In that case,
        return immediately with a status that says it was killed by SIGKILL.
        """
        if self._process is None:
            return Exit(signal=signal.SIGKILL)
        process = self._process
        if process.is_killed:
            await process.ended.wait()
        return process.how

    def close(self) -> None:
        self.kill()
        self._forget_task()
        self.keep(None)

    def keep(self, process: ProgramProcess | None) -> None:
        """Attach this worker to `process`. Kill its previous process if no other worker uses it."""
        before = self._process
        self._process = process
        if process is not None:
            process.workers += 1
        if before is not None:
            before.workers -= 1
            if not before.workers:
                before.kill()

    def _forget_task(self) -> None:
        if self._task is not None:
            self._processes.forget(self._task)
            self._task = None


def _end_killed(task: ProgramTask, process: ProgramProcess) -> None:
    process.cancel(task)
    task.end(None)
