"""Parse a time for the assistant's tools, which accept more than `schedule add`.

The tools may guess, because the node confirms the result to the owner. `schedule add` has to keep
its documented readings and refusals. So this module rewrites an ambiguous time into text that the
common parser knows, and adds the end of a repetition, such as "until Friday".
"""

import re
from collections.abc import Callable
from datetime import date, datetime, time, timedelta, tzinfo
from typing import Final

from akshi_mesh.features.schedule.day_words import day_after, days_named, index_of
from akshi_mesh.features.schedule.moments import Once, local_time, without_own_zone
from akshi_mesh.features.schedule.repeats import (
    MORNING_HOURS,
    UnsupportedEnd,
    is_repeating,
    normalized_repeat,
)
from akshi_mesh.features.schedule.rows import Rule
from akshi_mesh.features.schedule.time_words import (
    UnclearTime,
    explaining,
    split_clock,
)
from akshi_mesh.features.schedule.times import (
    EndingRule,
    EndlessRule,
)
from sandbox.errors import MalformedInput
from sandbox.formats.schedule_words import MONTHS, SHORTEST_MONTH_DAYS, WEEKDAYS

_END_FORMS: Final = "a repeating time, and then until DAY, for N days, or for N times"
_DAY_END: Final = time(23, 59)
_MINUTE: Final = timedelta(minutes=1)
_SHORTEST_DAY_MS: Final = 23 * 3_600_000  # when daylight saving starts
_CLOCK_UNITS_MS: Final = {"minute": 60_000, "hour": 3_600_000}
_ENDS_AT_ONCE: Final = "would end after the first time; leave out how long each one lasts"
# A time from 1:00 to 5:59 without a leading zero, am or pm. It may mean the afternoon.
_NIGHT_CLOCK: Final = re.compile(
    r"(?:(?<![\w:+-])|(?<=\d)T)([1-5]):(\d\d)(?::\d\d)?(?![\d:]| ?[ap]\.?m)", re.IGNORECASE
)
_EVERY_N_DAYS: Final = re.compile(r"every (\d+ )?days?")
# "15.02." or "15.02.2027".
_DOTTED_DATE: Final = re.compile(r"(?<!at )\b(\d\d?)\.(0?[1-9]|1[0-2])\.(\d{4})?(?!\d)")
# "until friday", "for the next 2 weeks" or "for 3 times". Without "for", "every day 3 times" may
# mean three times a day, so it is not an end.
_END: Final = re.compile(
    r"\b(?:until|till|ending) (?P<until>.{1,60}?)(?= starting| beginning| every|$)"
    r"|\bfor (?:the )?(?:next )?(?:(?P<count>\d{1,3}) ?)?"
    r"(?P<unit>minute|hour|day|week|month|year)s?\b"
    r"|(?:\bfor |(?<! day )(?<!week )(?<!month ))\b(?P<times>[1-9]\d?) times(?= starting|$)"
)


def parse_conversational(
    when: str, now_ms: int, zone: tzinfo | None, parse: Callable[[str], Rule]
) -> Rule:
    """Parse `when`, which may be ambiguous or have an end. Raises MalformedInput.

    `parse` is the common parser, and receives an unambiguous text without the end.
    """
    if "*" in when or when.lower().startswith("cron"):
        return parse(when)
    text = _disambiguated(without_own_zone(when, now_ms, zone), local_time(now_ms, zone).date())
    if is_repeating(text) and (end := _END.search(normalized_repeat(text))):
        with explaining(when, _END_FORMS):
            return _with_end(end, now_ms, zone, parse)
    try:
        return parse(text)
    except UnsupportedEnd:  # the end has a form that `_END` does not match
        raise UnclearTime(when, f"is unclear; use {_END_FORMS}") from None
    except UnclearTime as unclear:  # quote the user's text instead of the rewritten one
        raise UnclearTime(when, unclear.reason) from None


def _disambiguated(text: str, today: date) -> str:
    """Choose a reading for `next Monday` and `15.02.`, and put `3:30` on the 12-hour clock."""

    def next_weekday(found: re.Match[str]) -> str:
        if index_of(found[1].lower(), WEEKDAYS) is None:
            return found[0]
        return str(days_named(found[1].lower(), today + timedelta(days=1))[0])

    def spelled_date(found: re.Match[str]) -> str:
        day, month, year = found.groups("")
        return f"{day}th {MONTHS[int(month) - 1]} {year}"

    text = re.sub(r"(?i)\bnext (\w+)", next_weekday, text)
    text = _DOTTED_DATE.sub(spelled_date, text)
    # `split_clock` reads "3:30" on the 24-hour clock, but treats "30 past 3" as ambiguous.
    return _NIGHT_CLOCK.sub(r" at \2 past \1", text)


