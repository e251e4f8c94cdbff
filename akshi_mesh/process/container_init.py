"""Act as a container's init process: reap orphans and forward signals.

Orphans become children of pid 1, and remain zombies until it waits for them. The kernel also drops
signals to pid 1 that have no handler, even SIGKILL from inside the container. The node cannot be
init itself, because `waitpid(-1)` would steal its own children's exit codes. So pid 1 forks, like
tini and dumb-init, and runs the program in the child.
"""

import os
import signal
from collections.abc import Callable
from contextlib import suppress

# Do not forward this process's own faults, uncatchable signals, or job control signals.
_NOT_FORWARDED = {
    *(signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGABRT, signal.SIGTRAP),
    *(signal.SIGKILL, signal.SIGSTOP, signal.SIGTTIN, signal.SIGTTOU, signal.SIGCHLD),
}
_SIGNALLED = 128  # shells report death by signal N as exit code 128 + N


def run_below_init(program: Callable[[], int]) -> int:
    """Run `program`, and return its exit code, or 128 + N if signal N killed it.

    If this process is pid 1, `program` runs in a child, and both processes return. Call this before
    starting any thread.
    """
    if os.getpid() != 1:
        return program()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if SIGCHLD is ignored, exit codes are lost
    handled = set(signal.valid_signals()) - _NOT_FORWARDED
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {*handled, signal.SIGCHLD, signal.SIGTTOU})
    child = os.fork()
    if child == 0:
        _become_foreground()
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
        return program()
    while True:
        number = signal.sigwait({*handled, signal.SIGCHLD})
        if number != signal.SIGCHLD:
            with suppress(ProcessLookupError):  # the child has just ended, and SIGCHLD follows
                os.kill(child, number)
        elif (code := _reap(child)) is not None:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)
            return code


def _reap(child: int) -> int | None:
    """Reap all exited processes. Return the exit code of `child` if it is among them."""
    code = None
    with suppress(ChildProcessError):  # no child is left
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            if ended[0] == child:
                exited = os.waitstatus_to_exitcode(ended[1])
                code = exited if exited >= 0 else _SIGNALLED - exited
    return code


def _become_foreground() -> None:
    """Make the child the foreground process, so that it gets each Ctrl-C only once."""
    os.setpgid(0, 0)
    with suppress(OSError):  # stdin is not a terminal
        os.tcsetpgrp(0, os.getpid())
