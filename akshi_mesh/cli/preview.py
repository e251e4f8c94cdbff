"""Print untrusted text as it streams in."""

import os
import sys
from typing import Protocol, TextIO

from akshi_mesh.cli import output
from akshi_mesh.presentation.escape import MARK, columns, cut, escape_text, readable
from akshi_mesh.presentation.prose import terminal_prose


class StreamPrinter(Protocol):
    """Prints an agent's text as it streams in."""

    @property
    def shown(self) -> str:
        """The text received so far."""

    def write(self, text: str) -> None: ...

    def end_line(self) -> None:
        """Finish the current row, so that other output starts on a new line."""


def answer_printer() -> StreamPrinter:
    """Return a printer for an answer on stdout, which renders Markdown if the terminal can."""
    if not _can_redraw():
        return PreviewPrinter(sys.stdout, has_marks=True)
    from akshi_mesh.cli.markdown_printer import MarkdownPrinter

    return MarkdownPrinter(sys.stdout)


def print_answer(text: str, *, is_alone: bool = True) -> None:
    """Print a whole answer: as Markdown in a terminal, and otherwise like `print_quoted`."""
    if not _can_redraw() or not text.strip():
        output.print_quoted(text, is_alone=is_alone)
        return
    printer = answer_printer()
    printer.write(text)
    printer.end_line()


def print_post(text: str, reason: str) -> None:
    """Print a post. Reminders and changes are plain text, and any other post is an answer."""
    if reason not in {"reminder", "changes"} or not _can_redraw():
        print_answer(text, is_alone=False)
        return
    for line in text.split("\n"):
        for piece in cut(terminal_prose(line.expandtabs(4)), columns(sys.stdout) - len(MARK)):
            print(MARK + piece, flush=True)


def _can_redraw() -> bool:
    return sys.stdout.isatty() and os.environ.get("TERM") != "dumb"


class PreviewPrinter:
    """Prints streamed text with control characters escaped, and quote markers if `has_marks`."""

    def __init__(self, stream: TextIO, *, has_marks: bool) -> None:
        self.shown = ""
        self._stream = stream
        self._has_marks = has_marks
        self._row: str | None = None  # the unfinished terminal row, if any

    def write(self, text: str) -> None:
        self.shown += text
        for number, line in enumerate(text.split("\n")):
            if number:
                self._begin_row()
                self.end_line()
            if line:
                self._append(line)
        self._stream.flush()

    def end_line(self) -> None:
        if self._row is not None:
            self._row = None
            print(file=self._stream, flush=True)

    def _append(self, line: str) -> None:
        row = self._begin_row()
        if not self._has_marks:
            self._stream.write(escape_text(line, lines=True))
            return
        first, *more = cut(row + readable(line.expandtabs(4)), columns(self._stream) - len(MARK))
        self._stream.write(f"\n{MARK}".join([first[len(row) :], *more]))
        self._row = more[-1] if more else first

    def _begin_row(self) -> str:
        if self._row is None:
            self._row = ""
            self._stream.write(MARK if self._has_marks else "")
        return self._row
