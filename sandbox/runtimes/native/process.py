"""One running native program and its tasks.

    a task ──▶ its text on standard input ──▶ the program ──▶ its result on standard output
                                               │      ▲
                          HTTP, to any host    ▼      │
                                         host call, result ──▶ the gate

By default a program handles one task and exits, along with all its children. Its exit code reports
success, and its stderr is the agent's log.

A program that calls `akshi_agent.serve` or is an A2A server keeps running instead. It is reused for
later tasks from the same originator, and accepts more tasks with the same permissions while others
wait. Its stdout then also goes to the log. It is killed after `IDLE_S` without a task, since it
could otherwise use the CPU indefinitely.

With a workspace, a process serves one conversation, and has no network between tasks. A process
started for `task checkout` mounts the workspace read-only, so that it works even when full.

When the node kills a task, its calls fail immediately. The process is killed once no other task
needs it.
"""

import math
import signal
import socket
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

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
from sandbox.jail.launcher import EXIT_NOT_STARTED, SIGNALLED
from sandbox.pacing.rate import LoopShare
from sandbox.runtimes.base import Exit, ProcessLabel
from sandbox.runtimes.native.bytecode import bytecode_note
from sandbox.runtimes.native.image import NativeImage
from sandbox.runtimes.native.in_jail.acp.akshi_git import is_fetch
from sandbox.runtimes.native.load import is_crowded
from sandbox.runtimes.native.loopback import conversation, tasks
from sandbox.runtimes.native.loopback.a2a import A2AClient
from sandbox.runtimes.native.loopback.a2a_link import A2ALink
from sandbox.runtimes.native.loopback.cancellations import ToolCancellations
from sandbox.runtimes.native.loopback.endpoints import TOO_LARGE
from sandbox.runtimes.native.loopback.json_responses import refusal
from sandbox.runtimes.native.loopback.network import JailSockets, ProgramNetwork
from sandbox.runtimes.native.loopback.server import LOOPBACK, WebRequest, WebResponse
from sandbox.runtimes.native.loopback.task_finder import TaskFinder
from sandbox.runtimes.native.loopback.tasks import ProgramTask, TaskTable, text_of
from sandbox.runtimes.native.output import AgentLines, ProgramLog, ProgramOutput
from sandbox.runtimes.native.program import Program, running
from sandbox.runtimes.native.write_hints import write_hint

if TYPE_CHECKING:
    from sandbox.runtimes.native.loopback.postgres.relay import PostgresRelay

log = structlog.get_logger()

IDLE_S: Final = 600.0  # an estimate: a restart takes seconds, about 1% of this
TASKS_MAX: Final = 256  # concurrent tasks per process
TASKS_IN_MICROVM_MAX: Final = 32  # lower, because the node cannot see memory use in the guest
# How long to wait for an A2A server's first request for a task before sending it the next task.
# This lets the node attribute the request to the right task.
TIMEOUT_S: Final = 1.0
_BETWEEN_TASKS: Final = Fault(
    FaultCode.NOT_ALLOWED,
    "the agent has finished its turn, and has no network until the next message",
)
_TIED_TO_TASKS: Final = frozenset({Capability.DATABASE, Capability.JOURNAL, Capability.A2A})


@dataclass(frozen=True, slots=True)
class Jailer:
    """The node's settings for starting jailed native programs."""

    command: tuple[str, ...]  # starts the launcher
    hidden: tuple[str, ...]  # directories that no program may see, such as the node's home
    lines: AgentLines
    # Called with an A2A server agent's name and the profile from its card.
    on_card: Callable[[str, Profile], None] = lambda _agent, _card: None


