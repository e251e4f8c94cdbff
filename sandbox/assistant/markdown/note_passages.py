"""Find and replace a passage that a model has quoted from a note.

Models quote loosely, so letter case and the style of quotation marks may differ. A match must be
unambiguous, and must not split a word or a list item. Error messages are advice for the model.
"""

import operator
import unicodedata
from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import Final, NamedTuple

from sandbox.assistant.markdown.note_items import folded, split_line
from sandbox.assistant.markdown.note_text import Splice
from sandbox.errors import MalformedInput

_MATCHES_MAX: Final = 200  # occurrences of `old` that are examined


class _Rank(NamedTuple):
    """Sorts the best match first: whole lines matter most, and then the exact spelling."""

    is_partial: bool
    is_respelled: bool


def replace_passage(text: str, old: str, new: str) -> Splice:
    """Return the change that replaces `old` with `new`, as whole lines without their endings.

    `text` must end with a newline. A blank `new` removes the lines. Raises MalformedInput.
    """
    is_removal = not new.strip()
    start = _only_match(text, old, needs_whole_lines=is_removal)
    end = start + len(old)
    before, after = _rest_of_lines(text, start, end)
    found = text[start:end]
    replaced = _joined(before, _keep_spelling(new, old, found)) + after
    return Splice(
        start=text.count("\n", 0, start),
        removed=(before + found + after).split("\n"),
        added=[] if is_removal else replaced.split("\n"),
    )


def _rest_of_lines(text: str, start: int, end: int) -> tuple[str, str]:
    """Return what precedes `text[start:end]` on its first line, and follows it on its last."""
    return text[text.rfind("\n", 0, start) + 1 : start], text[end : text.index("\n", end)]


def _only_match(text: str, old: str, *, needs_whole_lines: bool) -> int:
    """Return the offset of the single best match for `old` in `text`."""
    starts = list(_occurrences(folded(text), folded(old)))
    if not starts:
        raise MalformedInput("the note does not contain `old`; read it, and copy the passage")
    by_rank: dict[_Rank, list[int]] = {}
    for start in starts:
        rank = _rank(text, old, start)
        if rank is not None and not (rank.is_partial and needs_whole_lines):
            by_rank.setdefault(rank, []).append(start)
    if not by_rank:
        raise MalformedInput("`old` is only a part of an item or word; give its whole line")
    best, *others = by_rank[min(by_rank)]
    if others:
        raise MalformedInput("`old` occurs more than once; give its whole line, or the heading")
    return best


def _rank(text: str, old: str, start: int) -> _Rank | None:
    """Rank the match for `old` at `start`. Return None if it splits a word or a list item."""
    end = start + len(old)
    before, after = _rest_of_lines(text, start, end)
    if _is_one_word(before[-1:] + old[0]) or _is_one_word(old[-1] + after[:1]):
        return None
    first_line = split_line(before)
    last_line = split_line(text[text.rfind("\n", 0, end) + 1 : end + 1])
    starts_midway = bool(first_line.words.strip())
    ends_midway = bool(after.strip())
    if (starts_midway and first_line.marker) or (ends_midway and last_line.marker):
        return None
    return _Rank(is_partial=starts_midway or ends_midway, is_respelled=text[start:end] != old)


def _occurrences(text: str, part: str) -> Iterator[int]:
    """Yield each offset of `part` in `text`. A blank `part` has none."""
    if not part.strip():
        return
    at = -1
    for _ in range(_MATCHES_MAX):
        at = text.find(part, at + 1)
        if at < 0:
            return
        yield at
    raise MalformedInput("`old` occurs too often; give its whole line, or the heading")


def _is_one_word(pair: str) -> bool:
    """Return whether two characters belong to one word. Chinese and Japanese have no spaces."""
    return len(pair) == 2 and all(
        unicodedata.category(letter)[0] in "LMN" and unicodedata.east_asian_width(letter) != "W"
        for letter in pair
    )


def common_prefix_length(first: Sequence[str], second: Sequence[str]) -> int:
    """Return the length of the common prefix."""
    return len(list(takewhile(bool, map(operator.eq, first, second, strict=False))))


def _keep_spelling(new: str, old: str, found: str) -> str:
    """Return `new`, but where it repeats `old`, use the note's own spelling of it, `found`.

    `found` differs from `old` only in case and quotes, so it has the same length. The repeated part
    is all of `old`, or else the ending that `old` and `new` share. It must not split a word.
    """
    size = len(old) if old in new else common_prefix_length(old[::-1], new[::-1])
    repeated_from = len(old) - size
    start = new.rfind(old[repeated_from:])
    end = start + size
    if any(_is_one_word(new[at - 1 : at + 1]) for at in (start, end)):
        return new
    return new[:start] + found[repeated_from:] + new[end:]


def _joined(before: str, new: str) -> str:
    """Join the start of a line and `new`, without a second list marker or box."""
    marker, _, words = split_line(before)
    new_marker, new_box, new_words = split_line(new.partition("\n")[0])
    if marker and not words and (new_marker or new_box):
        box = new_box or before[len(marker) :]
        return marker + box + new_words + new[len(new_marker + new_box + new_words) :]
    return before + new
