"""Detect event loop stalls, and find the code that causes them.

A turn is one iteration of the event loop, from one I/O wait to the next. Timers, messages and
commands all wait while it runs, so a long turn is a bug. Monitoring is cheap:

    every turn            two clock reads, without a system call
    every 2 ms of work    one read of the thread's CPU time and run queue delay
    after HELD_S / 2      a monitor thread samples the loop's stack until the turn ends

The monitor thread sleeps while the loop waits for I/O, and the next turn sets a timer to wake it.
Turns that closely follow an idle period also cancel that timer when they end. So an idle node never
wakes the thread, and a busy node rarely needs the timer. The measured overhead is 3 µs per turn,
compared with 6 µs for an empty turn.

When a hypervisor pauses a virtual machine, Linux may count the pause as CPU time of the running
thread (measured: 100 ms, three times a minute). Tick-based CPU time reveals this, because a paused
machine gets no timer ticks.
"""

import ctypes
import os
import sys
import threading
import time
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass
from queue import SimpleQueue
from typing import TYPE_CHECKING, Final, NoReturn

import structlog
import trio

from akshi_mesh.api.shapes import HeldInfo, LoopInfo
from akshi_mesh.process.stacks import place_of, stack_of_thread
from sandbox.pacing.rate import LineLimit

if TYPE_CHECKING:
    from akshi_mesh.process.hang_watchdog import HangWatchdog

HELD_S: Final = 0.05  # an event loop step (turn) this long is reported
HANGS_S: Final = 2.0  # a turn this long is reported before it ends, since it may never end
LINES_AT_ONCE: Final = 10
LINES_PER_S: Final = 0.1
SAMPLES_MAX: Final = 64
HANGING_FRAMES: Final = 12  # stack frames in the report of a turn that may never end
BUCKETS: Final = 14  # histogram buckets: under 1 ms, 2 ms, 4 ms … 4,096 ms, and longer
_BASELINE_WORK_S: Final = 0.002
_BASELINE_AGE_S: Final = 0.1
_PAUSE_S: Final = 0.02  # an I/O wait this long counts as idle, and few turns usually follow it
# The CPU time of this thread, counted in timer ticks: Linux's CPUCLOCK_PROF.
TICK_CLOCK: Final = -4 if sys.platform == "linux" else time.CLOCK_THREAD_CPUTIME_ID
_TICKED_SHARE_MIN: Final = 2 / 3  # fraction of CPU time; tick counts are only approximate
_CLOCK_MONOTONIC: Final = 1
_TFD_CLOEXEC: Final = 0o2000000

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class HeldTurn:
    """An event loop iteration that took too long.

    `held_s` excludes time spent waiting for a CPU, so a busy or paused machine triggers no report.
    `cpu_s` is the part of it spent running rather than blocked. `stack` holds ``file:line
    function`` frames, innermost last.
    """

    held_s: float
    cpu_s: float
    place: str
    stack: tuple[str, ...]