@dataclass(eq=False, repr=False)
class ProgramProcess:
    """A jailed process of a native agent. Construct it, `add` a task, then `run` it."""

    image: NativeImage
    memory_bytes: int  # the limit for its whole process tree
    jailer: Jailer
    _: KW_ONLY
    whose: str  # an isolation key; only tasks with the same key may reuse the process
    on_room: Callable[[], None]  # called when a task finishes
    workspace: Path | None = None  # the conversation's directory, for a coding agent

    def __post_init__(self) -> None:
        self.workers = 0  # how many workers are keeping this process for later tasks
        self.is_killed = False
        self.how = Exit(signal=signal.SIGKILL)
        self.ended = trio.Event()
        self._label = ProcessLabel()
        self._program: Program | None = None
        self._nursery: trio.Nursery | None = None
        self._table = TaskTable(self._finish)
        self._finder = TaskFinder(self._table, is_runner=self.image.code is not None)
        self._log = ProgramLog(self.jailer.lines, self.image.agent)
        self._share = LoopShare(takes_idle_time=lambda: len(self._table.tasks) > 1)
        self._postgres = self._new_relay() if self.image.endpoints.has_postgres else None
        self._network = ProgramNetwork(
            self.image.authority,
            ToolCancellations(self._respond).respond,
            self._share,
            is_relayed=self.image.machine is not None,
            serve_postgres=self._postgres.serve if self._postgres else None,
            is_for_postgres=self.image.endpoints.is_for_postgres,
        )
        self._idle = trio.CancelScope()  # has a deadline between two tasks
        self._sockets: JailSockets | None = None
        self._keep_alives = 0
        self._is_read_only = False  # whether the workspace is mounted read-only
        self._has_exited = False  # the program exited on its own

    def _new_relay(self) -> PostgresRelay:
        from sandbox.runtimes.native.loopback.postgres.relay import PostgresRelay

        image = self.image
        relay = PostgresRelay(
            image.agent, image.databases, self._table, self._label, self.retire, image.authority
        )
        self._label.on_growth = relay.recheck
        return relay

    @property
    def pid(self) -> int:
        """The PID of the jail launcher that runs the agent's program, or 0 if there is none."""
        return 0 if self._program is None else self._program.pid

    @property
    def is_busy(self) -> bool:
        return bool(self._table.tasks)

    @property
    def is_ending(self) -> bool:
        return self.is_killed or self._has_exited or self._idle.cancel_called

    @property
    def is_serial(self) -> bool:
        """Whether the program is a long-running server that handles only one task at a time.

        Always false for a coding agent, which runs a separate process in each conversation's
        workspace.
        """
        return self._table.stays.is_set() and not (self._table.overlaps or self.workspace)

    def takes(self, image: NativeImage, task: ProgramTask) -> bool:
        """Return whether this process can accept `task` now."""
        # Each prepared image has its own CA, so this also rejects tasks for a reloaded agent.
        if image.authority is not self.image.authority or task.assignment.whose != self.whose:
            return False
        if self.is_ending or self._finder.is_worn or not self._table.stays.is_set():
            return False
        if self._is_read_only and not is_fetch(task.facts["message"]):
            return False
        other = next(iter(self._table.tasks.values()), None)
        if other is None:
            return True
        is_equal = other.assignment.rights == task.assignment.rights
        return is_equal and (self._finder.names_tasks or not _has_files(task)) and self.has_room()

    def has_room(self) -> bool:
        """Return whether this process could run one more task alongside its current tasks.

        This assumes that the new task has the same permissions as they do.
        """
        image = self.image
        running = self._table.tasks.values()
        if image.has_workers or self.workspace or not self._table.overlaps or self._finder.is_worn:
            return False
        if any(task.is_killed or task.blocks for task in running):
            return False
        # If the program does not identify the task behind each request, per-task state could be
        # attributed to the wrong task.
        if not self._finder.names_tasks and (
            image.capabilities & _TIED_TO_TASKS or any(map(_has_files, running))
        ):
            return False
        if image.machine is not None:
            return len(running) < TASKS_IN_MICROVM_MAX
        connections = self._network.connections + (len(running) if image.a2a_port else 0)
        return len(running) < TASKS_MAX and not is_crowded(self.pid, connections, self.memory_bytes)

    def add(self, task: ProgramTask) -> None:
        self._idle.deadline = math.inf
        task.assignment.join_process(self._label)
        self._table.add(task)
        self._count_tasks()

    async def connect(self, port: int) -> trio.socket.SocketType:
        """Connect to a port in the jail. The caller sets the timeout and closes the socket.

        Raises:
            PermissionError: the node itself listens there, and would act for the agent.
            OSError, trio.ClosedResourceError: nothing listens there, or the program has exited.
        """
        if port in self.image.endpoints.ports:
            raise PermissionError
        if self._sockets is None:
            raise ConnectionRefusedError
        connected = await self._network.new_socket(self._sockets)
        try:
            await connected.connect((LOOPBACK, port))
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        except BaseException:
            connected.close()
            raise
        return connected

    @property
    def is_kept_alive(self) -> bool:
        return self._keep_alives > 0

    @contextmanager
    def kept_alive(self) -> Iterator[None]:
        """Suspend the idle timeout within the block."""
        self._keep_alives += 1
        self._idle.deadline = math.inf
        try:
            yield
        finally:
            self._keep_alives -= 1
            self._start_idle_timer()

    def _start_idle_timer(self) -> None:
        if not (self._table.tasks or self.is_kept_alive):
            self._idle.deadline = trio.current_time() + IDLE_S

    def cancel(self, task: ProgramTask) -> None:
        """Ask the program to end `task`."""
        self._table.cancel(task)
        if self._postgres is not None:
            self._postgres.recheck()

    def retire(self) -> None:
        """Give the process no further task."""
        self._finder.is_worn = True

    def kill(self) -> None:
        """Kill the program with all its tasks. May be called from any thread."""
        self.is_killed = True
        if self._program is not None:
            self._program.kill()

    def kill_if_all_aborted(self) -> None:
        """Kill the program if it has tasks and the node has aborted all of them. Thread-safe."""
        running = list(self._table.tasks.values())
        if running and all(task.is_killed for task in running):
            self.kill()

    async def run(self) -> list[ProgramTask]:
        """Run the program until it exits, and return the tasks that need another process.

        Those are the queued tasks that it never picked up. If it was killed, all its tasks end.
        """
        first = next(iter(self._table.tasks.values()), None)  # the runner starts without one
        self._is_read_only = bool(self.workspace and first and is_fetch(first.facts["message"]))
        outcome = None
        try:
            outcome = await self._run(first)
        except Exception as failure:
            cause = first_of(failure)
            name = type(cause).__name__
            log.error(
                "agent.program_broke", agent=self.image.agent, error=name, place=place_of(cause)
            )
            outcome = Faulted(
                FaultKind.WORKER, f"internal error while serving the program ({name})"
            )
        finally:
            self._program = None
            self._has_exited = True
            self.ended.set()
        untaken = []
        for task in self._table.tasks.values():
            if task is first or task.is_taken or task.is_killed or self.is_killed:
                if task.assignment.steps is not None:
                    task.assignment.steps.note_exit()
                task.end(None if self.is_killed else outcome)
            else:
                untaken.append(task)
        self._table.tasks.clear()
        return untaken

    async def _run(self, first: ProgramTask | None) -> Faulted | GuestReturned | None:
        """Run the jailed program, and return the outcome for the tasks that it left unfinished.

        Return None if the program was killed.
        """
        image = self.image
        try:
            has_changed = await trio.to_thread.run_sync(image.current_cid) != image.cid
        except (InvalidAgent, OSError) as failure:
            return Faulted(FaultKind.REFUSED, str(failure))
        if has_changed:
            why = f"the agent's files have changed; akshi-node agents reload {image.agent}"
            if note := await trio.to_thread.run_sync(bytecode_note, image.folder.path):
                why = f"{why} ({note})"
            return Faulted(FaultKind.REFUSED, why)
        output = ProgramOutput(self._log, self._table.stays, self._share)
        ours, theirs = socket.socketpair()
        channel, their_channel = socket.socketpair()
        try:
            with ours, theirs, channel, their_channel:
                make_policy = partial(
                    image.policy,
                    loopback=theirs.fileno(),
                    memory_bytes=self.memory_bytes,
                    hidden=self.jailer.hidden,
                    directory=self.workspace,
                    is_read_only=self._is_read_only,
                    channel=their_channel.fileno(),
                )
                policy = await trio.to_thread.run_sync(make_policy)  # follows untrusted symlinks
                async with running(policy, "full", command=self.jailer.command) as program:
                    self._program = program
                    if self.is_killed:
                        return None
                    sockets = JailSockets.receive(ours)
                    if sockets is None:
                        code = await output.communicate(program, "")
                        return self._outcome(code or EXIT_NOT_STARTED, output)
                    with closing(sockets), self._idle:
                        self._sockets = sockets
                        async with trio.open_nursery() as self._nursery:
                            self._nursery.start_soon(self._network.run, sockets)
                            if image.a2a_port:
                                self._nursery.start_soon(self._ask_all, sockets)
                            text = text_of(first.facts["message"]["parts"]) if first else ""
                            if image.code:
                                self._nursery.start_soon(self._serve_runner, channel)
                            code = await output.communicate(program, text)
                            self._has_exited = True
                            self._nursery.cancel_scope.cancel()
        except (ProgramNotStarted, InvalidAgent) as failure:
            if self.workspace:  # a full workspace must not stop the agent's other conversations
                return GuestReturned(ok=False, text=failure.why, fuel_used=0)
            return Faulted(FaultKind.REFUSED, failure.why)
        return None if self._idle.cancelled_caught else self._outcome(code, output)

    def _outcome(self, code: int, output: ProgramOutput) -> Faulted | GuestReturned | None:
        if code == SIGNALLED + signal.SIGSYS:
            self.how = Exit(signal=signal.SIGSYS)
            self.is_killed = True
            return None
        outcome = output.outcome(code, memory_mb=self.memory_bytes >> 20)
        if code and isinstance(outcome, GuestReturned):
            outcome = self._with_write_hint(
                outcome, "\n".join((*self._log.last_lines, outcome.text))
            )
        # SIGKILL is probably the host's OOM killer, and so not the agent's fault. In a microVM, it
        # means that the agent exhausted its own memory.
        was_killed = code == SIGNALLED + signal.SIGKILL and self.image.machine is None
        return None if was_killed and isinstance(outcome, GuestReturned) else outcome

    def _with_write_hint(self, outcome: GuestReturned, error: str) -> GuestReturned:
        # The runner adds the hint itself, and a workspace has other limits.
        if outcome.ok or self.image.code or self.workspace:
            return outcome
        return replace(outcome, text=outcome.text + write_hint(error))

    async def _serve_runner(self, connected: socket.socket) -> None:
        raise NotImplementedError  # see `RunnerProcess`

    async def _ask_all(self, sockets: JailSockets) -> None:
        """Forward each task to the program's A2A server."""
        image = self.image
        new_socket = partial(self._network.new_socket, sockets)
        link = A2ALink(new_socket, image.a2a_port)
        if not image.is_draft:
            link.on_card = partial(self.jailer.on_card, image.agent)
        timeout_s = TIMEOUT_S if image.capabilities else 0.0
        client = A2AClient(link, self._share, timeout_s, hide_thoughts=image.hide_thoughts)

        async def ask(task: ProgramTask) -> None:
            self._finish(task, await client.ask(task))

        self._table.overlaps = True
        with closing(link):
            async with trio.open_nursery() as nursery:
                while True:
                    task = await self._table.next()
                    assert isinstance(task, ProgramTask), "cancellations were not requested"
                    task.on_resume = self._table.changed.notify
                    nursery.start_soon(ask, task)

    async def _respond(self, request: WebRequest) -> WebResponse:
        if self.image.code and (fault := self._finder.runner_refusal(request)):
            return refusal(fault)
        if request.host == tasks.HOST and request.read_more is not None:
            return refusal(TOO_LARGE)
        if request.host == tasks.HOST and request.path in tasks.PATHS:
            return await self._table.respond(request)
        if self.workspace and not self._table.tasks:  # else it would be billed to the next task
            return refusal(_BETWEEN_TASKS)
        try:
            if request.host == tasks.HOST and request.path.startswith(conversation.PREFIX):
                return await conversation.converse(request, self._finder)
            calls = self._finder.calls_for(request)
            respond = partial(self.image.endpoints.respond, request, calls, warn=self._warn)
            if not self.workspace:
                return await respond()
            task = next(iter(self._table.tasks.values()))
            return await respond(task.last_prompt, task.refused_downloads)
        except MalformedInput as malformed:
            return refusal(Fault(FaultCode.INVALID, malformed.why))
        except ActFailed as refused:
            return refusal(refused.fault)

    def _warn(self, text: str) -> None:
        self._log.write_text(text, "warning", self._log.task_id)

    def _finish(self, task: ProgramTask, outcome: GuestReturned) -> None:
        """Complete `task` with the outcome that the program reported."""
        assert self._nursery is not None, "the program runs"
        self._table.remove(task)
        if task.cancelled.is_set() or task.is_killed:
            self._finder.reject_future_requests(task)
        else:
            outcome = self._with_write_hint(task.last_prompt.judged(outcome), outcome.text)
        if any(not call.ended.is_set() for call in task.carried):
            self._nursery.start_soon(_end_after_carried, task, outcome)
        else:
            task.end(outcome)
        self._start_idle_timer()
        self._count_tasks()
        self.kill_if_all_aborted()
        self.on_room()

    def _count_tasks(self) -> None:
        running = self._table.tasks
        self._network.make_room(len(running))
        if self._postgres is not None:
            self._postgres.recheck()
        if running:
            self._log.task_id = bytes.fromhex(next(iter(running))) if len(running) == 1 else b""


async def _end_after_carried(task: ProgramTask, outcome: GuestReturned) -> None:
    """End `task` with `outcome`, after waiting for the host calls in `task.carried` to finish.

    Those calls came from HTTP requests without a task ID, and were attributed to `task` by a guess.
    If the guess was wrong, another task still needs their results.
    """
    try:
        for call in task.carried:
            await call.ended.wait()
    finally:
        task.end(outcome)


def _has_files(task: ProgramTask) -> bool:
    """Return whether the task's message links to a stored file, which only this task may fetch."""
    return any(part.get("url", "").startswith(SCHEME) for part in task.facts["message"]["parts"])
