r"""Escape text for an approval request, so that different strings look different.

Any difference that the owner cannot see can carry private data out in an approved call. `exact` is
therefore stricter than `escape.py`, and is only for text that the owner must approve. What it
cannot make visible is listed in docs/threat-model.md.

Pass each value through `exact` once. `revealed` is for the lines around the values, and leaves the
result of `exact` as it is.

All escapes are numeric (`\x09`, not `\t`), so that paths and source code keep their backslashes.
"""

import re
import unicodedata
from functools import lru_cache
from typing import Final

from akshi_mesh.presentation.escape import MARKS_MAX, is_blank, is_harmful

SPACE_SIGN: Final = "\u2423"  # ␣
NEWLINE_SIGN: Final = "\u23ce"  # ⏎
# Literal text that would pass for an escape or a sign.
_IMITATION: Final = re.compile(r"\\(?=x[0-9a-f]{2}|u[0-9a-f]{4}|U[0-9a-f]{8})|[␣⏎]")
# Displays collapse, strip or wrap away every space except a single one between two words.
_LOOSE_SPACE: Final = re.compile(r"(?<![^ \n]) | (?![^ \n])")
_OUTER_NEWLINE: Final = re.compile(r"\A\n|\n\Z")
# Invisible characters that some script or emoji needs. Their neighbors decide; see `shaping.py`.
_SHAPING_CONTROL: Final = re.compile(
    r"[\u180b-\u180f\u200c\u200d\u202f\u20e3\ufe0f\U000e0020-\U000e007f]"
)
_INVISIBLE: Final = re.compile(
    r"[\u034f\u17b4\u17b5\ufe00-\ufe0e\U000e0100-\U000e01ef"  # default-ignorable marks
    r"\u2d7f\u303f\ufffc\U00013441\U00013442\U00016fe4\U0001d159"  # fonts may draw nothing
    r"\u030a\u0333\u033f]"  # Telegram deletes these marks
)
# NFC spells these Indic letters as a consonant and a nukta, but many keyboards do not.
_NUKTA_LETTER: Final = re.compile(
    r"[\u0958-\u095f\u09dc\u09dd\u09df\u0a33\u0a36\u0a59-\u0a5b\u0a5e\u0b5c\u0b5d]"
)
_NUKTA: Final = re.compile(r"[\u093c\u09bc\u0a3c\u0b3c]")


def exact(text: str, *, lines: bool = False) -> str:
    r"""Return a value as an approval request shows it; `lines` keeps its newlines.

    >>> print(exact("да\ufe01  C:\\temp\t\\u200b "))
    да\ufe01␣␣C:\temp\x09\x5cu200b␣
    """
    text = _IMITATION.sub(lambda found: numeric_escape(found[0]), text)
    text = revealed(text, lines=lines)
    return _LOOSE_SPACE.sub(SPACE_SIGN, text)


def exact_change(text: str) -> list[str]:
    r"""Return the lines of a change as `exact` shows them. A leading `+ ` or `- ` is only a sign.

    >>> exact_change("list.md\n-  tea\n+ ")
    ['list.md', '- ␣tea', '+']
    """
    return [
        f"{line[:2]}{exact(line[2:])}".rstrip() if line.startswith(("+ ", "- ")) else exact(line)
        for line in text.split("\n")
    ]


def mark_outer_newlines(text: str) -> str:
    """Replace a first or last newline with a sign, for a display that does not mark each line."""
    return _OUTER_NEWLINE.sub(NEWLINE_SIGN, text)


def revealed(text: str, *, lines: bool = False) -> str:
    """Escape each invisible character in `text`; `lines` keeps newlines.

    Spaces and backslashes stay as they are, so applying this twice changes nothing.
    """
    if text.isascii() and text.isprintable():
        return text
    text = _escape_characters(text, lines=lines)
    if not _SHAPING_CONTROL.search(text):
        return text
    # Imported lazily, because little text gets this far and the Unicode tables are slow to load.
    from akshi_mesh.presentation.shaping import replace_unneeded

    return replace_unneeded(text, _SHAPING_CONTROL.pattern, numeric_escape)


def numeric_escape(text: str) -> str:
    r"""Return every character of `text` as `\xNN`, `\uNNNN` or `\UNNNNNNNN`."""
    return "".join(
        f"\\x{ord(character):02x}" if character.isascii() else ascii(character)[1:-1]
        for character in text
    )


def _escape_characters(text: str, *, lines: bool) -> str:
    """Escape what is invisible anywhere, what NFC would change, and marks that could hide."""
    # A text may use either spelling of the nukta letters, but mixing them would carry data.
    allows_nukta_letters = not _NUKTA.search(text)
    output = []
    cluster = ""  # the last base character and its combining marks; empty after an escape
    marks = ""  # the marks that are drawn on the last spacing character, or are part of it
    for character in text:
        if character == "\n" and lines:
            output.append(character)
            cluster = ""
            continue
        if _SHAPING_CONTROL.match(character):  # `revealed` decides later, unless it has no base
            output.append(character if cluster else numeric_escape(character))
            continue
        category = unicodedata.category(character)
        is_overlay = category in {"Mn", "Me"}
        spelling = character
        if allows_nukta_letters and _NUKTA_LETTER.match(character):
            spelling = unicodedata.normalize("NFC", character)
        has_no_base = category.startswith("M") and not cluster
        # A repeated mark may be drawn on top of itself, and too many would cover other lines.
        may_be_hidden = is_overlay and (character in marks or len(marks) >= MARKS_MAX)
        is_normalized = unicodedata.is_normalized("NFC", cluster + spelling)
        if _is_always_escaped(character) or has_no_base or may_be_hidden or not is_normalized:
            output.append(numeric_escape(character))
            cluster = ""
            continue
        output.append(character)
        marks = marks + character if is_overlay else unicodedata.normalize("NFD", character)[1:]
        is_combining = unicodedata.combining(character) != 0
        # The slice bounds the work for a long run of spacing marks that combine.
        cluster = cluster[-MARKS_MAX - 2 :] + spelling if is_combining else spelling
    return "".join(output)


@lru_cache(maxsize=4_096)
def _is_always_escaped(character: str) -> bool:
    if unicodedata.category(character) == "Cn":  # unassigned, according to Python
        import regex  # its tables are newer than Python's, and take a while to load

        # This property covers no reserved code point, so the character is a real emoji.
        return not regex.match(r"\p{Emoji_Presentation}", character)
    return is_harmful(character) or is_blank(character) or bool(_INVISIBLE.match(character))
