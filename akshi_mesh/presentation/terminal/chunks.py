"""Split streamed Markdown into finished chunks and one unfinished tail.

Later text cannot change how a finished chunk looks, so it is rendered once. The tail is rendered
again whenever text arrives, but its size is bounded, so the total cost is linear.
"""

from collections.abc import Sequence
from typing import Final

from markdown_it.token import Token

from akshi_mesh.presentation.markdown import parse_markdown

TAIL_CHARS_MAX: Final = 8_000  # a longer block is displayed in parts
HEADER_CHARS_MAX: Final = 1_000  # a longer table header is not repeated in later parts


class MarkdownChunker:
    """Splits Markdown between top-level blocks and list items."""

    def __init__(self) -> None:
        self.tail = ""  # the text that is not part of a finished chunk yet
        self._opening = ""  # the code fence or table header that the next text continues

    def feed(self, text: str) -> list[str]:
        """Add `text`, and return the chunks that it finishes."""
        chunks = []
        # The parser treats a carriage return as a line break, and replaces NUL.
        text = text.replace("\r", "\\r").replace("\0", "\\x00")
        start = 0
        while start < len(text):
            self.tail = self.tail or self._opening
            end = start + TAIL_CHARS_MAX - len(self.tail)
            piece = text[start:end]
            start = end
            self.tail += piece
            if "\n" in piece and (chunk := self._take_finished_blocks()):
                chunks.append(chunk)
            elif len(self.tail) == TAIL_CHARS_MAX:
                chunks.append(self._take(_break_in(self.tail), {"fence", "table_open"}))
        return chunks

    def flush(self) -> str:
        """Return the tail as a chunk. Later text still continues an open code block."""
        return self._take(len(self.tail), {"fence"}) if self.tail else ""

    def _take_finished_blocks(self) -> str:
        lines = self.tail.split("\n")
        tokens = parse_markdown("\n".join([*lines[:-1], ""])) or ()
        starts = [token.map[0] for token in tokens if token.map and _starts_chunk(token)]
        if len(set(starts)) < 2:
            return ""
        self.tail = "\n".join(lines[starts[-1] :])
        self._opening = ""
        return "\n".join([*lines[: starts[-1]], ""])

    def _take(self, length: int, continued_types: set[str]) -> str:
        chunk = self.tail[:length]
        rest = self.tail[length:]
        opening = _opening_of(chunk, continued_types)
        self._opening = opening if len(opening) <= HEADER_CHARS_MAX else ""
        self.tail = self._opening + rest if rest else ""
        return chunk


def _starts_chunk(token: Token) -> bool:
    return token.level == 0 or (token.level == 1 and token.type == "list_item_open")


def _break_in(text: str) -> int:
    """Return where to split an overlong block: after a line or a word in its second half."""
    for separator in "\n ":
        if (found := text.rfind(separator, len(text) // 2)) >= 0:
            return found + 1
    return len(text)


def _opening_of(chunk: str, types: set[str]) -> str:
    """Return the opening lines of the code block or table that is still open after `chunk`."""
    lines = chunk.removesuffix("\n").split("\n")
    # A block is still open if it would include one more line.
    tokens: Sequence[Token] = parse_markdown("\n".join([*lines, "x"])) or ()
    for token in tokens:
        is_open = token.level == 0 and token.map is not None and token.map[1] > len(lines)
        if token.map and is_open and token.type in types:
            count = 1 if token.type == "fence" else 2
            return "\n".join([*lines[token.map[0] : token.map[0] + count], ""])
    return ""
