"""Limit a template to the forks that the zygote requested, using seccomp user notifications.

    zygote ─ request: number, channel ─▶ template ── clone? ─▶ zygote: yes, once per request
                                        fork ────── prctl(PDEATHSIG, number)? ─▶ zygote: yes

The second notification gives the zygote the fork's PID, straight from the kernel, and proves that
the fork will die with the zygote. A fork that skips it stays in the template's process group, and
is killed with that group. Source: seccomp_unotify(2).
"""

import contextlib
import errno
import fcntl
import os
import select
import socket
import struct
from collections.abc import Container
from typing import Final

from sandbox.kernel import libc, seccomp

_RECEIVE: Final = 0xC050_2100  # SECCOMP_IOCTL_NOTIF_RECV
_SEND: Final = 0xC018_2101  # SECCOMP_IOCTL_NOTIF_SEND
_NOTIFICATION: Final = struct.Struct(
    "=QIIiIQ6Q"
)  # id, pid, flags, call, architecture, ip, arguments
_ANSWER: Final = struct.Struct("=QqiI")  # id, result, minus errno, flags
_CONTINUE: Final = 1


def are_possible(lock: seccomp.Table) -> bool:
    """Return whether seccomp notifications work. They fail if a listener is already installed."""
    try:
        pid = os.fork()
    except OSError:
        return False
    if pid == 0:
        try:
            _listen(lock)
            os._exit(0)
        finally:
            os._exit(1)
    return os.waitpid(pid, 0)[1] == 0


def hand_over(lock: seccomp.Table, requests: socket.socket) -> None:
    """Create a seccomp listener that must approve this process's forks, and send it to the zygote.

    Call this before running any guest code.
    """
    listener = _listen(lock)
    socket.send_fds(requests, [b"."], [listener])
    os.close(listener)


def _listen(lock: seccomp.Table) -> int:
    libc.prctl(libc.PR_SET_NO_NEW_PRIVS, 1)
    return seccomp.install(lock, seccomp.ask_before_fork(lock), flags=seccomp.NEW_LISTENER)


class ForkPermits:
    """Lets an agent's pre-initialized (template) process fork only when the node has asked it to.

    This runs in the fork server (zygote), which approves each fork through seccomp notifications.

    Attributes:
        coming: The node's socket for each fork that has not started yet, by request number.
    """

    def __init__(
        self, pid: int, requests: socket.socket, listener: int, lock: seccomp.Table
    ) -> None:
        self.pid = pid
        self.listener = listener
        self.coming: dict[int, socket.socket] = {}
        self._requests = requests
        self._requests.setblocking(False)  # the zygote never waits for a template
        self._clone = seccomp.forking_numbers(lock).clone
        self._permits = 0

    def request(self, number: int) -> socket.socket:
        """Ask the agent's template process to fork once, and permit that one fork.

        Return a socket connected to the future child. `number` identifies the request. Raises
        OSError.
        """
        theirs, ours = socket.socketpair()
        with ours:
            try:
                socket.send_fds(self._requests, [number.to_bytes(4)], [ours.fileno()])
            except OSError:
                theirs.close()
                raise
        self._permits += 1
        self.coming[number] = theirs
        return theirs

    def decide(self, known: Container[int]) -> tuple[int, int] | None:
        """Allow or deny one system call that seccomp intercepted in a template process or a fork.

        If the call is a new fork announcing itself, return (request number, PID), otherwise None.
        `known` contains the PIDs that are already tracked, and so cannot be new forks.
        """
        notification = bytearray(_NOTIFICATION.size)
        waiting = select.poll()
        waiting.register(self.listener, select.POLLIN)
        if (self.listener, select.POLLIN) not in waiting.poll(0):  # else the next call would block
            return None
        with contextlib.suppress(OSError):  # the process has ended
            fcntl.ioctl(self.listener, _RECEIVE, notification)
            notification_id, pid, _, call, _, _, _, _, number, *_ = _NOTIFICATION.unpack(
                notification
            )
            is_clone = call == self._clone
            if is_clone:
                is_allowed = pid == self.pid and self._permits > 0
                if is_allowed:
                    self._permits -= 1
            else:
                is_allowed = pid not in known and number in self.coming
            verdict = (0, _CONTINUE) if is_allowed else (-errno.EPERM, 0)
            fcntl.ioctl(self.listener, _SEND, _ANSWER.pack(notification_id, 0, *verdict))
            if is_allowed and not is_clone:
                return number, pid
        return None

    def close(self) -> None:
        """Close the listener, which makes all further fork attempts fail."""
        self._requests.close()
        os.close(self.listener)
