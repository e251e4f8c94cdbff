"""Measure each turn of the event loop, and find the code that blocks it for too long.

A turn lasts from one wait for I/O to the next. During a turn no timer fires, no message arrives and
no command is answered, so a long turn is a fault. The measurement itself is cheap:

    each turn                 two readings of a clock that needs no system call, and a sum
    each 2 ms of work         one reading of the thread's CPU time and of its wait for a processor
    a turn of HELD_S / 2      a thread reads the stack of the loop, again and again until the turn
    ends

The thread sleeps while the loop waits for I/O. The next turn starts an alarm for it. Soon after a
pause, each turn also stops the alarm at its end. So the few short turns of an idle node never wake
the thread, and most turns of a busy node need no alarm. Measured: 3 µs per turn. An empty turn
takes 6 µs, and a turn with 60 µs of work becomes a twentieth longer.

When the host of a virtual machine pauses it, Linux may add the pause to the CPU time of the running
thread (measured: 100 ms, three times a minute). The timer ticks that hit the thread reveal this,
because a paused machine has none.
"""

import ctypes
import os
import sys
import threading
import time
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from queue import SimpleQueue
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.api.shapes import HeldInfo, LoopInfo
from sandbox.pacing.rate import LineLimit

HELD_S: Final = 0.05  # a turn this long is reported
HANGS_S: Final = 2.0  # a turn this long is reported before it ends, since it may never end
LINES_AT_ONCE: Final = 10
LINES_PER_S: Final = 0.1
SAMPLES_MAX: Final = 64
FRAMES_MAX: Final = 64
HANGING_FRAMES: Final = 12  # stack frames in the report of a turn that may never end
BUCKETS: Final = 14  # of the histogram: below 1 ms, 2 ms, 4 ms … 4,096 ms, and longer
_BASELINE_WORK_S: Final = 0.002
_BASELINE_AGE_S: Final = 0.1
_PAUSE_S: Final = 0.02  # a wait for I/O this long is a pause, after which few turns follow
# The CPU time of this thread, counted in timer ticks: Linux's CPUCLOCK_PROF.
TICK_CLOCK: Final = -4 if sys.platform == "linux" else time.CLOCK_THREAD_CPUTIME_ID
_TICKED_SHARE_MIN: Final = 2 / 3  # of the CPU time; ticks are samples, so a few may be missing
_CLOCK_MONOTONIC: Final = 1
_TFD_CLOEXEC: Final = 0o2000000
_ROOT: Final = f"{Path(__file__).parent.parent.parent}/"
_OURS: Final = ("akshi_mesh/", "identity/", "sandbox/", "sync/")

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class HeldTurn:
    """One turn that took too long.

    `held_s` is its duration without the time in which the thread waited for a processor, so a
    busy or paused machine causes no report. `cpu_s` is the CPU time of the thread; for the rest of
    `held_s`, the thread was blocked. `stack` has frames such as ``file:line function``, the
    innermost last.
    """

    held_s: float
    cpu_s: float
    place: str
    stack: tuple[str, ...]


