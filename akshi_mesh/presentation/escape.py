"""Escape untrusted text for terminals and logs, and break it into lines that fit.

An agent or a peer may send any text. Control characters can rewrite the screen, direction marks
can reverse a line, and lone surrogates cannot be printed at all. Each of them is replaced by its
Python escape. Ordinary text stays the same in every script.

When a terminal wraps a long line, the rest looks like a new line that the node wrote. So this
module breaks the line itself and puts a mark before each further piece. All output for people goes
through it: answers, tables, errors and the log.
"""

import os
import re
import sys
import unicodedata
from collections.abc import Callable, Iterator
from functools import cache, lru_cache
from typing import Final, TextIO

# Zero-width joiners change the meaning of words in several scripts, and of emoji.
_JOINERS = "\u200c\u200d"
# Browsers draw nothing for thousands of unassigned characters (Cn), and a font may do the same for
# private ones (Co).
_HARMFUL = ("Cc", "Cf", "Cn", "Co", "Cs", "Zl", "Zp")

COLUMNS_DEFAULT: Final = 80  # if the output is not a terminal
COLUMNS_MIN: Final = 2  # the width of one Chinese character
MARK: Final = "  | "  # begins each continuation line
# Starts text whose line breaks are preserved.
TRACEBACK: Final = "Traceback (most recent call last):"
MARKS_MAX: Final = 4  # combining marks per letter; Tibetan needs 4, more would cover other lines
_BLANK_LETTERS: Final = "\u115f\u1160\u2800\u3164\uffa0"  # letters that look like a space
# Joiners and variation selectors are invisible, and can spell any text.
_UNSEEN: Final = re.compile(
    r"[\u034f\u17b4\u17b5\u180b-\u180f\u200c\u200d\ufe00-\ufe0f\U000e0100-\U000e01ef]+"
)
# Real scripts and emoji need at most one presentation selector and one joiner, never after ASCII.
_NEEDED: Final = re.compile(r"(?<=[^\x00-\x7f])[\ufe0e\ufe0f]?[\u200c\u200d]?")
_DISPUTED: Final = frozenset({"So", "Sk", "No", "Cn", "Co"})
_COMMAND: Final = re.compile(r"akshi-node(?: [^ ;,()\"]+)+")
_JOINED: Final = "\0"  # replaces the spaces in a command; `readable` text never contains NUL


def escape_text(text: str, *, lines: bool = False) -> str:
    r"""Return `text` with dangerous characters escaped; `lines` keeps newlines and tabs.

    >>> escape_text("ok\x1b[2J")
    'ok\\x1b[2J'
    """
    if text.isprintable():
        return text
    kept = _JOINERS + ("\n\t" if lines else "")
    return "".join([character if character in kept else _harmless(character) for character in text])


@lru_cache(maxsize=4_096)  # without the cache, 2,000 control characters took 2 ms
def _harmless(character: str) -> str:
    return escaped(character) if is_harmful(character) else character


def is_harmful(character: str) -> bool:
    """Return whether `character` controls the display, or may have no glyph."""
    return unicodedata.category(character) in _HARMFUL


def is_blank(character: str) -> bool:
    """Return whether `character` looks like a space without being one."""
    is_space = unicodedata.category(character) == "Zs"
    return (is_space and character != " ") or character in _BLANK_LETTERS


def escaped(character: str) -> str:
    """Return the Python backslash escape sequence for `character`."""
    return character.encode("unicode_escape").decode("ascii")


def unhidden(text: str) -> str:
    """Escape invisible Unicode joiners and variation selectors, unless needed to render `text`."""
    if text.isascii():  # This takes constant time, and a dashboard page has thousands of strings.
        return text

    def shown(run: re.Match[str]) -> str:
        needed = _NEEDED.match(text, run.start())
        kept = needed[0] if needed else ""
        return kept + escaped(run[0].removeprefix(kept))

    return _UNSEEN.sub(shown, text)


