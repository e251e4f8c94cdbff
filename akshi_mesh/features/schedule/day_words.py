"""Read a day in English, such as `friday`, `in 2 weeks` or `last monday in march`.

The text comes from `split_clock` in `time_words.py`, so it is in lowercase, has digits for numbers,
and lacks filler words such as "the" and "of".
"""

import re
from collections.abc import Sequence
from datetime import date, timedelta
from typing import Final

from sandbox.errors import MalformedInput
from sandbox.formats.schedule_words import MONTHS, WEEKDAYS

# A time without a day is today, or tomorrow if it has passed.
_DAYS_AHEAD: Final = {"": (0, 1), "today": (0,), "tomorrow": (1,), "day after tomorrow": (2,)}
# "in 2 days", or "1 week from tomorrow".
_LATER: Final = re.compile(
    r"(?:in |(?=.{1,20} (?:from|after) ))(?P<count>\d+) ?(?P<unit>d|w|month|year)(?:ay|eek)?s?"
    r"(?: (?:from|after) (?P<start>.+))?"
)
# "end month", "15th next month" or "last friday in march".
_DAY_OF_MONTH: Final = re.compile(
    r"(?:end|(?P<nth>last|\d\d?(?=st|nd|rd|th))(?:st|nd|rd|th)?(?: (?P<kind>\w{0,6}day|\w{3}))??)"
    r" (?:in )?(?P<month>next month|\w+)"
)
_NEXT_WEEK: Final = re.compile(r"^next week | next week$")
_YEAR_FIRST_DATE: Final = re.compile(r"(\d{4})[-/](\d\d?)[-/](\d\d?)")
_AMBIGUOUS_DATE: Final = re.compile(r"\d\d?[./]\d\d?([./]\d*)?")  # 3/4 may be in March or April
_ORDINAL_DAY: Final = re.compile(r"([1-9]|[12]\d|3[01])(st|nd|rd|th)")
_ORDINAL_SUFFIX: Final = re.compile(r"(?<=\d)(st|nd|rd|th)\b")


def days_named(text: str, today: date) -> list[date]:
    """Return the days that `text` can mean, nearest first. On a Friday, `friday` includes today.

    Raises:
        ValueError: The text is not understood.
        MalformedInput: The text is ambiguous. The message continues a sentence that starts with it.
    """
    if text in _DAYS_AHEAD:
        return [today + timedelta(days=offset) for offset in _DAYS_AHEAD[text]]
    if days := _weekday_dates(text, today):
        return days
    if day := _later_day(text, today) or _day_of_month(text, today):
        return [day]
    first, _, rest = text.partition(" ")
    if first == "next" and index_of(rest, WEEKDAYS) is not None:
        raise MalformedInput(f"is ambiguous; write {rest} for the coming one, or give the date")
    if text in ("next week", "next month", "next year", "weekend", "next weekend"):
        raise MalformedInput("is ambiguous; write the weekday or the date")
    if first in _DAYS_AHEAD or index_of(first, WEEKDAYS) is not None:
        return _agreeing_days(first, rest, today)
    return _dates(text, today)


def _weekday_dates(text: str, today: date) -> list[date]:
    """Return the days that `friday` or `friday next week` can mean, or none for other text."""
    weekday = index_of(_NEXT_WEEK.sub("", text), WEEKDAYS)
    if weekday is None:
        return []
    ahead = weekday - today.weekday()
    offsets = [ahead + 7] if _NEXT_WEEK.search(text) else [ahead % 7, ahead % 7 + 7]
    return [today + timedelta(days=offset) for offset in offsets]


def _later_day(text: str, today: date) -> date | None:
    """Return the day that a text such as `in 2 weeks` names, or None for other text."""
    found = _LATER.fullmatch(text)
    if found is None:
        return None
    start = days_named(found["start"] or "today", today)[0]
    unit = {"d": "day", "w": "week"}.get(found["unit"], found["unit"])
    return day_after(start, int(found["count"]), unit)


