"""Find the schedule that the user's words describe, and apply a new time to it. No I/O."""

import re
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, time, tzinfo
from typing import Final

from akshi_mesh.features.schedule.moments import Once, describe_moment, is_near, local_time
from akshi_mesh.features.schedule.repeats import is_repeating, parse_rule
from akshi_mesh.features.schedule.rows import Rule, StoredSchedule
from akshi_mesh.features.schedule.time_words import explaining, normalized, split_clock
from akshi_mesh.features.schedule.times import Cron, EndingRule, Recurrence
from sandbox.errors import MalformedInput
from sandbox.formats.schedule_words import describe_rule

JUST_FIRED_MS: Final = 3_600_000  # for this long, a delivered reminder ranks with pending ones
SNOOZABLE_MS: Final = 24 * 3_600_000
_FILLER: Final = frozenset({"a", "the", "my", "to", "for", "about", "reminder", "task", "watcher"})


def matching(words: str, schedules: Sequence[StoredSchedule]) -> list[StoredSchedule]:
    """Return the schedules that have all of `words` in their text, or else in text and time.

    If `words` include a number, an exact phrase wins, so that "dose 15" skips "dose 1 of 15".
    """
    terms = [term for term in _words(words) if term not in _FILLER]
    by_text = [schedule for schedule in schedules if _has_terms(schedule.text, terms)]
    if any(map(str.isdecimal, terms)):
        phrase = " ".join(terms)
        by_phrase = [schedule for schedule in by_text if _has_terms(schedule.text, [phrase])]
        by_text = by_phrase or by_text
    return by_text or [
        schedule
        for schedule in schedules
        if _has_terms(f"{schedule.text} {times_of(schedule)}", terms)
    ]


def _has_terms(text: str, terms: Sequence[str]) -> bool:
    # An ASCII term must start a word. Other scripts may have no spaces between words.
    spaced = _with_number_ends(" ".join(("", *_words(text))))
    starts = (f" {term}" if term.isascii() else term for term in terms)
    return all(_with_number_ends(start) in spaced for start in starts)


def _with_number_ends(text: str) -> str:
    """Mark the end of each number, so that 4 is not found in 42."""
    return re.sub(r"(?<=\d)(?!\d)", "#", text)


def _words(text: str) -> list[str]:
    """Split `text` into lowercase words. A leading zero is dropped, so 07:00 matches 7:00."""
    return [
        word.removeprefix("0") or word for word in re.findall(r"\d\d?:\d\d|\w+", text.casefold())
    ]


def times_of(schedule: StoredSchedule) -> str:
    """Say when a schedule is due, as in `every day at 7:00, next on Monday 2027-…`."""
    times = [] if isinstance(schedule.rule, Once) else [describe_rule(str(schedule.rule))]
    if schedule.due_ms is not None:
        due = describe_moment(schedule.due_ms, schedule.zone)
        times.append(f"next on {due}" if times else due)
    return ", ".join(times)


def are_duplicates(schedules: Sequence[StoredSchedule]) -> bool:
    """Return whether no words could tell the schedules apart."""
    return len({(item.kind, times_of(item), *_words(item.text)) for item in schedules}) == 1


def has_fired(schedule: StoredSchedule, since_ms: int) -> bool:
    """Return whether the schedule is a reminder that was delivered after `since_ms`."""
    return schedule.kind == "remind" and (schedule.last_ms or 0) > since_ms


def as_delay(when: str) -> str | None:
    """Return `when` in the form `in DURATION`, if it is a delay such as `1h` or `for an hour`."""
    found = re.fullmatch(r"(?:in |for |\+)?([\d.]+ ?[wdhms][a-z]*(?: .*)?)", normalized(when))
    if found is None:
        return None
    delay = f"in {found[1]}"
    try:
        return delay if Once.parse(delay, now_ms=0, zone=None).is_delay else None
    except MalformedInput:
        return None


def moved_rule(schedule: StoredSchedule, when: str, now_ms: int, zone: tzinfo | None) -> Rule:
    """Return the rule that `when` gives a schedule. What `when` leaves out stays as it is.

    A single time for a repeating reminder snoozes it. Raises MalformedInput.
    """
    rule = schedule.rule
    due_ms = schedule.due_ms or schedule.after(now_ms)  # a paused schedule has no due time
    # After a change of the time zone, the day and hour that the user once said still apply.
    old = local_time(due_ms or now_ms, schedule.zone).replace(second=0, microsecond=0)
    when = as_delay(when) or re.sub(r"^(to|until) ", "", when)
    if is_repeating(when):
        new = parse_rule(when, now_ms, zone, old.time())
        if isinstance(rule, EndingRule) and not isinstance(new, Once):
            return EndingRule(new, rule.until)
        return new
    with explaining(when, "a day and a time"):
        days, clock = split_clock(normalized(when), lambda hour: is_near(old.time(), hour))
    # A time of day alone keeps the schedule's days, unless it snoozes a reminder that just fired.
    if clock is not None and not days and not has_fired(schedule, now_ms - JUST_FIRED_MS):
        if isinstance(rule, EndingRule):
            return EndingRule(_at_other_time(rule.rule, clock), rule.until)
        if not isinstance(rule, Once):
            return _at_other_time(rule, clock)
        if rule.at_ms > now_ms:
            return Once.parse(f"{old.date()} {clock}", now_ms, zone)
    if not isinstance(rule, Once) and not has_fired(schedule, now_ms - SNOOZABLE_MS):
        raise MalformedInput("it repeats, so write a time of day, or a time that starts with every")
    return Once.parse(when, now_ms, zone, old.time())


def _at_other_time(rule: Rule, clock: time) -> Cron | Recurrence:
    if isinstance(rule, Recurrence):
        return replace(rule, start=datetime.combine(rule.start.date(), clock))
    if isinstance(rule, Cron) and (found := re.fullmatch(r"\d+ \d+ (.+)", rule.text)):
        return Cron(f"{clock.minute} {clock.hour} {found[1]}")
    raise MalformedInput("it has no single time of day, so write a time that starts with every")
