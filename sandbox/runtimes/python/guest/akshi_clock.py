"""A monotonic clock that sees waits and work.

The runtime's own clock moves only in a sleep, and when somebody reads the time of day. That is a
host call, whose answer a replay gets again. So this clock reads the time of day before it answers;
a program that looks very often gets fewer readings, since a task has a limit of calls.
"""

import queue
import threading
import time

_QUICK_NS = 10_000_000  # readings that are closer together than this become rarer
_DOUBLINGS_MAX = 10  # so at least each 1,024th look is a reading
_READINGS_MAX = 20_000  # a fifth of a task's calls; after these, only long waits cause one at once

_own_ns, _time = time.monotonic_ns, time.time
_is_behind = True
_readings = _quick = _looks = _read_ns = 0


def fall_behind(*, is_long: bool = False) -> None:
    """Note that time has passed in a host call."""
    global _is_behind
    _is_behind = _is_behind or is_long or _readings < _READINGS_MAX


def monotonic_ns() -> int:
    global _is_behind, _readings, _quick, _looks, _read_ns
    _looks += 1
    doublings = _quick // 4 if _readings < _READINGS_MAX else _DOUBLINGS_MAX
    if not _is_behind and _looks < 1 << min(doublings, _DOUBLINGS_MAX):
        return _own_ns()
    _time()
    before_ns, _read_ns = _read_ns, _own_ns()
    _quick = _quick + 1 if _read_ns - before_ns < _QUICK_NS else 0
    _is_behind, _readings, _looks = False, _readings + 1, 0
    return _read_ns


def monotonic() -> float:
    return monotonic_ns() / 1e9


def install() -> None:
    # As the built-in functions, these take no `self` if a class has them as attributes.
    time.monotonic_ns = time.perf_counter_ns = staticmethod(monotonic_ns)
    time.monotonic = time.perf_counter = threading._time = queue.time = staticmethod(monotonic)
