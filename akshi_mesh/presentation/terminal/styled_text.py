"""Styled text, and how it is measured, wrapped and encoded for a terminal."""

import re
import unicodedata
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import StrEnum
from itertools import groupby
from typing import Final

from akshi_mesh.presentation.escape import cut, escaped, width_of
from akshi_mesh.presentation.prose import terminal_prose

_MARKS: Final = frozenset({"Mn", "Me"})
# Chinese and Japanese have no spaces. They may break before any character but closing punctuation.
_WORD: Final = re.compile(
    r" +"
    r"|[\u2e80-\u9fff\uf900-\ufaff\uff00-\uff60\U00020000-\U0003ffff]"
    r"[、。，．：；！？）」』》】,.:;!?)]*"
    r"|[^ \u2e80-\u9fff\uf900-\ufaff\uff00-\uff60\U00020000-\U0003ffff]+"
)
_TYPOGRAPHIC_SPACE: Final = re.compile("[\u00a0\u2009\u202f\u3000]")


class Style(StrEnum):
    """A text attribute, as its ANSI SGR parameter."""

    BOLD = "1"
    DIM = "2"
    ITALIC = "3"
    UNDERLINE = "4"
    STRIKE = "9"
    GREEN = "32"
    YELLOW = "33"
    MAGENTA = "35"
    CYAN = "36"
    RED = "31"

    @property
    def is_color(self) -> bool:
        return int(self) >= 30


@dataclass(frozen=True, slots=True)
class TextRun:
    """Printable text in one style. Use `untrusted` for text from an agent."""

    text: str
    styles: tuple[Style, ...] = ()

    @classmethod
    def untrusted(cls, text: str, styles: tuple[Style, ...] = ()) -> TextRun:
        """Return a span of `text` with its control and invisible characters escaped."""
        text = _TYPOGRAPHIC_SPACE.sub(" ", text.replace("\t", " "))
        text = terminal_prose(text)
        if text and unicodedata.category(text[0]) in _MARKS:
            # Otherwise many short spans could pile their combining marks onto one letter.
            text = escaped(text[0]) + text[1:]
        return cls(text, styles)


type ScreenRow = list[TextRun]


def text_of(row: ScreenRow) -> str:
    return "".join(span.text for span in row)


def usual_width(row: ScreenRow) -> int:
    """Return the width that most terminals give `row`. Use it for alignment, never for a bound."""
    letters = (letter for letter in text_of(row) if unicodedata.category(letter) not in _MARKS)
    return sum(2 if unicodedata.east_asian_width(letter) in "FW" else 1 for letter in letters)


def wrap_words(line: ScreenRow, width: int) -> Iterator[ScreenRow]:
    """Break `line` between words into rows of at most `width` columns. Long words are split."""
    text = text_of(line)
    bounds = []
    start = end = used = 0
    for word in _WORD.finditer(text):
        word_width = width_of(word[0])
        if word[0].startswith(" "):
            used += word_width
            continue
        if used + word_width > width:
            if end > start:
                bounds.append((start, end))
            start = word.start()
            *full, rest = cut(word[0], width + 1)
            for piece in full:
                bounds.append((start, start + len(piece)))
                start += len(piece)
            used = width_of(rest)
        else:
            used += word_width
        end = word.end()
    return _slices(line, [*bounds, (start, end)])


def cut_row(line: ScreenRow, width: int) -> Iterator[ScreenRow]:
    """Break `line` at any character into rows of at most `width` columns, keeping its spaces."""
    bounds = []
    start = 0
    for piece in cut(text_of(line), width + 1):
        bounds.append((start, start + len(piece)))
        start += len(piece)
    return _slices(line, bounds)


def _slices(line: ScreenRow, bounds: Iterable[tuple[int, int]]) -> Iterator[ScreenRow]:
    letters = [(letter, span.styles) for span in line for letter in span.text]
    for start, end in bounds:
        runs = groupby(letters[start:end], key=lambda pair: pair[1])
        yield [TextRun("".join(letter for letter, _ in run), styles) for styles, run in runs]


def encode_row(row: ScreenRow, *, has_color: bool) -> str:
    """Return `row` with ANSI sequences for its styles."""
    pieces = []
    for span in row:
        codes = ";".join(style for style in span.styles if has_color or not style.is_color)
        pieces.append(f"\x1b[{codes}m{span.text}\x1b[0m" if codes else span.text)
    return "".join(pieces)
