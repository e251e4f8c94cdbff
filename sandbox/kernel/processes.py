"""Monitor, signal and limit worker processes on Linux and macOS.

                           Linux              macOS
    detect a child's exit  pidfd              EOF on a pipe that only the child holds
    signal a child         pidfd              pid, while that pipe is open
    die with the parent    PR_SET_PDEATHSIG   a thread that polls the parent's pid
    limit memory           RLIMIT_AS          the same thread polls the resident size

The macOS fallbacks contain a buggy process, but not a compromised one.
"""

import _thread
import contextlib
import math
import os
import resource
import select
import signal
import socket
import time
from pathlib import Path
from typing import Final

from sandbox.kernel import libc

POLL_S: Final = 0.1
# Headroom for pages that are mapped before the limit is set but become resident later, such as the
# Python runtime.
MAPPED_BYTES_MAX: Final = 256 << 20
_CONTROL_BYTES_MAX: Final = 256 << 10
_EXITING_S: Final = 0.002  # a process closes its files a moment before it can be reaped


class ChildWatch:
    """Detects when a child process exits. Create it before forking, and call `begin` afterwards.

    Attributes:
        held: The descriptors that the child must keep open.
        descriptor: Becomes readable when the child exits. `send_signal` accepts it, or a duplicate.
    """

    def __init__(self) -> None:
        self.descriptor = -1
        self.held = frozenset[int]()
        self._channel: socket.socket | None = None
        if not libc.LINUX:
            self.descriptor, held = os.pipe()
            self.held = frozenset({held})

    def begin(self, pid: int, channel: socket.socket) -> None:
        """Start watching the child process `pid`, to which the socket `channel` is connected.

        Call this before sending `channel` to another process.
        """
        if libc.LINUX:
            self.descriptor = libc.pidfd_open(pid)
            return
        self._close_child_end()
        # macOS may disconnect a socket that is in transit while no process has it open.
        self._channel = channel.dup()

    def close(self) -> None:
        """Close all descriptors."""
        self._close_child_end()
        if self._channel is not None:
            self._channel.close()
        if self.descriptor >= 0:
            os.close(self.descriptor)

    def _close_child_end(self) -> None:
        for descriptor in self.held:
            os.close(descriptor)
        self.held = frozenset()


def reap(pid: int) -> int:
    """Reap the child `pid` and return its wait status. Call this once its exit was detected."""
    if not libc.LINUX:
        reaped, status = os.waitpid(pid, os.WNOHANG)
        if reaped:
            return status
        time.sleep(_EXITING_S)
        # The child may have closed the pipe without exiting.
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    return os.waitpid(pid, 0)[1]


def send_signal(pid: int, descriptor: int, number: int) -> None:
    """Send signal `number` to the child `pid`. Raises ProcessLookupError if it has exited.

    `descriptor` comes from the child's `ChildWatch`, and guards against PID reuse.
    """
    if libc.LINUX:
        libc.pidfd_send_signal(descriptor, number)
        return
    ended = select.poll()
    ended.register(descriptor, select.POLLIN)
    if ended.poll(0):  # the child has exited, so its pid may have been reused
        raise ProcessLookupError
    os.kill(pid, number)


def hang_up(channel: socket.socket) -> None:
    """On macOS, shut down the socket `channel` so that the child process sees EOF.

    Closing it is not enough there, because `ChildWatch` holds a duplicate.
    """
    if not libc.LINUX:
        with contextlib.suppress(OSError):  # the child has ended
            channel.shutdown(socket.SHUT_RDWR)


def control_pair() -> tuple[socket.socket, socket.socket]:
    """Return a socket pair whose buffers fit many short messages that carry file descriptors."""
    pair = socket.socketpair()
    if not libc.LINUX:  # macOS defaults to 8 KiB, and fails with EMSGSIZE when that is full
        for end in pair:
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _CONTROL_BYTES_MAX)
            end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _CONTROL_BYTES_MAX)
    return pair


def die_with(parent_pid: int) -> None:
    """Arrange for this process to be killed when its parent exits.

    On macOS this starts a watchdog thread, so the process must not fork afterwards.
    """
    if libc.LINUX:
        libc.prctl(libc.PR_SET_PDEATHSIG, signal.SIGKILL)
        return
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # for the new thread
    try:
        _thread.start_new_thread(_watchdog.run, (parent_pid,))
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def limit_memory(more_bytes: int) -> None:
    """Limit this process to its current memory use plus `more_bytes`. Call `die_with` first.

    On Linux this sets RLIMIT_AS, because RLIMIT_DATA would miss stacks and pages that are made
    read-only after a write. macOS enforces neither limit, so there the watchdog thread that
    `die_with` starts enforces it.
    """
    if not libc.LINUX:
        _watchdog.resident_bytes_max = _peak_bytes() + MAPPED_BYTES_MAX + more_bytes
        return
    pages = int(Path("/proc/self/statm").read_text().split()[0])
    limit = pages * resource.getpagesize() + more_bytes
    if (allowed := resource.getrlimit(resource.RLIMIT_AS)[1]) != resource.RLIM_INFINITY:
        limit = min(limit, allowed)  # respect an existing `ulimit -v`
    resource.setrlimit(resource.RLIMIT_AS, (limit, limit))


class _Watchdog:
    """A thread that kills this process if its parent exits or it exceeds its memory limit.

    The thread keeps running while a guest or the compiler is executing.
    """

    resident_bytes_max: float = math.inf

    def run(self, parent_pid: int) -> None:
        try:
            while os.getppid() == parent_pid and _peak_bytes() <= self.resident_bytes_max:
                time.sleep(POLL_S)
        finally:
            os.kill(os.getpid(), signal.SIGKILL)


_watchdog: Final = _Watchdog()


def _peak_bytes() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss  # macOS counts bytes, Linux KiB


def started_before(pid: int, at_s: int) -> bool:
    """Return whether process `pid` started at or before the Unix time `at_s`.

    If so, the pid has not been reused since then. This works without pidfds or /proc.
    """
    import calendar  # imported here to keep the zygote small
    import subprocess

    argv = ("/bin/ps", "-o", "lstart=", "-p", str(pid))
    try:
        output = subprocess.check_output(argv, env={"LC_ALL": "C", "TZ": "UTC0"}, text=True)
        began = time.strptime(output.strip(), "%a %b %d %H:%M:%S %Y")
    except OSError, ValueError, subprocess.CalledProcessError:
        return False
    return calendar.timegm(began) <= at_s
