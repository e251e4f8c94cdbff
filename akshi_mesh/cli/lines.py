"""Read the lines of a pipe or file as they arrive."""

import codecs
import re
from collections.abc import Callable, Iterator
from typing import BinaryIO, Literal

from akshi_mesh.cli.arguments import STDIN_BYTES_MAX
from akshi_mesh.errors import UsageError

LineEnd = Literal["auto", "lf"]

_UTF_16 = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)  # PowerShell writes files as UTF-16
_CR = "\r"
_LF = "\n"
_END = ""  # the token after the last character
_TOKEN = re.compile(r"[\r\n]|[^\r\n]+")
_READ_BYTES = 4_096
_FILE_START_BYTES = 1 << 17  # more than the longest journal entry, even in UTF-16


def lines_of(stream: BinaryIO) -> Iterator[str]:
    """Yield the chat messages in `stream`, one per line. Raises like `numbered_lines`."""
    return (line for _, line in numbered_lines(stream, if_too_long="send it with /file PATH"))


def numbered_lines(
    stream: BinaryIO,
    *,
    if_too_long: str,
    line_end: LineEnd = "auto",
    on_mixed_ends: Callable[[], object] | None = None,
) -> Iterator[tuple[int, str]]:
    """Yield the number and text of each non-blank line of `stream`, without its line ending.

    A line ends with LF or CRLF. A bare CR is part of the text, as in a log that contains a progress
    bar, unless `line_end` is "auto", a CR ends the first line, and the start of the input has no
    LF. If an LF arrives later, that guess may have been wrong, and `on_mixed_ends` is called once.

    Raises:
        UsageError: a line is too long, or is neither UTF-8 nor UTF-16.
    """
    start = _read(stream, _FILE_START_BYTES if stream.seekable() else _READ_BYTES)
    if start in (b"\xff", b"\xfe"):  # half of a byte order mark
        start += _read(stream, _READ_BYTES)
    encoding = "utf-16" if start.startswith(_UTF_16) else "utf-8-sig"
    # None leaves the decision to the first line ending.
    cr_ends_lines = False if line_end == "lf" or _LF in start.decode(encoding, "replace") else None
    line = ""
    number = 1
    is_after_cr = False
    try:
        for token in _tokens(start, stream, encoding):
            if cr_ends_lines is None and (is_after_cr or token == _LF):
                cr_ends_lines = token != _LF
            if cr_ends_lines and token == _LF and on_mixed_ends:
                on_mixed_ends()
                on_mixed_ends = None
            if is_after_cr and token == _LF:
                is_after_cr = False
                continue
            is_after_cr = token == _CR and cr_ends_lines is not False
            if is_after_cr or token in (_LF, _END):
                if line.strip():
                    yield number, line.removesuffix(_CR)
                line = ""
                number += 1
            else:
                line += token
                if len(line) > STDIN_BYTES_MAX:
                    raise UsageError(f"line {number} is too long; {if_too_long}")
    except UnicodeError as failure:
        raise UsageError(f"input line {number} is not utf-8") from failure


def _read(stream: BinaryIO, size: int) -> bytes:
    """Return up to `size` bytes, without waiting for more than have arrived."""
    return getattr(stream, "read1", stream.read)(size)


def _tokens(data: bytes, stream: BinaryIO, encoding: str) -> Iterator[str]:
    """Yield each CR, each LF and the text between them in `data` and `stream`, then `_END`."""
    decoder = codecs.getincrementaldecoder(encoding)()
    while data:
        for piece in data.splitlines(keepends=True):  # so that the lines before a bad one count
            yield from _TOKEN.findall(decoder.decode(piece))
        data = _read(stream, _READ_BYTES)
    decoder.decode(b"", final=True)
    yield _END
