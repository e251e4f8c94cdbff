"""One process of the runner. It imports the agent before it belongs to any sender."""

import signal
import socket
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final

import trio

from sandbox.errors import InvalidAgent, ProtocolBroken, first_of
from sandbox.hostcall import Faulted, FaultKind, GuestReturned
from sandbox.jail.launcher import EXIT_MEMORY, SIGNALLED
from sandbox.jail.memory import TreeMemory
from sandbox.runtimes.base import ProcessRequest
from sandbox.runtimes.native.loopback.tasks import ProgramTask
from sandbox.runtimes.native.output import ProgramOutput
from sandbox.runtimes.native.process import ProgramProcess
from sandbox.runtimes.native.runner.channel import RunnerChannel, RunnerHello
from sandbox.runtimes.native.runner.data_scan import DataFolder, scan

IMPORT_S: Final = 120.0  # or `wall_clock_s` if that is longer; large libraries take seconds
SERVED_MAX: Final = 10_000  # remembered task IDs; after that, a process may have any task's data
RESCAN_S: Final = 1.0  # the shortest pause between two scans of mounted folders
RESCAN_SHARE: Final = 0.01  # of the time, which lengthens that pause for large folders
_MORE_MEMORY: Final = "raise memory_mb in [agents.limits]"


class RunnerProcess(ProgramProcess):
    """A process that the pool starts without a task. It also calls `on_room` after the import."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self.import_s = IMPORT_S
        self.mounts: tuple[str, ...] = ()
        self.hello: RunnerHello | None = None  # None during the import
        self.request: ProcessRequest | None = None  # of its latest task
        self.is_reserved = False  # for a task that has not been added yet
        self.size_bytes = 0
        self.used_s = trio.current_time()
        self._is_retired = False
        self._served: set[str] = set()

    @property
    def is_idle(self) -> bool:
        return self.hello is not None and not (self.is_busy or self.is_reserved)

    def suits(self, request: ProcessRequest) -> bool:
        """Return whether the task that made `request` may start here now."""
        if self.hello is None or self.is_reserved or self._is_retired:
            return False
        if self.request is None:
            return True
        if self.request.whose != request.whose:
            return False
        return not self.is_busy or (self.request.rights == request.rights and self.has_room())

    def add(self, task: ProgramTask) -> None:
        super().add(task)
        if len(self._served) < SERVED_MAX:
            self._served.add(task.id)

    def may_have_served(self, task_id: bytes) -> bool:
        return task_id.hex() in self._served or len(self._served) == SERVED_MAX

    def retire(self) -> None:
        """End the process as soon as its tasks have finished."""
        self._is_retired = True
        self._end_if_retired()

    def end_reservation(self) -> None:
        self.is_reserved = False
        self._end_if_retired()
        self.on_room()

    def _end_if_retired(self) -> None:
        if self._is_retired and not (self.is_busy or self.is_reserved):
            self.kill()

    async def measure(self) -> None:
        if self.pid:
            self.size_bytes = await trio.to_thread.run_sync(_resident_bytes, self.pid)

    async def _serve_runner(self, connected: socket.socket) -> None:
        channel = RunnerChannel(connected, self._table, self._finish, self._log)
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
        if self.hello is None:
            match outcome:
                case Faulted(why=why) | GuestReturned(text=why):
                    self.hello = RunnerHello(error=f"the import failed: {why}")
        return outcome

    def _outcome(self, code: int, output: ProgramOutput) -> Faulted | GuestReturned | None:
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
        return GuestReturned(ok=False, text=why, fuel_used=0)

    def _finish(self, task: ProgramTask, outcome: GuestReturned) -> None:
        # The agent's globals may still hold the memory, which would also fail the next task.
        is_full = not outcome.ok and "MemoryError" in outcome.text
        self._is_retired |= is_full or self._finder.is_worn
        self.used_s = trio.current_time()
        super()._finish(task, outcome)
        self._end_if_retired()


def _resident_bytes(pid: int) -> int:
    try:
        with closing(TreeMemory()) as memory:
            return memory.resident(pid)
    except OSError:
        return 0
