"""Parse a repeating time as people say it, such as `every other Tuesday at 10:30`.

The result is the simplest kind of rule that can express the text:

    Interval     every 90 minutes          counts from now
    Cron         every weekday at 7:00     has no start, and cannot skip weeks or months
    Recurrence   every other Tuesday       has a start, but only one day in each period

As in `time_words.py`, the helpers raise ValueError for text that they do not know. The message of a
MalformedInput continues a sentence that starts with the user's text.
"""

import re
from contextlib import suppress
from datetime import date, datetime, time, timedelta, tzinfo
from enum import Enum
from functools import partial
from typing import Final, NamedTuple

from akshi_mesh.features.schedule.day_words import days_named, index_of, months_after
from akshi_mesh.features.schedule.moments import (
    Once,
    is_near,
    local_time,
    past_error,
    without_own_zone,
)
from akshi_mesh.features.schedule.time_words import (
    MORNING,
    UnclearTime,
    explaining,
    normalized,
    split_clock,
)
from akshi_mesh.features.schedule.times import (
    CRON_FIELDS,
    Cron,
    EndlessRule,
    Interval,
    Recurrence,
)
from sandbox.errors import MalformedInput
from sandbox.formats.schedule_words import MONTHS, SHORTEST_MONTH_DAYS, WEEKDAYS
from sync.clock import DAY_MS

# "Every day at 7" means 7:00. An earlier hour, as in "at 3", is refused as ambiguous.
MORNING_HOURS: Final = range(6, 13)
_FORMS: Final = "every DAY at HH:MM, every N hours, or cron and five fields"
# These reduce the ways to say "every" to that one word. They apply in order, because the later ones
# look for the "every" that the earlier ones write.
_REWRITES: Final = (
    # "each day", "once per day" and "once a day", which `normalized` has turned into "once 1 day"
    (re.compile(r"\b(each|once per|once 1)\b"), "every"),
    # "every night at midnight" -> "every day at 0:00"
    (re.compile(r"(?<=every )(day|night) (at )?midnight"), "day at 0:00"),
    # "daily at 7" -> "every day at 7"
    (re.compile(r"\b(daily|everyday)\b"), "every day"),
    # "weekly" -> "every week"
    (re.compile(r"\b(hour|week|month|year)ly\b"), r"every \1"),
    # "annually on 1 may" -> "every year on 1 may"
    (re.compile(r"\bannually\b"), "every year"),
    # "on mondays" -> "every mondays"
    (
        re.compile(r"^(on )?((mon|tues|wednes|thurs|fri|satur|sun|week)days|weekends)\b"),
        r"every \2",
    ),
    # "every other week" -> "every 2 week"
    (re.compile(r"\bevery other\b"), "every 2"),
    # "every 3rd day" -> "every 3 day", unless "month" follows: in "every 3rd day of the month",
    # 3 is not a count. The lookahead is limited to keep the search linear.
    (
        re.compile(r"\bevery ([2-9]|\d\d)(?:nd|rd|th) (day|week|month)\b(?!.{0,40} month)"),
        r"every \1 \2",
    ),
    # "every every day" (from `--every daily`) -> "every day"
    (re.compile(r"\bevery (every ){1,2}"), "every "),
)
# Matches what follows "every", such as "2 weeks". In "every 14 March", 14 is not a count.
_PERIOD: Final = re.compile(
    r"(?:(?P<count>[1-9]\d?\d?) (?!jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec))?"
    r"(?:(?P<unit>day|week|month|year)s?\b)?"
)
_END: Final = re.compile(
    r"\b(until|till|ending) (?!\d\d?(:| ?[ap]m|$))"  # but not a time of day
    r"|\bfor (the next )?\d+ ?(minute|hour|day|week|month|year)|\d times$"
)
_START: Final = re.compile(r" (?:starting|beginning|from(?= \d{4}-))(?: from)? ")
_WITHOUT_UNIT: Final = re.compile(r"every( \d+)?")
_NTH_WEEKDAY: Final = re.compile(r"(?:last|([1-4])(?:st|nd|rd|th)) (\w+)")  # "2nd friday"
_DAY_NUMBER: Final = re.compile(r"(?:day )?(\d\d?)(?:st|nd|rd|th)?(?: day)?")  # "15th", "day 15"
_LEAP_DAY: Final = re.compile(r"29(th)? feb\w*|feb\w* 29(th)?")
_NO_END: Final = (
    "has an end, but a repeating schedule cannot end automatically; leave out the end, and add "
    "one reminder on the last day that says to cancel it"
)
_MONTH_ENDS: Final = {"end": "L", "last day": "L", "last weekday": "LW", "last workday": "LW"}
_SPELLED_OUT: Final = {"d": "days", "w": "weeks"}
_DAY_GROUPS: Final = {"weekday": range(5), "workday": range(5), "weekend": range(5, 7)}