def _agreeing_days(name: str, rest: str, today: date) -> list[date]:
    """Read a day that is given twice, as in `friday 2027-03-05` or `tomorrow 5th`."""
    named = days_named(name, today)
    days = [day for day in days_named(rest, today) if day.weekday() == named[0].weekday()]
    if not days or (name in _DAYS_AHEAD and days[0] not in named):
        raise MalformedInput("is ambiguous, because the weekday and the date disagree")
    return days


def _day_of_month(text: str, today: date) -> date | None:
    """Return the day that a text such as `2nd tuesday next month` names, or None for other text."""
    month_last = re.sub(r"^(next month) (.+)", r"\2 \1", text)
    found = _DAY_OF_MONTH.fullmatch(month_last)
    if found is None:
        return None
    day = None
    for first in _months_named(found["month"], today):
        days = _days_of_kind(first, found["kind"] or "day")
        nth = len(days) if found["nth"] in (None, "last") else int(found["nth"])
        day = days[nth - 1] if 0 < nth <= len(days) else None
        if day is None or day >= today:
            break
    return day


def _months_named(name: str, today: date) -> list[date]:
    """Return the first day of each month that `name` can mean, nearest first."""
    if (index := index_of(name, MONTHS)) is not None:
        ahead = (index + 1 - today.month) % 12
        months_ahead = [ahead, ahead + 12]
    else:
        months_ahead = {"month": [0], "next month": [1]}.get(name, [])
    return [months_after(today.replace(day=1), count) for count in months_ahead]


def _days_of_kind(first: date, kind: str) -> list[date]:
    """Return each "day", "weekday" or, say, "friday" of the month that starts on `first`."""
    weekdays = {"day": range(7), "weekday": range(5)}.get(kind) or [index_of(kind, WEEKDAYS)]
    days = (first + timedelta(days=offset) for offset in range(31))
    return [day for day in days if day.month == first.month and day.weekday() in weekdays]


def _dates(text: str, today: date) -> list[date]:
    """Like `days_named`, for `2027-03-14`, `14th`, `14 march` and `march 14th 2027`."""
    if iso := _YEAR_FIRST_DATE.fullmatch(text):
        return [date(*map(int, iso.groups()))]
    if _AMBIGUOUS_DATE.fullmatch(text):
        raise MalformedInput("is ambiguous; write a date as YEAR-MONTH-DAY, and a time as 18:30")
    if ordinal := _ORDINAL_DAY.fullmatch(text):
        number = int(ordinal[1])
        firsts = (months_after(today.replace(day=1), count) for count in range(4))
        days = (first + timedelta(days=number - 1) for first in firsts)
        return [day for day in days if day.day == number and day >= today]
    first, second, *year = _ORDINAL_SUFFIX.sub("", text).split()
    day, name = (first, second) if first.isdecimal() else (second, first)
    if (month := index_of(name, MONTHS)) is None or len(year) > 1:
        raise ValueError(text)
    if year:
        return [date(int(year[0]), month + 1, int(day))]
    if (month + 1, int(day)) < (today.month, today.day):
        return [date(today.year + 1, month + 1, int(day))]
    return [date(today.year, month + 1, int(day))]


def day_after(start: date, count: int, unit: str) -> date:
    """Add `count` units to `start`. The unit is "day", "week", "month" or "year"."""
    if unit in ("month", "year"):
        return months_after(start, 12 * count if unit == "year" else count)
    return start + timedelta(days=7 * count if unit == "week" else count)


def months_after(day: date, count: int) -> date:
    """Return the same day `count` months later, or the last day of a shorter month."""
    year, month_index = divmod(day.year * 12 + day.month + count, 12)  # of the following month
    last = date(year, month_index + 1, 1) - timedelta(days=1)
    return last.replace(day=min(day.day, last.day))


def index_of(word: str, names: Sequence[str]) -> int | None:
    """Return the position of the name that starts with `word`, which has at least 3 letters."""
    matches = (index for index, name in enumerate(names) if name.lower().startswith(word))
    return next(matches, None) if len(word) >= 3 else None
