"""Render an agent's Markdown as inert HTML.

Raw HTML is escaped. Images are never loaded, because their URLs could exfiltrate what the agent has
read. Only http, https and mailto links are allowed, and each displays its destination. Text that is
too expensive to parse is shown verbatim.
"""

import re
from collections.abc import Callable, Sequence
from functools import cache, lru_cache
from typing import Final
from urllib.parse import urlsplit

from markdown_it import MarkdownIt
from markdown_it.rules_inline import StateInline
from markdown_it.token import Token
from markupsafe import Markup

CHARACTERS_MAX: Final = 64 << 10  # more than an envelope holds
STEPS_MAX: Final = 40_000  # inline parser steps; about 0.2 s
CELLS_MAX: Final = 10_000  # the parser pads short rows, so a small input can make a huge table
KEPT_MAX: Final = 256  # cached renderings; more than one conversation needs
_HOST: Final = re.compile(r"[a-z0-9.:-]+")  # the parser has already applied punycode


class _TooCostly(Exception):
    """Parsing the Markdown exceeded its step limit."""


def to_html(text: str, shown: Callable[[str], str], *, is_final: bool = True) -> Markup:
    """Render `text` as HTML, caching the result if `is_final`.

    `shown` sanitizes a string for display. It is also applied to the output, because an entity such
    as `&#x202e;` can smuggle in a control character.
    """
    text = shown(text.replace("\r\n", "\n"))
    is_kept = is_final and len(text) <= CHARACTERS_MAX
    return Markup(shown(_kept(text) if is_kept else _html(text)))  # noqa: S704 - see above


def _html(text: str) -> str:
    if len(text) <= CHARACTERS_MAX:
        lines = text.split("\n")
        columns = max(line.count("|") for line in lines) + 1
        parser = _parser(has_tables=columns * len(lines) <= CELLS_MAX)
        state = {"steps": 0}
        try:
            tokens = parser.parse(text, state)
        except _TooCostly:
            pass
        else:
            _restrain(tokens)
            return str(parser.renderer.render(tokens, parser.options, state))
    return Markup('<p class="typed">{}</p>').format(text).__html__()


_kept: Final = lru_cache(maxsize=KEPT_MAX)(_html)


@cache
def _parser(*, has_tables: bool) -> MarkdownIt:
    parser = MarkdownIt("commonmark", {"html": False, "breaks": True})
    parser.enable(["strikethrough", *(["table"] if has_tables else [])])
    # A reference could repeat one long address thousands of times.
    parser.disable(["image", "html_block", "html_inline", "reference"])
    parser.validateLink = lambda url: bool(_destination_of(url))  # type: ignore[method-assign]
    parser.inline.ruler.before("text", "step", _count_step)
    parser.render("*a*", {"steps": 0})  # compile the rules before threads share the parser
    return parser


def _count_step(state: StateInline, _silent: bool) -> bool:
    state.env["steps"] += 1
    if state.env["steps"] > STEPS_MAX:
        raise _TooCostly
    return False


def _destination_of(url: str) -> str:
    """Return a link's host or email address, or an empty string if the link is not allowed.

    >>> tuple(map(_destination_of, ["https://example.org/a", "javascript:alert(1)", "/logout"]))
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


def _restrain(tokens: Sequence[Token]) -> None:
    """Rewrite Markdown tokens in place so that they cannot add headings or styles to the page."""
    for token in tokens:
        if token.type in {"heading_open", "heading_close"}:
            token.tag = "p"
            token.attrs = {"class": "heading"} if token.nesting == 1 else {}
        elif token.type == "fence":
            token.info = ""  # it would be rendered as a CSS class
        elif style := token.attrs.pop("style", None):  # the CSP forbids inline styles
            token.attrs = {"class": "num"} if "right" in str(style) else {}
        if token.children:
            token.children = _with_destinations(token.children)


def _with_destinations(tokens: Sequence[Token]) -> list[Token]:
    """Return inline tokens with each link's destination appended after the link."""
    found = []
    destination = ""
    for token in tokens:
        found.append(token)
        if token.type == "link_open":
            href = str(token.attrs["href"])
            token.attrs = {"href": href, "rel": "noopener noreferrer nofollow", "target": "_blank"}
            destination = "" if token.markup == "autolink" else _destination_of(href)
            if not _destination_of(href):  # the parser does not check an empty address
                token.attrs = {}
        elif token.type == "link_close" and destination:
            found.append(Token("text", "", 0, content=f" ({destination})"))
    return found
