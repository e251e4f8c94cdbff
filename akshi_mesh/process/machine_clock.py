"""Read the clocks of this machine.

`sync/clock.py` has the rules for a wall clock that jumps.
"""

import os
import time
from pathlib import Path

from sync.clock import EARLIEST_MS, Moment, SettledClock


class MachineClock:
    """The system's wall clock, with a fallback for when it is implausibly far in the past.

    A machine without a clock battery boots in 1970. Anything issued then would expire as soon as
    the clock is corrected, so this class counts on from the last known time instead.
    """

    def __init__(self) -> None:
        self._known = Moment(time.monotonic(), EARLIEST_MS)

    def resume_from(self, stored_ms: int) -> None:
        """Set the starting point of the fallback clock, used while the system time is implausible.

        `stored_ms` is the latest time that an earlier run of the node recorded.
        """
        self._known = Moment(time.monotonic(), max(stored_ms, EARLIEST_MS))

    @property
    def is_impossible(self) -> bool:
        return time.time_ns() // 1_000_000 < EARLIEST_MS

    def ms(self) -> int:
        """Return milliseconds since 1970-01-01 UTC."""
        read_ms = time.time_ns() // 1_000_000
        if read_ms >= EARLIEST_MS:
            return read_ms
        return self._known.wall_ms + int((time.monotonic() - self._known.mono_s) * 1_000)


CLOCK = MachineClock()
wall_ms = CLOCK.ms


def now() -> Moment:
    """Return the wall clock and the monotonic clock."""
    import trio  # commands that read only the wall clock need no trio

    return Moment(mono_s=trio.current_time(), wall_ms=CLOCK.ms())


def slept_s() -> float:
    """Return the seconds that this machine was suspended since its boot; 0 if unknown."""
    boot = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
    # CLOCK_MONOTONIC stops during sleep on Linux. On macOS it keeps running, and UPTIME_RAW stops.
    awake = getattr(time, "CLOCK_UPTIME_RAW", time.CLOCK_MONOTONIC)
    return time.clock_gettime(boot) - time.clock_gettime(awake)


def now_with_sleep() -> Moment:
    """Return the wall clock, and a monotonic clock that keeps running during system sleep."""
    boot = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
    return Moment(mono_s=time.clock_gettime(boot), wall_ms=CLOCK.ms())


_SETTLED = SettledClock(now_with_sleep)
settled_ms = _SETTLED.ms  # used to decide when data is old enough to delete


def settled(now_ms: int) -> int:
    """Return the current time `now_ms` without a recent forward jump, for deleting by age."""
    return now_ms - max(0, wall_ms() - settled_ms())


def resume_from(stored_ms: int) -> None:
    """Initialize the clocks with the latest time that an earlier run recorded, or 0 if none."""
    CLOCK.resume_from(stored_ms)
    _SETTLED.resume_from(min(CLOCK.ms(), stored_ms or CLOCK.ms()))


def boot_id() -> str:
    """Return the machine's boot ID, or a new random one if the system has none."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return os.urandom(16).hex()


def local_zone_name() -> str:
    """Return the name of the machine's time zone, or "" if it is unknown."""
    setting = os.environ.get("TZ", "/etc/localtime").removeprefix(":")
    if setting.startswith("/"):
        return str(Path(setting).resolve()).partition("/zoneinfo/")[2]
    return setting
