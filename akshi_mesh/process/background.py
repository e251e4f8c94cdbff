"""Implement `run --detach`: return once the node is ready, and leave it in the background."""

import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from akshi_mesh.process.queued_stream import QueuedStream

_MOVED = b"."  # sent once each when stdout and stderr have been redirected


def fork_until_ready(log: Path, then: Callable[[], None]) -> Callable[[], None]:
    """Fork into the background, keeping the parent waiting until the child is ready.

    This returns only in the child, which calls the returned function once it is ready. The child's
    output then moves from the terminal to `log`, and the parent calls `then` and exits. If the
    child exits earlier, the parent exits with the same code.

    Call this before creating any thread or lock.

    Raises:
        OSError: `log` is not writable.
        SystemExit: Always, in the parent.
    """
    os.close(_open(log))
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(reader)
        return partial(_leave_terminal, log, writer)
    os.close(writer)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the child also receives Ctrl-C, and handles it
    is_ready = os.read(reader, 1) and os.read(reader, 1)
    if is_ready:
        signal.signal(signal.SIGINT, signal.default_int_handler)
        then()
    code = 0 if is_ready else os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    sys.exit(code if code >= 0 else 128 - code)  # shells report a signal N as 128 + N


class BackgroundLog:
    """The log stream of a detached node. It always writes to a file, never to the terminal."""

    def __init__(self, path: Path) -> None:
        self.stream = QueuedStream(sys.stderr)
        self.stream.move(path, moved=lambda: None)

    def take_over(self) -> None:
        """Point `sys.stderr` at this log, and drain the stream that was used during startup."""
        before = sys.stderr
        sys.stderr = self.stream
        assert isinstance(before, QueuedStream), "`output.detach` comes first"
        before.end()


@contextmanager
def logging_to(path: Path) -> Iterator[BackgroundLog]:
    """Yield a log that writes to `path`, and flush it if startup fails."""
    log = BackgroundLog(path)
    try:
        yield log
    finally:
        if log.stream is not sys.stderr:
            log.stream.end()


def _open(log: Path) -> int:
    return os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)


def _leave_terminal(log: Path, writer: int) -> None:
    os.setsid()
    file = _open(log)
    nothing = os.open(os.devnull, os.O_RDONLY)
    for stream in (sys.stdout, sys.stderr):
        assert isinstance(stream, QueuedStream), "`output.detach` comes first"
        stream.move(log, moved=partial(os.write, writer, _MOVED))
    os.dup2(nothing, 0)
    os.dup2(file, 1)
    os.dup2(file, 2)
