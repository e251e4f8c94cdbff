"""Find the lines of a note that a note app or its plugins may run, instead of showing them.

Apps parse Markdown differently, so no single parser can tell. Each function here finds one kind of
block, and includes any line that is in doubt, because a false positive only costs an approval.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

_FRONT_MATTER_MARKS: Final = ("---", "+++", ";;;")
# A code fence, after any quote and list markers. A later backtick would make it inline code.
_FENCE_LINE: Final = re.compile(
    r"(?P<indent>[\s>*+\-\d.)]*+)(?P<mark>`{3,}+(?!.*`)|~{3,}+)(?P<info>.*)"
)
_LIST_START: Final = re.compile(r"[\s>]*+(?:[-*+]|\d++[.)])(?:\s|$)")
# An autolink, or an element that has no content.
_COMPLETE_TAG: Final = re.compile(
    r"""(?i)<(?:https?://[^\s<>]*+|(?:br|hr|img)\b(?:[^<>"']|"[^"<]*+")*)>"""
)
# What opens or closes an HTML element, a template tag, a comment or an Org mode block.
_BLOCK_MARK: Final = re.compile(r"(?i)</?[a-z][\w:-]*+|<[%?]|[%?]>|<!--|-->|[{}]|#\+(?:begin|end)")
_OPENERS: Final = {"%>": "<%", "?>": "<?", "-->": "<!--", "}": "{", "#+end": "#+begin"}


def enclosed_lines(lines: Sequence[str]) -> list[str]:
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


@dataclass(slots=True)
class _Marks:
    """The marks of one kind in a note, such as `<div` and `</div`."""

    first_line: int
    end_line: int | None = None  # the line after the latest mark, if that is a closing mark
    unclosed: int = 0  # opening marks minus closing marks


def _between_marks(lines: Sequence[str]) -> Iterator[int]:
    """Yield the lines from the first opening mark of each kind to its last closing mark.

    Matching them in pairs would need each language's quoting rules. If a kind of mark may be left
    open, its block extends to the end of the note.
    """
    by_opener: dict[str, _Marks] = {}
    for at, line in enumerate(lines):
        for mark in _BLOCK_MARK.findall(_COMPLETE_TAG.sub("", line).lower()):
            opener = _OPENERS.get(mark, mark.replace("/", ""))
            if mark == opener:
                marks = by_opener.setdefault(opener, _Marks(first_line=at))
                marks.unclosed += 1
                marks.end_line = None
            elif opener in by_opener:
                marks = by_opener[opener]
                marks.unclosed -= 1
                marks.end_line = at + 1
    reached = 0
    for marks in by_opener.values():  # ordered by first line, so that each line is visited once
        end = len(lines) if marks.end_line is None or marks.unclosed > 0 else marks.end_line
        yield from range(max(marks.first_line, reached), end)
        reached = max(reached, end)