class LoopMonitor(trio.abc.Instrument):
    """The trio instrument that measures turns. Construct it on the thread of the loop.

    Args:
        on_held: called on the loop's thread after each turn of `held_s` or more.
        hangs: called on another thread if a turn has not ended after HANGS_S.
        held_s: the duration from which a turn is reported.
    """

    def __init__(
        self,
        on_held: Callable[[HeldTurn], None],
        *,
        hangs: Callable[[HeldTurn], None] = lambda _: None,
        held_s: float = HELD_S,
    ) -> None:
        self.turns = [0] * BUCKETS
        self._on_held = on_held
        self._hangs = hangs
        self._held_s = held_s
        self._began_s: float | None = None  # the start of this turn; None between two turns
        self._work_s = 0.0  # the duration of the turns since the last baseline
        self._baseline_s = 0.0
        self._baseline = (0.0, 0.0, 0.0)
        self._thread = threading.get_ident()
        self._wait = _ProcessorWait()
        self._samples: deque[tuple[float, tuple[str, ...]]] = deque(maxlen=SAMPLES_MAX)
        self._ended_s = 0.0  # the end of the last turn
        self._awake_since_s = 0.0  # the end of the last pause
        self._is_idle = False  # whether the thread sleeps, and the next turn starts its alarm
        self._after_pause = False  # whether this turn started the alarm, soon after a pause
        self._alarm = (_Alarm if sys.platform == "linux" else _CertainAlarm)(held_s / 2)
        self.thread = threading.Thread(target=self._watch, name="loop-monitor", daemon=True)
        self.thread.start()

    def before_run(self) -> None:
        """Begin the first turn, which follows no wait for I/O."""
        self.after_io_wait(0.0)

    def after_run(self) -> None:
        """End the last turn, which no wait for I/O follows."""
        self.before_io_wait(0.0)

    def after_io_wait(self, timeout: float) -> None:  # noqa: ARG002 - trio's shape
        """Begin a turn."""
        now_s = time.perf_counter()
        if self._work_s > _BASELINE_WORK_S or now_s - self._baseline_s > _BASELINE_AGE_S:
            self._baseline = (time.thread_time(), _ticked_s(), self._wait.total_s())
            self._baseline_s = now_s
            self._work_s = 0.0
        self._began_s = now_s
        if now_s - self._ended_s > _PAUSE_S:
            self._awake_since_s = now_s
        if self._is_idle:
            self._is_idle = False
            self._after_pause = now_s - self._awake_since_s < _PAUSE_S
            self._alarm.start()

    def before_io_wait(self, timeout: float) -> None:  # noqa: ARG002 - trio's shape
        """End a turn."""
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
        places = Counter(map(_place, stacks)).most_common(1)
        place = places[0][0] if places else "unknown"
        stack = next((stack for stack in stacks if _place(stack) == place), ())
        return HeldTurn(took_s - waited_s, cpu_s, place, stack)

    def _watch(self) -> NoReturn:
        """Read the stack of the loop at intervals of `held_s` / 2 while a turn lasts."""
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
            stack = _stack(self._thread)
            self._samples.append((began_s, stack))
            if took_s >= HANGS_S and reported_s != began_s:
                reported_s = began_s
                self._hangs(HeldTurn(took_s, 0.0, _place(stack), stack))
            time.sleep(self._held_s / 2)


class _Alarm:
    """A timer of the kernel that wakes the thread in `wait`; `start` and `stop` take 0.5 µs."""

    def __init__(self, after_s: float) -> None:
        # Calls through `PyDLL` keep the GIL, which another thread would hold for longer.
        libc = ctypes.PyDLL(None, use_errno=True)
        self._set = libc.timerfd_settime
        self._timer: int = libc.timerfd_create(_CLOCK_MONOTONIC, _TFD_CLOEXEC)
        if self._timer < 0:
            raise OSError(ctypes.get_errno(), "timerfd_create")
        times = ctypes.c_long * 4  # the interval and the first time, each in seconds and ns
        self._once = times(0, 0, *divmod(int(after_s * 1e9), 1_000_000_000))
        self._never = times()

    def start(self) -> None:
        self._set(self._timer, 0, self._once, None)

    def stop(self) -> bool:
        """Stop the timer; return True if the thread still needs one to wake."""
        self._set(self._timer, 0, self._never, None)
        return True

    def wait(self) -> None:
        os.read(self._timer, 8)


class _CertainAlarm:
    """The same for other systems. It cannot be stopped, so it wakes the thread after each pause."""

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
    """The turns of a running node that took too long, for its log and for `status`."""

    def __init__(self) -> None:
        self._monitor = LoopMonitor(self._add, hangs=self._hangs)
        self._lines = LineLimit(burst=LINES_AT_ONCE, per_s=LINES_PER_S, now_s=time.monotonic())
        self._count = 0
        self._worst: HeldInfo | None = None
        self._last: HeldInfo | None = None

    def begin(self) -> None:
        """Start to measure the current event loop with its next turn."""
        trio.lowlevel.add_instrument(self._monitor)

    def info(self) -> LoopInfo:
        """Return the histogram of all turns, and the turns that took too long."""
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


class _ProcessorWait:
    """The time in which this thread was ready to run but had no processor; 0 if unknown."""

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
    """Return the CPU time of this thread by TICK_CLOCK, if the kernel has that clock."""
    try:
        return time.clock_gettime(TICK_CLOCK)
    except OSError:
        return time.thread_time()


def _stack(thread: int) -> tuple[str, ...]:
    """Return the stack of `thread`, the innermost frame last."""
    frame = sys._current_frames().get(thread)
    frames: list[str] = []
    while frame is not None and len(frames) < FRAMES_MAX:
        code = frame.f_code
        frames.append(f"{_short(code.co_filename)}:{frame.f_lineno} {code.co_name}")
        frame = frame.f_back
    return tuple(reversed(frames))


def _short(path: str) -> str:
    """Return `path` relative to its folder in `sys.path`."""
    return path.rpartition("site-packages/")[2].removeprefix(_ROOT)


def _place(stack: tuple[str, ...]) -> str:
    """Return the innermost frame in the node's own code, else the innermost frame."""
    ours = [frame for frame in stack if frame.startswith(_OURS)]
    return (ours or stack or ("unknown",))[-1]
