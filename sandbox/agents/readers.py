"""Implements `ReaderPort` with jailed processes that extract text from documents.

    call ──▶ the user's idle process, or a new one ──▶ result; stays idle for a minute
                    └── crashes ──▶ a new process, which skips that page

A malicious file that compromises a process could see the files read after it, so each process
serves only one agent and one sender.
"""

import json
import math
import shutil
import signal
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final, NoReturn

import structlog
import trio

import sandbox
from sandbox.capabilities.reader import DocumentSource
from sandbox.errors import ActFailed, FaultCode, JailMissing, ProgramNotStarted
from sandbox.hostcall import TEXT_BYTES_MAX
from sandbox.jail.policy import JailPolicy
from sandbox.kernel import libc
from sandbox.reader.frames import (
    BLOCK_BYTES,
    BROKEN_PAGES_MAX,
    HEAD,
    MEMORY_BYTES,
    ReaderFrame,
    ReadRequest,
    framed,
)
from sandbox.runtimes.native import program
from sandbox.runtimes.native.program import NativeJail, files_of, require, running, without_jail

log = structlog.get_logger()

BUSY_MAX: Final = 3  # concurrent reads; additional calls are queued
IDLE_MAX: Final = 2  # idle processes to keep; the oldest is evicted
IDLE_S: Final = 60.0  # starting a process takes 0.2 s
START_S_MAX: Final = 120.0
ANSWER_S_MAX: Final = 300.0  # a backstop; the process also limits its own CPU time
FRAMES_MAX: Final = 20_000  # per request, enough to transfer 4 GB
_LIBRARIES: Final = ("pypdfium2", "chardet", "lxml", "python_calamine", "markdown_it", "mdurl")
# A normal import would list the package's parent directory, which may be the owner's project and is
# not visible in the jail.
_START: Final = """
import importlib.util, sys
spec = importlib.util.spec_from_file_location("sandbox", sys.argv[1])
sys.modules["sandbox"] = importlib.util.module_from_spec(spec)
sys.path += sys.argv[2].split(":")
from sandbox.reader.serve import main
main()
"""
_KILLED: Final = 128 + signal.SIGKILL
_GIVEN_UP: Final = {
    "why": "it is broken, or takes too much memory or time",
    "remedy": "split it, or print it as a new PDF",
}


class ReaderLost(Exception):
    """The reader process exited, or sent an invalid frame."""


class ReaderKilled(ReaderLost):
    """Something else killed the reader process, such as the kernel when memory ran out."""


def reader_policy(hidden: Sequence[str], tesseract: str | None) -> JailPolicy:
    """Return the sandbox policy for the process that extracts text from documents.

    It exposes Python, its libraries, the `sandbox` package and the OCR program `tesseract`.
    """
    origins = [found.origin for name in _LIBRARIES if (found := find_spec(name))]
    directories = list(dict.fromkeys(str(Path(origin).parents[1]) for origin in origins if origin))
    run = [*files_of(sys.executable), *directories]
    env = [("OMP_THREAD_LIMIT", "1")]
    if tesseract is not None:
        real = Path(tesseract).resolve()
        own = [real.parents[1] / name for name in ("lib", "share/tessdata")]
        # If the prefix has language data, tesseract is installed there (as with conda) and needs
        # its libraries.
        run.append(str(real))
        env.append(("TESSERACT", str(real)))
        if all(map(Path.is_dir, own)):
            run += map(str, own)
            env.append(("TESSERACT_LIBRARIES", str(own[0])))
    return JailPolicy(
        argv=(sys.executable, "-I", "-S", "-c", _START, sandbox.__file__, ":".join(directories)),
        env=tuple(env),
        run=tuple(run),
        read=(str(Path(sandbox.__file__).parent),),
        hidden=tuple(hidden),
        memory_bytes=MEMORY_BYTES,
        file_bytes=0,
        processes=8,
    )


class _ReaderProcess:
    """A connection to one reader process, which runs until `scope` is cancelled."""

    def __init__(self, pipes: Any, scope: trio.CancelScope) -> None:
        self.scope = scope
        self.page = 0  # the page that the process most recently started
        self._pipes = pipes
        self._buffer = bytearray()

    async def wait_ready(self) -> None:
        """Wait for the process to report that it is ready, or raise ProgramNotStarted."""
        with trio.move_on_after(START_S_MAX):
            with suppress(ReaderLost):
                await self._take(HEAD.size)
                return
            stderr = (await self._pipes.stderr.receive_some()).decode(errors="replace")
            raise ProgramNotStarted("the reader", why=stderr.strip().rpartition("\n")[2][:200])
        raise ProgramNotStarted("the reader", why=f"no response within {START_S_MAX:g} s")

    async def ask(self, request: ReadRequest, first: bytes, source: DocumentSource) -> bytes:
        """Ask the process to extract text from the file `source`, and return its response.

        `first` is the file's first block; the process requests the others as needed. Raises
        ActFailed if the file changes while it is being read or the process times out, and
        ReaderLost if the process exits or violates the protocol. Errors from `source` propagate.
        """
        self.page = 0
        asked = framed(ReaderFrame.REQUEST, json.dumps(request).encode())
        with trio.move_on_after(ANSWER_S_MAX):
            await self._send(asked + framed(ReaderFrame.BLOCK, first))
            for _ in range(FRAMES_MAX):
                match HEAD.unpack(await self._take(HEAD.size)):
                    case ReaderFrame.PAGE, number:
                        self.page = number
                        await trio.lowlevel.checkpoint()
                    case ReaderFrame.WANT, number:
                        piece = await source.read(number * BLOCK_BYTES, BLOCK_BYTES)
                        if (piece.size, piece.stamp) != (request.size, request.stamp):
                            why = f"{request.name} changed while it was being read"
                            raise ActFailed(FaultCode.UNAVAILABLE, why)
                        await self._send(framed(ReaderFrame.BLOCK, piece.data))
                    case ReaderFrame.ANSWER, size if size <= TEXT_BYTES_MAX:
                        return await self._take(size)
                    case _:
                        break
            raise ReaderLost
        # The process ends itself if a file takes too much CPU time, so it must have had too little.
        why = f"the document reader did not finish within {ANSWER_S_MAX:g} s on this busy machine"
        raise ActFailed(FaultCode.UNAVAILABLE, why)

    async def _send(self, data: bytes) -> None:
        try:
            await self._pipes.stdin.send_all(data)
        except trio.BrokenResourceError:
            raise await self._loss() from None

    async def _take(self, size: int) -> bytes:
        while len(self._buffer) < size:
            if not (data := await self._pipes.stdout.receive_some()):
                raise await self._loss()
            self._buffer += data
        taken = bytes(self._buffer[:size])
        del self._buffer[:size]
        return taken

    async def _loss(self) -> ReaderLost:
        """Return the error for a process that has closed its pipes."""
        # On Linux, none of the reader's own limits sends SIGKILL. On macOS, its memory limit does.
        is_killed = await self._pipes.wait() == _KILLED and libc.LINUX
        return ReaderKilled() if is_killed else ReaderLost()