class UnsupportedEnd(UnclearTime):
    """A repeating time has an end, such as "until Friday". See `conversational.py` for those."""


class _Unit(Enum):
    """The period in which the days repeat. The values are the user's words."""

    DAY = "day"
    WEEK = "week"
    MONTH = "month"
    YEAR = "year"

    def recurrence(self, count: int, first: datetime) -> Recurrence:
        """Return a rule that is due at `first`, and then every `count` of these periods."""
        match self:
            case _Unit.DAY:
                return Recurrence(count, "d", first)
            case _Unit.WEEK:
                return Recurrence(count, "w", first)
            case _Unit.MONTH:
                return Recurrence(count, "mo", first)
            case _Unit.YEAR:
                return Recurrence(12 * count, "mo", first)


class _Start(NamedTuple):
    """When a repetition starts, and how much of that the user has said."""

    day: date
    clock: time | None
    is_given: bool
    is_day_given: bool


class _Days(NamedTuple):
    """The days on which a schedule is due, in the terms of both Cron and Recurrence."""

    cron_fields: str | None  # day, month and weekday; None if cron cannot express the days
    unit: _Unit
    first: date | None  # None if a Recurrence cannot express the days


def parse_rule(
    when: str, now_ms: int, zone: tzinfo | None, old: time | None = None
) -> Once | EndlessRule:
    """Parse a repeating time, `cron FIELDS` or a point in time. Raises MalformedInput.

    When a schedule is moved, `old` is its time of day, which stays unless `when` names another.
    """
    word, _, rest = " ".join(when.split()).partition(" ")
    if word.lower() == "cron":
        return Cron.parse(rest)
    if "*" in when and len(when.split()) == CRON_FIELDS:
        return Cron.parse(when)
    if is_repeating(when):
        return parse_repeat(when, now_ms, zone, old)
    return Once.parse(when, now_ms, zone, old)


def is_repeating(when: str) -> bool:
    """Return whether `when` looks like a repeating time. It may still fail to parse."""
    return re.search(r"every|^cron |\*", normalized_repeat(when)) is not None


def parse_repeat(
    when: str, now_ms: int, zone: tzinfo | None, old: time | None = None
) -> EndlessRule:
    """Parse a repeating time. See `parse_rule` for `old`. Raises MalformedInput."""
    with explaining(when, _FORMS):
        text = normalized_repeat(without_own_zone(when, now_ms, zone))
        if _END.search(text):
            raise UnsupportedEnd(when, _NO_END)
        text, *start_texts = _START.split(text)
        interval = _parse_interval(text)
        if interval is not None and not start_texts:
            return interval
        if _WITHOUT_UNIT.fullmatch(text):
            raise ValueError(text)
        start = _parse_start(" ".join(start_texts), now_ms, zone)
        if interval is not None and interval.ms % DAY_MS:  # whole days follow the calendar instead
            first = datetime.combine(start.day, start.clock or old or MORNING)
            return _interval_from(first, interval)
        return _calendar_rule(text, start, now_ms, zone, old)