def columns(stream: TextIO | None = None) -> int:
    """Return the width of the terminal attached to `stream`, in columns.

    If `stream` is not a terminal, try the standard streams, then return `COLUMNS_DEFAULT`. The
    COLUMNS environment variable is ignored, because it may be out of date.
    """
    for candidate in (stream, sys.__stdout__, sys.__stderr__, sys.__stdin__):
        try:
            if candidate is not None and (
                width := os.get_terminal_size(candidate.fileno()).columns
            ):
                return width
        except OSError, ValueError:  # no terminal, or closed
            continue
    return COLUMNS_DEFAULT


def lines_for(stream: TextIO, line: str) -> Iterator[str]:
    """Escape the untrusted text `line`, and yield the lines to print for it on `stream`.

    On a terminal, it is wrapped and each continuation line starts with `MARK`. For a file or pipe,
    it stays one line.
    """
    if stream.isatty():
        yield from wrapped(line, columns(stream))
    else:
        yield escape_text(line)


def readable(text: str, *, escape: Callable[[str], str] = escape_text) -> str:
    """Escape the characters in `text` that are invisible or that could displace other text."""
    shown: list[str] = []
    marks = 0
    for character in unhidden(escape(text)):
        kind = unicodedata.category(character)
        marks = marks + 1 if kind in {"Mn", "Me"} else 0
        shown.append(escaped(character) if is_blank(character) or marks > MARKS_MAX else character)
    return "".join(shown)


def cut(text: str, width: int) -> Iterator[str]:
    """Split a line of text into pieces that each fit on a terminal that is `width` columns wide."""
    # Leave the last column free: some terminals begin a new line as soon as it is written.
    room = max(COLUMNS_MIN, width - 1)
    start = used = 0
    for at, character in enumerate(text):
        wide = _columns_of(character)
        if used + wide > room:
            yield text[start:at]
            start = at
            used = 0
        used += wide
    yield text[start:]


def wrapped(line: str, width: int) -> Iterator[str]:
    """Escape `line` and word-wrap it to `width` columns, starting continuation lines with `MARK`.

    The marker stops untrusted text from passing as a line that the node wrote. A CLI command that
    fits on one line is kept together, so that it can be copied. Overlong words are split.
    """
    text = readable(line)
    if text.isascii() and len(text) < width:
        yield text
        return
    shown = ""
    used = 0
    for at, word in enumerate(_words(text, width - len(MARK) - 1)):
        gap = " " if at else ""
        wide = width_of(word)
        if used + len(gap) + wide >= width:
            if used:
                yield shown
                shown = MARK
                used = len(MARK)
            *full, rest = cut(word, width - len(MARK))
            for piece in full:
                yield shown + piece
                shown = MARK
                used = len(MARK)
            gap = ""
            wide = width_of(rest)
        else:
            rest = word
        shown += gap + rest
        used += len(gap) + wide
    yield shown


def _words(text: str, room: int) -> Iterator[str]:
    """Split `text` at spaces, keeping each CLI command of up to `room` columns in one piece."""

    def joined(command: re.Match[str]) -> str:
        is_short = width_of(command[0]) <= room
        return command[0].replace(" ", _JOINED) if is_short else command[0]

    for word in _COMMAND.sub(joined, text).split(" "):
        yield word.replace(_JOINED, " ")


def width_of(text: str) -> int:
    """Return the largest width, in columns, that a terminal may give `text`."""
    return len(text) if text.isascii() else sum(map(_columns_of, text))


def _columns_of(character: str) -> int:
    """Return the largest width, in columns, that a terminal may give `character`.

    Terminals disagree about symbols, punctuation, combining marks and new characters. The largest
    width is the safe guess: a line that breaks a little early does no harm. Cyrillic, Greek and
    accented letters are of ambiguous width too, but that guess would halve their lines. Only
    terminals set up for legacy CJK text draw them wide, so they count as wide only in CJK locales.
    """
    if character.isascii():
        return 1
    category = unicodedata.category(character)
    width = unicodedata.east_asian_width(character)
    if width == "A" and category in {"Ll", "Lu"}:
        return 2 if _has_cjk_locale() else 1
    return 2 if category in _DISPUTED or width in {"A", "F", "W"} else 1


@cache
def _has_cjk_locale() -> bool:
    name = os.environ.get("LC_ALL") or os.environ.get("LC_CTYPE") or os.environ.get("LANG", "")
    return name.startswith(("ja_", "ko_", "zh_"))
