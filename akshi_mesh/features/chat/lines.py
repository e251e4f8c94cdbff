"""Read chat messages from a pipe or file, one per line, as they arrive."""

import codecs
from collections.abc import Iterator
from typing import BinaryIO

from akshi_mesh.cli.arguments import STDIN_BYTES_MAX
from akshi_mesh.errors import UsageError

_UTF_16 = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)  # PowerShell writes files as UTF-16


def lines_of(stream: BinaryIO) -> Iterator[str]:
    """Yield the non-blank lines of `stream`, without line endings.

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
        count += len(lines)
        yield from (line.removesuffix("\r") for line in lines if line.strip())
        if not data:
            return
        if len(rest) > STDIN_BYTES_MAX:
            raise UsageError(f"line {count + 1} is too long; send it with /file PATH")
        data = stream.readline(STDIN_BYTES_MAX)
