"""Parse a time for the assistant's tools, which accept more than `schedule add`.

The tools may guess, because the node confirms the result to the owner. `schedule add` has to keep
its documented readings and refusals. So this module rewrites an ambiguous time into text that the
common parser knows, and adds the end of a repetition, such as "until Friday".
"""

import re
from collections.abc import Callable
from datetime import date, datetime, time, timedelta, tzinfo
from typing import Final

from akshi_mesh.features.schedule.moments import Once, local_time, without_own_zone
from akshi_mesh.features.schedule.repeats import MORNING_HOURS, NO_END, is_repeating, rewritten
from akshi_mesh.features.schedule.rows import Rule
from akshi_mesh.features.schedule.time_words import (
    UnclearTime,
    days_named,
    explaining,
    index_of,
    split_clock,
)
from akshi_mesh.features.schedule.times import MACHINE_ZONE, Cron, EndingRule, Interval, Recurrence
from sandbox.errors import MalformedInput
from sandbox.formats.schedule_words import MONTHS, SHORTEST_MONTH_DAYS, WEEKDAYS

_END_FORMS: Final = "a repeating time, and then until DAY, for N days, or for N times"
_DAY_END: Final = time(23, 59)
_SHORTEST_DAY_MS: Final = 23 * 3_600_000
# A time from 1:00 to 5:59 without a leading zero, am or pm. It may mean the afternoon.
_NIGHT_CLOCK: Final = re.compile(
    r"(?:(?<![\w:+-])|(?<=\d)T)([1-5]):(\d\d)(?::\d\d)?(?![\d:]| ?[ap]\.?m)", re.IGNORECASE
)
# "15.02." or "15.02.2027".
_DOTTED_DATE: Final = re.compile(r"(?<!at )\b(\d\d?)\.(0?[1-9]|1[0-2])\.(\d{4})?(?!\d)")
# "Every day 3 times" may mean three times a day, so it is not an end.
_END: Final = re.compile(
    r"\b(?:until|till|ending) (?P<until>.{1,60}?)(?= starting| beginning| every|$)"
    r"|\bfor (?:the )?(?:next )?(?:(?P<count>\d{1,3}) ?)?"
    r"(?P<unit>minute|hour|day|week|month|year)s?\b"
    r"|(?:\bfor |(?<! day )(?<!week )(?<!month ))\b(?P<times>[1-9]\d?) times(?= starting|$)"
)


def parse_conversational(
    when: str, now_ms: int, zone: tzinfo | None, parse: Callable[[str], Rule]
) -> Rule:
    """Parse `when` with `parse`, which knows no ends. Raises MalformedInput."""
    if "*" in when or when.lower().startswith("cron"):
        return parse(when)
    text = _settled(without_own_zone(when, now_ms, zone), local_time(now_ms, zone).date())
    if is_repeating(text) and (end := _END.search(rewritten(text))):
        with explaining(when, _END_FORMS):
            return _with_end(end, now_ms, zone, parse)
    try:
        return parse(text)
    except UnclearTime as unclear:
        is_end = unclear.reason == NO_END  # an end of a form that `_END` does not know
        raise UnclearTime(
            when, f"is unclear; use {_END_FORMS}" if is_end else unclear.reason
        ) from None


def _settled(text: str, today: date) -> str:
    """Choose a reading for `next Monday` and `15.02.`, and put `3:30` on the 12-hour clock."""

    def next_weekday(found: re.Match[str]) -> str:
        if index_of(found[1].lower(), WEEKDAYS) is None:
            return found[0]
        return str(days_named(found[1].lower(), today + timedelta(days=1))[0])

    text = re.sub(r"(?i)\bnext (\w+)", next_weekday, text)
    text = _DOTTED_DATE.sub(lambda m: f"{m[1]}th {MONTHS[int(m[2]) - 1]} {m[3] or ''}", text)
    return _NIGHT_CLOCK.sub(r" at \2 past \1", text)


def _with_end(
    end: re.Match[str], now_ms: int, zone: tzinfo | None, parse: Callable[[str], Rule]
) -> EndingRule:
    """Parse the repeating time in which `end` was found."""
    text = " ".join(f"{end.string[: end.start()]} {end.string[end.end() :]}".split())
    if _END.search(text):
        raise MalformedInput("has two ends; write one")
    if re.fullmatch(r"every (\d+ )?days?", text):
        text = f"on {text}"  # calendar days like those of the end, rather than an interval
    rule = _endless(parse(text))
    # A rule that is due at most once a day ends with a whole day, which suits any time of day.
    is_daily = not rule.repeats_within(_SHORTEST_DAY_MS)
    day_text, clock = split_clock(end["until"] or "", lambda h: is_daily and h in MORNING_HOURS)
    if is_daily and day_text and clock and not split_clock(text, MORNING_HOURS.__contains__)[1]:
        rule = _endless(parse(f"at {clock:%H:%M} {text}"))  # "every day until Friday at 8pm"
        clock = None
    if is_daily and (end["unit"] in ("minute", "hour") or (clock and not day_text)):
        raise MalformedInput("would end after the first time; leave out how long each one lasts")

    def due(number: int) -> datetime:
        """Return the local time of the rule's occurrence `number`, where 0 is now."""
        at_ms = now_ms
        for _ in range(number):
            at_ms = rule.after(at_ms, zone or MACHINE_ZONE) or at_ms
        return local_time(at_ms, zone).replace(tzinfo=None, second=0, microsecond=0)

    now = due(0)
    first = due(1)
    if end["until"]:
        ends = [
            datetime.combine(day, clock or _DAY_END) for day in days_named(day_text, now.date())
        ]
        # On a Friday, "until Friday" means the next one.
        later = (at for at in ends if at >= first and (at.date() > now.date() or not day_text))
        return EndingRule(rule, next(later, ends[0]))
    if end["times"] and is_daily:
        return EndingRule(rule, datetime.combine(due(int(end["times"])), _DAY_END))
    count = int(end["times"] or end["count"] or 1)
    if end["times"]:
        stop = due(count + 1)
    elif end["unit"] in ("minute", "hour"):
        span_ms = count * (60_000 if end["unit"] == "minute" else 3_600_000)
        stop_ms = (rule.after(now_ms, zone or MACHINE_ZONE) or now_ms) + span_ms
        stop = local_time(stop_ms, zone).replace(tzinfo=None, second=0, microsecond=0)
    else:
        day = days_named(f"in {count} {end['unit']}", first.date())[0]
        if end["unit"] in ("month", "year") and (due(2) - first).days >= SHORTEST_MONTH_DAYS:
            day = day.replace(day=1)  # the first Monday has another date in each month
        stop = datetime.combine(day, time(0) if is_daily else first.time())
    return EndingRule(rule, stop - timedelta(minutes=1))


def _endless(rule: Rule) -> Interval | Cron | Recurrence:
    if isinstance(rule, Once):
        raise ValueError(rule)
    return rule.rule if isinstance(rule, EndingRule) else rule
