"""Handle an exception or a hang that takes down a running node: log it, record it, and restart.

A detached node restarts by re-executing itself, as `akshi-node restart` does. There is no
supervisor process, so the pid in `status` and in the lock file stays the one to signal. Any other
node exits with a code that its service manager restarts.
"""

import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import structlog
import trio

from akshi_mesh.api.shapes import CrashInfo
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.process.crash import crash_from_hang, fatal_hang, save_crash
from akshi_mesh.process.hang_watchdog import HangWatchdog
from akshi_mesh.process.home import Home, HomeBusy
from akshi_mesh.process.logs import redact
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.process.restart import Restart
from akshi_mesh.process.stacks import Stack
from sync.errors import DatabaseDamaged

STABLE_S: Final = 600.0  # after this much uptime, the restart backoff starts over
REASON_CHARS_MAX: Final = 300
REPORT_S: Final = 10.0  # to record a hang, whose cause may also block the disk or the log
log = structlog.get_logger()


class NodeCrashed(OperatorError):
    """A running node stopped because of an unhandled exception."""

    exit_code = 1  # the systemd unit does not restart after 0, 2 or 3


class CrashHandler:
    """Reports the first unhandled exception of a running node, and decides whether it restarts."""

    def __init__(self, home: Home, restart: Restart, arm_watchdog: Callable[..., None]) -> None:
        self._arm_watchdog = arm_watchdog
        self._home = home
        self._restart = restart
        self._ready_at_s: float | None = None
        self._crash: CrashInfo | None = None
        self._cause: BaseException | None = None

    def mark_ready(self) -> None:
        """Treat exceptions as crashes from now on, rather than as startup errors."""
        self._ready_at_s = time.monotonic()

    def watch_for_hangs(self) -> HangWatchdog:
        """Return a watchdog that turns a hang of the event loop into a crash.

        Call this once the node is ready, because a start may take any time, as in a migration.
        """
        if hang := fatal_hang(self._home):
            self._record_hang(*hang)
        watchdog = HangWatchdog(self._end_hung_node)
        watchdog.watch_c_code(self._home.hang_path)
        return watchdog

    def _end_hung_node(self, stack: Stack) -> None:
        self._reset_backoff_if_stable()
        self._restart.request_after_crash()
        self._arm_watchdog(REPORT_S)
        self._record_hang(crash_from_hang(stack, wall_ms()), stack)
        self._arm_watchdog()

    def _record_hang(self, crash: CrashInfo, stack: Stack) -> None:
        save_crash(self._home, crash, stack)
        restarts = self._restart.is_wanted
        log.error("node.crashed", why=crash["why"], restarts=restarts, stack=" > ".join(stack))

    def _reset_backoff_if_stable(self) -> None:
        if self._ready_at_s is not None and time.monotonic() - self._ready_at_s > STABLE_S:
            self._restart.crashes = 0

    def guard(self, service: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[None]]:
        """Wrap `service` so that an exception from it is reported as soon as it is raised.

        Reporting it after the other services have been cancelled could be too late: if their
        cleanup hangs, the shutdown watchdog kills the process first.
        """

        async def guarded(*args: Any, **kwargs: Any) -> None:
            try:
                await service(*args, **kwargs)
            except BaseException as failure:
                self._report(failure)
                raise

        return guarded

    @contextmanager
    def handling(self) -> Iterator[None]:
        """Turn a crash in the block into `NodeCrashed`, or suppress it if a restart follows."""
        try:
            yield
        except BaseException as failure:
            self._report(failure)
            if self._crash is None:
                raise
            # The first attempt fails if the node was out of file descriptors.
            save_crash(self._home, self._crash)
            if self._restart.is_cancelled or isinstance(self._cause, DatabaseDamaged):
                raise  # these keep their own exit codes
            if not self._restart.is_wanted:
                hint = getattr(self._cause, "hint", None)
                # The cause is dropped because --debug would print it without redaction.
                raise NodeCrashed(
                    f"the node crashed: {self._crash['why']}",
                    hint=redact(hint or "please report this, with the traceback from the log"),
                ) from None

    def _report(self, failure: BaseException) -> None:
        restart = self._restart
        interrupts, rest = BaseExceptionGroup("", [failure]).split(KeyboardInterrupt)
        if interrupts:
            restart.cancel()
        cause: BaseException | None = rest.split(trio.Cancelled)[1] if rest else None
        while isinstance(cause, BaseExceptionGroup):
            cause = cause.exceptions[0]
        if cause is None or self._crash is not None:
            return
        is_home_gone = isinstance(cause, UsageError) and not self._home.exists
        is_home_taken = isinstance(cause, HomeBusy) and self._ready_at_s is not None
        if is_home_gone or is_home_taken:
            return  # The owner removed or replaced the home, so the node must stay stopped.
        if self._ready_at_s is None and not restart.crashes:
            # A user sees the errors of a first start. A restart is unattended, and the crash's
            # cause may persist for a while, so a failed start counts as another crash.
            return
        self._reset_backoff_if_stable()

        if not isinstance(cause, DatabaseDamaged):  # only `fsck` helps, and it needs the lock
            restart.request_after_crash()
        why = " ".join(redact(f"{type(cause).__name__}: {cause}").split())[:REASON_CHARS_MAX]
        self._cause = cause
        self._crash = {"at_ms": wall_ms(), "why": why}
        # Corruption is already diagnosed, and a traceback would bury the hint to run `fsck`.
        traceback = None if isinstance(cause, DatabaseDamaged) else failure
        log.error("node.crashed", why=why, restarts=restart.is_wanted, exc_info=traceback)
        save_crash(self._home, self._crash)
        self._arm_watchdog()
