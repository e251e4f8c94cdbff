"""Describe a schedule and its rule in words. No clock or time zone is needed."""

import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from typing import Final, Literal

WEEKDAYS: Final = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
MONTHS: Final = (
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
)
CRON_MACROS: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
Kind = Literal["remind", "run", "watch"]
NOUNS: Final = {"remind": "Reminder", "run": "Scheduled task", "watch": "Watcher"}  # by kind
SHORTEST_MONTH_DAYS: Final = 28
_MONTH_DAYS_MAX: Final = (31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31)
LISTED_MAX: Final = 6  # more times or days are easier to read as a cron expression
_UNITS: Final = {"mo": "month", "w": "week", "d": "day", "h": "hour", "m": "minute", "s": "second"}
# One term of a duration, such as the "30m" in "1h30m".
_DURATION_TERM: Final = re.compile(r"([0-9]{1,9})(mo|[wdhms])")
# "every DURATION [[on DAY] from START]" or "[cron] EXPRESSION", followed by an optional time zone.
_RULE: Final = re.compile(
    r"(?:every (?P<span>(?:[0-9]{1,9}(?:mo|[wdhms]))+)"
    r"(?:(?: on (?P<day>29|30|31))? from (?P<start>[-0-9]{10}T\d\d:\d\d))?"
    r"|(?:cron )?(?P<cron>@\w+|[\d*]\S* [\d*]\S*(?: \S+){3}))(?P<zone> \S+)?"
)
# A rule with an end date: "RULE until END", followed by an optional time zone.
_ENDING: Final = re.compile(
    r"(?P<rule>.{1,220}) until (?P<until>[-0-9]{10}T\d\d:\d\d)(?P<zone> \S+)?"
)


class _NoPlainForm(Exception):
    """The rule is invalid, or words would not say exactly and briefly what it means."""


def describe_rule(rule: str) -> str:
    """Return exactly what a rule means, or the rule itself if it has no plain form.

    `rule` is any text. A time zone after the rule is kept.

    >>> describe_rule("cron 0 7 * * mon-fri (Asia/Tokyo)"), describe_rule("every 6h")
    ('every weekday at 7:00 (Asia/Tokyo)', 'every 6 hours')
    >>> describe_rule("every 2w from 2027-01-05T10:30")
    'every other Tuesday at 10:30, starting 5 January 2027'
    >>> describe_rule("cron 0 7 1 * mon"), describe_rule("tomorrow at 9:00")
    ('cron 0 7 1 * mon', 'tomorrow at 9:00')
    """
    with suppress(_NoPlainForm):
        if ending := _ENDING.fullmatch(rule):
            end = _parse_time(ending["until"])
            day = f"{WEEKDAYS[end.weekday()]} {end.day} {MONTHS[end.month - 1]} {end.year}"
            is_end_of_day = (end.hour, end.minute) == (23, 59)
            clock = "" if is_end_of_day else f" at {end.hour}:{end.minute:02}"
            return f"{describe_rule(ending['rule'])}, until {day}{clock}{ending['zone'] or ''}"
    with suppress(_NoPlainForm):
        if found := _RULE.fullmatch(rule):
            if found["cron"]:
                words = _describe_cron(found["cron"])
            elif found["start"]:
                start = _parse_time(found["start"])
                day_of_month = int(found["day"] or start.day)
                words = _describe_interval_from(found["span"], start, day_of_month)
            else:
                words = _describe_interval(found["span"])
            return words + (found["zone"] or "")
    # The rule may already be in words, such as "every 1 hour".
    return re.sub(r"^every 1 (?=[a-z]+$)", "every ", rule)


def _describe_interval(span: str) -> str:
    """Describe a duration such as `1h30m`."""
    parts = [(int(count), _UNITS[unit]) for count, unit in _DURATION_TERM.findall(span)]
    if len(parts) == 1 and parts[0][0] == 1:
        return f"every {parts[0][1]}"
    return "every " + _joined([f"{n} {unit}" if n == 1 else f"{n} {unit}s" for n, unit in parts])


def _describe_interval_from(span: str, start: datetime, day_of_month: int) -> str:
    """Describe a rule that repeats after each duration `span`, beginning at `start`."""
    weekday = WEEKDAYS[start.weekday()]
    clock = f"at {start.hour}:{start.minute:02}"
    starting = f"starting {start.day} {MONTHS[start.month - 1]} {start.year}"
    if span.endswith(("h", "m", "s")):
        return f"{_describe_interval(span)}, {starting} {clock}"
    idioms = {"1w": f"every {weekday}", "2w": f"every other {weekday}", "12mo": "every year"}
    on_day = f" on {weekday}" if span.endswith("w") else ""
    if span.endswith("mo"):
        on_day = f" on the {_ordinal(day_of_month)}"
        on_day += " (or the month's last day)" if day_of_month > SHORTEST_MONTH_DAYS else ""
    return f"{idioms.get(span, _describe_interval(span) + on_day)} {clock}, {starting}"


