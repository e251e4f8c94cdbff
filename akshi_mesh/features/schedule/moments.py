"""Parse a point in time as people type it, such as `tomorrow 9:00`. Nothing here reads a clock.

A zone of None is the machine's.
"""

import re
from dataclasses import dataclass
from datetime import datetime, time, tzinfo
from functools import partial
from typing import Final, Self

from akshi_mesh.config.time_text import span_s
from akshi_mesh.features.schedule.day_words import days_named
from akshi_mesh.features.schedule.time_words import (
    MORNING,
    explaining,
    normalized,
    split_clock,
)
from sandbox.errors import MalformedInput
from sandbox.rules.time_zone import zone_named

CHARS_MAX: Final = 80
AHEAD_MS_MAX: Final = 20 * 366 * 86_400_000  # anything later is a typing error in the year
NEARBY_HOURS: Final = 3  # how far "make it 10" may move a time without being ambiguous
_HALF_YEAR_MS: Final = 183 * 86_400_000
# Without example values, which small models copy.
_FORMS: Final = "HH:MM, tomorrow HH:MM, WEEKDAY HH:MM, in N minutes, or YYYY-MM-DD HH:MM"
_ISO: Final = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:\d\d(\.\d+)?)? ?(Z|[+-]\d\d(:?\d\d)?)?")
# A delay has no time of day, and no unit whose length varies.
_DELAY: Final = re.compile(
    r"(?:in |\+)(?!.*(?::|\d ?[ap]m|\bat |from|after|month|year|ing|night|noon))(.+)"
)


@dataclass(frozen=True, slots=True)
class Once:
    """A rule that is due a single time. `is_delay` is true if it was given as in `in 20m`."""

    at_ms: int
    is_delay: bool = False

    @classmethod
    def parse(cls, text: str, now_ms: int, zone: tzinfo | None, old: time | None = None) -> Self:
        """Parse a time as `parse_moment` does."""
        is_delay = _DELAY.fullmatch(normalized(text[:CHARS_MAX])) is not None
        return cls(parse_moment(text, now_ms, zone, old), is_delay)

    def after(self, at_ms: int, zone: tzinfo | None = None) -> int | None:  # noqa: ARG002
        return self.at_ms if self.at_ms > at_ms else None

    def __str__(self) -> str:
        return "once"


def parse_moment(text: str, now_ms: int, zone: tzinfo | None, old: time | None = None) -> int:
    """Return the Unix time in milliseconds that `text` names.

    A time without a day is its next occurrence. A day without a time is at 09:00, or at `old`,
    the time of day that it replaces.

    Raises:
        MalformedInput: `text` is not understood, is ambiguous, or is in the past.
    """
    with explaining(text, _FORMS):
        at_ms = _resolve(without_own_zone(text[: CHARS_MAX + 1], now_ms, zone), now_ms, zone, old)
        if len(text) > CHARS_MAX or at_ms > now_ms + AHEAD_MS_MAX:
            raise MalformedInput("is too long, or more than 20 years away")
        if at_ms <= now_ms:
            raise past_error(now_ms, zone)
    return at_ms


def past_error(now_ms: int, zone: tzinfo | None) -> MalformedInput:
    return MalformedInput(f"is in the past; it is now {describe_moment(now_ms, zone)}")


def without_own_zone(text: str, now_ms: int, zone: tzinfo | None) -> str:
    """Remove the name or abbreviation of `zone` from the end of `text`."""
    seasons = (local_time(now_ms + ahead_ms, zone) for ahead_ms in (0, _HALF_YEAR_MS))
    names = {name for moment in seasons if (name := f"{moment:%Z}").isalpha()} | {str(zone or "")}
    words = text.split()
    while len(words) > 1 and words[-1].strip("()") in names:
        words.pop()
    return " ".join(words)


def is_near(old: time | None, hour: int) -> bool:
    return old is not None and abs(hour - old.hour) <= NEARBY_HOURS


def describe_moment(at_ms: int, zone: tzinfo | None) -> str:
    """Format a time with its weekday and zone.

    >>> from zoneinfo import ZoneInfo
    >>> describe_moment(0, ZoneInfo("Asia/Tokyo"))
    'Thursday 1970-01-01 09:00 JST'
    """
    return f"{local_time(at_ms, zone):%A %Y-%m-%d %H:%M %Z}"


def local_time(at_ms: int, zone: tzinfo | None) -> datetime:
    return datetime.fromtimestamp(at_ms / 1_000).astimezone(zone)


def _resolve(text: str, now_ms: int, zone: tzinfo | None, old: time | None) -> int:
    if other_zone := re.fullmatch(r"(.+) \(?(UTC|[A-Z][a-z]+/[\w/-]+)\)?", text):
        text = other_zone[1]
        zone = zone_named(other_zone[2])
    if _ISO.fullmatch(text.upper()):
        moment = datetime.fromisoformat(re.sub(r" (?=[Z+-])", "", text.upper()))
        return round(moment.timestamp() * 1_000) if moment.tzinfo else _instant(moment, zone)
    text = re.sub(r"^(today night )?(at )?midnight( today night)?$", "0:00", normalized(text))
    if span := _DELAY.fullmatch(text):
        duration = re.sub(r"^an? ", "1 ", span[1]).replace(" and ", " ")
        return now_ms + round(span_s(duration.rstrip(".")) * 1_000)
    if re.search(r"\b(every|each|daily|weekly|monthly)\b", text):
        raise MalformedInput("is not a valid time, because it repeats; use --every")
    now = local_time(now_ms, zone).replace(tzinfo=None)
    day_text, clock = split_clock(text.rstrip("."), partial(is_near, old), None if old else now)
    days = days_named(day_text, now.date())
    if not day_text and clock is None:
        raise ValueError(text)
    candidates = [datetime.combine(day, clock or old or MORNING) for day in days]
    return _instant(next((local for local in candidates if local > now), candidates[-1]), zone)


def _instant(local: datetime, zone: tzinfo | None) -> int:
    """Convert a local time, unless daylight saving skips or repeats it."""
    first, second = (local.replace(tzinfo=zone, fold=fold).timestamp() for fold in (0, 1))
    if first > second:
        raise MalformedInput("does not exist, because the clocks go forward then")
    if first < second:
        example = local_time(round(first * 1_000), zone).isoformat(timespec="minutes")
        raise MalformedInput(f"is ambiguous, because the clocks go back then; write {example}")
    return round(first * 1_000)
