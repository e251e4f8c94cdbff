"""The node's client of the zygote: starts workers, and learns how they end.

run() ── starts the process ──▶ STARTED ── fork() ──▶ SPAWNED … EXITED
   ▲                                                       │
   └───── a dead zygote's children die with it ──────────┘   run() starts another
"""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NoReturn, Self

import structlog
import trio

from sandbox.errors import JailMissing, WorkerLost, ZygoteLost
from sandbox.hostcall import Frame, FrameKind, Parser, encode
from sandbox.kernel import processes
from sandbox.pacing.socket_stream import FastSocketStream
from sandbox.runtimes.base import Exit, StartFailed
from sandbox.worker import engine_library
from sandbox.worker.control import (
    HAS_TEMPLATES,
    JAILS,
    REPORT_BYTES,
    ChildEvent,
    ChildReport,
    Purpose,
    SpawnRequest,
)
from sandbox.worker.settings import bits_of

log = structlog.get_logger()

# Our packages go first on the path, because another installed package may be named `sandbox`.
_START: Final = (
    "import sys; sys.path.insert(0, sys.argv.pop(1)); "
    "from sandbox.worker.engine_library import redirect; redirect(sys.argv.pop(1)); "
    "from sandbox.worker.zygote import main; sys.exit(main())"
)


def command_for(library: str) -> tuple[str, ...]:
    """Return the command for a zygote with this engine library, or the wheel's if it is empty."""
    # -I: ignore the environment, the current directory and the user's packages.
    return (sys.executable, "-I", "-c", _START, str(Path(__file__).parents[3]), library)


# The command names the library, so that a restarted zygote still matches the node's cached code
# after the owner has switched engines.
_BUILT: Final = engine_library.selected()
COMMAND: Final = command_for(str(_BUILT.path) if _BUILT else "")
# An estimate: prevents a zygote that fails immediately from using a whole core.
RESTART_PAUSE_S: Final = 0.2
_READ_BYTES: Final = 64 << 10
_DESCRIPTORS_MAX: Final = 2
_CLOSE_ON_EXEC: Final = getattr(socket, "MSG_CMSG_CLOEXEC", 0)  # Linux


class WorkerChannel(FastSocketStream):
    """The node's end of a worker's channel. It raises `WorkerLost` in place of trio's errors."""

    def close(self) -> None:
        """Close the channel, so that the worker sees EOF."""
        processes.hang_up(self._socket)
        super().close()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send all of `data`; if cancelled, a part may have been sent."""
        try:
            await super().send_all(data)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as lost:
            raise WorkerLost(why="the worker's channel is closed") from lost

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Return received bytes, at least one."""
        try:
            data = await super().receive_some(max_bytes)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as lost:
            raise WorkerLost(why="the worker's channel is closed") from lost
        if not data:
            raise WorkerLost(why="the worker closed its channel")
        return data


