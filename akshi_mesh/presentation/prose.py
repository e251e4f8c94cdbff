"""Escape the text of a conversation, which should above all be readable.

`escape_text` escapes whatever Python's Unicode tables do not know, and every format character. That
suits logs and names, but garbles new emoji, some flags and right-to-left text. Approval requests
use `exact.py`, which is stricter than both.
"""

import re
import unicodedata
from functools import cache
from typing import TYPE_CHECKING, Final

from akshi_mesh.presentation.escape import escape_text, readable

if TYPE_CHECKING:
    import regex

# Unlike overrides, embeddings and isolates, these marks act like one letter, and reverse nothing.
_DIRECTION_MARK: Final = re.compile("[\u061c\u200e\u200f]")
_LEFT_TO_RIGHT: Final = "\u200e"


def escape_prose(text: str, *, lines: bool = False) -> str:
    """Return `text` with dangerous characters escaped; `lines` keeps newlines and tabs."""
    if escape_text(text, lines=lines) == text:
        return text
    pieces = _kept_characters().split(text)  # the matches are at odd indexes, and stay unescaped
    pieces[::2] = [escape_text(piece, lines=lines) for piece in pieces[::2]]
    return "".join(pieces)


def terminal_prose(line: str) -> str:
    """Like `readable`, for prose. Direction marks are removed, because they can move the margin."""
    return readable(_DIRECTION_MARK.sub("", line), escape=escape_prose)


def with_visible_direction(text: str) -> str:
    """Stop invisible direction marks from making the first line of `text` right-to-left.

    Such a mark could move whatever precedes `text` to the other end of that line. Unless the line
    has right-to-left letters, its marks become left-to-right marks, so the length is unchanged.
    """
    first, newline, rest = text.partition("\n")
    letters = _DIRECTION_MARK.sub("", first)
    is_right_to_left = any(unicodedata.bidirectional(letter) in {"R", "AL"} for letter in letters)
    if letters == first or is_right_to_left:
        return text
    return _DIRECTION_MARK.sub(_LEFT_TO_RIGHT, first) + newline + rest


@cache
def _kept_characters() -> regex.Pattern[str]:
    """Match the characters that prose needs, although `escape_text` would escape them."""
    # The tables of `regex` are newer than Python's, and take a while to load.
    import regex

    from akshi_mesh.presentation.shaping import SUBDIVISION_FLAGS

    # Extended_Pictographic also covers the code points that are reserved for future emoji.
    visible = r"[\p{Extended_Pictographic}\p{Prepended_Concatenation_Mark}]"
    flags = "|".join(SUBDIVISION_FLAGS)
    return regex.compile(f"((?:{flags}|{visible}|{_DIRECTION_MARK.pattern})+)")
