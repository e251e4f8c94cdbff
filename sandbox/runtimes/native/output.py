"""Read a native program's output: its log and, for a single-task program, its result."""

import signal
from collections import deque
from typing import Final, Protocol

import trio

from sandbox.formats import guest_json
from sandbox.hostcall import TEXT_BYTES_MAX, Faulted, FaultKind, GuestReturned
from sandbox.jail.launcher import DISK_LIMIT_PREFIX, EXIT_DISK, EXIT_MEMORY, SIGNALLED
from sandbox.pacing.rate import LineLimit, LoopShare
from sandbox.runtimes.native.program import Program

LINE_CHARS_MAX: Final = 2_000  # longer log lines are truncated
LINES_AT_ONCE: Final = 500  # the burst size of the log's rate limit
LINES_PER_S: Final = 20
_READ_BYTES: Final = 64 << 10
_SPLIT_BYTES: Final = 2 << 10  # per event loop step; 1,024 log lines take 1.5 ms
_TRACEBACK_LINES: Final = 60  # an error's cause is usually within this many lines of the end
_SIGNALS: Final = frozenset(signal.Signals)


class AgentLines(Protocol):
    """Receives an agent's log lines; see `sandbox.ports.GuestLog`."""

    def log_guest_line(self, *, agent: str, task_id: bytes, level: str, text: str) -> None: ...


class ProgramLog:
    """Writes a native agent's output lines to its log, with a rate limit.

    Lines are attributed to `task_id`, which is empty while the process runs several tasks.
    """

    def __init__(self, lines: AgentLines, agent: str) -> None:
        self.task_id = b""
        self.last_lines = deque([""], maxlen=_TRACEBACK_LINES)
        self._lines = lines
        self._agent = agent
        self._limit = LineLimit(burst=LINES_AT_ONCE, per_s=LINES_PER_S, now_s=trio.current_time())

    @property
    def last_line(self) -> str:
        return self.last_lines[-1]

    def write(self, line: bytes) -> None:
        text = line[:LINE_CHARS_MAX].decode(errors="replace").rstrip()
        if not text:
            return
        self.last_lines.append(text)
        self.write_text(text, "info", self.task_id)

    def write_text(self, text: str, level: str, task_id: bytes) -> None:
        left_out = self._limit.take(trio.current_time())
        if left_out is not None:
            note = f" ({left_out} lines before this one were left out)" if left_out else ""
            self._lines.log_guest_line(
                agent=self._agent, task_id=task_id, level=level, text=text + note
            )


class ProgramOutput:
    """Reads one process's stdout and stderr.

    Stdout is the task's result, unless `stays` is set because the program is a long-running server.
    """

    def __init__(self, log: ProgramLog, stays: trio.Event, share: LoopShare) -> None:
        self._share = share
        self._log = log
        self._stays = stays
        self._stdout = bytearray()

    async def communicate(self, program: Program, text: str) -> int:
        """Write `text` to the program's stdin, read all its output, and return its exit code."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write_stdin, program, text.encode())
            nursery.start_soon(self._read_answer, program)
            nursery.start_soon(self._read_errors, program)
            code = await program.wait()
        return code

    def outcome(self, code: int, *, memory_mb: int) -> Faulted | GuestReturned:
        """Convert a program's exit code and output into its task's result or failure."""
        if len(self._stdout) > TEXT_BYTES_MAX:
            return Faulted(
                FaultKind.TOO_LONG, f"the program's result exceeds {TEXT_BYTES_MAX} bytes"
            )
        if code == 0 and self._stays.is_set():
            return GuestReturned(ok=False, text="the program exited without a result", fuel_used=0)
        if code == 0:
            try:
                text = self._stdout.decode().removesuffix("\n")
            except UnicodeDecodeError:
                return Faulted(FaultKind.MALFORMED_TEXT, "the program's result is not UTF-8 text")
            return GuestReturned(ok=True, text=guest_json.write([{"text": text}]), fuel_used=0)
        if code == EXIT_DISK and self._log.last_line.startswith(DISK_LIMIT_PREFIX):
            why = self._log.last_line.removeprefix(DISK_LIMIT_PREFIX)
            return GuestReturned(ok=False, text=why, fuel_used=0)
        if code == EXIT_MEMORY:
            why = f"the program's processes used more than {memory_mb} MiB (memory_mb)"
        elif code - SIGNALLED in _SIGNALS:  # not every exit code above 128 is a signal
            why = f"the program was killed by {signal.Signals(code - SIGNALLED).name}"
        else:
            why = f"the program ended with exit code {code}"
        if self._log.last_line:
            why += f": {self._log.last_line}"
        return GuestReturned(ok=False, text=why, fuel_used=0)

    async def _write_stdin(self, program: Program, text: bytes) -> None:
        try:
            await program.stdin.send_all(text)
            await program.stdin.aclose()
        except trio.BrokenResourceError, trio.ClosedResourceError:
            return  # the program closed stdin

    async def _read_answer(self, program: Program) -> None:
        lines = _LogLines(self._log, self._share)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._log_answer, lines)
            while piece := await _piece(program.stdout, self._share):
                if self._stays.is_set():
                    await lines.feed(piece)
                    continue
                self._stdout += piece
                if len(self._stdout) > TEXT_BYTES_MAX:
                    program.kill()
                    break
            nursery.cancel_scope.cancel()

    async def _log_answer(self, lines: _LogLines) -> None:
        """Log the buffered stdout, once the program turns out to be a long-running server.

        Only a program that exits after one task returns its result on stdout.
        """
        await self._stays.wait()
        await lines.feed(bytes(self._stdout))

    async def _read_errors(self, program: Program) -> None:
        lines = _LogLines(self._log, self._share)
        while piece := await _piece(program.stderr, self._share):
            await lines.feed(piece)
        await lines.feed(b"\n")


class _LogLines:
    """Splits a program's output into log lines."""

    def __init__(self, log: ProgramLog, share: LoopShare) -> None:
        self._log = log
        self._share = share
        self._turn = trio.StrictFIFOLock()
        self._begun = b""

    async def feed(self, data: bytes) -> None:
        """Log the lines that `data` completes, yielding to the event loop between chunks."""
        async with self._turn:
            for at in range(0, len(data), _SPLIT_BYTES):
                await self._share.settle()
                with self._share:
                    self._split(data[at : at + _SPLIT_BYTES])

    def _split(self, piece: bytes) -> None:
        *whole, begun = (self._begun + piece).split(b"\n")
        self._begun = begun[:LINE_CHARS_MAX]
        for line in whole:
            self._log.write(line)


async def _piece(stream: trio.abc.ReceiveStream, share: LoopShare) -> bytes:
    """Read a chunk from `stream`, or b"" at EOF.

    First sleep while `share`, the program's event loop time budget, is overdrawn.
    """
    await share.settle()
    try:
        return bytes(await stream.receive_some(_READ_BYTES))
    except trio.BrokenResourceError, trio.ClosedResourceError:
        return b""
