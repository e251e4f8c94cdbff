"""Decide that the event loop hangs, so that the node crashes instead of staying unresponsive.

A hang is one iteration of the loop that lasts for `HANG_S`. Three detectors back each other up,
because C code that holds the GIL keeps every Python thread from running:

    the loop is stuck in                       it is detected by
    Python code, or a blocking call            the thread of `LoopMonitor`
    C code that checks for signals (`re`)      a CPU timer whose signal has a Python handler
    any other C code that computes             a CPU timer whose signal is fatal

In the last case, `faulthandler` writes the stack to a file, which becomes the crash record. The
timers exist only on Linux. They count the ticks during which the loop's thread runs, so they stand
still while the node is idle, stopped or suspended. The watchdog needs nothing from a service
manager except a restart after a failure.
"""

import ctypes
import faulthandler
import math
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from types import FrameType
from typing import Final

from akshi_mesh.process.loop_monitor import TICK_CLOCK
from akshi_mesh.process.stacks import Stack, stack_of

HANG_S: Final = 60.0
# The following are fractions of `HANG_S`.
_GAP_MAX: Final = 1 / 60  # a longer gap between two samples means that the process did not run
_RESET_INTERVAL: Final = 1 / 60  # resetting the timers costs two system calls
_HANDLED_AFTER: Final = 1.1
_FATAL_AFTER: Final = 1.5  # leaves the other detectors time to restart the node

_SIGEV_THREAD_ID: Final = 4


class HangWatchdog:
    """Calls `on_hang` with the loop's stack, on any thread. `on_hang` must end the process soon."""

    def __init__(self, on_hang: Callable[[Stack], None]) -> None:
        self._on_hang = on_hang
        self._timers: list[tuple[_CpuTimer, float]] = []
        self._reset_at_s = -math.inf
        self._turn_began_s = -math.inf
        self._sampled_s = 0.0
        self._stuck_s = 0.0
        self._reporting = threading.Lock()  # never released, so that a hang is reported once

    def watch_c_code(self, dump_path: Path) -> None:
        """Create the CPU timers, if the system has them. The loop must be on the main thread."""
        if sys.platform != "linux":
            return
        signal.signal(signal.SIGRTMIN, self._handle_signal)
        signal.signal(signal.SIGVTALRM, signal.SIG_DFL)
        try:
            dump = os.open(dump_path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        except OSError:
            dump = 2  # The disk may be full, and stderr is the next best place.
        faulthandler.register(signal.SIGVTALRM, dump, all_threads=False, chain=True)
        with suppress(OSError, AttributeError):  # glibc before 2.34 has the timers in librt
            self._timers = [
                (_CpuTimer(signal.SIGRTMIN), _HANDLED_AFTER),
                (_CpuTimer(signal.SIGVTALRM), _FATAL_AFTER),
            ]

    def note_progress(self, now_s: float) -> None:
        """Record that the loop has begun another iteration."""
        if now_s - self._reset_at_s >= _RESET_INTERVAL * HANG_S:
            self._reset_at_s = now_s
            for timer, fraction in self._timers:
                timer.reset(fraction * HANG_S)

    def note_stall(self, began_s: float, now_s: float, stack: Stack) -> None:
        """Record that the iteration from `began_s` still runs. Call this several times a second."""
        if began_s != self._turn_began_s:
            self._turn_began_s = self._sampled_s = began_s
            self._stuck_s = 0.0
        self._stuck_s += min(now_s - self._sampled_s, _GAP_MAX * HANG_S)
        self._sampled_s = now_s
        if self._stuck_s >= HANG_S:
            self._report(stack)

    def _handle_signal(self, _number: int, frame: FrameType | None) -> None:
        self._report(stack_of(frame))
        # Returning would hand the GIL back to the stuck code, and no thread could end the process.
        threading.Event().wait()

    def _report(self, stack: Stack) -> None:
        if self._reporting.acquire(blocking=False):
            self._on_hang(stack)


class _SignalEvent(ctypes.Structure):
    """Linux's `struct sigevent`, with at least as much padding as it has on any architecture."""

    _fields_ = (
        ("value", ctypes.c_void_p),
        ("number", ctypes.c_int),
        ("notify", ctypes.c_int),
        ("thread", ctypes.c_int),
        ("padding", ctypes.c_int * 12),
    )


class _CpuTimer:
    """Signals the thread that created it once that thread has used the CPU time given to `reset`.

    Unlike `signal.setitimer`, it ignores the work of other threads, and does not survive `exec`.
    """

    def __init__(self, number: int) -> None:
        libc = ctypes.PyDLL(None, use_errno=True)
        self._set = libc.timer_settime
        self._timer = ctypes.c_void_p()
        event = _SignalEvent(None, number, _SIGEV_THREAD_ID, threading.get_native_id())
        if libc.timer_create(TICK_CLOCK, ctypes.byref(event), ctypes.byref(self._timer)):
            raise OSError(ctypes.get_errno(), "timer_create")

    def reset(self, after_s: float) -> None:
        times = ctypes.c_long * 4  # struct itimerspec: interval and first expiry, in s and ns
        once = times(0, 0, *divmod(int(after_s * 1e9), 1_000_000_000))
        self._set(self._timer, 0, once, None)
