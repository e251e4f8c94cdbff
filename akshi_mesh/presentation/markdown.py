"""Parse an agent's Markdown for display, at a bounded cost and without losing text.

Raw HTML and images are not recognized, and only http, https and mailto URLs become links. Anything
else remains plain text. The dashboard and the terminal both render these tokens.
"""

import re
from collections.abc import Sequence
from functools import cache
from typing import Final
from urllib.parse import urlsplit

from markdown_it import MarkdownIt
from markdown_it.rules_inline import StateInline
from markdown_it.token import Token

STEPS_MAX: Final = 40_000  # inline parser steps; about 0.2 s
CELLS_MAX: Final = 10_000  # the parser pads short rows, so a small input can make a huge table
NESTING_MAX: Final = 20  # the parser discards blocks at this depth
_HOST: Final = re.compile(r"[a-z0-9.:-]+")  # the parser has already applied punycode
_CELL_BORDER: Final = re.compile(r"(?<!\\)\|")


class _TooCostly(Exception):
    """Parsing the Markdown exceeded its step limit."""


def parse_markdown(text: str) -> list[Token] | None:
    """Return the tokens of `text`, or None if the caller should show it verbatim."""
    lines = text.split("\n")
    columns = max(line.count("|") for line in lines) + 1
    try:
        tokens = _tokens(text, has_tables=columns * len(lines) <= CELLS_MAX)
        if _has_excess_cells(tokens, lines):
            tokens = _tokens(text, has_tables=False)
    except _TooCostly:
        return None
    return None if any(token.level >= NESTING_MAX - 1 for token in tokens) else tokens


def destination_of(url: str) -> str:
    """Return a link's host or email address, or an empty string if the link is not allowed.

    >>> tuple(map(destination_of, ["https://example.org/a", "javascript:alert(1)", "/logout"]))
    ('example.org', '', '')
    """
    try:
        parts = urlsplit(url)
    except ValueError:
        return ""
    if parts.scheme == "mailto":
        return parts.path[:200]
    is_plain = parts.scheme in {"http", "https"} and "@" not in parts.netloc
    return parts.hostname or "" if is_plain and _HOST.fullmatch(parts.hostname or "") else ""


def _tokens(text: str, *, has_tables: bool) -> list[Token]:
    return _parser(has_tables=has_tables).parse(text, {"steps": 0})


def _has_excess_cells(tokens: Sequence[Token], lines: Sequence[str]) -> bool:
    """Return whether a table row has more cells than its header. The parser would drop them."""
    header_cells = 0
    for token in tokens:
        if token.type == "table_open":
            header_cells = 0
        elif token.type == "th_open":
            header_cells += 1
        elif token.type == "tr_open" and header_cells and token.map:
            row = "".join(lines[slice(*token.map)]).lstrip("> \t").removeprefix("|")
            if "".join(_CELL_BORDER.split(row)[header_cells:]).strip():
                return True
    return False


@cache
def _parser(*, has_tables: bool) -> MarkdownIt:
    parser = MarkdownIt("commonmark", {"html": False, "linkify": False, "maxNesting": NESTING_MAX})
    parser.enable(["strikethrough", *(["table"] if has_tables else [])])
    # A reference could repeat one long address thousands of times.
    parser.disable(["image", "html_block", "html_inline", "reference"])
    parser.validateLink = lambda url: bool(destination_of(url))  # type: ignore[method-assign]
    parser.inline.ruler.before("text", "step", _count_step)
    parser.inline.ruler.before("escape", "path", _keep_path_separator)
    parser.parse("*a*", {"steps": 0})  # compile the rules before threads share the parser
    return parser


def _count_step(state: StateInline, _silent: bool) -> bool:
    state.env["steps"] += 1
    if state.env["steps"] > STEPS_MAX:
        raise _TooCostly
    return False


def _keep_path_separator(state: StateInline, silent: bool) -> bool:
    r"""Keep the backslash in a Windows path such as `C:\me\.config`, which would be an escape."""
    follows_letter = state.src[max(0, state.pos - 1) : state.pos].isalpha()
    if not follows_letter or not state.src.startswith("\\.", state.pos):
        return False
    if not silent:
        state.pending += "\\"
    state.pos += 1
    return True
