"""Edit the lines of a note, preserving its encoding, its line endings and all other lines.

`appending` and `replacing` treat a note as plain text. `note_edits.py` follows its structure.
"""

import codecs
import re
import unicodedata
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, Self

from sandbox.errors import MalformedInput
from sandbox.formats.text_encoding import UncertainEncoding, document_encoding

# A Markdown list item: its indentation, a bullet or number, an optional checkbox, and its text.
LIST_ITEM: Final = re.compile(
    r"(?P<indent>[ \t]*)(?:(?P<bullet>[-*+])|(?P<number>\d{1,9})(?P<dot>[.)]))"
    r"(?:[ \t]+|$)(?P<box>\[[ xX]\](?:[ \t]+|$))?(?P<words>(?:[^ \t].*)?)"
)
_AFTER_LINE: Final = re.compile(r"(?<=\n)|(?<=\r)(?!\n)")  # `splitlines` also splits at form feeds
_PLAIN_LINE: Final = re.compile(r"(?![\s#>|]|```|~~~|---).{1,200}")  # could be a list item
# The UTF-32 marks come first, because one of them starts with a UTF-16 mark.
_BYTE_ORDER_MARKS: Final = {
    codecs.BOM_UTF32_LE: "utf-32-le",
    codecs.BOM_UTF32_BE: "utf-32-be",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
    codecs.BOM_UTF8: "utf-8",
}


@dataclass(frozen=True, slots=True)
class Splice:
    """Replaces the lines `removed`, from the line number `start` on, with the lines `added`."""

    start: int
    removed: Sequence[str]
    added: Sequence[str]