class Readers:
    """The node's pool of document readers. Start it with `await nursery.start(readers.run)`.

    Args:
        hidden: The node's own paths, which no jail may expose.
        jail: This host's native jail. If None, it is probed on first use.
    """

    def __init__(self, hidden: Sequence[str] = (), jail: NativeJail | None = None) -> None:
        self._hidden = hidden
        self._jail = jail
        self._busy = trio.CapacityLimiter(BUSY_MAX)
        self._idle: dict[object, _ReaderProcess] = {}  # by user, oldest first
        self._nursery: trio.Nursery | None = None

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Host the reader processes until cancelled."""
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            await trio.sleep_forever()
        raise AssertionError("unreachable: the nursery ends only by raising")

    async def read(self, user: object, source: DocumentSource, start: int) -> bytes:
        """Extract a document's text, starting at section `start`, and return it as JSON.

        `user` identifies the requester. Different users never share a process. Raises PortRefused.
        """
        first = await source.read(0, BLOCK_BYTES)
        request = ReadRequest(source.name, source.media_type, first.size, first.stamp, start)
        request = request._replace(
            as_image=source.as_image, page_url=source.page_url, table_form=source.table_form
        )
        async with self._busy:
            while True:
                idle = self._idle.pop(user, None)
                is_new = idle is None or idle.scope.cancel_called
                process = await self._start() if is_new or idle is None else idle
                process.scope.deadline = math.inf
                try:
                    answer = await process.ask(request, first.data, source)
                except BaseException as failure:
                    process.scope.cancel()
                    if isinstance(failure, ReaderKilled) and is_new:
                        why = "the document reader was killed; the machine may be out of memory"
                        raise ActFailed(FaultCode.UNAVAILABLE, why) from failure
                    if not isinstance(failure, ReaderLost):
                        raise
                else:
                    self._rest(user, process)
                    return answer
                if not is_new:  # an earlier file may be to blame, so retry in a new process
                    continue
                if not process.page or len(request.broken) >= BROKEN_PAGES_MAX:
                    given_up = {"kind": "broken", "pages": 0, "next": None, "sections": []}
                    return json.dumps(given_up | {"notes": [_GIVEN_UP]}).encode()
                request = request._replace(broken=(*request.broken, process.page))

    def _rest(self, user: object, process: _ReaderProcess) -> None:
        if user in self._idle or len(self._idle) >= IDLE_MAX:
            self._idle.pop(user if user in self._idle else next(iter(self._idle))).scope.cancel()
        process.scope.deadline = trio.current_time() + IDLE_S
        self._idle[user] = process

    async def _start(self) -> _ReaderProcess:
        assert self._nursery is not None, "the service is running"
        try:
            process: _ReaderProcess = await self._nursery.start(self._keep)
        except (ProgramNotStarted, OSError) as failure:
            why = f"could not start the document reader: {failure}"
            raise ActFailed(FaultCode.UNAVAILABLE, why) from failure
        return process

    async def _keep(self, *, task_status: trio.TaskStatus[_ReaderProcess]) -> None:
        with trio.CancelScope() as scope:
            async with self._started(scope) as process:
                task_status.started(process)
                await trio.sleep_forever()

    @asynccontextmanager
    async def _started(self, scope: trio.CancelScope) -> AsyncIterator[_ReaderProcess]:
        """Start a document reader process in the sandbox for native programs.

        If that fails, start one that confines itself, as a WebAssembly worker does.
        """
        if self._jail is None or not self._jail.is_known:
            self._jail = await trio.to_thread.run_sync(program.probe)
        policy = await trio.to_thread.run_sync(
            lambda: reader_policy(self._hidden, shutil.which("tesseract"))
        )
        async with AsyncExitStack() as stack:
            try:
                pipes: Any = await stack.enter_async_context(running(policy, require(self._jail)))
                process = _ReaderProcess(pipes, scope)
                await process.wait_ready()
            except (JailMissing, ProgramNotStarted) as failure:
                log.info("reader.in_worker_jail", why=failure.why)
                alone = policy._replace(argv=(*policy.argv, "shut"), env=())
                pipes = await stack.enter_async_context(without_jail(alone))
                process = _ReaderProcess(pipes, scope)
                await process.wait_ready()
            yield process