class LoopMonitor(trio.abc.Instrument):
    """A trio instrument that times event loop iterations. Create it on the loop's thread.

    `on_held` is called on the loop's thread after each iteration that took `held_s` or longer.
    `hangs` is called on another thread if an iteration is still running after HANGS_S.
    """

    def __init__(
        self,
        on_held: Callable[[HeldTurn], None],
        *,
        hangs: Callable[[HeldTurn], None] = lambda _: None,
        held_s: float = HELD_S,
    ) -> None:
        self.turns = [0] * BUCKETS
        self.watchdog: HangWatchdog | None = None
        self._on_held = on_held
        self._hangs = hangs
        self._held_s = held_s
        self._began_s: float | None = None  # the start of this turn; None between two turns
        self._work_s = 0.0  # the duration of the turns since the last baseline
        self._baseline_s = 0.0
        self._baseline = (0.0, 0.0, 0.0)
        self._thread = threading.get_ident()
        self._wait = _RunQueueDelay()
        self._samples: deque[tuple[float, tuple[str, ...]]] = deque(maxlen=SAMPLES_MAX)
        self._ended_s = 0.0  # the end of the last turn
        self._awake_since_s = 0.0  # the end of the last idle period
        self._is_idle = False  # the monitor thread is asleep, so the next turn must set its timer
        self._after_pause = False  # this turn set the timer, shortly after an idle period
        self._alarm = (_Alarm if sys.platform == "linux" else _PortableAlarm)(held_s / 2)
        self.thread = threading.Thread(target=self._watch, name="loop-monitor", daemon=True)
        self.thread.start()

    def before_run(self) -> None:
        """Start timing the first iteration, which is not preceded by an I/O wait."""
        self.after_io_wait(0.0)

    def after_run(self) -> None:
        """Finish timing the last iteration, which is not followed by an I/O wait."""
        self.before_io_wait(0.0)

    def after_io_wait(self, timeout: float) -> None:  # noqa: ARG002 - interface
        now_s = time.perf_counter()
        if self._work_s > _BASELINE_WORK_S or now_s - self._baseline_s > _BASELINE_AGE_S:
            self._baseline = (time.thread_time(), _ticked_s(), self._wait.total_s())
            self._baseline_s = now_s
            self._work_s = 0.0
            if self.watchdog is not None:
                self.watchdog.note_progress(now_s)
        self._began_s = now_s
        if now_s - self._ended_s > _PAUSE_S:
            self._awake_since_s = now_s
        if self._is_idle:
            self._is_idle = False
            self._after_pause = now_s - self._awake_since_s < _PAUSE_S
            self._alarm.start()

    def before_io_wait(self, timeout: float) -> None:  # noqa: ARG002 - interface
        """Finish timing an event loop iteration, and report it if it was slow."""
        began_s = self._began_s
        self._began_s = None
        if began_s is None:
            return  # the instrument was added in the middle of this turn
        self._ended_s = time.perf_counter()
        took_s = self._ended_s - began_s
        if self._after_pause:
            self._after_pause = False
            self._is_idle = self._alarm.stop()
        self._work_s += took_s
        self.turns[min(int(1_000 * took_s).bit_length(), BUCKETS - 1)] += 1
        if took_s >= self._held_s:
            held = self._measured(began_s, took_s)
            if held.held_s >= self._held_s:
                self._on_held(held)

    def _measured(self, began_s: float, took_s: float) -> HeldTurn:
        cpu_s, ticked_s, waited_s = self._baseline
        cpu_s = min(took_s, time.thread_time() - cpu_s)
        waited_s = min(took_s - cpu_s, self._wait.total_s() - waited_s)
        ticked_s = _ticked_s() - ticked_s
        if ticked_s < _TICKED_SHARE_MIN * cpu_s:  # the machine was paused
            waited_s = waited_s + cpu_s - ticked_s
            cpu_s = ticked_s
        stacks = [stack for began, stack in self._samples.copy() if began == began_s]
        places = Counter(map(place_of, stacks)).most_common(1)
        place = places[0][0] if places else "unknown"
        stack = next((stack for stack in stacks if place_of(stack) == place), ())
        return HeldTurn(took_s - waited_s, cpu_s, place, stack)

    def _watch(self) -> NoReturn:
        """Sample the event loop's stack every `held_s` / 2 seconds during a slow iteration."""
        reported_s = 0.0
        while True:
            self._is_idle = True
            began_s = self._began_s
            if began_s is None:
                self._alarm.wait()
                continue
            took_s = time.perf_counter() - began_s
            if took_s < self._held_s / 2:
                time.sleep(self._held_s / 2 - took_s)
                continue
            # Read the first stack without a sleep: a call that holds the GIL may have delayed this
            # thread, and the turn may end right after that call.
            stack = stack_of_thread(self._thread)
            self._samples.append((began_s, stack))
            if took_s >= HANGS_S and reported_s != began_s:
                reported_s = began_s
                self._hangs(HeldTurn(took_s, 0.0, place_of(stack), stack))
            if self.watchdog is not None:
                self.watchdog.note_stall(began_s, began_s + took_s, stack)
            time.sleep(self._held_s / 2)


