"""Fix up the characters that PDFium extracts from a page, and detect garbled text."""

import ctypes
import re
import sys
import unicodedata
from collections.abc import Iterator
from functools import partial
from itertools import pairwise
from typing import Any, Final

from pypdfium2 import raw

from sandbox.reader.ocr import GAP

_ACCENTS: Final = {  # spacing accents and their combining forms
    **{sign: unicodedata.normalize("NFKD", sign)[1] for sign in "¨´˜¸˘˚˝¯˙˛"},
    **{"`": "\u0300", "ˆ": "\u0302", "^": "\u0302", "~": "\u0303", "ˇ": "\u030c"},
}
_ACCENT: Final = re.compile("[¨´˜¸˘˚˝¯˙˛`ˆ^~ˇ]")
_LEFTWARDS: Final = re.compile(
    "[\u05d0-\u05f2\u0620-\u065f\u066e-\u06d3\ufb1d-\ufdff\ufe70-\ufefc]+"
)
_SCATTERED: Final = re.compile(r"(?<!\S)[^\W\d]{1,4}(?: [^\W\d]{1,5}(?![^\W\d])){3,40}")
_SPACED_EMS: Final = 0.2  # the widest letter spacing that we distinguish from a space
# Matches ligatures and CJK radicals.
_LIGATURES: Final = re.compile("[\ufb00-\ufdff\ufe70-\ufefc\u2e80-\u2fdf]+")
_LEADER: Final = re.compile(r"(?:\. ?){5,}")  # dot leaders would cost a token per dot
# A real hyphen at a line break: "Baden-Baden".
_HYPHEN: Final = re.compile(r"\ufffe(?=[A-ZÄÖÜ0-9])")
_NO_LETTER: Final = re.compile("[\0-\x08\x0e-\x1f\ue000-\uf8ff\ufffd]")
_OF_FORMULAS: Final = re.compile("[\0-\x08\x0e-\x1f\u2200-\u22ff]")
_NUMBER: Final = re.compile(r"[0-9](?:[-+−]?[0-9]){1,40}")  # its end may be an exponent
_RAISED_EMS: Final = (0.15, 0.7)  # above the baseline; TeX and Word raise by about a third
_SMALLER: Final = 0.9
_FORMS_MAX: Final = 8  # the nesting depth of form XObjects
_HYPHEN_CODE: Final = 2
_SAMPLES: Final = 48
_UNKNOWN_SHARE: Final = 0.15  # pages with formulas have up to 6% unmapped glyphs


def text_of(letters: Any) -> str:
    """Return a page's text, fixing accents, right-to-left order, spacing and exponents."""
    text: str = letters.get_text_range(errors="replace")
    if len(text) != letters.count_chars():  # string offsets must match character indices
        text = "".join(_letter(letters, at) for at in range(letters.count_chars()))
    changes: dict[int, str] = {}
    for accent in _ACCENT.finditer(text):
        changes |= _placed_accent(letters, text, accent.start())
    for word in _LEFTWARDS.finditer(text):
        if _is_backwards(letters, *word.span()):
            changes |= dict(enumerate(word[0][::-1], word.start()))
    for run in _SCATTERED.finditer(text):
        if sum(len(fragment) == 1 for fragment in run[0].split()) > 1:
            changes |= dict.fromkeys(_false_blanks(letters, text, *run.span()), "")
    for gap in GAP.finditer(text):  # OCR layers position each character separately
        if raw.FPDFText_IsGenerated(letters, gap.start()) == 1:
            changes[gap.start()] = ""
    for number in _NUMBER.finditer(text):
        if _is_raised(letters, number.start(), number.end() - 1):
            at = next(at for at in range(*number.span()) if _is_raised(letters, number.start(), at))
            changes[at] = f"^{text[at]}"
    if changes:
        text = "".join(changes.get(at, letter) for at, letter in enumerate(text))
    text = text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    text = _LIGATURES.sub(lambda found: unicodedata.normalize("NFKC", found[0]), text)
    return _LEADER.sub(" ", _HYPHEN.sub("-", text)).replace("\ufffe", "")


def _letter(letters: Any, at: int) -> str:
    code = raw.FPDFText_GetUnicode(letters, at)
    if code == _HYPHEN_CODE and raw.FPDFText_IsHyphen(letters, at):
        return "\ufffe"
    return chr(code) if code <= sys.maxunicode else "\ufffd"


