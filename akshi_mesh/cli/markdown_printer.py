"""Render an agent's Markdown in a terminal while it streams in."""

import os
from typing import Final, TextIO

from akshi_mesh.presentation.escape import COLUMNS_MIN, MARK, columns
from akshi_mesh.presentation.terminal.blocks import render_markdown
from akshi_mesh.presentation.terminal.chunks import MarkdownChunker
from akshi_mesh.presentation.terminal.styled_text import encode_row

HEIGHT_DEFAULT: Final = 24  # if the terminal does not report its size


class MarkdownPrinter:
    """Prints untrusted Markdown to a terminal, with a quote marker before each row.

    Finished blocks are printed once, and the unfinished one is redrawn in place. Call `end_line`
    before printing anything else, or the next redraw would overwrite it.
    """

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._has_color = not os.environ.get("NO_COLOR")
        self._chunker = MarkdownChunker()
        self._pieces: list[str] = []
        self._held = ""  # a final carriage return, which may be the first half of CRLF
        self._live: list[str] = []  # the rows that may be redrawn; the cursor ends the last one

    @property
    def shown(self) -> str:
        return "".join(self._pieces)

    def write(self, text: str) -> None:
        self._pieces.append(text)
        text = (self._held + text).replace("\r\n", "\n")
        self._held = "\r" if text.endswith("\r") else ""
        chunks = self._chunker.feed(text.removesuffix("\r"))
        finished = [row for chunk in chunks for row in self._rows(chunk)]
        # The cursor cannot reach rows that have scrolled away, so a tall block shows only its end
        # until it is finished.
        self._draw(finished, self._rows(self._chunker.tail)[-self._live_rows_max() :])

    def end_line(self) -> None:
        chunks = [*self._chunker.feed(self._held), self._chunker.flush()]
        self._held = ""
        self._draw([row for chunk in chunks for row in self._rows(chunk)], [])

    def _rows(self, text: str) -> list[str]:
        # Leave the last column free: some terminals begin a new line as soon as it is written.
        width = max(COLUMNS_MIN, columns(self._stream) - len(MARK) - 1)
        rows = render_markdown(text, width)
        return [MARK + encode_row(row, has_color=self._has_color) for row in rows]

    def _live_rows_max(self) -> int:
        try:
            height = os.get_terminal_size(self._stream.fileno()).lines
        except OSError, ValueError:
            height = 0
        return max(1, (height or HEIGHT_DEFAULT) - 2)

    def _draw(self, finished: list[str], live: list[str]) -> None:
        """Replace the live rows on the screen with `finished` and `live`."""
        old = self._live
        new = finished + (live or [""])  # without live rows, the cursor rests on an empty one
        self._live = live
        old_text = "\n".join(old)
        new_text = "\n".join(new)
        if new_text.startswith(old_text):
            self._stream.write(new_text[len(old_text) :])
        else:
            same = 0
            while same < min(len(old), len(new)) - 1 and old[same] == new[same]:
                same += 1
            up = len(old) - 1 - same
            move = f"\r\x1b[{up}A" if up else "\r"
            # Overwriting each row, instead of clearing the screen first, avoids flicker.
            self._stream.write(move + "\x1b[K\n".join(new[same:]) + "\x1b[J")
        self._stream.flush()