class _Alarm:
    """A timerfd that wakes the thread blocked in `wait`. `start` and `stop` take 0.5 µs."""

    def __init__(self, after_s: float) -> None:
        # `PyDLL` calls keep the GIL. Releasing it would let another thread delay the event loop.
        libc = ctypes.PyDLL(None, use_errno=True)
        self._set = libc.timerfd_settime
        self._timer: int = libc.timerfd_create(_CLOCK_MONOTONIC, _TFD_CLOEXEC)
        if self._timer < 0:
            raise OSError(ctypes.get_errno(), "timerfd_create")
        times = ctypes.c_long * 4  # struct itimerspec: interval and first expiry, in s and ns
        self._once = times(0, 0, *divmod(int(after_s * 1e9), 1_000_000_000))
        self._never = times()

    def start(self) -> None:
        self._set(self._timer, 0, self._once, None)

    def stop(self) -> bool:
        """Cancel the timer. Returns True to report success, which `_PortableAlarm.stop` cannot."""
        self._set(self._timer, 0, self._never, None)
        return True

    def wait(self) -> None:
        os.read(self._timer, 8)


class _PortableAlarm:
    """A timer that wakes the thread blocked in `wait`, for systems without timerfd.

    It cannot be cancelled, so every `start` wakes the thread.
    """

    def __init__(self, after_s: float) -> None:
        self._after_s = after_s
        self._started: SimpleQueue[None] = SimpleQueue()

    def start(self) -> None:
        self._started.put(None)

    def stop(self) -> bool:
        return False

    def wait(self) -> None:
        self._started.get()
        time.sleep(self._after_s)


class HeldTurns:
    """Collects event loop stalls for the log and for `status`."""

    def __init__(self) -> None:
        self._monitor = LoopMonitor(self._add, hangs=self._hangs)
        self._lines = LineLimit(burst=LINES_AT_ONCE, per_s=LINES_PER_S, now_s=time.monotonic())
        self._count = 0
        self._worst: HeldInfo | None = None
        self._last: HeldInfo | None = None

    def begin(self, watchdog: HangWatchdog | None = None) -> None:
        """Start monitoring the current event loop, and keep `watchdog` informed about it."""
        self._monitor.watchdog = watchdog
        trio.lowlevel.add_instrument(self._monitor)

    def info(self) -> LoopInfo:
        """Return a histogram of event loop iteration times, and statistics on stalls."""
        turns = {f"{1 << at}": count for at, count in enumerate(self._monitor.turns[:-1])}
        turns["inf"] = self._monitor.turns[-1]
        return {"turns": turns, "held": self._count, "worst": self._worst, "last": self._last}

    def _add(self, turn: HeldTurn) -> None:
        held: HeldInfo = {
            "ms": round(1_000 * turn.held_s),
            "cpu_ms": round(1_000 * turn.cpu_s),
            "place": turn.place,
            "at_ms": time.time_ns() // 1_000_000,
        }
        self._count += 1
        self._last = held
        if self._worst is None or self._worst["ms"] < held["ms"]:
            self._worst = held
        left_out = self._lines.take(time.monotonic())
        if left_out is None:
            return
        facts = {"left_out": left_out} if left_out else {}
        log.warning("loop.held", ms=held["ms"], cpu_ms=held["cpu_ms"], place=turn.place, **facts)
        log.debug("loop.stack", stack=" > ".join(turn.stack))

    def _hangs(self, turn: HeldTurn) -> None:
        stack = " > ".join(turn.stack[-HANGING_FRAMES:])
        log.error("loop.hangs", ms=round(1_000 * turn.held_s), place=turn.place, stack=stack)


class _RunQueueDelay:
    """Reads how long this thread has spent waiting for a CPU, or 0 if that is unknown."""

    def __init__(self) -> None:
        try:
            path = f"/proc/self/task/{threading.get_native_id()}/schedstat"
            self._file: int | None = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        except OSError:  # the system does not provide this number
            self._file = None

    def total_s(self) -> float:
        if self._file is None:
            return 0.0
        return int(os.pread(self._file, 64, 0).split()[1]) / 1e9


def _ticked_s() -> float:
    """Return this thread's CPU seconds as sampled at kernel timer ticks.

    Falls back to `time.thread_time` if that clock is unavailable.
    """
    try:
        return time.clock_gettime(TICK_CLOCK)
    except OSError:
        return time.thread_time()
