"""Calculate when a rule is due: at regular intervals, or at the local times of a cron expression.

Times are milliseconds since 1970-01-01 UTC. Nothing here reads a clock; `MachineZone` asks the
operating system for the offset of a local time. A zone of None is the machine's.
"""

import re
import time
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from itertools import islice, pairwise, takewhile
from typing import Protocol, Self

from akshi_mesh.config.time_text import span_s
from akshi_mesh.errors import UsageError
from akshi_mesh.features.schedule.day_words import months_after
from sandbox.errors import MalformedInput
from sandbox.formats.schedule_words import CRON_MACROS

EVERY_S_MAX = 366 * 86_400
CRON_CHARACTERS_MAX = 200  # a guess: the longest useful expressions list some minutes and days
CRON_FIELDS = 5
DATES_CHECKED = 400  # a rule's days repeat their pattern well within this many matches
_DAY = timedelta(days=1)
_UNIT_MINUTES = {"mo": 31 * 1_440, "w": 7 * 1_440, "d": 1_440, "h": 60, "m": 1}
_WEEKDAYS = {
    **{name: day for day, name in enumerate(("sun", "mon", "tue", "wed", "thu", "fri", "sat"))},
    **{str(day): day for day in range(7)},
}
_FULL_NAME = re.compile(
    "sunday|monday|tuesday|wednesday|thursday|friday|saturday|january|february|march|april|june|"
    "july|august|september|october|november|december",
    re.IGNORECASE,
)
# For the first three fields: the number of values, their unit, and the period that they fill.
_STEP_FIELDS = ((60, "m", "hour"), (24, "h", "day"), (31, "d", "month"))


class MachineZone(tzinfo):
    """This machine's time zone, including daylight saving transitions."""

    def utcoffset(self, local: datetime | None) -> timedelta | None:
        return None if local is None else local.replace(tzinfo=None).astimezone().utcoffset()

    def dst(self, _: datetime | None) -> None:
        return None

    def tzname(self, _: datetime | None) -> str:
        return "local"

    def fromutc(self, moment: datetime) -> datetime:
        seconds = moment.replace(tzinfo=UTC).timestamp()
        return datetime.fromtimestamp(seconds).replace(tzinfo=self)


class Times(Protocol):
    """The due times of a schedule."""

    def after(self, at_ms: int, zone: tzinfo | None = None) -> int | None:
        """Return the first due time after `at_ms`, or None if there is none."""


