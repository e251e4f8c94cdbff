"""Mend the letters that PDFium finds on a page, and tell when they cannot be trusted."""

import re
import unicodedata
from itertools import pairwise
from typing import Any, Final

from pypdfium2 import raw

_ACCENTS: Final = {  # each sign with its combining form
    **{sign: unicodedata.normalize("NFKD", sign)[1] for sign in "¨´˜¸˘˚˝¯˙˛"},
    **{"`": "\u0300", "ˆ": "\u0302", "^": "\u0302", "~": "\u0303", "ˇ": "\u030c"},
}
_ACCENT: Final = re.compile("[¨´˜¸˘˚˝¯˙˛`ˆ^~ˇ]")
_RUN_ON: Final = re.compile(r"[A-Za-zÀ-ɏͰ-ӿ0-9]{13,}")  # a word that may be several
_GAP_EMS: Final = 0.15  # a blank has 0.22 or more, and kerning less than 0.1
_LIGATURES: Final = re.compile("[\ufb00-\ufdff\ufe70-\ufefc\u2e80-\u2fdf]+")  # and radicals
_LEADER: Final = re.compile(r"(?:\. ?){5,}")  # of a table of contents: a token for each dot
_HYPHEN: Final = re.compile(r"\ufffe(?=[A-ZÄÖÜ0-9])")  # at the end of a line, in "Baden-Baden"
_NO_LETTER: Final = re.compile("[\0-\x08\x0e-\x1f\ue000-\uf8ff\ufffd]")
_SAMPLES: Final = 48
_UNKNOWN_SHARE: Final = 0.15  # formulas have up to 0.06 of such signs


def text_of(letters: Any) -> str:
    """Return the text of a page."""
    text: str = letters.get_text_range(errors="replace")
    changes: dict[int, str] = {}  # by the place in the text
    is_aligned = len(text) == letters.count_chars()
    if is_aligned:
        for accent in _ACCENT.finditer(text):
            changes |= _placed_accent(letters, text, accent.start())
        for word in _RUN_ON.finditer(text):
            changes |= {at: f" {text[at]}" for at in _gaps(letters, *word.span())}
    if changes:
        text = "".join(changes.get(at, letter) for at, letter in enumerate(text))
    text = _LIGATURES.sub(lambda found: unicodedata.normalize("NFKC", found[0]), text)
    return _LEADER.sub(" ", _HYPHEN.sub("-", text)).replace("\ufffe", "")


def _placed_accent(letters: Any, text: str, at: int) -> dict[int, str]:
    """Return the changes that join an accent and the letter that it stands on, as TeX sets it."""
    left, _, right, _ = letters.get_charbox(at)
    for other in (at + 1, at - 1, at + 2, at - 2):
        between = range(min(at, other) + 1, max(at, other))
        if (
            0 <= other < len(text)
            and text[other].isalpha()
            and all(text[n] == " " for n in between)
        ):
            start, _, end, _ = letters.get_charbox(other, loose=True)
            if start < (left + right) / 2 < end:
                letter = text[other].replace("ı", "i") + _ACCENTS[text[at]]
                return {at: "", other: letter, **dict.fromkeys(between, "")}
    return {}


def _gaps(letters: Any, start: int, end: int) -> list[int]:
    """Return the places in a long word before which the page has the gap of a blank.

    PDFium measures gaps by the font's blank, and a font without one has another letter there.
    """
    boxes = [letters.get_charbox(at, loose=True) for at in range(start, end)]
    height = boxes[0][3] - boxes[0][1]
    gaps = [after[0] - before[2] for before, after in pairwise(boxes)]
    usual = max(0.0, sorted(gaps)[len(gaps) // 2])  # of spaced letters
    return [at for at, gap in enumerate(gaps, start + 1) if gap - usual > _GAP_EMS * height > 0]


def doubt_about(letters: Any, text: str) -> str:
    """Return why the text of a page may be wrong, or nothing."""
    count = letters.count_chars()
    places = range(0, count, max(1, count // _SAMPLES))
    unknown = sum(raw.FPDFText_HasUnicodeMapError(letters, at) == 1 for at in places)
    if unknown > _UNKNOWN_SHARE * len(places) / 2:  # the sample is small, so count all
        unknown = sum(raw.FPDFText_HasUnicodeMapError(letters, at) == 1 for at in range(count))
    else:
        unknown = 0
    if max(unknown, len(_NO_LETTER.findall(text))) > _UNKNOWN_SHARE * count:
        return "a font does not say which letters it draws, so the text may be wrong"
    return ""