def _parse_start(text: str, now_ms: int, zone: tzinfo | None) -> _Start:
    """Parse the words after "starting". Without a day, the start is today."""
    today = local_time(now_ms, zone).date()
    day_text, clock = split_clock(text)
    day = days_named(day_text, today)[0]
    if day < today:
        raise past_error(now_ms, zone)
    return _Start(day, clock, is_given=bool(text), is_day_given=bool(day_text))


def _calendar_rule(
    text: str, start: _Start, now_ms: int, zone: tzinfo | None, old: time | None
) -> Cron | Recurrence:
    """Parse a rule that is due at one time of day, on certain days."""
    day_text, clock = _split_time_of_day(text, old)
    if clock and start.clock and clock != start.clock:
        raise MalformedInput("has two times of day; write one")
    earliest = datetime.combine(start.day, clock or start.clock or old or MORNING)
    now = local_time(now_ms, zone).replace(tzinfo=None)
    if earliest <= now and not start.is_day_given:
        earliest += timedelta(days=1)
    count, days = _parse_period(day_text, earliest.date(), has_start=start.is_given)

    # Prefer cron, which runtime.toml can hold, unless it would first be due before the start.
    if days.cron_fields and count == 1:
        cron = Cron.parse(f"{earliest.minute} {earliest.hour} {days.cron_fields}")
        first_ms = cron.after(now_ms, zone) or now_ms
        if local_time(first_ms, zone).date() >= start.day:
            return cron
    if days.first is None:
        raise MalformedInput(
            "cannot start later, or skip weeks or months; for that, write one weekday or one date"
        )
    first = datetime.combine(days.first, earliest.time())
    if days.unit == _Unit.MONTH and (last := months_after(days.first, -1)) >= earliest.date():
        # The month before lacks the day, so the rule starts on that month's last day.
        return Recurrence(count, "mo", datetime.combine(last, first.time()), days.first.day)
    return days.unit.recurrence(count, first)


def normalized_repeat(when: str) -> str:
    """Return `when` as `normalized` does, with the word `every` for any repetition."""
    text = normalized(when)
    for pattern, replacement in _REWRITES:
        text = pattern.sub(replacement, text)
    return text


def _parse_interval(text: str) -> Interval | None:
    """Parse a plain duration, as in `every hour` or `every 1 hour and 30 minutes`."""
    duration = re.sub(r"^every (?=[a-z])", "every 1 ", text).removeprefix("every ")
    with suppress(MalformedInput):
        return Interval.parse(duration.replace(" and ", " "))
    return None


