"""Time as an explicit value, and policies for a wall clock that jumps backward.

    back by up to 5 minutes   use the latest time seen, so that nothing expired becomes valid
    back by more              assume that a fast clock was corrected, and use the wall clock
    to before 2026            the clock is certainly wrong, so use the latest time seen

To check an expiry, use `latest_ms`, or a `SteadyClock` if time must also keep advancing. To delete
old data or start a new daily budget, use a `SettledClock`.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

DAY_MS: Final = 24 * 3600 * 1000
# A larger backward jump counts as a clock correction rather than drift. This equals the clock skew
# that the mesh allows.
CORRECTION_MS: Final = 5 * 60 * 1000
STEP_MS: Final = 60 * 1000  # smaller clock jumps are not reported
SETTLED_S: Final = 3_600.0  # a clock that is wrong at startup is usually corrected within minutes
EARLIEST_MS: Final = 1_767_225_600_000  # 2026-01-01, before the first release of this program


@dataclass(frozen=True, slots=True)
class Moment:
    """The current time on the monotonic clock and on the wall clock.

    >>> Moment(mono_s=12.5, wall_ms=1_700_000_000_000).wall_ms
    1700000000000
    """

    mono_s: float  # never jumps; for timers and backoff
    wall_ms: int  # Unix time in milliseconds; may jump; for expiry and display


@dataclass(frozen=True, slots=True)
class Boot:
    """One boot of the machine, whose monotonic clock also counts during sleep and restarts."""

    id: str
    clock: Callable[[], Moment]


@dataclass(frozen=True, slots=True)
class ClockStep:
    """A jump of the wall clock, which showed the times from `first_ms` to `last_ms` before it."""

    by_ms: int
    first_ms: int
    last_ms: int
    was_behind: bool  # it has caught up with a later time that it showed earlier


def is_correction(wall_ms: int, high_ms: int) -> bool:
    """Return whether the wall clock appears to have been corrected after running far ahead.

    That is the case if the current time `wall_ms` is plausible, but more than CORRECTION_MS before
    `high_ms`, the highest time seen.
    """
    return wall_ms >= EARLIEST_MS and high_ms - wall_ms > CORRECTION_MS


def latest_ms(wall_ms: int, high_ms: int) -> int:
    """Return the time to use for expiry checks.

    This is the later of the current time `wall_ms` and the highest time seen, `high_ms`. If
    `high_ms` came from a clock that was far ahead, it is ignored.
    """
    return wall_ms if is_correction(wall_ms, high_ms) else max(wall_ms, high_ms)


class StepWatch:
    """Detects wall-clock jumps by comparing against a monotonic clock."""

    def __init__(self, now: Moment, *, stored_ms: int) -> None:
        """Start watching for clock jumps.

        `stored_ms` is the latest wall-clock time that an earlier run of the node saved.
        """
        self._last = now
        self._ahead_ms = stored_ms - now.wall_ms if is_correction(now.wall_ms, stored_ms) else 0

    def step_ms(self, now: Moment) -> int:
        """Return how far the wall clock jumped since the last call, or 0 if under a minute."""
        passed_ms = int((now.mono_s - self._last.mono_s) * 1_000)
        by_ms = now.wall_ms - self._last.wall_ms - passed_ms - self._ahead_ms
        self._last = now
        self._ahead_ms = 0
        return by_ms if abs(by_ms) >= STEP_MS else 0


class SteadyClock:
    """A wall clock in milliseconds that keeps advancing if the system clock is set back.

    It goes back only when a system clock that was far ahead is corrected.
    """

    def __init__(self, clock: Callable[[], Moment], *, stored_ms: int) -> None:
        """Create the clock; `stored_ms` is the highest time that an earlier run stored."""
        self._clock = clock
        now = clock()
        self._since = Moment(now.mono_s, latest_ms(now.wall_ms, stored_ms))

    def ms(self) -> int:
        now = self._clock()
        since = self._since
        steady_ms = since.wall_ms + int((now.mono_s - since.mono_s) * 1_000)
        if now.wall_ms > steady_ms or is_correction(now.wall_ms, steady_ms):
            self._since = now
        return latest_ms(now.wall_ms, steady_ms)


class SettledClock:
    """A wall clock in milliseconds that accepts a large jump only once it has persisted for an
    hour.

    This prevents irreversible deletions when the system clock is briefly years ahead.
    """

    def __init__(self, clock: Callable[[], Moment], *, start_ms: int | None = None) -> None:
        """Start at `start_ms`, or at the wall-clock time.

        `clock` must keep counting during suspend.
        """
        self._clock = clock
        self._since = clock()
        self._stepped_at_s = 0.0
        self._step_ms = 0
        if start_ms is not None:
            self.resume_from(start_ms)

    def resume_from(self, start_ms: int) -> None:
        """Set this clock to `start_ms`, from which it keeps counting.

        It switches to the system's wall clock immediately if the two are within CORRECTION_MS, and
        otherwise once the wall clock has been stable for an hour.
        """
        self._since = Moment(self._clock().mono_s, start_ms)
        self._step_ms = 0

    def ms(self) -> int:
        now = self._clock()
        since = self._since
        settled_ms = since.wall_ms + int((now.mono_s - since.mono_s) * 1_000)
        step_ms = now.wall_ms - settled_ms
        if abs(step_ms) > CORRECTION_MS:
            if abs(step_ms - self._step_ms) > CORRECTION_MS:
                self._stepped_at_s = now.mono_s
                self._step_ms = step_ms
            if now.mono_s - self._stepped_at_s < SETTLED_S:
                return settled_ms
        self._since = now
        self._step_ms = 0
        return now.wall_ms
