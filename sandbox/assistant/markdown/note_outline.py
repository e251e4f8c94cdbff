"""Find the headings and list items of a note, from the block positions of markdown-it-py.

Note apps depart from CommonMark, and so does this module. Indented lines are never code, because
Logseq indents a heading's list. An unindented line never continues an item, because it is usually
a footer or the label of the next list. Front matter, HTML comments and Obsidian's `%%` comments are
skipped.
"""

import re
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import TYPE_CHECKING, Final

from sandbox.assistant.markdown.note_text import LIST_ITEM, indent_of
from sandbox.errors import MalformedInput

if TYPE_CHECKING:
    from markdown_it import MarkdownIt
    from markdown_it.rules_block import StateBlock

# The node parses notes itself, in a thread. These limits keep the worst note to a second or two.
LINES_MAX: Final = 10_000
BLOCKS_MAX: Final = 20_000
_DEPTH_MAX: Final = 20  # nested lists; each takes two of the parser's nesting levels
_FRONT_MATTER: Final = re.compile(r"---[ \t]*\n\s*+[^\n:]++:(?s:.*?)\n---[ \t]*\n")
_CODE_SPAN: Final = re.compile(r"`[^`]*`")


class TooComplex(MalformedInput):
    """The note exceeds the limits for parsing."""

    def __init__(self) -> None:
        super().__init__("the note is too long or too deeply nested to edit its lists; split it")


@dataclass(frozen=True, slots=True)
class Item:
    """The lines `start` to `end` (exclusive) of a list item, including its children."""

    start: int
    end: int


@dataclass(slots=True)
class NoteSection:
    """A heading and the lines up to the next heading. The text above all headings has level 0.

    Attributes:
        start: The index of the heading's first line.
        body: The index of the first line below the heading.
        end: The index of the next heading's first line, or the number of lines.
        items: The list items at every depth, in order.
    """

    title: str
    level: int
    start: int
    body: int
    end: int
    items: list[Item] = field(default_factory=list)


def sections_of(lines: Sequence[str]) -> list[NoteSection]:
    """Return the sections of a note, whose `lines` have no line ends. Raises TooComplex."""
    if len(lines) > LINES_MAX:
        raise TooComplex
    visible = list(visible_lines(lines))
    # An empty item could otherwise be taken for the underline of a heading.
    source = [f"{line} ." if line.strip() == "-" else line for line in visible]
    env = {
        "blocks": 0,
        "comment_ends": [at for at, line in enumerate(source) if "-->" in line],
        "blanks": [at for at, line in enumerate(source) if not line.strip()],
    }
    tokens = _parser().parse("\n".join(source), env)
    prose = {token.meta["line"] for token in tokens if token.type == "text" and not token.level}
    sections = [NoteSection("", level=0, start=0, body=0, end=len(lines))]
    indents = [indent_of(line) if line.strip() else None for line in visible]
    parents: list[Item] = []  # the list items that enclose the current token
    for at, token in enumerate(tokens):
        start, end = token.map or (0, 0)
        parents = [item for item in parents if start < item.end or not token.map]
        is_outer = not parents
        if token.type == "heading_open" and is_outer:
            sections[-1].end = start
            title = tokens[at + 1].content
            sections.append(NoteSection(title, int(token.tag[1]), start, end, len(lines)))
        elif token.type == "list_item_open" and LIST_ITEM.fullmatch(visible[start]):
            if is_outer and tokens[at + 1].markup.startswith("#"):
                continue  # Logseq writes a heading as an item, whose children are its list
            items = sections[-1].items
            last_item = visible[items[-1].start] if items else ""
            if start - 1 in prose and _is_wrapped_number(visible, start, last_item):
                continue
            if not items or items[-1].start != start:  # `- - a` opens two items on one line
                items.append(Item(start, _item_end(indents, start, end)))
                parents.append(items[-1])
            if len(parents) > _DEPTH_MAX:
                raise TooComplex
    return sections


