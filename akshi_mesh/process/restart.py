"""Restart the node by re-executing it with the same command line and environment.

The process keeps its pid, terminal and log, so systemd, containers and shells never see it exit.
"""

import os
import shlex
import signal
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NoReturn

from akshi_mesh.process.home import Home
from akshi_mesh.process.queued_stream import QueuedStream

_VARIABLE: Final = "_AKSHI_RESTARTED"
_CRASHES_VARIABLE: Final = "_AKSHI_CRASHES"
FIRST_DELAY_S: Final = 1.0
DELAY_S_MAX: Final = 60.0


@dataclass(slots=True)
class Restart:
    """Tracks whether the node should restart once it has shut down."""

    # Returns the reason why a restart would fail, or None.
    refusal: Callable[[], str | None] = lambda: "it is embedded in another program"
    is_wanted: bool = False
    after_crash: bool = False  # whether the node restarts itself after a crash
    crashes: int = 0  # consecutive crashes so far, which determine the backoff
    is_cancelled: bool = False  # `stop` or a signal has ruled out any restart
    _has_crashed: bool = False

    def cancel(self) -> None:
        """Rule out a restart, even if the node crashes while shutting down. Thread-safe."""
        self.is_cancelled = True
        self.is_wanted = False

    def request_after_crash(self) -> None:
        """Request a delayed restart, if this node restarts itself and is not being stopped."""
        if self.after_crash and self.refusal() is None:
            self._has_crashed = True
            self.is_wanted = True
            if self.is_cancelled:  # checked last, because the watchdog thread can cancel any time
                self.is_wanted = False

    def perform(self) -> NoReturn:
        """Re-execute this process. Safe to call from any thread. Raises OSError."""
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, QueuedStream):
                stream.end()
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        argv = [sys.executable, *sys.orig_argv[1:]]
        crashes = self.crashes + 1 if self._has_crashed else 0
        environment = {**os.environ, _VARIABLE: "1", _CRASHES_VARIABLE: str(crashes)}
        os.execve(sys.executable, argv, environment)  # noqa: S606 - no shell


def manual_restart_hint(home: Home, pid: int) -> str:
    """Return a hint for restarting the node manually, including its -c option if it had one."""
    config = home.last_config()
    if config is None or config.resolve() == home.config_path.resolve():
        return f"kill {pid}, then: akshi-node run --detach"
    return f"kill {pid}, then: akshi-node run -c {shlex.quote(str(config))} --detach"


def was_restarted() -> bool:
    """Return whether this process was started by the node restarting itself.

    This clears the environment variable that says so, so later calls return False.
    """
    return os.environ.pop(_VARIABLE, None) is not None


def wait_after_crash() -> int:
    """If this start follows a crash, sleep for the backoff delay.

    Return the number of consecutive crashes. Call this once, while holding the home's lock, so that
    the `stop` command can find and signal the process.
    """
    from sandbox.pacing.backoff import Backoff

    crashes = int(os.environ.pop(_CRASHES_VARIABLE, "0"))
    if crashes:
        # SIGHUP asks for a reload, but its default action would kill the process.
        previous = signal.signal(signal.SIGHUP, signal.SIG_IGN)
        time.sleep(Backoff(FIRST_DELAY_S, DELAY_S_MAX, jitter=0).pause_s(crashes))
        signal.signal(signal.SIGHUP, previous)
    return crashes
