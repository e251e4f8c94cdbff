"""Describe a schedule and its rule in words. No clock or time zone is needed."""

import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import date, datetime
from typing import Final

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
NOUNS: Final = {"remind": "Reminder", "run": "Scheduled task", "watch": "Watcher"}  # by kind
SHORTEST_MONTH_DAYS: Final = 28
LISTED_MAX: Final = 6  # more times or days are easier to read as a cron expression
_UNITS: Final = {"mo": "month", "w": "week", "d": "day", "h": "hour", "m": "minute", "s": "second"}
# One term of a duration, such as the "30m" in "1h30m".
_DURATION_TERM: Final = re.compile(r"([0-9]{1,9})(mo|[wdhms])")
# "every DURATION [from START]" or "[cron] EXPRESSION", followed by an optional time zone.
_RULE: Final = re.compile(
    r"(?:every (?P<span>(?:[0-9]{1,9}(?:mo|[wdhms]))+)(?: from (?P<start>[-0-9]{10}T\d\d:\d\d))?"
    r"|(?:cron )?(?P<cron>@\w+|[\d*]\S* [\d*]\S*(?: \S+){3}))(?P<zone> \S+)?"
)
# A rule with an end date: "RULE until END", followed by an optional time zone.
_ENDING: Final = re.compile(
    r"(?P<rule>.{1,220}) until (?P<until>[-0-9]{10}T\d\d:\d\d)(?P<zone> \S+)?"
)
# Nodes store and exchange targets, so these nouns must not change, even if `NOUNS` does.
_TARGET_NOUNS: Final = {"remind": "reminder", "run": "scheduled task", "watch": "watcher"}
_TARGET: Final = re.compile(r"(reminder|scheduled task|watcher) [\w-]+: (.+)", re.DOTALL)


def format_target(kind: str, name: str, text: str) -> str:
    """Identify a schedule in the `target` of an approval request. The format must not change."""
    return f"{_TARGET_NOUNS[kind]} {name}: {text}"


def parse_target(target: str) -> tuple[str, str] | None:
    """Return the noun and the text in a result of `format_target`, or None for any other string.

    >>> parse_target(format_target("run", "r1", "Water: plants"))
    ('scheduled task', 'Water: plants')
    """
    found = _TARGET.fullmatch(target)
    return (found[1], found[2]) if found else None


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
    if ending := _ENDING.fullmatch(rule):
        with suppress(ValueError):  # the date does not exist
            end = datetime.fromisoformat(ending["until"])
            day = f"{WEEKDAYS[end.weekday()]} {end.day} {MONTHS[end.month - 1]} {end.year}"
            is_end_of_day = (end.hour, end.minute) == (23, 59)
            clock = "" if is_end_of_day else f" at {end.hour}:{end.minute:02}"
            return f"{describe_rule(ending['rule'])}, until {day}{clock}{ending['zone'] or ''}"
    if found := _RULE.fullmatch(rule):
        with suppress(ValueError):  # the rule is invalid, or has no plain form
            if found["cron"]:
                words = _cron(*CRON_MACROS.get(found["cron"], found["cron"]).lower().split())
            elif found["start"]:
                words = _with_start(found["span"], datetime.fromisoformat(found["start"]))
            else:
                words = _every(found["span"])
            return words + (found["zone"] or "")
    # The rule may already be in words, such as "every 1 hour".
    return re.sub(r"^every 1 (?=[a-z]+$)", "every ", rule)


def _every(span: str) -> str:
    """Describe a duration such as `1h30m`."""
    parts = [(int(count), _UNITS[unit]) for count, unit in _DURATION_TERM.findall(span)]
    if len(parts) == 1 and parts[0][0] == 1:
        return f"every {parts[0][1]}"
    return "every " + _joined([f"{n} {unit}" if n == 1 else f"{n} {unit}s" for n, unit in parts])


def _with_start(span: str, start: datetime) -> str:
    """Describe a rule that repeats after each duration `span`, beginning at `start`."""
    weekday = WEEKDAYS[start.weekday()]
    clock = f"at {start.hour}:{start.minute:02}"
    starting = f"starting {start.day} {MONTHS[start.month - 1]} {start.year}"
    if span.endswith(("h", "m", "s")):
        return f"{_every(span)}, {starting} {clock}"
    idioms = {"1w": f"every {weekday}", "2w": f"every other {weekday}", "12mo": "every year"}
    on_day = f" on {weekday}" if span.endswith("w") else ""
    if span.endswith("mo"):
        on_day = f" on the {_ordinal(start.day)}"
        on_day += " (or the month's last day)" if start.day > SHORTEST_MONTH_DAYS else ""
    return f"{idioms.get(span, _every(span) + on_day)} {clock}, {starting}"


