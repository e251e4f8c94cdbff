"""Find Markdown headings and tables with markdown-it-py. All other text is left unchanged."""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from markdown_it import MarkdownIt
from markdown_it.token import Token

from sandbox.reader.outline import Block, Grid, Heading
from sandbox.reader.text import lines_of

# Parsing 64 MiB at once would take minutes, and exhaust memory.
LINES_AT_ONCE: Final = 2_000
_PARSER: Final = MarkdownIt("commonmark", {"maxNesting": 100}).enable("table").disable("inline")
_BAR: Final = re.compile(r"(?<!\\)\|")
_FRONT_MATTER_KEY: Final = re.compile(r"[\w-]+:")
_Placed = tuple[int, int, Block]  # (start line, exclusive end line, block)


def markdown_blocks(text: str) -> Iterator[Block]:
    """Yield the headings and the tables of a text, and the lines between them."""
    lines = lines_of(text)
    done = 0
    for start, end, found in _structure(lines):
        yield from ("\n".join(lines[done:start]), found)
        done = end
    yield "\n".join(lines[done:])


def _structure(lines: list[str]) -> Iterator[_Placed]:
    """Yield each heading and table, parsing a window of lines at a time."""
    at = _front_matter_end(lines)
    opening = list[str]()
    while at < len(lines):
        window = [*opening, *lines[at : at + LINES_AT_ONCE]]
        first = at - len(opening)
        carried = len(opening)
        end = len(window)
        opening = []
        has_structure = any(map(_may_be_markup, [*window, *lines[first + end : first + end + 1]]))
        tokens = _PARSER.parse("\n".join([*window, ""])) if has_structure else []
        outermost = [token for token in tokens if token.map and not token.level]
        if outermost and first + end < len(lines):  # the last block may continue
            start, stop = _lines_of(outermost[-1])
            if start:
                end = start
            elif stop == end:
                opening = window[: _opening_lines(outermost[-1], end)]
        for start, stop, found in _found_in(window[:end], tokens):
            if stop > carried:
                yield first + start, first + stop, found
        at = first + end


def _may_be_markup(line: str) -> bool:
    """Return whether `line` could be a heading, an underline, a table rule or a code fence.

    This lets us skip parsing for plain text such as logs.
    """
    is_rule = bool(line := line.strip()) and not line.strip("-=|: \t")
    return is_rule or line.startswith("#") or "```" in line or "~~~" in line


def _opening_lines(block: Token, lines: int) -> int:
    """Return how many of a Markdown block's first lines are needed to parse its continuation.

    Markdown is parsed in batches. If a block continues past the current batch, which is `lines`
    lines long, its opening lines are repeated at the start of the next batch. The result is 2 for a
    table, 1 for an unclosed code fence, and otherwise 0.
    """
    if block.type == "fence":
        return int(block.content.count("\n") == lines - 1)  # it is not closed
    return 2 if block.type == "table_open" else 0


def _front_matter_end(lines: Sequence[str]) -> int:
    """Return the number of lines of YAML front matter, or 0."""
    start = [line.rstrip() for line in lines[:LINES_AT_ONCE]]
    has_settings = start[0] == "---" and "---" in start[2:] and _FRONT_MATTER_KEY.match(start[1])
    return start.index("---", 2) + 1 if has_settings else 0


def _found_in(lines: Sequence[str], tokens: Sequence[Token]) -> Iterator[_Placed]:
    """Yield the headings and tables in `lines`, except for those in block quotes."""
    for number, token in enumerate(tokens):
        start, end = _lines_of(token) if token.map else (len(lines), 0)
        if start >= len(lines):
            continue
        if token.type == "heading_open" and not token.level:
            yield start, end, Heading(int(token.tag[1]), tokens[number + 1].content)
        elif token.type == "table_open" and not lines[start].lstrip().startswith(">"):
            yield start, end, Grid(list(map(_cells, [lines[start], *lines[start + 2 : end]])))


def _lines_of(token: Token) -> tuple[int, int]:
    assert token.map is not None, "each block knows its lines"
    return token.map[0], token.map[1]


def _cells(line: str) -> list[str]:
    """Split a Markdown table row into cells.

    The Markdown parser is not used for this, because it drops any cells beyond the header's width.
    """
    return [cell.replace("\\|", "|") for cell in _BAR.split(line.strip().removeprefix("|"))]
