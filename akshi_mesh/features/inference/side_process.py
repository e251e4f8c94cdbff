"""Run the helper process, and multiplex the frames of all prompts over its pipes.

The process starts when a route or prompt needs it, and is stopped if it stalls or is no longer
needed.

It runs in the jail for native agents, and never receives an API key. Where that jail is unavailable
and `[sandbox] minimum` allows it, it is an ordinary child process with an empty environment.
"""

import itertools
import math
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any, Final, NoReturn

import structlog
import trio

from akshi_mesh.features.inference.side.frames import BYTES_MAX, HEADER, SideFrame, frame
from sandbox.errors import JailMissing, RequestFailed
from sandbox.jail.policy import JailPolicy
from sandbox.pacing.rate import LoopShare, settle
from sandbox.pacing.signal import Signal
from sandbox.runtimes.native.side_program import running_side, side_policy

log = structlog.get_logger()

MEMORY_BYTES: Final = 1 << 30  # it needs 180 MB, and gets no images
START_S: Final = 120.0  # importing the libraries takes 3 s, or far longer on a busy machine
STALL_S: Final = 30.0  # without a PONG; the slowest known event takes one second
PING_S: Final = 2.0  # the ping interval while prompts are in flight
LINE_BYTES_MAX: Final = 4 * BYTES_MAX  # the total size of all frames for one prompt
WITHOUT_JAIL: Final = 'to run it without a jail, set minimum = "process" under [sandbox]'
_EXITED: Final = "the helper process exited"


def policy(hidden: Sequence[str]) -> JailPolicy:
    """Return the jail policy for the helper process that translates model providers' API formats.

    `hidden` lists the paths that the process must not see.
    """
    jail = side_policy(f"{__package__}.side.main", library="pydantic_ai", hidden=hidden)
    env = (*jail.env, ("PYDANTIC_AI_NO_VERSION_CHECK", "1"))
    return jail._replace(env=env, memory_bytes=MEMORY_BYTES)


class Line:
    """A channel that carries the messages for one prompt between the node and its helper process.

    The channels of all prompts are multiplexed over the process's pipes.
    """

    def __init__(self, number: int, out: trio.MemorySendChannel[bytes]) -> None:
        self._number = number
        self._out = out
        self._arrived, self._frames = trio.open_memory_channel[tuple[int, bytes]](math.inf)
        self._bytes = 0
        self._why_closed = _EXITED

    def send(self, kind: SideFrame, data: bytes = b"") -> None:
        """Queue a frame. The queue is only bounded by the response size limit."""
        with suppress(trio.BrokenResourceError):
            self._out.send_nowait(frame(kind, self._number, data))

    async def receive(self) -> tuple[int, bytes]:
        """Return the kind and the data of the next frame. Raises RequestFailed."""
        try:
            return await self._frames.receive()
        except trio.EndOfChannel:
            raise SideProcessLost(self._why_closed) from None

    def deliver(self, kind: int, data: bytes) -> None:
        self._bytes += HEADER.size + len(data)
        if self._bytes > LINE_BYTES_MAX:
            self.close()
        with suppress(trio.ClosedResourceError):
            self._arrived.send_nowait((kind, data))

    def close(self, why: str = _EXITED) -> None:
        self._why_closed = why
        self._arrived.close()


class SideProcessLost(RequestFailed):
    """The helper process exited, or produced a request that the node may not send."""


