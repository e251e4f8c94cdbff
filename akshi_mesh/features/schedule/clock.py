"""Tell the schedulers the time, although the wall clock may be wrong.

When the wall clock jumps, the node cannot tell whether the old or the new time is right. So it only
does what a later correction can undo (docs/spec/schedules.md, "Clocks"):

- A new schedule always uses the wall clock, because that is the time that the user sees.
- After a forward jump, older schedules stay on the old time for an hour. A jump of over 31 days is
  also stored as a *gap*, and tasks that fall due only because of the gap do not start.
- After a backward jump, due times are computed again, and `DuePlan` keeps enough to restore them.
"""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from akshi_mesh.features.schedule.moments import describe_moment
from sync.clock import DAY_MS, SETTLED_S, Moment, SettledClock, StepWatch, is_correction
from sync.storage.database import Database

SCHEMA: Final = (
    """
CREATE TABLE IF NOT EXISTS schedule_clock (
    id INTEGER PRIMARY KEY,   -- always 1
    seen_ms INTEGER NOT NULL, -- the wall clock, within the last hour of running
    gap_from_ms INTEGER,
    gap_to_ms INTEGER
) STRICT
""",
)
# At startup, a clock that is ahead looks the same as a long time switched off. Up to this length,
# the node assumes that it was off. That covers a vacation, and the period of a monthly schedule.
GAP_MS: Final = 31 * DAY_MS
SETTLED_MS: Final = round(SETTLED_S * 1_000)  # how long a jump must last before it is accepted


class DuePlan(NamedTuple):
    """The time from which a schedule's due time was computed: its creation, or its last run."""

    at_ms: int
    original_ms: int | None = None  # the value of `at_ms` before a backward jump changed it


class Jump(NamedTuple):
    """A jump of the wall clock, or a start of the node, which may hide one.

    Attributes:
        step_ms: The size of the jump, negative if it went backward. It is 0 at a start.
        is_behind: Whether the clock may now be too early, rather than back from being ahead.
        undone: If the clock was briefly behind until this jump, the wrong times that it showed.
    """

    step_ms: int = 0
    is_behind: bool = False
    undone: range = range(0)

    def replanned(self, plan: DuePlan, now_ms: int, *, is_cron: bool, is_task: bool) -> DuePlan:
        """Return a schedule's `plan`, adjusted to this jump, after which the clock shows `now_ms`.

        A schedule `is_cron` if it names calendar times, rather than a delay or an interval. It
        `is_task` if it starts a task, rather than posting a reminder.
        """
        if plan.original_ms is not None and plan.original_ms <= now_ms:
            return DuePlan(plan.original_ms)  # the clock has come forward again
        if plan.at_ms <= now_ms:
            was_made_while_behind = plan.at_ms in self.undone
            return DuePlan(plan.at_ms + self.step_ms) if was_made_while_behind else plan

        # The plan was made in what is now the future, so the clock has gone back.
        if not is_cron:
            at_ms = min(now_ms, plan.at_ms + self.step_ms)  # the delay keeps its length
        elif not is_correction(now_ms, plan.at_ms):
            return plan  # a few minutes of drift must not make the schedule fire twice
        elif is_task and self.is_behind:
            # The task may have run already at the times that the clock is about to show again.
            at_ms = min(now_ms + SETTLED_MS, plan.at_ms)
        else:
            at_ms = now_ms
        return DuePlan(at_ms, plan.original_ms or plan.at_ms)


class ClockReading(NamedTuple):
    """The current time for new and for old schedules. They differ in the hour after a forward jump.

    Attributes:
        wall_ms: The wall clock, which applies to schedules that were planned after the jump.
        settled_ms: The time as if the jump had not happened, which applies to all other schedules.
        new_since_ms: A schedule whose plan has this time or a later one was planned after the jump.
    """

    wall_ms: int
    settled_ms: int
    new_since_ms: int

    def now_for(self, planned_ms: int) -> int:
        """Return the current time for a schedule that was planned at `planned_ms`."""
        return self.wall_ms if planned_ms >= self.new_since_ms else self.settled_ms


class _Gap(NamedTuple):
    """A period longer than GAP_MS that the wall clock has skipped."""

    from_ms: int
    to_ms: int


