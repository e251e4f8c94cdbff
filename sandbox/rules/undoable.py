"""Decide whether a change needs no approval, because the owner sees all of it and can undo it.

Every input comes from the node, never from the agent. A `covers_*` function returns whether this
exemption covers a change. Spec: docs/spec/labels.md, "Changes that can be undone".
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from sandbox.rules.labels import SPEECH, Label, LabelRules

# A turn's changes must fit one message. Delta Chat's are the smallest: 34 lines, 3,000 characters.
LINES_MAX: Final = 32  # 30 changed lines, with their note's name and the node's sentence
CHARS_MAX: Final = 2_700
SCHEDULES_MAX: Final = 5
NOTE_LINES_MAX: Final = 10_000  # finding the blocks of a longer note could take seconds
NOTICE_MS: Final = 3_600_000  # the time that the owner has to undo a change to a schedule

# Note apps and their plugins can run text that has these marks when a note opens.
_ACTIVE: Final = re.compile(r"[`<{]|~~~|!\[|\[:|#\+")
_FRONT_MATTER_MARKS: Final = ("---", "+++", ";;;")
_FENCE_LINE: Final = re.compile(
    r"(?P<indent>[\s>*+\-\d.)]*+)(?P<mark>`{3,}+(?!.*`)|~{3,}+)(?P<info>.*)"
)
_LIST_START: Final = re.compile(r"[\s>]*+(?:[-*+]|\d++[.)])(?:\s|$)")
# An autolink, or an element that has no content.
_COMPLETE_TAG: Final = re.compile(
    r"""(?i)<(?:https?://[^\s<>]*+|(?:br|hr|img)\b(?:[^<>"']|"[^"<]*+")*)>"""
)
_BLOCK_MARK: Final = re.compile(r"(?i)</?[a-z][\w:-]*+|<[%?]|[%?]>|<!--|-->|[{}]|#\+(?:begin|end)")
_OPENERS: Final = {"%>": "<%", "?>": "<?", "-->": "<!--", "}": "{", "#+end": "#+begin"}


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
    return _enclosed(before) == _enclosed(after)


def _enclosed(lines: Sequence[str]) -> list[str]:
    """Return the lines that may be in front matter, or in a block of code, HTML or a template."""
    finders = (_front_matter, _fenced, _indented, _in_open_span, _between_marks)
    numbers = {number for find in finders for number in find(lines)}
    return [lines[number] for number in sorted(numbers)]


def _front_matter(lines: Sequence[str]) -> range:
    marks = [line.lstrip("\ufeff").rstrip() for line in lines]
    start = next((at for at, mark in enumerate(marks) if mark), None)
    if start is None or not marks[start].lstrip().startswith(_FRONT_MATTER_MARKS):
        return range(0)
    ends = (at + 1 for at in range(start + 1, len(marks)) if marks[at] == marks[start])
    return range(start, next(ends, len(marks)))


def _fenced(lines: Sequence[str]) -> Iterator[int]:
    """Yield the lines of fenced code. Only a fence in the same column ends a block."""
    opening = None
    for at, line in enumerate(lines):
        fence = _FENCE_LINE.fullmatch(line)
        if opening or fence:
            yield at
        if opening is None:
            opening = fence
        elif fence and fence["mark"].startswith(opening["mark"]) and not fence["info"].strip():
            is_aligned = fence["indent"] == re.sub(r"[^\s>]", " ", opening["indent"])
            opening = None if is_aligned else opening


def _indented(lines: Sequence[str]) -> Iterator[int]:
    """Yield the indented lines that do not belong to a list."""
    is_in_list = False
    for at, line in enumerate(lines):
        if not line.strip():
            continue
        if not line.expandtabs(4).startswith("    "):
            is_in_list = bool(_LIST_START.match(line)) or (is_in_list and line.startswith(" "))
        elif not is_in_list:
            yield at


def _in_open_span(lines: Sequence[str]) -> Iterator[int]:
    """Yield the rest of a paragraph in which inline code or Hiccup markup may span lines."""
    is_open = False
    for at, line in enumerate(lines):
        runs = [] if _FENCE_LINE.fullmatch(line) else re.findall(r"`+", line)
        has_unpaired_run = runs[::2] != runs[1::2]
        opens = has_unpaired_run or "[:" in line
        is_open = opens or (is_open and bool(line.strip()))
        if is_open:
            yield at


def _between_marks(lines: Sequence[str]) -> Iterator[int]:
    """Yield the lines from the first opening mark of each kind to its last closing mark.

    Matching them in pairs would need each language's quoting rules. If a kind of mark may be left
    open, its block extends to the end of the note.
    """
    # For each opening mark, the (line number, is opening) pairs of the marks of its kind.
    marks: defaultdict[str, list[tuple[int, bool]]] = defaultdict(list)
    for at, line in enumerate(lines):
        for mark in _BLOCK_MARK.findall(_COMPLETE_TAG.sub("", line).lower()):
            opener = _OPENERS.get(mark, mark.replace("/", ""))
            if mark == opener or opener in marks:
                marks[opener].append((at, mark == opener))
    spans = []
    for found in marks.values():
        last, ends_open = found[-1]
        is_open = ends_open or 2 * sum(opens for _, opens in found) > len(found)
        spans.append((found[0][0], len(lines) if is_open else last + 1))
    reached = 0
    for start, end in spans:  # in the order of their starts, so that each line is visited once
        yield from range(max(start, reached), end)
        reached = max(reached, end)