def _with_end(
    end: re.Match[str], now_ms: int, zone: tzinfo | None, parse: Callable[[str], Rule]
) -> EndingRule:
    """Parse the repeating time in which `end` was found."""
    text = " ".join(f"{end.string[: end.start()]} {end.string[end.end() :]}".split())
    if _END.search(text):
        raise MalformedInput("has two ends; write one")
    if _EVERY_N_DAYS.fullmatch(text):
        text = f"on {text}"  # calendar days like those of the end, rather than an interval
    if end["until"]:
        return _parse_until(text, end["until"], now_ms, zone, parse)
    rule = _endless(parse(text))
    if end["times"]:
        return EndingRule(rule, _end_after_times(rule, int(end["times"]), now_ms, zone))
    count = int(end["count"] or 1)
    return EndingRule(rule, _end_after_period(rule, count, end["unit"], now_ms, zone))


def _parse_until(
    text: str, until: str, now_ms: int, zone: tzinfo | None, parse: Callable[[str], Rule]
) -> EndingRule:
    """Parse the repeating time `text`, which ends on the day or at the time `until`."""
    rule = _endless(parse(text))
    is_daily = _is_at_most_daily(rule)
    end_day, end_clock = split_clock(until, lambda hour: is_daily and hour in MORNING_HOURS)
    if is_daily and end_clock:
        if not end_day:
            raise MalformedInput(_ENDS_AT_ONCE)
        _, rule_clock = split_clock(text, lambda hour: hour in MORNING_HOURS)
        if rule_clock is None:  # in "every day until Friday at 8pm", 8pm belongs to the rule
            rule = _endless(parse(f"at {end_clock:%H:%M} {text}"))
            end_clock = None

    today = local_time(now_ms, zone).date()
    first = _occurrence(rule, 1, now_ms, zone)
    ends = [datetime.combine(day, end_clock or _DAY_END) for day in days_named(end_day, today)]
    # On a Friday, "until Friday" means the next one.
    later = (end for end in ends if end >= first and (end.date() > today or not end_day))
    return EndingRule(rule, next(later, ends[0]))


def _end_after_times(rule: EndlessRule, count: int, now_ms: int, zone: tzinfo | None) -> datetime:
    """Return the last minute of a rule that is due `count` times."""
    if _is_at_most_daily(rule):
        return datetime.combine(_occurrence(rule, count, now_ms, zone), _DAY_END)
    return _occurrence(rule, count + 1, now_ms, zone) - _MINUTE


def _end_after_period(
    rule: EndlessRule, count: int, unit: str, now_ms: int, zone: tzinfo | None
) -> datetime:
    """Return the last minute of a rule that lasts `count` units from its first due time."""
    if unit in _CLOCK_UNITS_MS:
        if _is_at_most_daily(rule):
            raise MalformedInput(_ENDS_AT_ONCE)
        first_ms = rule.after(now_ms, zone) or now_ms
        return _local_minute(first_ms + count * _CLOCK_UNITS_MS[unit], zone) - _MINUTE
    first = _occurrence(rule, 1, now_ms, zone)
    day = day_after(first.date(), count, unit)
    if unit in ("month", "year"):
        period = _occurrence(rule, 2, now_ms, zone) - first
        if period.days >= SHORTEST_MONTH_DAYS:
            day = day.replace(day=1)  # the first Monday has another date in each month
    return datetime.combine(day, time(0) if _is_at_most_daily(rule) else first.time()) - _MINUTE


def _is_at_most_daily(rule: EndlessRule) -> bool:
    # Such a rule ends with a whole day, so that its end still fits if its time of day is changed.
    return not rule.repeats_within(_SHORTEST_DAY_MS)


def _occurrence(rule: Rule, number: int, now_ms: int, zone: tzinfo | None) -> datetime:
    """Return the local time at which `rule` is due for the `number`th time from now."""
    at_ms = now_ms
    for _ in range(number):
        at_ms = rule.after(at_ms, zone) or at_ms
    return _local_minute(at_ms, zone)


def _local_minute(at_ms: int, zone: tzinfo | None) -> datetime:
    return local_time(at_ms, zone).replace(tzinfo=None, second=0, microsecond=0)


def _endless(rule: Rule) -> EndlessRule:
    """Return `rule` without the end that a moved schedule had. Raises ValueError for `Once`."""
    if isinstance(rule, Once):
        raise ValueError(rule)
    return rule.rule if isinstance(rule, EndingRule) else rule