class ScheduleClock:
    """Reads the wall clock, and remembers its jumps. `clock` must keep counting during suspend.

    Attributes:
        jump: The latest jump. The service resets this to None once it has adjusted the schedules.
    """

    def __init__(self, database: Database, clock: Callable[[], Moment]) -> None:
        now = clock()
        self._database = database
        self._clock = clock
        self._steps = StepWatch(now, stored_ms=0)
        self._settled = SettledClock(clock)
        self._jumped_to_ms = now.wall_ms
        self._is_behind = False  # true for an hour after a large backward jump
        row = database.row("SELECT seen_ms, gap_from_ms, gap_to_ms FROM schedule_clock")
        seen_ms, gap_from_ms, gap_to_ms = row or (0, None, None)
        self._saved_ms: int = seen_ms
        self._saved_gap = None if gap_from_ms is None else _Gap(gap_from_ms, gap_to_ms)
        self._gap = self._saved_gap
        self._left_ms = 0  # the last run's time, if this run began with an earlier date
        self._update_gap(self._saved_ms or now.wall_ms, now.wall_ms)
        # The clock may have been set back while the node was off. If the gap has changed, however,
        # the clock has skipped ahead or has returned from doing so.
        self.jump: Jump | None = Jump(is_behind=self._gap == self._saved_gap)
        if self.jump.is_behind and is_correction(now.wall_ms, seen_ms):
            self._left_ms = seen_ms

    def now_ms(self) -> int:
        """Return the time that the user sees."""
        return self.read().wall_ms

    def read(self) -> ClockReading:
        """Return the current times, and set `jump` if the clock has jumped since the last call."""
        now = self._clock()
        wall_ms = now.wall_ms
        if step_ms := self._steps.step_ms(now):
            self._record_jump(wall_ms - step_ms, wall_ms)
        settled_ms = self._settled.ms()
        # This is updated only now, because `_record_jump` needs its value from before the jump.
        self._is_behind = is_correction(wall_ms, settled_ms)
        if gap := self._unsettled_gap(wall_ms):
            since_gap_ms = wall_ms - gap.to_ms
            return ClockReading(wall_ms, gap.from_ms + since_gap_ms, new_since_ms=gap.to_ms)
        settled_ms = min(settled_ms, wall_ms)  # a backward jump applies at once
        # A plan that is later than the old time can only have been made with the new time.
        new_since_ms = min(self._jumped_to_ms, settled_ms + 1)
        return ClockReading(wall_ms, settled_ms, new_since_ms)

    def _record_jump(self, before_ms: int, wall_ms: int) -> None:
        undone = range(self._jumped_to_ms, before_ms + 1) if self._is_behind else range(0)
        self._jumped_to_ms = wall_ms
        self._update_gap(before_ms, wall_ms)
        is_behind = is_correction(wall_ms, self._settled.ms())
        self.jump = Jump(wall_ms - before_ms, is_behind, undone)

    def _update_gap(self, before_ms: int, wall_ms: int) -> None:
        """Open, move or close the gap, after the clock went from `before_ms` to `wall_ms`."""
        gap = self._gap
        if gap and is_correction(wall_ms, gap.to_ms):
            # The clock went back into the gap. Whatever remains of it may still be a gap.
            from_ms = gap.from_ms
            self._gap = None
            self._settled.resume_from(wall_ms)
        elif gap and self._unsettled_gap(before_ms) and wall_ms - before_ms > GAP_MS:
            from_ms = gap.from_ms  # a second large jump within the hour extends the gap
        elif before_ms < self._left_ms <= wall_ms:
            from_ms = self._left_ms  # continue as if the node had started with this date
            self._settled.resume_from(wall_ms)
        elif self._is_behind:
            from_ms = max(before_ms, self._settled.ms())  # catching up again skips no real time
        else:
            from_ms = before_ms
        if wall_ms - from_ms > GAP_MS:
            self._gap = _Gap(from_ms, wall_ms)
            self._settled.resume_from(wall_ms)

    def _unsettled_gap(self, wall_ms: int) -> _Gap | None:
        """Return the gap if it ended less than an hour before `wall_ms`."""
        # The wall clock measures this hour, so that it passes even if the node only runs briefly.
        return self._gap if self._gap and wall_ms < self._gap.to_ms + SETTLED_MS else None

    def may_be_early(self, planned_ms: int, due_ms: int, *, is_once: bool) -> bool:
        """Return whether a task may only seem due because of the gap, and so must not start.

        A repeating task may start up to GAP_MS early, so that it resumes after real downtime.
        """
        gap = self._gap
        if gap is None or planned_ms >= gap.to_ms or due_ms > gap.to_ms + SETTLED_MS:
            return False
        # The node has waited an hour since the gap, so at least that much time has really passed.
        real_ms = gap.from_ms + SETTLED_MS
        return due_ms > real_ms + (0 if is_once else GAP_MS)

    def save(self) -> bool:
        """Store the time and the gap, hourly or when the gap changes. Return whether it did."""
        now_ms = self.now_ms()
        if abs(now_ms - self._saved_ms) < SETTLED_MS and self._gap == self._saved_gap:
            return False
        with self._database.transaction():
            row = (now_ms, *(self._gap or (None, None)))
            self._database.execute("REPLACE INTO schedule_clock VALUES (1, ?, ?, ?)", row)
        self._saved_ms = now_ms
        self._saved_gap = self._gap
        return True

    def warnings(self) -> Iterator[str]:
        if gap := self._unsettled_gap(self.now_ms()):
            days = (gap.to_ms - gap.from_ms) // DAY_MS
            until = describe_moment(gap.to_ms + SETTLED_MS, None)
            yield (
                f"the clock has skipped {days} days, so the schedules from before wait until "
                f"{until}; if the date is wrong, set it: timedatectl set-ntp true"
            )
