"""Write output without blocking or failing, using a bounded queue and a thread.

    log line, print, warning, traceback ─▶ `write` ─▶ queue ─▶ thread ─▶ descriptor

A stalled pager, a full disk or a closed terminal must not block or crash the node. Lines that do
not fit in the queue or cannot be written are dropped and counted, and later lines are still
attempted.
"""

import fcntl
import io
import os
import select
import signal
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from typing import Final, TextIO

QUEUE_BYTES_MAX: Final = 1 << 20
BLOCKED_S: Final = 0.3  # `end` gives up if the reader is stalled for this long
END_S: Final = 3.0  # overall timeout for `end`
REPORT_EVERY_S: Final = 1.0  # interval between reports of dropped lines
FILE_BYTES_MAX: Final = 32 << 20  # rotation size for log files; one previous file is kept
_POLL_MS: Final = 10


class QueuedStream(io.TextIOBase):
    """A thread-safe, non-blocking text stream that writes to the file descriptor of `stream`.

    `dropped` counts lost lines. If `describe_dropped` is set, it formats a line that reports them.
    """

    def __init__(self, stream: TextIO, *, bytes_max: int = QUEUE_BYTES_MAX) -> None:
        super().__init__()
        self._bytes_max = bytes_max
        self.dropped = 0
        self.describe_dropped: Callable[[int], str] | None = None
        self._stream = stream
        # Duplicate the descriptor, so that no other file can get its number later.
        self._descriptor = fcntl.fcntl(stream.fileno(), fcntl.F_DUPFD_CLOEXEC, 3)
        # No thread holds the lock during a system call. The lock is reentrant, since the garbage
        # collector may print a warning while the lock is held.
        self._lock = threading.RLock()
        self._begun = ""  # buffered partial line
        self._queued_bytes = 0
        self._queue: SimpleQueue[bytes | Callable[[], None] | None] = SimpleQueue()
        self._file: Path | None = None
        self._is_torn = False  # True if only the first part of a line was written
        self._reported = 0  # dropped lines that have already been reported
        self._reported_s = 0.0
        self._ended = threading.Event()
        # Block all signals in the writer thread. The watchdog must receive the node's signals, and
        # SIGTTOU from writing to a terminal in the background would suspend the whole node.
        before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        threading.Thread(target=self._run, name="output", daemon=True).start()
        signal.pthread_sigmask(signal.SIG_SETMASK, before)

    @property
    def encoding(self) -> str:  # type: ignore[override]
        return self._stream.encoding

    def fileno(self) -> int:
        return self._stream.fileno()

    def isatty(self) -> bool:
        return self._file is None and self._stream.isatty()

    def writable(self) -> bool:
        return True

    def write(self, text: str) -> int:
        """Buffer `text`, and queue the buffer for output at a newline. Never blocks or fails."""
        with self._lock:
            self._begun += text
            if text.endswith("\n") or len(self._begun) > self._bytes_max:
                self._put()
        return len(text)

    def flush(self) -> None:
        """Queue any buffered partial line for output, without waiting for it to be written."""
        with self._lock:
            if self._begun:
                self._put()

    def move(self, file: Path, *, moved: Callable[[], object]) -> None:
        """Redirect output to `file`, and call `moved` once all earlier output has been written.

        When the file exceeds `FILE_BYTES_MAX`, it is rotated to a name ending in ``.1``.
        """

        def move() -> None:
            self._file = file
            self._open_file()
            moved()

        self.flush()
        self._queue.put(move)

    def end(self) -> None:
        """Wait for all queued output to be written, and stop the writer thread.

        This gives up if the destination stays blocked for BLOCKED_S, or after END_S in total. Do
        not write to the stream afterward.
        """
        self.flush()
        self._queue.put(None)
        began_s = writable_at_s = time.monotonic()
        poller = select.poll()
        poller.register(self._descriptor, select.POLLOUT)
        while not self._ended.wait(_POLL_MS / 1_000):
            now_s = time.monotonic()
            if poller.poll(0):
                writable_at_s = now_s  # the reader is fine, and this machine is slow
            if now_s - writable_at_s > BLOCKED_S or now_s - began_s > END_S:
                return

    def _put(self) -> None:
        data = self._begun.encode(self.encoding, "backslashreplace")
        self._begun = ""
        if self._queued_bytes + len(data) > self._bytes_max:
            self.dropped += data.count(b"\n")
            return
        self._queued_bytes += len(data)
        self._queue.put(data)

    def _run(self) -> None:
        while (data := self._queue.get()) is not None:
            if callable(data):
                data()
                continue
            is_written = self._try(data)
            with self._lock:
                self._queued_bytes -= len(data)
                if not is_written:
                    self.dropped += data.count(b"\n")
            self._report_dropped()
        os.close(self._descriptor)
        self._ended.set()

    def _report_dropped(self) -> None:
        """Write the number of lost lines once lines can be written again."""
        missing = self.dropped - self._reported
        now_s = time.monotonic()
        is_due = self._queue.empty() or now_s - self._reported_s > REPORT_EVERY_S
        if missing and is_due and self.describe_dropped is not None:
            line = self.describe_dropped(missing)
            if self._try(line.encode(self.encoding, "backslashreplace")):
                self._reported += missing
                self._reported_s = now_s

    def _try(self, data: bytes) -> bool:
        """Write `data` without a time limit; return False if the write fails.

        A failure (a full disk, no reader, no terminal) may be temporary.
        """
        rest = memoryview(b"\n" + data if self._is_torn else data)
        whole = len(rest)
        while rest:
            try:
                rest = rest[os.write(self._descriptor, rest) :]
            except BlockingIOError:  # another process made the shared descriptor non-blocking
                poller = select.poll()
                poller.register(self._descriptor, select.POLLOUT)
                poller.poll()
                time.sleep(_POLL_MS / 1_000)  # the pipe may have space for a part of the line only
            except OSError:
                self._is_torn = self._is_torn or len(rest) < whole
                return False
        self._is_torn = False
        if self._file is not None and os.fstat(self._descriptor).st_size > FILE_BYTES_MAX:
            with suppress(OSError):  # if rotation fails, keep appending
                self._file.replace(f"{self._file}.1")
            self._open_file()
        return True

    def _open_file(self) -> None:
        """Switch to the log file, or keep the current output if it cannot be opened."""
        assert self._file is not None
        with suppress(OSError):
            file = os.open(self._file, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
            os.dup2(file, self._descriptor, inheritable=False)
            os.close(file)
