"""Print without blocking or failing, through a bounded queue and a thread.

    log line, print, warning, traceback ─▶ `write` ─▶ queue ─▶ thread ─▶ descriptor

A node must not wait for the reader of its output, and must not end because the output is broken:
a pager that shows the first page, a full disk, a closed terminal. Lines that do not fit into the
queue or cannot be written are dropped and counted. The next line is tried again.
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
BLOCKED_S: Final = 0.3  # `end` gives up if the reader takes nothing for this long
END_S: Final = 3.0  # `end` waits no longer than this in all
REPORT_EVERY_S: Final = 1.0  # between two lines about dropped lines
FILE_BYTES_MAX: Final = 32 << 20  # of a file that `move` named; the one before it is kept, too
_POLL_MS: Final = 10


class QueuedStream(io.TextIOBase):
    """A text stream that writes to the file descriptor of `stream`. Any thread may use it.

    `dropped` counts the lost lines. `describe_dropped` returns a line about them for the output;
    without that function they are only counted.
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
        self._begun = ""  # the start of a line that is not complete
        self._queued_bytes = 0
        self._queue: SimpleQueue[bytes | Callable[[], None] | None] = SimpleQueue()
        self._file: Path | None = None
        self._is_torn = False  # True if only the first part of a line was written
        self._reported = 0  # the part of `dropped` that the output mentions already
        self._reported_s = 0.0
        self._ended = threading.Event()
        # Block all signals in this thread. Other threads wait for the node's signals, and a SIGTTOU
        # from a terminal without output of background jobs would stop the whole node.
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
        """Queue `text` once its line is complete. Never block and never fail."""
        with self._lock:
            self._begun += text
            if text.endswith("\n") or len(self._begun) > self._bytes_max:
                self._put()
        return len(text)

    def flush(self) -> None:
        """Queue an incomplete line without waiting."""
        with self._lock:
            if self._begun:
                self._put()

    def move(self, file: Path, *, moved: Callable[[], object]) -> None:
        """Append to `file` from now on. Call `moved` once all earlier output is written.

        A file of more than `FILE_BYTES_MAX` is renamed to end in ``.1``, and a new one begins.
        """

        def move() -> None:
            self._file = file
            self._open_file()
            moved()

        self.flush()
        self._queue.put(move)

    def end(self) -> None:
        """Wait until everything is written, but give up if the reader does not read.

        Nothing may be written afterwards.
        """
        self.flush()
        self._queue.put(None)
        began_s = able_s = time.monotonic()
        able = select.poll()
        able.register(self._descriptor, select.POLLOUT)
        while not self._ended.wait(_POLL_MS / 1_000):
            now_s = time.monotonic()
            if able.poll(0):
                able_s = now_s  # the reader is fine, and this machine is slow
            if now_s - able_s > BLOCKED_S or now_s - began_s > END_S:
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
            except BlockingIOError:  # another process has made the shared descriptor non-blocking
                able = select.poll()
                able.register(self._descriptor, select.POLLOUT)
                able.poll()
                time.sleep(_POLL_MS / 1_000)  # the pipe may have space for a part of the line only
            except OSError:
                self._is_torn = self._is_torn or len(rest) < whole
                return False
        self._is_torn = False
        if self._file is not None and os.fstat(self._descriptor).st_size > FILE_BYTES_MAX:
            with suppress(OSError):  # the long file is still better than none
                self._file.replace(f"{self._file}.1")
            self._open_file()
        return True

    def _open_file(self) -> None:
        """Write to the file; if it cannot be opened, go on as before."""
        assert self._file is not None
        with suppress(OSError):
            file = os.open(self._file, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
            os.dup2(file, self._descriptor, inheritable=False)
            os.close(file)
