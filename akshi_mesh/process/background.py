"""Let a command return once its node is ready, while the node goes on in the background."""

import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from akshi_mesh.process.queued_stream import QueuedStream

_MOVED = b"."  # one for each of the two streams that have left the terminal


def fork_until_ready(log: Path, then: Callable[[], None]) -> Callable[[], None]:
    """Continue in a child process, and end this one when the child calls the returned function.

    This process calls `then` before it ends.

    Until then the child prints to the terminal, and a child that ends gives its exit code to this
    process. Afterwards all output goes to the file `log`, and the terminal may be closed. Call this
    before any thread or lock exists.

    Raises:
        OSError: `log` cannot be written.
        SystemExit: in the parent, at its end.
    """
    os.close(_open(log))
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(reader)
        return partial(_leave_terminal, log, writer)
    os.close(writer)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the child gets it, too, and ends as it should
    is_ready = os.read(reader, 1) and os.read(reader, 1)
    if is_ready:
        signal.signal(signal.SIGINT, signal.default_int_handler)
        then()
    code = 0 if is_ready else os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    sys.exit(code if code >= 0 else 128 - code)  # shells report a signal N as 128 + N


class BackgroundLog:
    """The log of a node in the background. Its events never reach the terminal."""

    def __init__(self, path: Path) -> None:
        self.stream = QueuedStream(sys.stderr)
        self.stream.move(path, moved=lambda: None)

    def take_over(self) -> None:
        """Become standard error, which has shown the start of the node until now."""
        before = sys.stderr
        sys.stderr = self.stream
        assert isinstance(before, QueuedStream), "`output.detach` comes first"
        before.end()


@contextmanager
def logging_to(path: Path) -> Iterator[BackgroundLog]:
    """Yield a log in the file `path`, and write its last lines if the start fails."""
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
