"""Describe a change to a note or a kept attachment, for the confirmation that the owner gets."""

from collections.abc import Sequence
from typing import Final

from akshi_mesh.assistant.documents.notes.names import NOTE_SUFFIXES
from sandbox.assistant.calls.notes import Kind, NoteChange
from sandbox.assistant.markdown.note_items import summary_of_ticks
from sandbox.assistant.markdown.note_passages import common_prefix_length
from sandbox.assistant.markdown.note_text import Splice, strip_endings
from sandbox.capabilities.confirmations import UndoableChange
from sandbox.formats.plain_text import truncate

_CONTEXT_CHARS: Final = 12  # of unchanged text that a confirmation shows before a change
_HEADING_CHARS_MAX: Final = 30  # in a confirmation, which must also fit the change
_ACTIONS: Final = {"append": "Added to a note", "edit": "Changed a note"}
# By the kind of write, the sentence that comes before `quote_of` in a short confirmation.
SENTENCES: Final = {
    **{kind: f"{action} (/undo reverts it):" for kind, action in _ACTIONS.items()},
    "keep": "Kept a file (/undo removes it):",
}


def full_confirmation(kind: Kind, change: NoteChange, diff: str) -> UndoableChange:
    """Return the confirmation that shows all of an append or an edit, in place of an approval."""
    return UndoableChange.shown_whole(_ACTIONS[kind], quote_of(change), [diff])


def quote_of(change: NoteChange) -> str:
    """Describe a change on one line. For an attachment, that is only its name."""
    if not change.below.lower().endswith(NOTE_SUFFIXES):
        return change.below
    place = change.below + (" (new note)" if change.is_new else "")
    if change.heading:
        place += f", under {truncate(change.heading, _HEADING_CHARS_MAX)}"
    if summary := summary_of_ticks(change.old.splitlines(), change.new.splitlines()):
        return f"{place}: {summary}"
    old = _on_one_line(change.old)
    new = _on_one_line(change.new.strip())
    # A confirmation is shortened, so a long common start would hide the change.
    start = old.rfind(" ", 0, max(common_prefix_length(old, new) - _CONTEXT_CHARS, 0)) + 1
    if start > _CONTEXT_CHARS:
        old = f"…{old[start:]}"
        new = f"…{new[start:]}"
    return f"{place}: " + (f"{old} → {new or '(removed)'}" if change.old else new)


def _on_one_line(text: str) -> str:
    if "\n" not in text:
        return text
    return "; ".join(line.strip().removeprefix("- ") for line in text.split("\n") if line.strip())


def diff_of(change: NoteChange, splices: Sequence[Splice]) -> str:
    """Return a line that says where `change` is, followed by its removed and added lines."""
    place = f"{change.below} (new note)" if change.is_new else change.below
    lines = [f"{place}, under {change.heading}" if change.heading else place]
    for splice in splices:
        lines += (f"- {line}" for line in strip_endings(splice.removed))
        lines += (f"+ {line}" for line in strip_endings(splice.added))
    return displayable(lines)


def displayable(lines: Sequence[str]) -> str:
    """Join lines for display, and replace the bytes that the note's encoding could not decode."""
    return "\n".join(lines).encode(errors="replace").decode()
