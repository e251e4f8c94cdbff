"""Find the schedules that the user's words describe, such as "the dentist reminder". No I/O."""

import re
from collections.abc import Sequence
from typing import Final

from akshi_mesh.features.schedule.rows import StoredSchedule

_WORD: Final = re.compile(r"\d\d?:\d\d|\w+")  # a time of day is one word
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
        if _has_terms(f"{schedule.text} {schedule.describe_times()}", terms)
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
    return [word.removeprefix("0") or word for word in _WORD.findall(text.casefold())]


def are_duplicates(schedules: Sequence[StoredSchedule]) -> bool:
    """Return whether no words could tell the schedules apart."""
    return len({(item.kind, item.describe_times(), *_words(item.text)) for item in schedules}) == 1
