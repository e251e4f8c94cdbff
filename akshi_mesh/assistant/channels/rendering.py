"""Turn Markdown and the node's own text into messages. This module does no I/O.

    Markdown ─▶ spans ─▶ one string with styled ranges ─▶ messages within the limits

Styles come from a fixed list, and links become plain text. An agent therefore cannot hide a link,
add a button, or make the messenger fetch anything.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from typing import Final, NamedTuple

from markdown_it.token import Token

from akshi_mesh.assistant.channels.messenger import ChatText, MessengerLimits, TextEntity
from akshi_mesh.presentation.chat_text import LINE_CHARS, escape_link_syntax, utf16_units
from akshi_mesh.presentation.exact import revealed
from akshi_mesh.presentation.markdown import parse_markdown
from akshi_mesh.presentation.prose import escape_prose, with_visible_direction
from sandbox.formats.hints import run_on

AGENT_MARK: Final = "💬 "
NODE_MARK: Final = "⚙️ "
ENTITIES_MAX: Final = 100  # Telegram ignores further entities
_STYLES: Final = {"strong": "bold", "em": "italic", "s": "strikethrough"}
_BOLD: Final = frozenset({"bold"})


class TextSpan(NamedTuple):
    """A piece of text with the same styles throughout."""

    text: str
    styles: frozenset[str] = frozenset()


def bold(text: str) -> TextSpan:
    return TextSpan(text, _BOLD)


def verbatim(text: str) -> TextSpan:
    return TextSpan(text, frozenset({"pre"}))


def agent_messages(
    markdown: str, limits: MessengerLimits, *, is_literal: bool = False
) -> list[ChatText]:
    """Render an agent's Markdown or literal text. This can take 0.2 s, so call it in a thread."""
    tokens = None if is_literal else parse_markdown(markdown)
    spans = [TextSpan(markdown)] if tokens is None else _BlockWriter(limits).write(tokens)
    return split_messages(spans, AGENT_MARK, limits)


def node_messages(spans: Iterable[TextSpan], limits: MessengerLimits) -> list[ChatText]:
    """Render the node's own text."""
    return split_messages(spans, NODE_MARK, limits)


def with_hint(text: str, hint: str | None) -> str:
    """Append a hint that was written for a terminal, and say where to run its command.

    >>> with_hint("It failed.", "akshi-node peers").splitlines()
    ['It failed.', 'On your computer, run: akshi-node peers']
    """
    if hint and hint.startswith("akshi-node "):
        hint = f"{run_on('your computer').capitalize()} {hint}"
    return f"{text}\n{hint}" if hint else text


def approval_messages(spans: Iterable[TextSpan], limits: MessengerLimits) -> list[ChatText]:
    """Render an approval request whose values were escaped by `exact`."""

    def literal(text: str) -> str:
        text = revealed(text, lines=True)
        if limits.has_styles:  # styles travel beside the text, so clients parse no markup
            return text
        return escape_link_syntax(text)

    escaped = [TextSpan(literal(text), styles) for text, styles in spans if text]
    return _split_escaped(escaped, NODE_MARK, limits)


