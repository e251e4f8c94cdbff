"""Work out the new rule for a request such as "move it to 10" or "snooze it for 1h". No I/O."""

import re
from dataclasses import replace
from datetime import datetime, time, tzinfo
from typing import Final

from akshi_mesh.features.schedule.moments import Once, is_near, local_time
from akshi_mesh.features.schedule.repeats import is_repeating, parse_rule
from akshi_mesh.features.schedule.rows import Rule, StoredSchedule
from akshi_mesh.features.schedule.time_words import explaining, normalized, split_clock
from akshi_mesh.features.schedule.times import Cron, EndingRule, Recurrence
from sandbox.errors import MalformedInput

JUST_FIRED_MS: Final = 3_600_000  # for this long, a delivered reminder ranks with pending ones
SNOOZABLE_MS: Final = 24 * 3_600_000  # how long after its delivery a reminder can be snoozed
# A duration with an optional preposition: "1h", "+10m", "for 1 hour and 30 minutes".
_DELAY: Final = re.compile(r"(?:in |for |\+)?([\d.]+ ?[wdhms][a-z]*(?: .*)?)")
_CRON_AT_ONE_TIME: Final = re.compile(r"\d+ \d+ (?P<days>.+)")


def has_fired(schedule: StoredSchedule, since_ms: int) -> bool:
    """Return whether the schedule is a reminder that was delivered after `since_ms`."""
    return schedule.kind == "remind" and (schedule.last_ms or 0) > since_ms


def as_delay(when: str) -> str | None:
    """Return `when` in the form `in DURATION`, if it is a delay such as `1h` or `for an hour`."""
    found = _DELAY.fullmatch(normalized(when))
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
    if isinstance(rule, Cron) and (found := _CRON_AT_ONE_TIME.fullmatch(rule.text)):
        return Cron(f"{clock.minute} {clock.hour} {found['days']}")
    raise MalformedInput("it has no single time of day, so write a time that starts with every")
