"""Split long texts and documents into numbered parts."""

from collections.abc import Callable

import akshi
from akshi_assistant.errors import NotCalled
from akshi_values import Document, Json

PART_CHARS = 12_000  # about 3,000 tokens, so that several parts fit into a local model's window
_NOTES_MAX = 5  # the reader's warnings that follow one part of a document


def document_part(
    file: str | Json,
    part: int,
    read: Callable[..., Document] | None = None,
    cut: Callable[[str, int], str] | None = None,
) -> str:
    """Extract one part of a document's text, with notes on anything that could not be read.

    `file` is a path or a file part. Only as much of the document is parsed as the part needs.
    `read` replaces `akshi.files.text`, and `cut` replaces `text_part`.
    """
    whole = Document([], [], "", "")
    notes: dict[str, None] = {}  # an ordered set
    after: str | None = ""
    chars = 0
    while after is not None and chars <= part * PART_CHARS:
        batch = (read or akshi.files.text)(file, after=after)
        whole.sections.extend(batch.sections)
        notes |= dict.fromkeys(f"(Not read: {note})" for note in batch.notes)
        chars += sum(len(section.text) for section in batch.sections)
        after = batch.next
    text = (cut or text_part)(whole.text, part) or "(It has no text.)"
    return "\n".join([text, *list(notes)[:_NOTES_MAX]])


def text_part(text: str, part: int, part_chars: int = PART_CHARS, *, first_part: int = 1) -> str:
    """Return part number `part` of `text`, and tell the model if another part follows.

    `first_part` is the number of the first part in `text`. Raises NotCalled if `part` is
    out of range.
    """
    start = (part - first_part) * part_chars
    if part < first_part or (part > 1 and start >= len(text)):
        raise NotCalled(f"there is no part {part}; the parts start at 1 and end where one says so")
    shown = text[start : start + part_chars]
    if len(text) > start + part_chars:
        return f"{shown}\n(The text continues in part {part + 1}.)"
    return shown if part == 1 else f"{shown}\n(This is the last part.)"
