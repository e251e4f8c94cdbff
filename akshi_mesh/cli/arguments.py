"""Read text and file arguments. A text argument of `-` means standard input."""

import sys
from pathlib import Path

from akshi_mesh.errors import UsageError

STDIN_BYTES_MAX = 1 << 20  # Larger input must be sent as a file.


def given_text(text: str, *, bytes_max: int = STDIN_BYTES_MAX) -> str:
    """Return `text`, or standard input if `text` is `-`.

    Raises:
        UsageError: the input is not UTF-8 or too long.
    """
    if text == "-":
        data = sys.stdin.buffer.read(bytes_max + 1)
    else:
        data = text.encode("utf-8", "surrogateescape")
    if len(data) > bytes_max:
        raise UsageError(f"the input is larger than {bytes_max} bytes")
    try:
        return data.decode("utf-8-sig")  # some programs write a byte order mark
    except UnicodeDecodeError as failure:
        raise UsageError(f"the text is not utf-8: byte {failure.start + 1} is invalid") from failure


def given_json(option: str, given: str) -> object:
    """Parse the value of `option` as JSON, or standard input if it is `-`. Raises UsageError."""
    from identity.blobs import BLOB_BYTES_MAX
    from sandbox.errors import MalformedInput
    from sandbox.formats import guest_json

    text = given_text(given, bytes_max=BLOB_BYTES_MAX)
    try:
        value = guest_json.read(text, chars_max=BLOB_BYTES_MAX)
    except MalformedInput as malformed:
        example = """write JSON, such as '{"city": "Bergen"}', or - to read standard input"""
        raise UsageError(f"{option}: {malformed}; {example}") from malformed
    if rounding := guest_json.rounding_problem(text):
        raise UsageError(f"{option}: {rounding}")
    return value


def given_file(path: Path, *, bytes_max: int) -> bytes:
    """Return at most the first `bytes_max` bytes of the file at `path`.

    Raises:
        UsageError: the file cannot be read.
    """
    try:
        with path.open("rb") as file:
            return file.read(bytes_max)
    except OSError as failure:
        raise UsageError(f"{path}: {(failure.strerror or 'unreadable').lower()}") from failure