@dataclass(frozen=True, slots=True)
class NoteText:
    r"""A decoded note. Every line ends with a newline, even if the file's last line does not.

    >>> note = NoteText.decode(b"* [x] tea\r\n* [ ] eggs")
    >>> note.spliced(note.appending("- milk")).encode()
    b'* [x] tea\r\n* [ ] eggs\r\n* [ ] milk'
    """

    lines: tuple[str, ...]
    bom: bytes  # the byte order mark, if any
    encoding: str
    newline: str
    has_final_newline: bool
    # If `encoding` is only a guess, the note's characters. Any other one could get the wrong byte.
    alphabet: frozenset[str] | None = None

    @classmethod
    def decode(cls, data: bytes, encoding: str | None = None) -> Self:
        """Detect the encoding and line ends of `data`. Raises MalformedInput if it is not text."""
        bom = next((mark for mark in _BYTE_ORDER_MARKS if data.startswith(mark)), b"")
        is_guess = False
        try:
            encoding = encoding or _BYTE_ORDER_MARKS.get(bom) or document_encoding(data)
        except UncertainEncoding as uncertain:
            # The model has read the note in the guessed encoding, and names its lines that way.
            is_guess = True
            is_single_byte = len(data.decode(uncertain.guess, "replace")) == len(data)
            encoding = uncertain.guess if is_single_byte else "ascii"  # both preserve every byte
        try:
            text = data[len(bom) :].decode(encoding, "surrogateescape")
            is_text = "\0" not in text and bom + text.encode(encoding, "surrogateescape") == data
        except UnicodeError:
            is_text = False
        if not is_text:
            raise MalformedInput("the note is not a text file")
        ends = Counter(re.findall(r"\r\n|\r|\n", text))
        newline = max(ends, key=ends.__getitem__, default="\n")
        has_final_newline = not text or text.endswith(("\r", "\n"))
        lines = _AFTER_LINE.split(text if has_final_newline else text + newline)[:-1]
        alphabet = frozenset(text) if is_guess else None
        return cls(tuple(lines), bom, encoding, newline, has_final_newline, alphabet)

    def encode(self) -> bytes:
        """Return the file's bytes. Raises MalformedInput if its encoding cannot hold the text."""
        lines = self.lines
        ends_with_text = any(strip_endings(lines[-1:]))
        if ends_with_text and not self.has_final_newline:  # remove the newline that `decode` added
            lines = (*lines[:-1], *strip_endings(lines[-1:]))
        text = "".join(lines)
        if self.alphabet and not (new := max(set(text) - self.alphabet, default="")).isascii():
            raise MalformedInput(f"the note's encoding may have no {new!r}; save it as UTF-8")
        try:
            return self.bom + text.encode(self.encoding, "surrogateescape")
        except UnicodeEncodeError as error:
            why = f"the note's encoding has no {error.object[error.start]!r}; save it as UTF-8"
            raise MalformedInput(why) from error

    @property
    def text(self) -> str:
        """The note with Unix line ends."""
        return "".join(f"{line}\n" for line in strip_endings(self.lines))

    def spliced(self, *splices: Splice) -> Self:
        """Return the note after `splices`, which are in order and do not overlap."""
        lines = list(self.lines)
        for splice in reversed(splices):
            lines[splice.start : splice.start + len(splice.removed)] = splice.added
        return replace(self, lines=tuple(lines))

    def appending(self, text: str) -> Splice:
        """Return the change that adds `text`, as list items if the note ends with a list."""
        lines = strip_endings(self.lines)
        added = self.normalize(text).split("\n")
        end = len(lines)
        while end and not lines[end - 1].strip():
            end -= 1
        is_plain = all(map(_PLAIN_LINE.fullmatch, added))
        last_item = _last_outer_item(lines[:end])
        if last_item and is_plain:
            added = [
                as_next_item(last_item, line, offset) for offset, line in enumerate(added, start=1)
            ]
            return Splice(end, (), self.with_endings(added))
        if end and lines[end - 1].startswith("|") and added[0].startswith("|"):
            return Splice(end, (), self.with_endings(added))  # a blank line would end the table
        if lines and end == len(lines) and not is_plain:
            added.insert(0, "")  # a heading, a quote or a block starts its own paragraph
        return Splice(len(lines), (), self.with_endings(added))

    def replacing(self, old: str, new: str) -> Splice:
        """Return the change that replaces `old`. Raises MalformedInput unless it occurs once."""
        text = self.text
        forms = (old, unicodedata.normalize("NFC", old), unicodedata.normalize("NFD", old))
        old = next((form for form in forms if form in text), "")
        if not old:
            raise MalformedInput("the note does not contain `old`; read it, and copy the passage")
        at = text.index(old)
        if text.find(old, at + 1) >= 0:
            raise MalformedInput("`old` occurs more than once; give its whole line")
        # Widen the passage to whole lines.
        first = text.rfind("\n", 0, at) + 1
        last = text.index("\n", at + len(old) - 1) + 1
        changed = text[first:at] + self.normalize(new) + text[at + len(old) : last]
        added = changed.removesuffix("\n").split("\n")
        item = LIST_ITEM.fullmatch(changed.rstrip())
        if not new.strip() and (not changed.strip() or (item and not item["words"])):
            added = []  # nothing is left of the line or item, so remove it
        start = text.count("\n", 0, first)
        removed = self.lines[start : start + text.count("\n", first, last)]
        if strip_endings(removed) == added:
            raise MalformedInput("nothing was changed: `old` and `new` are the same")
        return Splice(start, removed, self.with_endings(added))

    def with_endings(self, lines: Sequence[str]) -> tuple[str, ...]:
        """Return `lines` with this note's line ending appended to each."""
        return tuple(line + self.newline for line in lines)

    def normalize(self, text: str) -> str:
        """Return `text` in the Unicode normalization form that the note uses."""
        is_decomposed = not all(unicodedata.is_normalized("NFC", line) for line in self.lines)
        return unicodedata.normalize("NFD" if is_decomposed else "NFC", text)


def strip_endings(lines: Sequence[str]) -> list[str]:
    """Return `lines` without their line ends."""
    return [line.rstrip("\r\n") for line in lines]


def indent_of(line: str) -> int:
    """Return the width of a line's indentation, in columns."""
    return len(line[: len(line) - len(line.lstrip(" \t"))].expandtabs(4))


def _last_outer_item(lines: Sequence[str]) -> re.Match[str] | None:
    """Return the last of the least indented items in the list that ends `lines`."""
    items = []
    for line in reversed(lines):
        if not (item := LIST_ITEM.fullmatch(line)):
            break
        items.append(item)
    return min(items, key=lambda item: len(item["indent"]), default=None)


def as_next_item(last: re.Match[str], line: str, offset: int) -> str:
    """Return `line` as the list item that comes `offset` places after the item `last`."""
    item = LIST_ITEM.fullmatch(line)
    marker = last["bullet"] or f"{int(last['number']) + offset}{last['dot']}"
    box = (item and item["box"]) or ("[ ] " if last["box"] else "")
    return f"{last['indent']}{marker} {box}{item['words'] if item else line}"