def _describe_cron(expression: str) -> str:
    """Describe five cron fields or a macro. Raises _NoPlainForm."""
    fields = CRON_MACROS.get(expression, expression).lower().split()
    if len(fields) != 5:  # an unknown macro
        raise _NoPlainForm
    minute, hour, day, month, weekday = fields
    days = _describe_days(day, month, weekday)
    minutes = _values(minute, range(60))
    hours = _values(hour, range(24))
    if len(minutes) * len(hours) <= LISTED_MAX:
        return f"{days} at {_joined([f'{h}:{m:02}' for h in hours for m in minutes])}"

    # There are too many times to list, so describe a range.
    step = 60 // len(minutes)
    are_hours_consecutive = hours == list(range(hours[0], hours[-1] + 1))
    are_minutes_evenly_spaced = minutes == list(range(minutes[0], minutes[0] + 60, step))
    if not (are_hours_consecutive and are_minutes_evenly_spaced):
        raise _NoPlainForm
    frequency = "every hour" if step == 60 else _describe_interval(f"{step}m")
    is_around_the_clock = days == "every day" and hour == "*"
    if is_around_the_clock and minutes[0] == 0:
        return "every hour on the hour" if step == 60 else frequency
    return f"{days}, {frequency} from {hours[0]}:{minutes[0]:02} to {hours[-1]}:{minutes[-1]:02}"


def _describe_days(day: str, month: str, weekday: str) -> str:
    """Describe the last three cron fields. Raises _NoPlainForm."""
    if day == "*" and month == "*":
        return _describe_weekdays(weekday)
    if weekday != "*":  # weekdays that are combined with days or months
        raise _NoPlainForm
    if month == "*":
        return _describe_days_of_month(day)
    return _describe_yearly_date(day, month)


def _describe_weekdays(weekday: str) -> str:
    """Describe the weekday field, in which both 0 and 7 are Sunday."""
    # "5l" is the month's last Friday, and "5#2" is its second Friday.
    if nth := re.fullmatch(r"([0-7])(?:l|#([1-4]))", weekday):
        position = _ordinal(int(nth[2])) if nth[2] else "last"
        return f"every month on the {position} {WEEKDAYS[int(nth[1]) - 1]}"
    numbers = _values(weekday, range(8), ("Sunday", *WEEKDAYS[:-1]))
    names = tuple(WEEKDAYS[index] for index in sorted({(number - 1) % 7 for number in numbers}))
    groups: dict[tuple[str, ...], str] = {WEEKDAYS: "day", WEEKDAYS[:5]: "weekday"}
    return f"every {groups.get(names) or _joined(names)}"


def _describe_days_of_month(day: str) -> str:
    if day in ("l", "lw"):
        return f"every month on the last {'day' if day == 'l' else 'weekday'}"
    days = _values(day, range(1, 32))
    if len(days) > LISTED_MAX:
        raise _NoPlainForm
    ordinals = _joined([_ordinal(number) for number in days])
    if days[-1] > SHORTEST_MONTH_DAYS:
        return f"every month that has the day, on the {ordinals}"
    return f"every month on the {ordinals}"


def _describe_yearly_date(day: str, month: str) -> str:
    days = _values(day, range(1, 32))
    months = _values(month, range(1, 13), MONTHS)
    is_single_date = len(days) == 1 and len(months) == 1
    if not is_single_date or days[0] > _MONTH_DAYS_MAX[months[0] - 1]:
        raise _NoPlainForm
    date = f"{days[0]} {MONTHS[months[0] - 1]}"
    return f"every leap year on {date}" if date == "29 February" else f"every year on {date}"


def _parse_time(text: str) -> datetime:
    try:
        return datetime.fromisoformat(text)
    except ValueError:  # the date or time does not exist
        raise _NoPlainForm from None


def _values(field: str, allowed: range, names: Sequence[str] = ()) -> list[int]:
    """Return the numbers that a cron field matches, given the `names` of the `allowed` numbers.

    Raises _NoPlainForm unless the field is a list of values and ranges, with optional steps.
    """
    for number, name in zip(allowed, names, strict=False):
        field = field.replace(name.lower(), str(number)).replace(name[:3].lower(), str(number))
    values: set[int] = set()
    for term in field.replace("*", f"{allowed[0]}-{allowed[-1]}").split(","):
        found = re.fullmatch(r"([0-9]{1,2})(?:-([0-9]{1,2})(?:/([0-9]{1,2}))?)?", term)
        if found is None:
            raise _NoPlainForm
        first = int(found[1])
        last = int(found[2] or first)
        step = int(found[3] or 1)
        if step == 0 or not allowed[0] <= first <= last <= allowed[-1]:
            raise _NoPlainForm
        values.update(range(first, last + 1, step))
    return sorted(values)


def _ordinal(day: int) -> str:
    suffixes = {} if day in (11, 12, 13) else {1: "st", 2: "nd", 3: "rd"}
    return f"{day}{suffixes.get(day % 10, 'th')}"


def _joined(words: Sequence[str]) -> str:
    """Join words as in "a, b and c"."""
    return " and ".join(filter(None, (", ".join(words[:-1]), words[-1])))