@dataclass(frozen=True, slots=True)
class Interval:
    """A regular interval.

    >>> Interval.parse("15m").after(1_000)
    901000
    """

    text: str
    ms: int

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a duration such as ``15m``.

        Raises:
            MalformedInput: the duration is invalid, or not between 1 second and 366 days.
        """
        try:
            seconds = span_s(text)
        except UsageError as malformed:
            raise MalformedInput(str(malformed)) from malformed
        if not 1 <= seconds <= EVERY_S_MAX:
            raise MalformedInput(f"{text!r}: expected an interval from 1s to 366d")
        return cls(text, round(seconds * 1_000))

    def __str__(self) -> str:
        return f"every {self.text}"

    def after(self, at_ms: int, zone: tzinfo | None = None) -> int | None:  # noqa: ARG002
        return at_ms + self.ms

    def repeats_within(self, span_ms: int) -> bool:
        return self.ms < span_ms


@dataclass(frozen=True, slots=True)
class Cron:
    """A cron expression with five fields: minute, hour, day of the month, month, day of the week.

    Daylight saving works as in Debian's cron: a skipped local time is due right after the
    transition, and a repeated one is due only the first time. If the minute or hour field starts
    with `*`, the expression follows elapsed time instead.
    """

    text: str

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a cron expression.

        Raises:
            MalformedInput: the expression is invalid, or never matches.
        """
        from cronsim import CronSimError

        if text.lstrip().startswith("@"):
            if text.strip().lower() not in CRON_MACROS:
                raise _malformed(text, f"expected one of {', '.join(CRON_MACROS)}")
            return cls(text.strip().lower())
        # Count the fields here, because the library would also accept a leading seconds field.
        if len(text) > CRON_CHARACTERS_MAX or len(text.split()) != CRON_FIELDS:
            raise _malformed(text, "expected five fields")
        cron = cls(_FULL_NAME.sub(lambda name: name[0][:3], " ".join(text.split())))
        try:
            first_due = cron.after(0, UTC)
        except CronSimError as malformed:
            raise _malformed(text, str(malformed).lower()) from malformed
        if first_due is None:
            raise _malformed(text, "there is no such day, so the schedule would never run")
        return cron

    def __str__(self) -> str:
        return f"cron {self.text}"

    @property
    def warning(self) -> str | None:
        """Explain a step such as `*/90` that is larger than its field, if there is one."""
        for field, (size, unit, period) in zip(self.text.split(), _STEP_FIELDS, strict=False):
            step = re.fullmatch(r"[^,]+/(\d+)", field)
            if step and int(step[1]) > size:
                return (
                    f"{field} matches once per {period}, because a cron step restarts every "
                    f"{period}; for a fixed interval, use --every {step[1]}{unit}"
                )
        return None

    @property
    def _expanded(self) -> str:
        """The expression without the forms that cronsim lacks."""
        *fields, weekdays = CRON_MACROS.get(self.text, self.text).split()
        return " ".join((*fields, ",".join(map(_unwrapped, weekdays.split(",")))))

    def after(self, at_ms: int, zone: tzinfo | None = None) -> int | None:
        from cronsim import CronSim

        if zone is None:
            zone = MachineZone()
            time.tzset()  # libc caches the time zone, which may have changed
        try:
            for due in CronSim(self._expanded, datetime.fromtimestamp(at_ms // 1_000, zone)):
                due_ms = round(due.timestamp()) * 1_000
                # During a repeated hour, the library starts with times from its first occurrence.
                if due_ms > at_ms:
                    return due_ms
        except ValueError, OverflowError, OSError:  # the year is out of range
            return None
        return None

    def repeats_within(self, span_ms: int) -> bool:
        """Return whether any two due times are less than `span_ms` apart, which is under a day."""
        from cronsim import CronSim

        minute, hour, days = self._expanded.split(maxsplit=2)
        start = datetime(2000, 1, 1, tzinfo=UTC) - timedelta(seconds=1)
        span = timedelta(milliseconds=span_ms)
        daily = CronSim(f"{minute} {hour} * * *", start)
        times = list(takewhile(lambda due: due.day == 1, daily))
        if any(later - earlier < span for earlier, later in pairwise(times)):
            return True
        if times[0] + _DAY - times[-1] >= span:
            return False
        # The last and the first time of day are only close if two consecutive days match.
        dates = islice(CronSim(f"0 0 {days}", start), DATES_CHECKED)
        return any(later - earlier == _DAY for earlier, later in pairwise(dates))


@dataclass(frozen=True, slots=True)
class Recurrence:
    """Every `count` units from the local time `start`. The unit is `mo`, `w`, `d`, `h` or `m`.

    Days, weeks and months keep the time of day when daylight saving changes. A skipped time is due
    an hour later, and a repeated one only the first time. `day` is the day of the month, if
    the month of `start` is too short for it.
    """

    count: int
    unit: str
    start: datetime
    day: int | None = None

    def __str__(self) -> str:
        on_day = f" on {self.day}" if self.day else ""
        return f"every {self.count}{self.unit}{on_day} from {self.start:%Y-%m-%dT%H:%M}"

    @property
    def _longest_ms(self) -> int:
        return self.count * _UNIT_MINUTES[self.unit] * 60_000

    def after(self, at_ms: int, zone: tzinfo | None = None) -> int | None:
        try:
            number = max(0, (at_ms - self._due_ms(0, zone)) // self._longest_ms - 1)
            while (due_ms := self._due_ms(number, zone)) <= at_ms:
                number += 1
        except ValueError, OverflowError, OSError:  # the year is out of range
            return None
        return due_ms

    def _due_ms(self, number: int, zone: tzinfo | None) -> int:
        local = self.start
        elapsed_ms = 0
        if self.unit == "mo":
            january = local.date().replace(month=1, day=self.day or local.day)  # has every day
            day = months_after(january, local.month - 1 + number * self.count)
            local = datetime.combine(day, local.time())
        elif self.unit in ("w", "d"):
            local += timedelta(milliseconds=number * self._longest_ms)
        else:
            elapsed_ms = number * self._longest_ms
        return round(local.replace(tzinfo=zone).timestamp()) * 1_000 + elapsed_ms

    def repeats_within(self, span_ms: int) -> bool:
        return self._longest_ms < span_ms


EndlessRule = Interval | Cron | Recurrence


@dataclass(frozen=True, slots=True)
class EndingRule:
    """A repeating rule that is not due after the minute `until`, which is a local time."""

    rule: EndlessRule
    until: datetime

    def __str__(self) -> str:
        return f"{self.rule} until {self.until.isoformat(timespec='minutes')}"

    def after(self, at_ms: int, zone: tzinfo | None = None) -> int | None:
        due_ms = self.rule.after(at_ms, zone)
        if due_ms is None:
            return None
        due = datetime.fromtimestamp(due_ms // 60_000 * 60, zone).replace(tzinfo=None)
        return due_ms if due <= self.until else None

    def repeats_within(self, span_ms: int) -> bool:
        return self.rule.repeats_within(span_ms)


def parse_repeating(text: str) -> EndlessRule | EndingRule:
    """Parse the `str` of a repeating rule."""
    text, _, until = text.partition(" until ")
    rule = _parse_endless(text)
    return EndingRule(rule, datetime.fromisoformat(until)) if until else rule


def _parse_endless(text: str) -> EndlessRule:
    if found := re.fullmatch(r"every (\d+)([a-z]+)(?: on (29|30|31))? from (.+)", text):
        count, unit, day, start = found.groups()
        if int(count) == 0 or unit not in _UNIT_MINUTES:
            raise MalformedInput(f"invalid interval {count}{unit}")
        return Recurrence(
            int(count), unit, datetime.fromisoformat(start), int(day) if day else None
        )
    word, _, rest = text.partition(" ")
    return Cron(rest) if word == "cron" else Interval.parse(rest)


def _unwrapped(term: str) -> str:
    """Rewrite a weekday range that ends on or passes Sunday, which cron numbers both 0 and 7.

    >>> _unwrapped("sat-sun"), _unwrapped("fri-mon"), _unwrapped("mon-fri")
    ('6-7', '5-6,0-1', 'mon-fri')
    """
    days, slash, step = term.lower().partition("/")
    first, _, last = (_WEEKDAYS.get(part) for part in days.partition("-"))
    if first is None or last is None or first <= last:
        return term
    if last == 0:
        return f"{first}-7{slash}{step}"
    return term if slash else f"{first}-6,0-{last}"


def _malformed(text: str, why: str) -> MalformedInput:
    example = 'minute hour day month weekday, such as "0 7 * * mon-fri"'
    return MalformedInput(f"{text[:40]!r}: {why}; use {example}")
