"""One running native program, with the tasks that it has.

    a task ──▶ its text on standard input ──▶ the program ──▶ its answer on standard output
                                               │      ▲
                          HTTP, to any name    ▼      │
                                         host call, answer ──▶ the gate

A program gets one task and ends, with everything that it has started. Its exit code says whether it
has succeeded, and its standard error is the agent's log.

But if it asks for its task with `akshi_agent.serve`, or is an A2A server, it stays for the next
ones of the same originator, and takes further ones with the same rights while those wait. Then its
standard output is a part of the log. It is ended after `IDLE_S` without a task, since it can
compute in that time.

With a workspace, the process has the tasks of one conversation, and no network between them. One
that starts for `task checkout` only reads the workspace, which may be full.

A task that the node kills loses its calls at once. The process ends when no other task needs it.
"""

import math
import signal
import socket
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import structlog
import trio

from identity.blobs import SCHEME
from identity.trust import Capability
from sandbox.errors import (
    ActFailed,
    Fault,
    FaultCode,
    InvalidAgent,
    MalformedInput,
    ProgramNotStarted,
    first_of,
    place_of,
)
from sandbox.formats.a2a.profile import Profile
from sandbox.hostcall import Faulted, FaultKind, GuestReturned
from sandbox.jail.life import SIGNALLED
from sandbox.pacing.rate import LoopShare
from sandbox.runtimes.base import Exit, ProcessLabel
from sandbox.runtimes.native.image import NativeImage
from sandbox.runtimes.native.in_jail.acp.akshi_git import is_fetch
from sandbox.runtimes.native.load import is_crowded
from sandbox.runtimes.native.loopback import conversation, tasks
from sandbox.runtimes.native.loopback.a2a import A2AClient
from sandbox.runtimes.native.loopback.a2a_link import A2ALink
from sandbox.runtimes.native.loopback.calls import refusal
from sandbox.runtimes.native.loopback.naming import TaskFinder
from sandbox.runtimes.native.loopback.network import JailSockets, ProgramNetwork
from sandbox.runtimes.native.loopback.server import WebRequest, WebResponse
from sandbox.runtimes.native.loopback.tasks import ProgramTask, TaskTable, text_of
from sandbox.runtimes.native.output import AgentLines, ProgramLog, ProgramOutput
from sandbox.runtimes.native.program import Program, running

log = structlog.get_logger()

IDLE_S: Final = 600.0  # guess; a new start takes seconds, so at most 1 % of this
TASKS_MAX: Final = 256  # of one process at the same time
TASKS_IN_MICROVM_MAX: Final = 32  # the node does not see the memory of a guest's processes
# The node leaves an A2A server this time for the first request of a task, so that it can tell
# whose request it is. Then the next task may begin.
TIMEOUT_S: Final = 1.0
_BETWEEN_TASKS: Final = Fault(
    FaultCode.NOT_ALLOWED, "the agent has answered, and has no network until the next message"
)
_TIED_TO_TASKS: Final = frozenset({Capability.DATABASE, Capability.JOURNAL, Capability.A2A})


@dataclass(frozen=True, slots=True)
class Jailer:
    """The settings with which the node starts native programs in a jail.

    Attributes:
        command: the launcher.
        hidden: directories that no program may see, such as the node's home.
        lines: takes what the programs log.
        on_card: called with an agent that is an A2A server, and what its card says.
    """

    command: tuple[str, ...]
    hidden: tuple[str, ...]
    lines: AgentLines
    on_card: Callable[[str, Profile], None] = lambda _agent, _card: None