class SideProcess:
    """Manages the helper process, which all prompts share. If it exits, the next prompt restarts
    it.

    Attributes:
        pid: the PID of the process or its launcher, while it is running.
        needs_jail: whether the process may only start in a jail.
        no_jail: why the process is running without a jail, or empty.
    """

    def __init__(self, hidden: Sequence[str] = (), *, needs_jail: bool = True) -> None:
        self.pid: int | None = None
        self.needs_jail = needs_jail
        self.no_jail = ""
        self._hidden = hidden
        self._dialects: set[str] = set()
        self._numbers = itertools.count()
        self._lines: dict[int, Line] = {}
        self._out, self._queued = trio.open_memory_channel[bytes](math.inf)
        self._is_wanted = Signal()
        self._changed = Signal()
        self._pong = trio.Event()
        self._has_answered = False
        self._stderr_tail = b""

    def need(self, dialects: Iterable[str]) -> None:
        """Have the helper process preload these provider API formats, so prompts need not wait.

        If `dialects` is empty, the process is stopped once its open prompts have finished.
        """
        self._dialects = set(dialects)
        self._changed.notify()
        if self._dialects:
            self._is_wanted.notify()

    @contextmanager
    def line(self, dialect: str, question: bytes) -> Iterator[Line]:
        """Send the encoded prompt `question` to the helper process, and yield a channel for it.

        When the block exits, the helper process is told to stop working on the prompt.
        """
        number = next(self._numbers) % (1 << 32)
        line = self._lines[number] = Line(number, self._out)
        self.need({*self._dialects, dialect})
        try:
            line.send(SideFrame.ASK, question)
            yield line
        finally:
            del self._lines[number]
            line.send(SideFrame.CANCEL)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        task_status.started()
        while True:
            await self._is_wanted.wait()
            told = _EXITED
            try:
                why = await self._serve()
            except JailMissing as missing:
                why = told = f"the helper process cannot be jailed: {missing.why}; {WITHOUT_JAIL}"
            except OSError as failure:
                why = str(failure)
            self.pid = None
            for line in self._lines.values():
                line.close(told)
            self._queued.close()
            self._out, self._queued = trio.open_memory_channel[bytes](math.inf)
            self._is_wanted.clear()
            if why:
                log.warning("inference.side_process_ended", why=why)
            else:
                self.need(self._dialects)

    async def try_start(self, dialects: Iterable[str]) -> str:
        """Start the process, have it load `dialects`, and stop it. Use this instead of `run`.

        Return why that failed, or "". Raises JailMissing and OSError, as `running_side` does.
        """
        self.need(dialects)
        return await self._serve(is_trial=True)

    async def _serve(self, *, is_trial: bool = False) -> str:
        """Run the helper process until it exits. Return why, or "" if it was no longer needed."""
        self._has_answered = False
        self._stderr_tail = b""
        why = ""
        async with self._started() as program, trio.open_nursery() as nursery:
            self.pid = program.pid
            if self.no_jail and not is_trial:
                log.warning("inference.side_process_unjailed", why=self.no_jail)

            async def watch() -> None:
                nonlocal why
                why = await self._watch(is_trial=is_trial)
                nursery.cancel_scope.cancel()

            nursery.start_soon(watch)
            nursery.start_soon(self._write, program.stdin)
            nursery.start_soon(self._drain, program.stderr)
            with LoopShare().charged():
                why = await self._read(program.stdout)
            nursery.cancel_scope.cancel()
        return why

    @asynccontextmanager
    async def _started(self) -> AsyncIterator[Any]:
        jail = await trio.to_thread.run_sync(policy, self._hidden)
        async with running_side(jail, needs_jail=self.needs_jail) as (program, self.no_jail):
            yield program

    async def _watch(self, *, is_trial: bool) -> str:
        """Ping the helper process regularly while it has prompts in progress.

        Return an error message if it stops responding, or "" once no model or prompt needs it.
        """
        loaded: set[str] = set()
        while self._dialects or self._lines:
            wanted = set(self._dialects)
            limit_s = STALL_S if wanted <= loaded else START_S
            self._changed.clear()
            self._pong = trio.Event()
            self._out.send_nowait(frame(SideFrame.PING, 0, " ".join(wanted).encode()))
            with trio.move_on_after(limit_s):
                await self._pong.wait()
            if not self._pong.is_set():
                return f"it did not respond for {limit_s:g} s"
            if is_trial:
                break
            loaded |= wanted
            if self._lines:
                await trio.sleep(PING_S)
            else:
                await self._changed.wait()
        return ""

    async def _write(self, stdin: trio.abc.SendStream) -> None:
        with suppress(trio.BrokenResourceError):
            async for data in self._queued:
                await stdin.send_all(data)

    async def _drain(self, stderr: trio.abc.ReceiveStream) -> None:
        """Drain stderr, keeping only startup errors, because later tracebacks may quote prompts."""
        with LoopShare().charged():
            async for piece in stderr:
                if not self._has_answered:
                    self._stderr_tail = (self._stderr_tail + piece)[-300:]
                await settle()

    async def _read(self, stdout: trio.abc.ReceiveStream) -> str:
        data = bytearray()
        async for piece in stdout:
            data += piece
            while len(data) >= HEADER.size:
                kind, number, length = HEADER.unpack_from(data)
                if length > BYTES_MAX:
                    return "it sent a frame that is too long"
                if len(data) < (end := HEADER.size + length):
                    break
                if kind == SideFrame.PONG:
                    self._has_answered = True
                    self._pong.set()
                elif number in self._lines:
                    self._lines[number].deliver(kind, bytes(data[HEADER.size : end]))
                del data[:end]
                await settle()
        last_line = self._stderr_tail.decode(errors="replace").strip().rpartition("\n")[2]
        return "it exited" if self._has_answered else f"it did not start: {last_line}"