def _interval_from(first: datetime, interval: Interval) -> Recurrence:
    """Return a rule that is due at `first`, and then at each interval."""
    minutes, rest_ms = divmod(interval.ms, 60_000)
    if rest_ms:
        raise ValueError(interval)
    if minutes % 60:
        return Recurrence(minutes, "m", first)
    return Recurrence(minutes // 60, "h", first)


def _split_time_of_day(text: str, old: time | None) -> tuple[str, time | None]:
    """Split `every 2w at 7` into `every 2 weeks` and 7:00, or 19:00 if that is near `old`."""
    text = re.sub(r"^every (\d+) ?([dw])\b", lambda m: f"every {m[1]} {_SPELLED_OUT[m[2]]}", text)
    if old is not None:
        return split_clock(text, partial(is_near, old))
    return split_clock(text, lambda hour: hour in MORNING_HOURS)


def _parse_period(text: str, earliest: date, *, has_start: bool) -> tuple[int, _Days]:
    """Parse a text such as `every 2 weeks monday` into its count, here 2, and its days."""
    before, every, after = text.partition("every")
    after = after.strip()
    period = _PERIOD.match(after)
    if not every or period is None:
        raise ValueError(text)
    unit = _Unit(period["unit"]) if period["unit"] else None
    if unit is None and text.endswith(" month"):  # "every 15th [of the] month"
        unit = _Unit.MONTH

    # The words on both sides of the period name the days: "1st every month", "every month 1st".
    days = f"{before} {after[period.end() :]}"
    # In "every 15th [of] every month", this leaves "15th every month", of which "15th" is the day.
    days = days.replace("every ", "").removesuffix(" month").strip()
    if not days and unit not in (None, _Unit.DAY) and not has_start:
        raise MalformedInput("is ambiguous; write on which day")
    count = int(period["count"] or 1)
    if count > 1 and unit == _Unit.DAY and _weekdays(days):
        raise MalformedInput("is ambiguous; with a weekday, write the count in weeks")
    return count, _parse_days(days, unit, earliest)


def _parse_days(text: str, unit: _Unit | None, earliest: date) -> _Days:
    """Parse the days within a week, month or year, such as `mon-wed`, `15th` or `14 march`.

    If `unit` is None, the text implies it. If `text` is empty, `earliest` supplies the day.
    """
    if not text and unit in (None, _Unit.DAY):
        return _Days("* * *", _Unit.DAY, earliest)

    weekdays = _weekdays(text) if text else [earliest.weekday()]
    if unit in (None, _Unit.DAY, _Unit.WEEK) and weekdays:
        names = ",".join(WEEKDAYS[day][:3].lower() for day in weekdays)
        first = earliest + timedelta(days=(weekdays[0] - earliest.weekday()) % 7)
        return _Days(f"* * {names}", _Unit.WEEK, first if len(weekdays) == 1 else None)

    if unit == _Unit.MONTH and text in _MONTH_ENDS:
        return _Days(f"{_MONTH_ENDS[text]} * *", _Unit.MONTH, None)
    nth = _NTH_WEEKDAY.fullmatch(text)
    if unit == _Unit.MONTH and nth and (weekday := index_of(nth[2], WEEKDAYS)) is not None:
        position = f"#{nth[1]}" if nth[1] else "L"
        return _Days(f"* * {weekday + 1}{position}", _Unit.MONTH, None)
    ordinal = _DAY_NUMBER.fullmatch(text)
    if unit in (None, _Unit.MONTH) and (ordinal or not text):
        first = days_named(f"{ordinal[1]}th" if ordinal else "", earliest)[0]
        # Cron would skip the months that are too short, whereas a Recurrence uses their last day.
        is_in_every_month = first.day <= SHORTEST_MONTH_DAYS
        return _Days(f"{first.day} * *" if is_in_every_month else None, _Unit.MONTH, first)

    words = text.split()
    is_date = len(words) == 2 and any(index_of(word, MONTHS) is not None for word in words)
    if unit in (None, _Unit.YEAR) and (is_date or not text):
        is_leap_day = _LEAP_DAY.fullmatch(text) is not None
        first = _next_leap_day(earliest) if is_leap_day else days_named(text, earliest)[0]
        return _Days(f"{first.day} {first.month} *", _Unit.YEAR, first)
    raise ValueError(text)


def _next_leap_day(earliest: date) -> date:
    """Return the first 29 February on or after `earliest`."""
    day = earliest
    while (day.month, day.day) != (2, 29):
        day += timedelta(days=1)
    return day


def _weekdays(text: str) -> list[int]:
    """Return the weekdays in a text such as `mon-wed and fridays`, where Monday is 0.

    The list is empty if the text has any other word.
    """
    days: set[int] = set()
    for word in re.sub(r" (to|through|-) ", "-", text).replace(" and ", " ").split():
        first, dash, last = (part.removesuffix("s") for part in word.partition("-"))
        start = index_of(first, WEEKDAYS)
        end = index_of(last, WEEKDAYS) if dash else start
        if first in _DAY_GROUPS and not dash:
            days.update(_DAY_GROUPS[first])
        elif start is None or end is None:
            return []
        else:
            length = (end - start) % 7 + 1  # a range such as fri-mon wraps around
            days.update((start + offset) % 7 for offset in range(length))
    return sorted(days)