def _placed_accent(letters: Any, text: str, at: int) -> dict[int, str]:
    """Combine the accent at `text[at]` with the letter on which the PDF draws it.

    TeX draws accents separately. Return the replacements for `text`, by character index. `letters`
    is PDFium's text page.
    """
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


def _is_raised(letters: Any, base: int, at: int) -> bool:
    """Return whether the character `at` is a superscript relative to the character `base`."""
    if (rise := _line_of(letters, at) - _line_of(letters, base)) <= 0:
        return False
    boxes = (letters.get_charbox(index, loose=True) for index in (base, at))
    height, its_height = (top - bottom for _, bottom, _, top in boxes)
    low, high = _RAISED_EMS
    return bool(low * height < rise < high * height and its_height < _SMALLER * height)


def _line_of(letters: Any, at: int) -> float:
    x = ctypes.c_double()
    y = ctypes.c_double()
    raw.FPDFText_GetCharOrigin(letters.raw, at, x, y)
    return y.value


def widen_empty_boxes(page: Any) -> bool:
    """Give zero-width text objects a width, and return whether there were any.

    A lone character has zero width if its font is not installed, and PDFium then omits it.
    """
    left, bottom, right, top = (ctypes.c_float() for _ in range(4))
    is_changed = False
    for text in _texts_in(page.raw, raw.FPDFPage_CountObjects, raw.FPDFPage_GetObject):
        raw.FPDFPageObj_GetBounds(text, left, bottom, right, top)
        if left.value == right.value:
            mode = raw.FPDFTextObj_GetTextRenderMode(text)
            raw.FPDFTextObj_SetTextRenderMode(text, raw.FPDF_TEXTRENDERMODE_STROKE)
            raw.FPDFPageObj_Transform(text, 1, 0, 0, 1, 0, 0)  # recomputes the bounds
            raw.FPDFTextObj_SetTextRenderMode(text, mode)
            is_changed = True
    return is_changed


def _texts_in(parent: Any, count: Any, get: Any, depth: int = 0) -> Iterator[Any]:
    for at in range(count(parent)):
        kind = raw.FPDFPageObj_GetType(child := get(parent, at))
        if kind == raw.FPDF_PAGEOBJ_TEXT:
            yield child
        elif kind == raw.FPDF_PAGEOBJ_FORM and depth < _FORMS_MAX:
            yield from _texts_in(
                child, raw.FPDFFormObj_CountObjects, raw.FPDFFormObj_GetObject, depth + 1
            )


def _is_backwards(letters: Any, start: int, end: int) -> bool:
    """Return whether an Arabic or Hebrew word is stored in visual order, as some browsers do."""
    first, last = (letters.get_charbox(at, loose=True)[0] for at in (start, end - 1))
    return bool(first < last and raw.FPDFText_GetCharAngle(letters, start) == 0)


def _false_blanks(letters: Any, text: str, start: int, end: int) -> list[int]:
    """Return the indices of the spaces that PDFium inserted into a letter-spaced word."""
    places = [at for at in range(start, end) if text[at] != " "]
    boxes = [letters.get_charbox(at, loose=True) for at in places]
    height = boxes[0][3] - boxes[0][1]
    gaps = [after[0] - before[2] for before, after in pairwise(boxes)]
    usual = sorted(gaps)[len(gaps) // 2]
    if not _SPACED_EMS / 5 * height < usual < _SPACED_EMS * height:
        return []
    blanks = (at + 1 for at, gap in zip(places, gaps, strict=False) if gap < usual + height / 10)
    return [at for at in blanks if raw.FPDFText_IsGenerated(letters, at) == 1]


def unknown_in(letters: Any, text: str) -> int:
    """Count the characters on a PDF page that have no Unicode mapping.

    `letters` is PDFium's text page, and `text` is its extracted text. Checking every character
    doubles the time spent on the page, so this returns 0 unless a sample of the characters includes
    an unmapped one, or `text` contains math symbols.
    """
    count = letters.count_chars()
    is_unknown = partial(raw.FPDFText_HasUnicodeMapError, letters.raw)
    sample = range(0, count, max(1, count // _SAMPLES))
    if not (_OF_FORMULAS.search(text) or 1 in map(is_unknown, sample)):
        return 0
    return list(map(is_unknown, range(count))).count(1)


def is_garbled(text: str, unknown: int) -> bool:
    """Return whether so many characters are unmapped that the page's text is unreliable."""
    return max(unknown, len(_NO_LETTER.findall(text))) > _UNKNOWN_SHARE * len(text)