def _is_wrapped_number(lines: Sequence[str], at: int, last_item: str) -> bool:
    """Return whether a line like "2019. It was" continues the text above it.

    In CommonMark, only the number 1 can start a list there. Notes also have lists that have lost
    their first item, which are recognized by a label's colon or by an adjacent number.
    """
    number = _number_of(lines[at])
    if number is None or number <= 1 or lines[at - 1].rstrip("*_ ").endswith(":"):
        return False
    below = "".join(lines[at + 1 : at + 2])
    return _number_of(last_item) != number - 1 and _number_of(below) is None


def _number_of(line: str) -> int | None:
    item = LIST_ITEM.fullmatch(line)
    return int(item["number"]) if item and item["number"] else None


def visible_lines(lines: Sequence[str]) -> Iterator[str]:
    """Yield `lines`, but blank out front matter and unindented multi-line `%%` comments."""
    front_matter = _FRONT_MATTER.match("\n".join([*lines, ""]))
    body = front_matter[0].count("\n") if front_matter else 0
    last_mark = max((at for at, line in enumerate(lines) if "%%" in line), default=0)
    is_in_comment = False
    for at, line in enumerate(lines):
        is_hidden = at < body or is_in_comment
        if is_in_comment:
            is_in_comment = "%%" not in line
        # A `%%` opens a comment only if a later line can close it.
        elif body <= at < last_mark and line.startswith("%%") and line.count("%%") == 1:
            is_hidden = is_in_comment = True
        yield "" if is_hidden else line


def _item_end(indents: Sequence[int | None], start: int, end: int) -> int:
    """Correct the parser's `end` of an item: include indented lines, but not trailing blanks."""
    while indents[end - 1] is None:
        end -= 1
    child_indent = (indents[start] or 0) + 2  # CommonMark would require three spaces below `1.`
    for at in range(end, len(indents)):
        if (indent := indents[at]) is not None:
            if indent < child_indent:
                break
            end = at + 1
    return end


def _count_block(state: StateBlock, _start: int, _end: int, _silent: bool) -> bool:
    """A parser rule that matches nothing, and only enforces the limits. Raises TooComplex."""
    state.env["blocks"] += 1
    if state.env["blocks"] > BLOCKS_MAX or state.level > 2 * _DEPTH_MAX:
        raise TooComplex
    return False


def _line_of_text(state: StateBlock, start: int, end: int, silent: bool) -> bool:
    """Parse one line as a paragraph, which absorbs no lines but those of an HTML comment."""
    from markdown_it.rules_block import lheading

    last = _last_line_of_comment(state, start)
    if last > start or not lheading(state, start, min(start + 2, end), silent):
        state.push("text", "", 0).meta["line"] = last
        state.line = last + 1
    return True


def _last_line_of_comment(state: StateBlock, start: int) -> int:
    """Return the line that closes an HTML comment that is open after `start`, or else `start`."""
    line = _CODE_SPAN.sub("", state.src[state.bMarks[start] : state.eMarks[start]])
    ends: list[int] = state.env["comment_ends"]
    index = bisect_right(ends, start)
    if line.rfind("<!--") <= line.rfind("-->") or index == len(ends):
        return start
    # Only a comment that starts its line can contain blank lines.
    blanks = state.env["blanks"]
    has_blank = bisect_right(blanks, start) < bisect_right(blanks, ends[index])
    return start if has_blank and not line.lstrip().startswith("<!--") else ends[index]


@cache
def _parser() -> MarkdownIt:
    """Build the parser on first use, because importing it would slow down every node's start."""
    from markdown_it import MarkdownIt

    # Without quotes, references and inline markup, the cost is linear in the size of the note.
    parser = MarkdownIt("zero", {"maxNesting": 4 * _DEPTH_MAX})
    parser.core.ruler.enableOnly(["block"])
    parser.block.ruler.enable(["fence", "heading", "hr", "list"])
    parser.block.ruler.before("fence", "count", _count_block)
    parser.block.ruler.at("paragraph", _line_of_text)
    return parser