def _cron(*fields: str) -> str:
    """Describe a cron expression. Raises ValueError if it has no plain form."""
    minute, hour, day, month, weekday = fields
    days = _days(day, month, weekday)
    minutes = _values(minute, range(60))
    hours = _values(hour, range(24))
    if len(minutes) * len(hours) <= LISTED_MAX:
        return f"{days} at {_joined([f'{h}:{m:02}' for h in hours for m in minutes])}"
    # Too many times to list, so describe a range. That needs consecutive hours and even spacing.
    step = 60 // len(minutes)
    if hours != list(range(hours[0], hours[-1] + 1)) or 60 % len(minutes):
        raise ValueError(hour)
    if minutes != list(range(minutes[0], minutes[0] + 60, step)):
        raise ValueError(minute)
    frequency = "every hour" if step == 60 else _every(f"{step}m")
    if (days, hour, minutes[0]) == ("every day", "*", 0):
        return "every hour on the hour" if step == 60 else frequency
    return f"{days}, {frequency} from {hours[0]}:{minutes[0]:02} to {hours[-1]}:{minutes[-1]:02}"


def _days(day: str, month: str, weekday: str) -> str:
    """Describe the last three cron fields. Raises ValueError if they have no plain form."""
    # "5l" is the month's last Friday, and "5#2" is its second Friday. 0 and 7 are Sunday.
    if (day, month) == ("*", "*") and (nth := re.fullmatch(r"([0-7])(?:l|#([1-4]))", weekday)):
        position = _ordinal(int(nth[2])) if nth[2] else "last"
        return f"every month on the {position} {WEEKDAYS[int(nth[1]) - 1]}"
    if (day, month) == ("*", "*"):
        numbers = _values(weekday, range(8), (WEEKDAYS[-1], *WEEKDAYS[:-1]))  # 0 and 7 are Sunday
        names = tuple(WEEKDAYS[index] for index in sorted({(n - 1) % 7 for n in numbers}))
        groups: dict[tuple[str, ...], str] = {WEEKDAYS: "day", WEEKDAYS[:5]: "weekday"}
        return f"every {groups.get(names) or _joined(names)}"
    # "l" is the month's last day, and "lw" is its last weekday.
    if day in ("l", "lw") and (month, weekday) == ("*", "*"):
        return f"every month on the last {'day' if day == 'l' else 'weekday'}"
    days = _values(day, range(1, 32))
    if weekday != "*" or len(days) > LISTED_MAX:
        raise ValueError(day)
    if month == "*":
        months = "month that has the day," if days[-1] > SHORTEST_MONTH_DAYS else "month"
        return f"every {months} on the {_joined([_ordinal(number) for number in days])}"
    # Each of these lines raises ValueError unless the fields name one valid date.
    (month_number,) = _values(month, range(1, 13), MONTHS)
    (day_number,) = days
    years = "leap year" if date(2000, month_number, day_number) == date(2000, 2, 29) else "year"
    return f"every {years} on {day_number} {MONTHS[month_number - 1]}"


def _values(field: str, allowed: range, names: Sequence[str] = ()) -> list[int]:
    """Return the numbers that a cron field matches, given the `names` of the `allowed` numbers.

    Raises ValueError unless the field is a list of values and ranges, with optional steps.
    """
    for number, name in zip(allowed, names, strict=False):
        field = field.replace(name.lower(), str(number)).replace(name[:3].lower(), str(number))
    values: set[int] = set()
    for term in field.replace("*", f"{allowed[0]}-{allowed[-1]}").split(","):
        found = re.fullmatch(r"([0-9]{1,2})(?:-([0-9]{1,2})(?:/([0-9]{1,2}))?)?", term)
        if found is None:
            raise ValueError(term)
        first = int(found[1])
        last = int(found[2] or first)
        if not allowed[0] <= first <= last <= allowed[-1]:
            raise ValueError(term)
        values.update(range(first, last + 1, int(found[3] or 1)))
    return sorted(values)


def _ordinal(day: int) -> str:
    suffixes = {} if day in (11, 12, 13) else {1: "st", 2: "nd", 3: "rd"}
    return f"{day}{suffixes.get(day % 10, 'th')}"


def _joined(words: Sequence[str]) -> str:
    """Join words as in "a, b and c"."""
    return " and ".join(filter(None, (", ".join(words[:-1]), words[-1])))
