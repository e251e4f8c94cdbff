"""Split a file into short passages that each repeat their section heading and table header."""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property

import akshi

from sandbox.builtin.documents.words import terms_of

PASSAGE_CHARS = 900  # four of them and a question fit a context of 2,048 tokens
_SHORT_CHARS = 200  # Shorter fragments are merged with the following text.
_HEADING_CHARS_MAX = 200
_HEADER_CHARS_MAX = 1_000
_BREAKS = ("\n\n", ".\n", ". ", "。", "। ", "\n", " ")  # the best place to cut first
_ROW_BREAKS = ("\n", " | ", " ")


@dataclass(frozen=True)
class Passage:
    """A searchable excerpt of a file. `page` is 0 if the file has no pages."""

    path: str
    page: int
    text: str

    @cached_property
    def terms(self) -> str:
        """The search terms of the passage's text and of its file path."""
        return terms_of(f"{self.text} {self.path.split('/', 2)[2]}")

    @property
    def place(self) -> str:
        return self.path[1:] + (f", page {self.page}" if self.page else "")


def passages_of(path: str, document: akshi.Document) -> Iterator[Passage]:
    """Split `document` into passages of about PASSAGE_CHARS characters.

    Passages end at paragraph, sentence or row boundaries. Each starts with its section's heading
    and table header, if any.
    """
    for section in document.sections:
        context = (section.heading[-_HEADING_CHARS_MAX:], section.header[:_HEADER_CHARS_MAX])
        above = "".join(f"{line}\n" for line in context if line)
        chars = max(PASSAGE_CHARS - len(above), PASSAGE_CHARS // 2)
        parts = list(_cut(section.text, chars, is_table=bool(section.header)))
        for text in parts or [""] * bool(above):
            yield Passage(path, section.page, (above + text).rstrip())


def _cut(text: str, chars: int, *, is_table: bool) -> Iterator[str]:
    breaks, least = (_ROW_BREAKS, 1) if is_table else (_BREAKS, _SHORT_CHARS)
    at = 0
    while at < len(text):
        end = at + chars
        if end < len(text):
            found = (text.rfind(mark, at + least, end) for mark in breaks)
            end = next((offset + 1 for offset in found if offset >= 0), end)
        if part := text[at:end].strip():
            yield part
        at = end
