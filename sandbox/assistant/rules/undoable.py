"""Decide whether a change needs no approval, because the owner sees all of it and can undo it.

Every input comes from the node, never from the agent. A `covers_*` function returns whether this
exemption covers a change. Spec: docs/spec/labels.md, "Changes that can be undone".
"""

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from sandbox.assistant.rules.note_blocks import enclosed_lines
from sandbox.rules.labels import SPEECH, Label, LabelRules

# A turn's changes must fit one message. Delta Chat's are the smallest: 34 lines, 3,000 characters.
LINES_MAX: Final = 32  # 30 changed lines, with their note's name and the node's sentence
CHARS_MAX: Final = 2_700
SCHEDULES_MAX: Final = 5
NOTE_LINES_MAX: Final = 10_000  # finding the blocks of a longer note could take seconds
NOTICE_MS: Final = 3_600_000  # the time that the owner has to undo a change to a schedule

# Note apps and their plugins can run text that has these marks when a note opens: code, HTML,
# templates, embeds, Hiccup (`[:`) and Org mode (`#+`).
_ACTIVE: Final = re.compile(r"[`<{]|~~~|!\[|\[:|#\+")


class ShownSize(NamedTuple):
    """The size of the confirmations in a chat message, after escaping."""

    lines: int
    chars: int
    schedules: int


class FolderReader(NamedTuple):
    """An agent that can read a note: itself, through an MCP server, or by asking another agent."""

    has_labels: bool
    is_documents_agent: bool
    is_through_server: bool
    is_open_to_others: bool  # another person's node, or an API client, may call it


def applies(rules: LabelRules | None, *, is_attended: bool) -> bool:
    """Return whether a task's changes may be shown to the owner instead of being approved."""
    return rules is not None and rules.ask_less and is_attended


def has_read_untrusted(label: Label) -> bool:
    """Return whether `label` has an untrusted source other than the owner's own voice notes."""
    return bool(label.outside - {SPEECH})


def fits(earlier: ShownSize, change: ShownSize) -> bool:
    """Return whether a change still fits into one message with the turn's `earlier` changes."""
    return (
        earlier.lines + change.lines <= LINES_MAX
        and earlier.chars + change.chars <= CHARS_MAX
        and earlier.schedules + change.schedules <= SCHEDULES_MAX
    )


def covers_cancel(*, due_ms: int | None, now_ms: int) -> bool:
    """Return whether the owner has time to undo canceling a schedule before it is due.

    `due_ms` is None for a paused schedule, which is never covered.
    """
    return due_ms is not None and due_ms - now_ms > NOTICE_MS


def covers_move(*, is_reminder: bool, old_ms: int | None, new_ms: int | None, now_ms: int) -> bool:
    """Return whether the owner has time to undo moving a reminder, before either time is due."""
    return is_reminder and all(covers_cancel(due_ms=at, now_ms=now_ms) for at in (old_ms, new_ms))


def covers_folder(readers: Iterable[FolderReader], *, is_trusted: bool, is_public: bool) -> bool:
    """Return whether nothing can act on a note's new text, or pass it on, before the owner does."""
    return not (is_trusted or is_public) and all(
        (reader.has_labels or reader.is_documents_agent)
        and not (reader.is_through_server or reader.is_open_to_others)
        for reader in readers
    )


def covers_text(
    before: Sequence[str], after: Sequence[str], changed: Iterable[str], *, changes_urls: bool
) -> bool:
    """Return whether a change only concerns plain text. This errs toward False.

    Args:
        before: All lines of the note.
        after: Its lines after the change.
        changed: The note's name, and the whole lines that are removed or added.
        changes_urls: The result of `changes_loaded_urls`.
    """
    if changes_urls or len(before) > NOTE_LINES_MAX or any(map(_ACTIVE.search, changed)):
        return False
    # Comparing the blocks also finds a change that turns unchanged lines into a block.
    return enclosed_lines(before) == enclosed_lines(after)