class ProgramProcess:
    """A program for the tasks of one originator: construct, `add` a task, then `run`.

    Args:
        image: the program.
        memory_bytes: for all its processes together.
        jailer: starts the program.
        whose, workspace: as in `Assignment`.
        on_room: called when a task has left.

    Attributes:
        workers: the number of those that keep it for later tasks.
    """

    def __init__(
        self,
        image: NativeImage,
        memory_bytes: int,
        jailer: Jailer,
        *,
        whose: str,
        on_room: Callable[[], None],
        workspace: Path | None = None,
    ) -> None:
        self.image = image
        self.workspace = workspace
        self.workers = 0
        self.is_killed = False
        self.how = Exit(signal=signal.SIGKILL)
        self.ended = trio.Event()
        self._memory_bytes = memory_bytes
        self._jailer = jailer
        self._whose = whose
        self._label = ProcessLabel()
        self._on_room = on_room
        self._program: Program | None = None
        self._nursery: trio.Nursery | None = None
        self._table = TaskTable(self._finish)
        self._finder = TaskFinder(self._table)
        self._log = ProgramLog(jailer.lines, image.agent)
        self._share = LoopShare(takes_idle_time=lambda: len(self._table.tasks) > 1)
        self._network = ProgramNetwork(image.authority, self._respond, self._share)
        self._idle = trio.CancelScope()  # has a deadline between two tasks
        self._is_read_only = False  # its workspace
        self._has_left = False  # the program has ended by itself

    @property
    def pid(self) -> int:
        """The process id of the launcher; 0 if there is no program."""
        return 0 if self._program is None else self._program.pid

    @property
    def is_busy(self) -> bool:
        return bool(self._table.tasks)

    @property
    def is_serial(self) -> bool:
        """True if the program stays, and wants one task of its agent after the other."""
        return self._table.stays.is_set() and not (self._table.overlaps or self.workspace)

    def takes(self, image: NativeImage, task: ProgramTask) -> bool:
        """Return whether the process may get `task` now."""
        if image.authority is not self.image.authority or task.assignment.whose != self._whose:
            return False
        is_ending = self.is_killed or self._has_left or self._idle.cancel_called
        if is_ending or self._finder.is_worn or not self._table.stays.is_set():
            return False
        if self._is_read_only and not is_fetch(task.facts["message"]):
            return False
        other = next(iter(self._table.tasks.values()), None)
        if other is None:
            return True
        is_equal = other.assignment.rights == task.assignment.rights
        return is_equal and (self._finder.names_tasks or not _has_files(task)) and self.has_room()

    def has_room(self) -> bool:
        """Return whether one more task with the same rights may overlap with those here."""
        image = self.image
        here = self._table.tasks.values()
        if image.has_workers or self.workspace or not self._table.overlaps or self._finder.is_worn:
            return False
        if any(task.is_killed or task.blocks for task in here):
            return False
        if not self._finder.names_tasks and (
            image.capabilities & _TIED_TO_TASKS or any(map(_has_files, here))
        ):
            return False
        if image.machine is not None:
            return len(here) < TASKS_IN_MICROVM_MAX
        connections = self._network.connections + (len(here) if image.a2a_port else 0)
        return len(here) < TASKS_MAX and not is_crowded(self.pid, connections, self._memory_bytes)

    def add(self, task: ProgramTask) -> None:
        self._idle.deadline = math.inf
        task.assignment.join_process(self._label)
        self._table.add(task)
        self._count_tasks()

    def cancel(self, task: ProgramTask) -> None:
        """Ask the program to end `task`."""
        self._table.cancel(task)

    def kill(self) -> None:
        """Kill the program with all its tasks. May be called from any thread."""
        self.is_killed = True
        if self._program is not None:
            self._program.kill()

    def kill_if_needless(self) -> None:
        """Kill the program if all its tasks are killed. May be called from any thread."""
        here = list(self._table.tasks.values())
        if here and all(task.is_killed for task in here):
            self.kill()

    async def run(self) -> list[ProgramTask]:
        """Run the program until it ends; return the later tasks that it has not taken."""
        first = next(iter(self._table.tasks.values()))
        self._is_read_only = self.workspace is not None and is_fetch(first.facts["message"])
        outcome = None
        try:
            outcome = await self._run(first)
        except Exception as failure:
            cause = first_of(failure)
            name = type(cause).__name__
            log.error(
                "agent.program_broke", agent=self.image.agent, error=name, place=place_of(cause)
            )
            outcome = Faulted(FaultKind.WORKER, f"the node could not serve it ({name})")
        finally:
            self._program = None
            self._has_left = True
            self.ended.set()
        untaken = []
        for task in self._table.tasks.values():
            if task is first or task.is_taken or task.is_killed or self.is_killed:
                task.end(None if self.is_killed else outcome)
            else:
                untaken.append(task)
        self._table.tasks.clear()
        return untaken

    async def _run(self, first: ProgramTask) -> Faulted | GuestReturned | None:
        """Return the outcome of the tasks that are left, or None if the program was killed."""
        image = self.image
        try:
            has_changed = await trio.to_thread.run_sync(image.folder.stamp) != image.stamp
        except (InvalidAgent, OSError) as failure:
            return Faulted(FaultKind.REFUSED, str(failure))
        if has_changed:
            why = f"its files have changed; akshi-node agents reload {image.agent}"
            return Faulted(FaultKind.REFUSED, why)
        output = ProgramOutput(self._log, self._table.stays, self._share)
        ours, theirs = socket.socketpair()
        try:
            with ours, theirs:
                make_policy = partial(
                    image.policy,
                    loopback=theirs.fileno(),
                    memory_bytes=self._memory_bytes,
                    hidden=self._jailer.hidden,
                    directory=self.workspace,
                    is_read_only=self._is_read_only,
                )
                policy = await trio.to_thread.run_sync(make_policy)  # it follows hostile links
                async with running(policy, "full", command=self._jailer.command) as program:
                    self._program = program
                    if self.is_killed:
                        return None
                    with closing(JailSockets(ours)) as sockets, self._idle:
                        async with trio.open_nursery() as self._nursery:
                            self._nursery.start_soon(self._network.run, sockets)
                            if image.a2a_port:
                                self._nursery.start_soon(self._ask_all, sockets)
                            text = text_of(first.facts["message"]["parts"])
                            code = await output.communicate(program, text)
                            self._has_left = True
                            self._nursery.cancel_scope.cancel()
        except (ProgramNotStarted, InvalidAgent) as failure:
            if self.workspace:  # a full one must not stop the agent for other conversations
                return GuestReturned(ok=False, text=failure.why, fuel_used=0)
            return Faulted(FaultKind.REFUSED, failure.why)
        if self._idle.cancelled_caught:
            return None
        if code == SIGNALLED + signal.SIGSYS:
            self.how = Exit(signal=signal.SIGSYS)
            self.is_killed = True
            return None
        outcome = output.outcome(code, memory_mb=self._memory_bytes >> 20)
        # As by the kernel for lack of memory; in a microVM, that is the memory of the agent itself.
        was_killed = code == SIGNALLED + signal.SIGKILL and image.machine is None
        return None if was_killed and isinstance(outcome, GuestReturned) else outcome

    async def _ask_all(self, sockets: JailSockets) -> None:
        """Give each task to the A2A server that the program is."""
        image = self.image
        new_socket = partial(self._network.new_socket, sockets)
        link = A2ALink(new_socket, image.a2a_port, partial(self._jailer.on_card, image.agent))
        client = A2AClient(link, self._share, timeout_s=TIMEOUT_S if image.capabilities else 0.0)

        async def ask(task: ProgramTask) -> None:
            self._finish(task, await client.ask(task))

        self._table.overlaps = True
        with closing(link):
            async with trio.open_nursery() as nursery:
                while True:
                    task = await self._table.next()
                    assert isinstance(task, ProgramTask), "it has not asked for cancels"
                    task.on_resume = self._table.notify
                    nursery.start_soon(ask, task)

    async def _respond(self, request: WebRequest) -> WebResponse:
        if request.host == tasks.HOST and request.path in tasks.PATHS:
            return await self._table.respond(request)
        if self.workspace and not self._table.tasks:  # or it would hang, and bill the next task
            return refusal(_BETWEEN_TASKS)
        try:
            if request.host == tasks.HOST and request.path.startswith(conversation.PREFIX):
                return await conversation.converse(request, self._finder)
            calls = self._finder.calls_for(request)
            last = next(iter(self._table.tasks.values())).last_prompt if self.workspace else None
            return await self.image.endpoints.respond(request, calls, last)
        except MalformedInput as malformed:
            return refusal(Fault(FaultCode.INVALID, malformed.why))
        except ActFailed as refused:
            return refusal(refused.fault)

    def _finish(self, task: ProgramTask, outcome: GuestReturned) -> None:
        """Take the program's answer to `task`."""
        assert self._nursery is not None, "the program runs"
        self._table.remove(task)
        if task.cancelled.is_set() or task.is_killed:
            self._finder.refuse_later(task)
        else:
            outcome = task.last_prompt.judged(outcome)
        if any(not call.ended.is_set() for call in task.carried):
            self._nursery.start_soon(_end_after_carried, task, outcome)
        else:
            task.end(outcome)
        if not self._table.tasks:
            self._idle.deadline = trio.current_time() + IDLE_S
        self._count_tasks()
        self.kill_if_needless()
        self._on_room()

    def _count_tasks(self) -> None:
        here = self._table.tasks
        self._network.make_room(len(here))
        if here:
            self._log.task_id = bytes.fromhex(next(iter(here))) if len(here) == 1 else b""


async def _end_after_carried(task: ProgramTask, outcome: GuestReturned) -> None:
    """End `task` after the calls that it carries, because other tasks may wait for them."""
    try:
        for call in task.carried:
            await call.ended.wait()
    finally:
        task.end(outcome)


def _has_files(task: ProgramTask) -> bool:
    """Return whether the message refers to a blob, which only this task may fetch."""
    return any(part.get("url", "").startswith(SCHEME) for part in task.facts["message"]["parts"])
