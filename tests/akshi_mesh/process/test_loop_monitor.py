"""The loop monitor reports a slow event loop iteration (a turn) and the code that caused it."""

import gc
import re
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
import structlog
import trio

from akshi_mesh.presentation.escape import escape_text
from akshi_mesh.process import loop_monitor
from akshi_mesh.process.loop_monitor import (
    LINES_AT_ONCE,
    TICK_CLOCK,
    HeldTurn,
    HeldTurns,
    LoopMonitor,
)

HELD_S = 0.05
IDLE_S = 2.0
TIMEOUT_S = 60.0  # a generous upper bound


def compute(ms: float, work: Callable[[], object] = int) -> None:
    """Repeat `work` for `ms` of CPU time, however busy or fast the machine is."""
    clocks = (time.CLOCK_THREAD_CPUTIME_ID, TICK_CLOCK)
    for clock, began_s in [(clock, time.clock_gettime(clock)) for clock in clocks]:
        while time.clock_gettime(clock) < began_s + ms / 1_000:
            work()


def be_blocked() -> None:
    time.sleep(4 * HELD_S)


def match_slowly() -> None:
    """Make a call that holds the GIL, so that no other thread can sample the stack."""
    text = "a" * 18 + "b"
    began_s = time.clock_gettime(TICK_CLOCK)
    while time.clock_gettime(TICK_CLOCK) - began_s < 2 * HELD_S:
        text = "a" + text
        re.match(r"(a+)+$", text)


def until_seen(monitor: LoopMonitor, work: Callable[[], None]) -> None:
    """Repeat `work` until the monitor's thread has read the stack in this turn."""
    until_s = time.monotonic() + TIMEOUT_S
    work()
    while monitor._began_s not in dict(monitor._samples.copy()):
        assert time.monotonic() < until_s, "the thread does not look"
        work()


def turns_of(work: Callable[[], None], *, is_long: bool = True) -> list[HeldTurn]:
    """Return the reports for a turn that runs `work`."""
    told: list[HeldTurn] = []

    async def main() -> list[HeldTurn]:
        trio.lowlevel.add_instrument(monitor := LoopMonitor(told.append, held_s=HELD_S))
        await trio.lowlevel.checkpoint()
        if is_long:
            until_seen(monitor, work)
        else:
            work()
        await trio.lowlevel.checkpoint()
        return told.copy()

    return trio.run(main)


def test_slow_loop_turn_is_reported_with_cpu_time_and_stack() -> None:
    (turn,) = turns_of(lambda: compute(200))
    assert turn.cpu_s >= 0.19
    assert turn.held_s >= turn.cpu_s
    assert turn.stack[-1].endswith(" compute")


def test_blocked_loop_turn_is_reported() -> None:
    """CPU time does not reveal a write to a full pipe, or a wait for a database lock."""
    (turn,) = turns_of(be_blocked)
    assert turn.held_s >= 3 * HELD_S
    assert turn.cpu_s < turn.held_s / 2
    assert turn.stack[-1].endswith(" be_blocked")


def test_machine_pause_is_not_reported_as_slow_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    """Wall time and CPU time jump together, and no timer fires."""

    def be_paused() -> None:
        for name in ("perf_counter", "thread_time"):
            clock = getattr(time, name)
            monkeypatch.setattr(time, name, lambda clock=clock: clock() + 2 * HELD_S)

    assert turns_of(be_paused, is_long=False) == []


def test_loop_turn_that_holds_gil_is_reported_with_stack() -> None:
    (turn,) = turns_of(match_slowly)
    assert any(frame.endswith(" match_slowly") for frame in turn.stack)


def test_short_loop_turns_are_counted_but_not_reported() -> None:
    told: list[HeldTurn] = []
    monitor = LoopMonitor(told.append, held_s=60.0)

    async def main() -> None:
        trio.lowlevel.add_instrument(monitor)
        for _ in range(100):
            await trio.sleep(0)

    trio.run(main)
    assert told == []
    assert sum(monitor.turns) >= 100


def test_reported_location_is_innermost_project_frame() -> None:
    gc.collect()  # in a large test process, a collection could take up the whole turn
    (turn,) = turns_of(lambda: compute(200, lambda: escape_text("\x01" * 100_000)))
    assert turn.place.startswith("akshi_mesh/presentation/escape.py:")


@pytest.mark.job("long")
def test_slow_turns_are_rate_limited_in_log_and_counted_in_status(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """Code that blocks the loop repeatedly must not fill the disk with log lines."""
    told = LINES_AT_ONCE + 3
    held = HeldTurns()

    async def main() -> None:
        held.begin()
        for number in range(told):
            await trio.sleep(0)
            until_seen(held._monitor, partial(compute, 60 if number else 120))
        await trio.sleep(0)

    structlog.reset_defaults()
    trio.run(main)
    lines = capsys.readouterr().out.count("loop.held")
    assert LINES_AT_ONCE <= lines < told
    info = held.info()
    assert info["held"] == told
    assert info["worst"] is not None
    assert info["worst"]["ms"] >= 119
    assert info["last"] is not None
    assert "compute" in info["last"]["place"]
    assert sum(info["turns"].values()) >= told


def test_endless_turn_is_logged_while_it_runs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(loop_monitor, "HANGS_S", 2 * HELD_S)
    hangs = threading.Event()

    async def main() -> None:
        monitor = LoopMonitor(lambda _: None, hangs=lambda _: hangs.set(), held_s=HELD_S)
        trio.lowlevel.add_instrument(monitor)
        await trio.sleep(0.001)
        assert hangs.wait(TIMEOUT_S), "nothing was told within the turn"

    trio.run(main)


@pytest.mark.job("long")
def test_idle_loop_does_not_wake_monitor_thread() -> None:
    """The sampling thread sleeps while no turn is running."""
    monitor = LoopMonitor(lambda _: None, held_s=HELD_S)

    async def main() -> None:
        trio.lowlevel.add_instrument(monitor)
        await trio.sleep(4 * HELD_S)
        before = _switches(monitor)
        await trio.sleep(IDLE_S)
        # The two turns around the wait cause a few wakeups. Continuous polling would cause 80.
        assert _switches(monitor) - before < 20

    trio.run(main)


@pytest.mark.skipif(sys.platform != "linux", reason="other systems have no timer to stop")
def test_occasional_short_turns_do_not_wake_monitor_thread() -> None:
    """An idle node runs one turn per second. Sampling each would double its wakeups."""
    monitor = LoopMonitor(lambda _: None, held_s=4 * HELD_S)
    monitor.after_io_wait(0.0)
    monitor.before_io_wait(0.0)
    time.sleep(4 * HELD_S)
    before = _switches(monitor)
    for _ in range(6):
        monitor.after_io_wait(0.0)
        monitor.before_io_wait(0.0)
        time.sleep(3 * HELD_S)  # long enough for this turn's alarm to fire
    assert _switches(monitor) - before <= 1  # allow one if this thread was descheduled


def _switches(monitor: LoopMonitor) -> int:
    """Return the number of context switches of the monitor's thread."""
    status = Path(f"/proc/self/task/{monitor.thread.native_id}/status").read_text()
    return int(status.partition("\nvoluntary_ctxt_switches:")[2].split()[0])
