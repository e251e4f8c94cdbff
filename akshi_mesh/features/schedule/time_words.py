"""Read the parts of a time in English: a duration, a time of day, and a day.

The functions take text from `normalized`. They raise ValueError for text that they do not know, and
MalformedInput for ambiguous text. `explaining` puts the user's text in front of that message.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import date, time, timedelta
from typing import Final

from akshi_mesh.errors import UsageError
from sandbox.errors import MalformedInput
from sandbox.formats.schedule_words import MONTHS, WEEKDAYS

MORNING: Final = time(9)  # for a day without a time
# The hour that a part of the day stands for, and the hours that it can qualify.
_DAY_PARTS: Final = {
    "morning": (MORNING.hour, range(1, 12)),
    "afternoon": (15, range(12, 19)),
    "evening": (19, range(16, 24)),
    "night": (20, range(18, 24)),
}
_NUMBER_WORDS: Final = "one two three four five six seven eight nine ten eleven twelve"
_NUMBERS: Final = {word: str(number) for number, word in enumerate(_NUMBER_WORDS.split(), 1)}
_NUMBERS.update(fifteen="15", twenty="20", thirty="30", forty="40", ninety="90")
_REWRITES: Final = (
    (re.compile(r"([ap])\.m\.?"), r"\1m"),
    (re.compile(r",|\.$| o['\u2019]?clock"), " "),
    (re.compile(r"\b(noon|midday)\b"), "12:00"),
    (re.compile(r"\b(working|business) day"), "weekday"),
    (re.compile(r"\btonight\b"), "today night"),
    (re.compile(r"\bthis (?=morning|afternoon|evening)"), "today "),
    (re.compile(r"(?<=\d)t(?=\d\d?:)"), " "),
    (re.compile(r"\b(\d\d?)\.(\d\d ?[ap]m)"), r"\1:\2"),
    (re.compile(r"(?<!and a )\bhalf (an )?hour"), "30 minutes"),
    (re.compile(r"\b(a )?quarter (of an )?hour"), "15 minutes"),
    (re.compile(r"\ban? (?=minute|hour|day|week|month|year|second)"), "1 "),
    (re.compile(r"(\d) (?:and a half (\w{1,9})|(\w{1,9}) and a half)"), r"\1.5 \2\3"),
    (re.compile(r"^(?:in )?(.{1,40}) from now\b"), r"in \1"),
    (re.compile(r"^(\d{1,4} (?:minute|hour)s?)$"), r"in \1"),
)
# A time of day with minutes, or with am or pm: "18:30", "7 pm".
_CLOCK: Final = re.compile(
    r"(?:^| )(?P<hour>\d\d?)(?::(?P<minute>\d\d)(?::(?P<second>\d\d))?|(?= ?[ap]m\b))"
    r" ?(?P<half>[ap]m)?(?: |$)"
)
# A number that only its position marks as an hour: "7", "at 7", "friday 7", "at 7 on friday".
_BARE_HOUR: Final = re.compile(
    r"(?:^(?=\d\d?$)|\bat |(?<=day )|(?<=tomorrow ))(\d\d?)$|\bat (\d\d?) (?=on |to|every |this )"
)
# "evening", or "8 in the evening".
_DAY_PART: Final = re.compile(
    r"(?:\b(\d\d?) (?=in the))?(?:in the )?\b(morning|afternoon|evening|night)\b"
)
_FILLER: Final = frozenset({"at", "on", "this", "the", "of"})
_DAYS_AHEAD: Final = {"": (0, 1), "today": (0,), "tomorrow": (1,), "day after tomorrow": (2,)}


@contextmanager
def explaining(text: str, forms: str) -> Iterator[None]:
    """Turn the errors of this module into one sentence about `text`."""
    try:
        yield
    except MalformedInput as unclear:
        raise MalformedInput(f"{text[:40]!r} {unclear.why}") from None
    except (ValueError, OverflowError, OSError, UsageError):
        raise MalformedInput(f"{text[:40]!r} is not a valid time; use {forms}") from None


def normalized(text: str) -> str:
    """Return `text` in lowercase, with one spelling for each number and unit.

    >>> normalized("In an hour and a half"), normalized("Tonight, at eight o'clock")
    ('in 1.5 hour', 'today night at 8')
    """
    text = re.sub(r"\w+", lambda word: _NUMBERS.get(word[0], word[0]), text.lower())
    for pattern, replacement in _REWRITES:
        text = pattern.sub(replacement, " ".join(text.split()))
    return text


def split_clock(
    text: str, is_meant: Callable[[int], bool] = lambda _: False
) -> tuple[str, time | None]:
    """Split `text` into the words about the day, and the time of day.

    A bare `7` can mean 7:00 or 19:00. Unless the text has a word such as `evening`, `is_meant` must
    accept exactly one of the two hours.
    """
    clock = None
    hours: Sequence[int] = range(24)
    if part := _DAY_PART.search(text):
        usual_hour, hours = _DAY_PARTS[part[2]]
        clock = time(usual_hour)
        is_meant = hours.__contains__
        text = " ".join(_DAY_PART.sub(f"at {part[1]}" if part[1] else "", text, 1).split())
    if found := _CLOCK.search(text):
        hour = int(found["hour"])
        if found["half"]:
            if not 1 <= hour <= 12:
                raise ValueError(text)
            hour = hour % 12 + (12 if found["half"] == "pm" else 0)
        elif hour not in hours and hour + 12 in hours:
            hour += 12
        clock = time(hour, int(found["minute"] or 0), int(found["second"] or 0))
    elif found := _BARE_HOUR.search(text):
        hour = int(found[1] or found[2])
        readings = [hour]
        if 1 <= hour <= 12:
            readings = list(filter(is_meant, (hour % 12, hour % 12 + 12)))
        if len(readings) != 1:
            raise MalformedInput(f"is ambiguous; write {hour % 12}:00 or {hour % 12 + 12}:00")
        clock = time(readings[0])
    if (clock is not None and clock.hour not in hours) or "midnight" in text:
        raise MalformedInput("is ambiguous; write the day, and the time on the 24-hour clock")
    rest = text if found is None else f"{text[: found.start()]} {text[found.end() :]}"
    return " ".join(word for word in rest.split() if word not in _FILLER), clock


def days_named(text: str, today: date) -> list[date]:
    """Return the days that `text` can mean, nearest first."""
    offsets: Sequence[int] | None = _DAYS_AHEAD.get(text)
    if (weekday := index_of(text, WEEKDAYS)) is not None:
        ahead = (weekday - today.weekday()) % 7
        offsets = (ahead, ahead + 7)
    if later := re.fullmatch(r"in (\d+) ?(d|w|month|year)(?:ay|eek)?s?", text):
        count = int(later[1]) * {"w": 7, "year": 12}.get(later[2], 1)
        if later[2] in ("month", "year"):
            return [months_after(today, count)]
        offsets = (count,)
    if offsets is not None:
        return [today + timedelta(days=offset) for offset in offsets]
    if last := re.fullmatch(r"last (week)?day month", text):
        end = months_after(today.replace(day=1), 1) - timedelta(days=1)
        weekend_days = max(0, end.weekday() - WEEKDAYS.index("Friday")) if last[1] else 0
        return [end - timedelta(days=weekend_days)]
    first, _, rest = text.partition(" ")
    if first == "next" and index_of(rest, WEEKDAYS) is not None:
        raise MalformedInput(f"is ambiguous; write {rest} for the coming one, or give the date")
    if text in ("next week", "next month", "next year", "weekend", "next weekend"):
        raise MalformedInput("is ambiguous; write the weekday or the date")
    if first in _DAYS_AHEAD or index_of(first, WEEKDAYS) is not None:  # as in "friday 2027-03-05"
        named = days_named(first, today)
        days = [day for day in days_named(rest, today) if day.weekday() == named[0].weekday()]
        if days and (first not in _DAYS_AHEAD or days[0] in named):
            return days
        raise MalformedInput("is ambiguous, because the weekday and the date disagree")
    return _dates(text, today)


def _dates(text: str, today: date) -> list[date]:
    """Like `days_named`, for `2027-03-14`, `14th`, `14 march` and `march 14th 2027`."""
    if iso := re.fullmatch(r"(\d{4})[-/](\d\d?)[-/](\d\d?)", text):
        return [date(*map(int, iso.groups()))]
    if re.fullmatch(r"\d\d?[./]\d\d?([./]\d*)?", text):
        raise MalformedInput("is ambiguous; write a date as YEAR-MONTH-DAY, and a time as 18:30")
    if ordinal := re.fullmatch(r"([1-9]|[12]\d|3[01])(st|nd|rd|th)", text):
        number = int(ordinal[1])
        firsts = (months_after(today.replace(day=1), count) for count in range(4))
        days = (first + timedelta(days=number - 1) for first in firsts)
        return [day for day in days if day.day == number and day >= today]
    first, second, *year = re.sub(r"(?<=\d)(st|nd|rd|th)\b", "", text).split()
    day, name = (first, second) if first.isdecimal() else (second, first)
    if (month := index_of(name, MONTHS)) is None or len(year) > 1:
        raise ValueError(text)
    if year:
        return [date(int(year[0]), month + 1, int(day))]
    if (month + 1, int(day)) < (today.month, today.day):
        return [date(today.year + 1, month + 1, int(day))]
    return [date(today.year, month + 1, int(day))]


def months_after(day: date, count: int) -> date:
    """Return the same day `count` months later, or the last day of a shorter month."""
    year, month_index = divmod(day.year * 12 + day.month + count, 12)  # of the following month
    last = date(year, month_index + 1, 1) - timedelta(days=1)
    return last.replace(day=min(day.day, last.day))


def index_of(word: str, names: Sequence[str]) -> int | None:
    """Return the position of the name that starts with `word`, which has at least 3 letters."""
    matches = (index for index, name in enumerate(names) if name.lower().startswith(word))
    return next(matches, None) if len(word) >= 3 else None
