"""Parse times such as ``7d``, ``1h30m``, ``2027-01-31`` or ``2027-01-31 18:00``."""

import datetime
import re
import time

from akshi_mesh.errors import UsageError
from sync.clock import EARLIEST_MS

_UNITS_S = {"w": 604_800, "d": 86_400, "h": 3_600, "m": 60, "s": 1}
_SPAN = re.compile(r"(?:\d{1,9}(?:\.\d{1,3})?[wdhms])+")
_PART = re.compile(r"(\d{1,9}(?:\.\d{1,3})?)([wdhms])")
# Spelled-out units such as `15 min` or `2 hours`. `ms` and `months` must not match.
_UNIT_WORD = re.compile(
    r"(?<=\d) ?(weeks?|days?|hours?|hrs?|minutes?|mins?|seconds?|secs?|[wdhms])"
    r"(?![a-z])(?: (?=\d))?"
)
YEARS_MAX = 100
SPAN_S_MAX = YEARS_MAX * 366 * 86_400


def span_s(text: str) -> float:
    """Parse a duration such as ``90s``, ``1h30m``, ``15 min`` or ``7d`` into seconds.

    Raises:
        UsageError: `text` is not a duration, or it is zero.
    """
    if _SPAN.fullmatch(short := _short(text)):
        seconds = sum(float(count) * _UNITS_S[unit] for count, unit in _PART.findall(short))
        if 0 < seconds <= SPAN_S_MAX:
            return seconds
    raise _malformed_time(text, want="30s, 5m, 2h, 7d, 2w or 1h30m")


def _short(span: str) -> str:
    return _UNIT_WORD.sub(lambda unit: unit[1][0], span)


def until_ms(text: str, *, now_ms: int) -> int:
    """Parse a future time, given as a duration from now, a date or a local time.

    Raises:
        UsageError: `text` is none of these or not in the future, or this machine's clock is wrong.
    """
    if now_ms < EARLIEST_MS:
        why = "the system clock is wrong; set it first"
        raise UsageError(why, hint="timedatectl set-ntp true")
    if _SPAN.fullmatch(_short(text)):
        return now_ms + round(span_s(text) * 1000)
    try:
        point = datetime.datetime.fromisoformat(text)
    except ValueError as failure:
        raise _malformed_time(
            text, want="7d, 2027-01-31, or 2027-01-31T18:00 with or without a zone"
        ) from failure
    try:
        if len(text) == len("2027-01-31"):  # a date means the end of that day
            point += datetime.timedelta(days=1)
        found = round(point.timestamp() * 1000)
    except (OverflowError, ValueError, OSError) as failure:
        raise _malformed_time(text, want="a year within the supported range") from failure
    if not now_ms < found <= now_ms + SPAN_S_MAX * 1000:
        raise _malformed_time(text, want=f"a time in the next {YEARS_MAX} years")
    return found


def from_now_ms(text: str) -> int:
    """Parse a duration from now, or a future date, into Unix milliseconds."""
    return until_ms(text, now_ms=time.time_ns() // 1_000_000)


def past_ms(text: str, *, now_ms: int, ends: bool = False) -> int:
    """Parse a duration before now (such as ``7d``), a date or a time into Unix milliseconds.

    A date means the start of that day, or the end of that day if `ends` is true.

    Raises:
        UsageError: `text` is in none of these formats.
    """
    if _SPAN.fullmatch(_short(text)):
        return now_ms - round(span_s(text) * 1000)
    try:
        point = datetime.datetime.fromisoformat(text)
        if ends and len(text) == len("2027-01-31"):
            point += datetime.timedelta(days=1)
        return round(point.timestamp() * 1000)
    except (OverflowError, ValueError, OSError) as failure:
        want = "7d (ago), 2026-01-31, or 2026-01-31T18:00 with or without a zone"
        raise _malformed_time(text, want=want) from failure


def _malformed_time(text: str, *, want: str) -> UsageError:
    return UsageError(f"invalid time {text[:40]!r}: expected {want}")
