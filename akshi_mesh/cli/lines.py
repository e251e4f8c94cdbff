"""Read the lines of a pipe or file as they arrive."""

import codecs
from collections.abc import Iterator
from typing import BinaryIO

from akshi_mesh.cli.arguments import STDIN_BYTES_MAX
from akshi_mesh.errors import UsageError

_UTF_16 = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)  # PowerShell writes files as UTF-16


def lines_of(stream: BinaryIO) -> Iterator[str]:
    """Yield the chat messages in `stream`, one per line. Raises like `numbered_lines`."""
    return (line for _, line in numbered_lines(stream, if_too_long="send it with /file PATH"))


def numbered_lines(stream: BinaryIO, *, if_too_long: str) -> Iterator[tuple[int, str]]:
    """Yield the number and text of each non-blank line of `stream`, without its line ending.

    Raises:
        UsageError: a line is too long, or is neither UTF-8 nor UTF-16.
    """
    data = stream.readline(STDIN_BYTES_MAX)
    encoding = "utf-16" if data.startswith(_UTF_16) else "utf-8-sig"
    decoder = codecs.getincrementaldecoder(encoding)()
    rest = ""
    count = 0
    while True:
        try:
            text = rest + decoder.decode(data, final=not data)
        except UnicodeError as failure:
            raise UsageError(f"input line {count + 1} is not utf-8") from failure
        *lines, rest = (text if data else f"{text}\n").split("\n")
        for line in lines:
            count += 1
            if line.strip():
                yield count, line.removesuffix("\r")
        if not data:
            return
        if len(rest) > STDIN_BYTES_MAX:
            raise UsageError(f"line {count + 1} is too long; {if_too_long}")
        data = stream.readline(STDIN_BYTES_MAX)
