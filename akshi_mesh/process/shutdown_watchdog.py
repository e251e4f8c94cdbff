"""Receive shutdown signals, and enforce the shutdown deadline even if the event loop hangs.

    SIGTERM ─▶ watchdog ─▶ asks the event loop to shut down
    `stop`, a crash ─▶ `arm` ────┐
                                 ▼
                    still running GRACE_S later: SIGKILL, or the requested restart

A responsive event loop extends the deadline by calling `arm` with the time that it needs to drain
(`features/node/shutdown.py`), and after a signal by up to CLOSING_S more. Another signal brings
back the short deadline, unless the services are already closing.

SIGHUP reloads the configuration, or stops the node if its terminal has closed. SIGTERM and SIGHUP
are blocked in every thread and received by the watchdog, so they are handled even while the event
loop is stuck, for example on a locked database. SIGHUP stays ignored under `nohup`. The zygote and
native programs inherit the signal mask and reset it when they start. Other children must be killed
(`process/children.py`). Workers always die with the node (PR_SET_PDEATHSIG).
"""

import math
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NoReturn

import trio

from akshi_mesh.process.restart import Restart

GRACE_S = 1.0  # time until SIGKILL; a healthy node exits in about 30 ms
CLOSING_S = 4.0  # extra time on a busy machine; service managers allow 45 s for the whole shutdown
HEARTBEAT_S = 0.05
HANGUP_S = 0.05  # the kernel sends SIGHUP just before it revokes the terminal
Stop = Callable[[str], None]


class ShutdownWatchdog:
    """Receives shutdown signals, and kills the process if it does not exit in time.

    Create one per process, before other threads start, so that they inherit its signal mask.
    """

    def __init__(self, *, grace_s: float = GRACE_S, restart: Restart | None = None) -> None:
        self._restart = restart or Restart()
        self._grace_s = grace_s
        self._lock = threading.Lock()
        self._ends_s = math.inf  # deadline on the monotonic clock; infinite until armed
        self._was_signalled = False
        self._loop: tuple[trio.lowlevel.TrioToken, Stop, Callable[[], None]] | None = None
        self._session = os.getsid(0) if _has_terminal() else None
        # `sigwait` receives blocked signals even if they are ignored. That suits SIGTERM, which
        # `akshi-node stop` relies on, but would defeat `nohup` for SIGHUP.
        self._signals = {signal.SIGTERM}
        if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
            self._signals.add(signal.SIGHUP)
        signal.pthread_sigmask(signal.SIG_BLOCK, self._signals)
        threading.Thread(target=self._watch, name="watchdog", daemon=True).start()

    @contextmanager
    def watching(self, stop: Stop, reload: Callable[[], None]) -> Iterator[None]:
        """Forward signals to the current event loop for the duration of the block.

        `stop` gets the name of a shutdown signal, and `reload` handles SIGHUP. Neither may block.
        """
        self._loop = (trio.lowlevel.current_trio_token(), stop, reload)
        try:
            yield
        finally:
            self._loop = None
            self.arm()  # the code after the loop must not hang either

    def arm(self, after_s: float = 0.0) -> None:
        """Kill the process if it is still running in `after_s` seconds plus the grace period."""
        with self._lock:
            is_first = self._ends_s == math.inf
            ends_s = time.monotonic() + after_s + self._grace_s
            self._ends_s = ends_s if after_s else min(self._ends_s, ends_s)
        if is_first:
            threading.Thread(target=self._end, name="watchdog-end", daemon=True).start()

    async def postpone_while_responsive(self) -> None:
        """Keep the deadline a grace period away, until that has added `CLOSING_S` to it."""
        left_s = CLOSING_S
        while left_s > 0:
            with self._lock:
                added_s = max(0.0, time.monotonic() + self._grace_s - self._ends_s)
                self._ends_s += added_s
            left_s -= added_s
            await trio.sleep(HEARTBEAT_S)

    @contextmanager
    def extended(self, by_s: float) -> Iterator[None]:
        """Postpone the deadline, if there is one, for the duration of the block."""
        with self._lock:
            self._ends_s += by_s
        try:
            yield
        finally:
            if self._ends_s < math.inf:
                self.arm()

    def _watch(self) -> NoReturn:
        while True:
            number = signal.sigwait(self._signals)
            loop = self._loop
            if loop is not None and number == signal.SIGHUP and not self._is_terminal_gone():
                with suppress(trio.RunFinishedError):
                    loop[0].run_sync_soon(loop[2])
                continue
            self._restart.cancel()
            if loop is None and not self._was_signalled:
                # The event loop is not running, so fall back to the signal's default action.
                signal.pthread_sigmask(signal.SIG_UNBLOCK, self._signals)
                os.kill(os.getpid(), number)
            self._was_signalled = True
            self.arm()
            if loop is not None:
                token, stop, _ = loop
                try:
                    token.run_sync_soon(stop, signal.Signals(number).name)
                except trio.RunFinishedError:
                    continue  # the loop has just ended

    def _is_terminal_gone(self) -> bool:
        if self._session != os.getsid(0):  # never had a terminal, or detached from it
            return False
        time.sleep(HANGUP_S)
        return not _has_terminal()

    def _end(self) -> None:
        while (left_s := self._ends_s - time.monotonic()) > 0:
            time.sleep(min(left_s, self._grace_s))  # `arm` may move the deadline earlier
        if self._restart.is_wanted:
            with suppress(OSError):
                self._restart.perform()
        # Log nothing: a log that blocks would keep the process alive.
        os.kill(os.getpid(), signal.SIGKILL)


def _has_terminal() -> bool:
    """Return whether this process has a controlling terminal."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY | os.O_NONBLOCK | os.O_CLOEXEC))
    except OSError:
        return False
    return True