class _BlockWriter:
    """Lays out Markdown blocks as lines of text."""

    def __init__(self, limits: MessengerLimits) -> None:
        self._has_styles = limits.has_styles
        self._spans: list[TextSpan] = []
        self._indents: list[str] = []  # one for each open list item or quote
        self._gap = ""  # the line breaks that are due before the next text
        self._marker = ""  # the list markers that are due before the next text
        self._is_bold = False

    def write(self, tokens: Sequence[Token]) -> list[TextSpan]:
        for token in tokens:
            self._add_block(token)
            if token.level == 0 and token.nesting <= 0:
                self._gap = "\n\n"
        return self._spans

    def _add_block(self, token: Token) -> None:
        match token.type:
            case "inline":
                self._start_line()
                self._spans += self._inline(token.children or ())
            case "fence" | "code_block":
                self._start_line()
                if token.info.strip():
                    self._spans.append(TextSpan(f"{token.info.strip()}:\n", frozenset({"italic"})))
                self._spans.append(verbatim(token.content.removesuffix("\n")))
                self._gap = "\n"
            case "hr":
                self._start_line()
                self._spans.append(TextSpan("———"))
                self._gap = "\n"
            case "list_item_open":
                self._marker = (self._marker or "".join(self._indents)) + (
                    f"{token.info}{token.markup} " if token.info else "• "
                )
                self._indents.append("   ")
            case "list_item_close":
                if self._marker:  # the item is empty
                    self._start_line()
                self._indents.pop()
                self._gap = "\n"
            case "blockquote_open":
                self._indents.append("│ ")
            case "blockquote_close":
                self._indents.pop()
            case "heading_open" | "thead_open":
                self._is_bold = True
            case "heading_close" | "thead_close" | "paragraph_close" | "tr_close":
                self._is_bold = False
                self._gap = "\n"
            case "th_close" | "td_close":
                self._gap = " | "

    def _start_line(self) -> None:
        indent = "" if self._gap == " | " else self._marker or "".join(self._indents)
        self._spans.append(TextSpan(self._gap + indent))
        self._gap = ""
        self._marker = ""

    def _inline(self, tokens: Sequence[Token]) -> Iterator[TextSpan]:
        styles = ["bold"] if self._is_bold else []
        after_link: list[str] = []
        for at, token in enumerate(tokens):
            if token.type == "code_inline":  # Telegram forbids other styles around code
                yield TextSpan(token.content, frozenset({"code"}))
            elif token.type in {"softbreak", "hardbreak"}:
                yield TextSpan("\n" + "".join(self._indents))
            elif token.type == "link_open":
                after_link.append(_destination(token, tokens[at + 1 : at + 3]))
            elif token.type == "link_close":
                yield TextSpan(after_link.pop())
            elif token.tag in _STYLES:
                if token.nesting > 0:
                    styles.append(_STYLES[token.tag])
                else:
                    styles.remove(_STYLES[token.tag])
                if token.tag == "s" and not self._has_styles:  # it changes the meaning
                    yield TextSpan(token.markup)
            else:
                yield TextSpan(token.content, frozenset(styles))


def _destination(link: Token, following: Sequence[Token]) -> str:
    """Return what to show after a link's label: its URL unless the label is that, and its title."""
    url = str(link.attrs["href"])
    is_plain = following[-1].type == "link_close"
    is_shown = is_plain and following[0].content == url.removeprefix("mailto:")
    shown = ("" if is_shown else url, str(link.attrs.get("title", "")))
    return f" ({' '.join(filter(None, shown))})" if any(shown) else ""


def split_messages(spans: Iterable[TextSpan], mark: str, limits: MessengerLimits) -> list[ChatText]:
    """Escape `spans`, and split them into messages that each start with `mark`."""
    escaped = [TextSpan(escape_prose(text, lines=True), styles) for text, styles in spans if text]
    return _split_escaped(escaped, mark, limits)


def _split_escaped(
    escaped: Sequence[TextSpan], mark: str, limits: MessengerLimits
) -> list[ChatText]:
    text = "".join(span.text for span in escaped)
    ends = list(accumulate(len(span.text) for span in escaped))
    messages = []
    start = 0
    while start < len(text):
        end = _fitting_end(text, start, limits, units=limits.text_units - utf16_units(mark))
        ranges: list[tuple[str, int, int]] = []
        for at in range(bisect_right(ends, start), len(ends)) if limits.has_styles else ():
            span_start = max(start, ends[at] - len(escaped[at].text))
            if span_start >= end or len(ranges) + len(escaped[at].styles) > ENTITIES_MAX:
                end = min(end, span_start)
                break
            ranges += [(style, span_start, ends[at]) for style in sorted(escaped[at].styles)]
        if text[start:end].strip():
            messages.append(_message(text, start, end, ranges, mark))
        start = end
    return messages


def _fitting_end(text: str, start: int, limits: MessengerLimits, *, units: int) -> int:
    """Return where to end the message that begins at `start`, preferring natural boundaries."""
    lines = 1
    column = 0
    for end in range(start, len(text)):
        units -= 2 if text[end] > "\uffff" else 1
        column += 1
        if text[end] == "\n" or column >= LINE_CHARS:
            lines += 1
            column = 0
        if units < 0 or lines > limits.lines:
            break
    else:
        return len(text)
    for boundary in ("\n\n", "\n", ". ", " "):
        found = text.rfind(boundary, (start + end) // 2, end)
        if found >= 0:
            return found + len(boundary)
    return end


def _message(
    text: str, start: int, end: int, ranges: Iterable[tuple[str, int, int]], mark: str
) -> ChatText:
    # Messengers strip trailing whitespace, and an entity must not reach beyond the rest.
    body = text[start:end].rstrip()
    end = start + len(body)
    body = body.lstrip("\n")
    start = end - len(body)
    entities = []
    for style, first, last in ranges:
        styled = text[max(first, start) : min(last, end)]
        if styled.strip():
            offset = utf16_units(mark + text[start : max(first, start)])
            entities.append(TextEntity(style, offset, utf16_units(styled)))
    return ChatText(mark + with_visible_direction(body), tuple(entities))
