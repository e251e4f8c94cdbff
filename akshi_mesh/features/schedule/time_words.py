"""Normalize a time in English, and split off its time of day. `day_words.py` reads the rest.

The functions take text from `normalized`. They raise ValueError for text that they do not know, and
MalformedInput for ambiguous text. `explaining` puts the user's text in front of that message.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime, time
from functools import partial
from typing import Final

from akshi_mesh.errors import UsageError
from sandbox.errors import MalformedInput

MORNING: Final = time(9)  # for a day without a time
# The hour that a part of the day stands for, and the hours that it can qualify.
_DAY_PARTS: Final = {
    "morning": (MORNING.hour, range(1, 12)),
    "afternoon": (15, range(12, 19)),
    "evening": (19, range(16, 24)),
    "night": (20, range(18, 24)),
}
_NIGHT_HOURS: Final = range(6)
_DAY_MINUTES: Final = 24 * 60
_CARDINALS: Final = (
    "one two three four five six seven eight nine ten eleven twelve thirteen fourteen fifteen "
    "sixteen seventeen eighteen nineteen twenty thirty forty fifty sixty seventy eighty ninety"
)
_ORDINALS: Final = (
    "first second third fourth fifth sixth seventh eighth ninth tenth eleventh twelfth thirteenth "
    "fourteenth fifteenth sixteenth seventeenth eighteenth nineteenth twentieth thirtieth"
)
_NUMBERS: Final = {
    word: f"{number}{suffix}"
    for words, suffix in ((_CARDINALS, ""), (_ORDINALS, "th"))  # the suffix only marks an ordinal
    for word, number in zip(words.split(), (*range(1, 20), *range(20, 100, 10)), strict=False)
    if word != "second"  # see _WORD_REWRITES
}
_NUMBER: Final = re.compile(r"\b(?:([a-z]{3,5}ty)([ -]))?([a-z]{1,12})\b")  # or "twenty-five"
# These apply while numbers are still words: "ten to six" is a time, but "10 to 6" may be a range.
_WORD_REWRITES: Final = (
    (re.compile(r"\b(five|ten|twenty) to\b"), r"\1 minutes to"),
    # "Second" is also a unit, so it is only an ordinal where a day or a period is named.
    (re.compile(r"(?<!in )(?<!every )\btwenty[ -]second\b"), "22nd"),
    (re.compile(r"(?<=the )second\b|\bsecond(?= (of|\w{0,6}day|week|month)\b)"), "2nd"),
)
# These apply, in order, once numbers are digits.
_REWRITES: Final = (
    (re.compile(r"\bfortnightly\b"), "every 2 weeks"),
    (re.compile(r"\b(a |1 )?fortnight\b"), "2 weeks"),
    (re.compile(r"\bhalf past\b"), "30 past"),
    (re.compile(r"\b(a )?quarter (?=past|to\b)"), "15 minutes "),
    (re.compile(r"([ap])\.m\.?"), r"\1m"),
    (re.compile(r",|\.$| o['\u2019]?clock"), " "),
    (re.compile(r"\b(noon|midday)\b"), "12:00"),
    (re.compile(r"\b(working|business) day"), "weekday"),
    (re.compile(r"\btonight\b"), "today night"),
    (re.compile(r"\bthis (?=morning|afternoon|evening)"), "today "),
    (re.compile(r"(?<=\d)t(?=\d\d?:)"), " "),  # the T in an ISO 8601 time
    (re.compile(r"\b(\d\d?)\.(\d\d ?[ap]m)"), r"\1:\2"),  # "7.30pm"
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
# Minutes before or after an hour: "30 past 6", "15 minutes to 7 pm".
_OFF_THE_HOUR: Final = re.compile(
    r"\b([0-5]?\d) (?:(?:minutes? )?(past)|minutes? to) (\d\d?(?::00)?(?: ?[ap]m)?)(?= |$)"
)
# "evening", or "8 in the evening".
_DAY_PART: Final = re.compile(
    r"(?:\b(\d\d?) (?=in the))?(?:in the )?\b(morning|afternoon|evening|night)\b"
)
_FILLER: Final = frozenset({"at", "on", "this", "the", "of"})


class UnclearTime(MalformedInput):
    """`text` was refused. `reason` continues a sentence that starts with it."""

    def __init__(self, text: str, reason: str) -> None:
        super().__init__(f"{text[:40]!r} {reason}")
        self.reason = reason


@contextmanager
def explaining(text: str, forms: str) -> Iterator[None]:
    """Turn parsing errors into an UnclearTime about `text`. `forms` lists the accepted forms."""
    try:
        yield
    except UnclearTime as unclear:  # keep its class and reason, but quote this text
        raise type(unclear)(text, unclear.reason) from None
    except MalformedInput as malformed:
        raise UnclearTime(text, malformed.why) from None
    except ValueError, OverflowError, OSError, UsageError:
        raise UnclearTime(text, f"is not a valid time; use {forms}") from None


def normalized(text: str) -> str:
    """Return `text` in lowercase, with one spelling for each number and unit.

    >>> normalized("In an hour and a half"), normalized("Tonight, at eight o'clock")
    ('in 1.5 hour', 'today night at 8')
    """
    text = " ".join(text.lower().split())
    for pattern, replacement in _WORD_REWRITES:
        text = pattern.sub(replacement, text)
    text = _NUMBER.sub(_in_digits, text)
    for pattern, replacement in _REWRITES:
        text = pattern.sub(replacement, " ".join(text.split()))
    return text


def _in_digits(found: re.Match[str]) -> str:
    """Convert the one or two words that `_NUMBER` matched. Words that are not numbers stay."""
    first, separator, second = found.groups("")
    tens = _NUMBERS.get(first, first)
    ones = _NUMBERS.get(second, second)
    is_compound = tens.isdecimal() and second in _NUMBERS and len(ones.removesuffix("th")) == 1
    return tens[0] + ones if is_compound else tens + separator + ones


def split_clock(
    text: str, is_meant: Callable[[int], bool] = lambda _: False, now: datetime | None = None
) -> tuple[str, time | None]:
    """Split `text` into the words about the day, and the time of day.

    A bare `7` can mean 7:00 or 19:00. Unless the text has a word such as `evening`, `is_meant` must
    accept exactly one of the two hours. With `now`, a lone `half past 6` is the next such time,
    unless that is at night.
    """
    found = _OFF_THE_HOUR.search(text)
    if found is None:
        return _split_clock(text, is_meant)
    # For "15 minutes to 7", read "at 7" in its place, and then apply the offset.
    count, past, hour_text = found.groups()
    offset_minutes = int(count) if past else -int(count)
    rest = f"{text[: found.start()]} {text[found.end() :]}".split()
    if now is not None and _FILLER.issuperset(rest):
        is_meant = partial(_is_upcoming, offset_minutes=offset_minutes, now=now)
    text = " ".join((*rest, "at", hour_text))
    days, on_the_hour = _split_clock(text, is_meant, offset_minutes)
    if on_the_hour is None:
        raise ValueError(text)
    return days, time(*divmod(on_the_hour.hour * 60 + offset_minutes, 60))


def _is_upcoming(hour: int, offset_minutes: int, now: datetime) -> bool:
    """Return whether `hour` plus the offset is within the next 12 hours, and not at night."""
    minute_of_day = (hour * 60 + offset_minutes) % _DAY_MINUTES
    minutes_ahead = (minute_of_day - now.hour * 60 - now.minute) % _DAY_MINUTES
    return minute_of_day // 60 not in _NIGHT_HOURS and 0 < minutes_ahead <= _DAY_MINUTES // 2


def _split_clock(
    text: str, is_meant: Callable[[int], bool], offset_minutes: int | None = None
) -> tuple[str, time | None]:
    """Like `split_clock`, for text without "past" or "to". Only errors show `offset_minutes`.

    A part of the day, such as "evening", supplies a default time and limits the possible hours. A
    written time or a bare hour overrides that default, and must be one of those hours.
    """
    clock = None
    hours: Sequence[int] = range(24)
    if part := _DAY_PART.search(text):
        usual_hour, hours = _DAY_PARTS[part[2]]
        clock = time(usual_hour)
        is_meant = hours.__contains__
        text = " ".join(_DAY_PART.sub(f"at {part[1]}" if part[1] else "", text, 1).split())
    if found := _CLOCK.search(text):
        hour = _clock_hour(found, hours)
        clock = time(hour, int(found["minute"] or 0), int(found["second"] or 0))
    elif found := _BARE_HOUR.search(text):
        clock = time(_meant_hour(int(found[1] or found[2]), is_meant, offset_minutes))
    if (clock is not None and clock.hour not in hours) or "midnight" in text:
        raise MalformedInput("is ambiguous; write the day, and the time on the 24-hour clock")
    rest = text if found is None else f"{text[: found.start()]} {text[found.end() :]}"
    return " ".join(word for word in rest.split() if word not in _FILLER), clock


def _clock_hour(found: re.Match[str], possible: Sequence[int]) -> int:
    """Return the hour of a `_CLOCK` match on the 24-hour clock."""
    hour = int(found["hour"])
    if not found["half"]:  # "8:30" is 20:30 only if the part of the day requires that
        return hour + 12 if hour not in possible and hour + 12 in possible else hour
    if not 1 <= hour <= 12:
        raise ValueError(found[0])
    return hour % 12 + (12 if found["half"] == "pm" else 0)


def _meant_hour(hour: int, is_meant: Callable[[int], bool], offset_minutes: int | None) -> int:
    """Return the only reading of a bare hour that `is_meant`, or raise an error that shows both."""
    if not 1 <= hour <= 12:
        return hour
    readings = list(filter(is_meant, (hour % 12, hour % 12 + 12)))
    if len(readings) == 1:
        return readings[0]
    early, minute = divmod((hour * 60 + (offset_minutes or 0)) % (_DAY_MINUTES // 2), 60)
    choice = f"{early:02}:{minute:02} or {early + 12}:{minute:02}"
    if offset_minutes is None:
        # The assistant's tools need the leading zero for a time at night.
        night = f" (at night, 0{early}:00)" if early in _NIGHT_HOURS else ""
        choice = f"{early}:00 or {early + 12}:00{night}"
    raise MalformedInput(f"is ambiguous; write {choice}")