@dataclass(eq=False, repr=False, kw_only=True)
class WorkerProcess:
    """A handle for a child of the zygote. Implements `Worker`."""

    pid: int
    pidfd: int  # or the macOS equivalent
    channel: WorkerChannel
    accepted: frozenset[FrameKind]
    number: int  # the zygote's ID for this child

    def __post_init__(self) -> None:
        self.jailed = False
        self.early_call = ""  # from the `Ready` frame
        self.is_killed = False
        self._parser = Parser(self.accepted)
        self._exit: Exit | None = None
        self._exited = trio.Event()
        self._ending = threading.Lock()  # keeps other threads from signalling a reused descriptor

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.kill()
        self.close()

    async def send(self, frame: Frame, *more: Frame) -> None:
        await self.channel.send_all(b"".join(map(encode, (frame, *more))))

    @property
    def has_unread(self) -> bool:
        """Whether `receive` has read a part of the next frame already."""
        return not self._parser.is_empty

    async def receive(self) -> Frame:
        while (frame := self._parser.next()) is None:
            self._parser.feed(await self.channel.receive_some(_READ_BYTES))
        return frame

    def kill(self) -> None:
        self.is_killed = True
        self.send_signal(signal.SIGKILL)

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the process, from any thread. Has no effect if it has ended."""
        with self._ending:
            if self._exit is None:
                # The process is dead already, and the zygote will report it.
                with contextlib.suppress(ProcessLookupError):
                    processes.send_signal(self.pid, self.pidfd, number)

    @property
    def has_ended(self) -> bool:
        return self._exit is not None

    async def wait(self) -> Exit:
        await self._exited.wait()
        assert self._exit is not None
        return self._exit

    def close(self) -> None:
        self.channel.close()

    def ended(self, how: Exit) -> None:
        """Record the exit status. `Zygote` calls this once."""
        with self._ending:
            self._exit = how
            os.close(self.pidfd)
        self._exited.set()


@dataclass(eq=False, slots=True)
class _PendingChild:
    """A child process that the zygote was asked for, but has not reported yet."""

    accepted: frozenset[FrameKind]
    reported: trio.Event = field(default_factory=trio.Event)
    worker: WorkerProcess | None = None
    failure: StartFailed | ZygoteLost | None = None
    abandoned: bool = False


class Zygote:
    """Manages the zygote, the process from which workers are forked.

    Construct it, then ``await nursery.start(zygote.run)``.

    Start it before the node reads its key, so that the zygote cannot inherit it. Start it from the
    main thread, because the kernel kills the zygote when the thread that started it ends.
    """

    def __init__(self, *, command: Sequence[str] = COMMAND, jail_required: bool = True) -> None:
        self._command = tuple(command)
        self.jail_required = jail_required
        self.has_templates = False  # whether the kernel supports them; known once it has started
        self._launched: tuple[subprocess.Popen[bytes], socket.socket] | None = None
        self._control: socket.socket | None = None
        self._pending: dict[int, _PendingChild] = {}
        self._workers: dict[int, WorkerProcess] = {}
        self._next_number = 0
        self._sending = trio.Lock()
        self._up = trio.Event()
        self.is_running = False  # whether `run` has been started

    @property
    def workers(self) -> list[WorkerProcess]:
        """All live children, including compiler processes."""
        return list(self._workers.values())

    def launch(self) -> None:
        """Start the process ahead of `run`, so that it loads wasmtime while the caller works.

        If `run` may never be called, call `close` afterwards.
        """
        self._launched = self._execute()

    def close(self) -> None:
        """Kill and reap a launched process that `run` has not taken over."""
        if self._launched is not None:
            process, control = self._launched
            self._launched = None
            control.close()
            process.kill()
            process.wait()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Keep a zygote running until cancelled, then kill it and all workers.

        Raises:
            JailMissing: The configuration requires a jail, but this host has none.
            ZygoteLost: The first zygote exited during startup, so the installation is broken.
        """
        ready_once = False
        self.is_running = True
        while True:
            process, control = self._launched or self._execute()
            self._launched = None
            control.setblocking(False)  # a trio socket would add a checkpoint to every call
            try:
                why = await self._serve(control, None if ready_once else task_status)
                ready_once = ready_once or self._up.is_set()
            finally:
                self._control = None
                trio.lowlevel.notify_closing(control)
                control.close()
                process.kill()
                process.wait()
                self._lose_all()
            if not ready_once:
                raise ZygoteLost(why=f"{why} before it was ready")
            log.warning("zygote.lost", why=why)
            await trio.sleep(RESTART_PAUSE_S)

    async def fork(
        self,
        purpose: Purpose,
        descriptors: Sequence[int],
        *,
        memory_bytes: int,
        accepted: frozenset[FrameKind] = frozenset(),
        template: WorkerProcess | None = None,
        features: frozenset[str] = frozenset(),
        growth_bytes: int = 0,
    ) -> WorkerProcess:
        """Start a jailed child process.

        Args:
            purpose: The child's job.
            descriptors: The files to pass to it. The caller keeps ownership.
            memory_bytes: The memory that it may map, besides the files that it loads.
            accepted: The frame types that it may send.
            template: For FORK, the process to fork from.
            features: The optional WebAssembly features to enable.
            growth_bytes: The address space to reserve for each guest memory; 0 for the default.

        Raises:
            StartFailed: No process could be started.
            ZygoteLost: The zygote exited. Try again.
        """
        if not self._up.is_set():
            await self._up.wait()
        number = self._next_number
        pending = _PendingChild(accepted)
        self._next_number = (self._next_number + 1) % (1 << 32)
        self._pending[number] = pending
        parent = template.number if template else 0
        request = SpawnRequest(
            purpose, number, memory_bytes, parent, bits_of(features), growth_bytes
        )
        try:
            await self._send(request.pack(), descriptors)
        except BaseException:
            # The request was not sent. If the zygote was lost, the entry is gone already.
            self._pending.pop(number, None)
            raise
        try:
            await pending.reported.wait()
        except trio.Cancelled:
            # The child may still be created later; it is then killed immediately.
            pending.abandoned = True
            if pending.worker is not None:
                pending.worker.kill()
                pending.worker.close()
            raise
        if pending.failure is not None:
            raise pending.failure
        assert pending.worker is not None
        return pending.worker

    def kill_all(self) -> None:
        """Kill all children immediately, without waiting. Safe to call anywhere on the loop."""
        for worker in self._workers.values():
            worker.kill()

    async def wait_killed(self) -> None:
        """Return when all killed children have ended."""
        for worker in self.workers:
            if worker.is_killed:
                await worker.wait()

    async def _send(self, request: bytes, payload: Sequence[int]) -> None:
        descriptors = b"".join(number.to_bytes(4, sys.byteorder) for number in payload)
        ancillary = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, descriptors)]
        while (control := self._control) is not None:
            try:
                try:
                    sent = control.sendmsg([request], ancillary)
                except BlockingIOError:
                    async with self._sending:  # only one task may wait for a socket
                        if control is self._control:
                            await trio.lowlevel.wait_writable(control)
                    continue
            except (OSError, trio.ClosedResourceError) as lost:
                raise ZygoteLost(why="its control socket is closed") from lost
            assert sent == len(request), "a stream socket takes these few bytes whole"
            return
        raise ZygoteLost(why="the process is restarting")

    def _execute(self) -> tuple[subprocess.Popen[bytes], socket.socket]:
        ours, theirs = processes.control_pair()
        with theirs:
            # This blocks for the 1 to 2 ms of an exec; trio would use a thread.
            process = subprocess.Popen(
                self._command,
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                env={},
                cwd="/",
                close_fds=True,
                start_new_session=True,  # only the node should receive terminal signals
            )
        return process, ours

    async def _serve(
        self, control: socket.socket, task_status: trio.TaskStatus[None] | None
    ) -> str:
        """Handle the fork server's reports on its children. Once it is gone, return the reason."""
        while True:
            await trio.lowlevel.wait_readable(control)
            try:
                data, ancillary, _, _ = control.recvmsg(
                    REPORT_BYTES, socket.CMSG_SPACE(4 * _DESCRIPTORS_MAX), _CLOSE_ON_EXEC
                )
            except BlockingIOError:  # spurious wakeup
                continue
            except ConnectionResetError:
                return "the process closed its control socket"
            if len(data) != REPORT_BYTES:
                return "the process exited"
            descriptors = [
                int.from_bytes(rights[at : at + 4], sys.byteorder)
                for _, _, rights in ancillary
                for at in range(0, len(rights), 4)
            ]
            report = ChildReport.unpack(data)
            if report.event is ChildEvent.STARTED:
                if self.jail_required and not report.value & JAILS:
                    raise JailMissing(why="seccomp is not available on this host")
                self.has_templates = bool(report.value & HAS_TEMPLATES)
                self._control = control
                self._up.set()
                if task_status is not None:
                    task_status.started()
            else:
                self._take(report, descriptors)

    def _take(self, report: ChildReport, descriptors: list[int]) -> None:
        if report.event is ChildEvent.EXITED:
            worker = self._workers.pop(report.number)
            value = report.value
            worker.ended(Exit(code=value) if value >= 0 else Exit(signal=-value))
            return
        pending = self._pending.pop(report.number)
        if report.event is ChildEvent.REFUSED:
            pending.failure = StartFailed(why=f"could not fork: {os.strerror(report.value)}")
        else:
            channel, pidfd = descriptors
            connected = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM, fileno=channel)
            worker = WorkerProcess(
                pid=report.value,
                pidfd=pidfd,
                channel=WorkerChannel(connected),
                accepted=pending.accepted,
                number=report.number,
            )
            self._workers[report.number] = worker
            pending.worker = worker
            if pending.abandoned:
                worker.kill()
                worker.close()
        pending.reported.set()

    def _lose_all(self) -> None:
        """Mark all child processes as lost, because their fork server (zygote) has died."""
        self._up = trio.Event()
        for pending in self._pending.values():
            pending.failure = ZygoteLost(why="the process exited while starting a worker")
            pending.reported.set()
        self._pending.clear()
        for worker in self._workers.values():
            worker.kill()  # it dies with the zygote anyway
            worker.ended(Exit())
        self._workers.clear()
