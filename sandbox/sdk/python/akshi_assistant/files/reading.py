"""Read the user's files, some of which may be missing, forbidden or in a legacy encoding."""

import re
from collections.abc import Callable

import akshi
from akshi_values import Fault

_FILE_FAULTS = ("invalid", "not-allowed", "unavailable")


def try_read[**P, T](read: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T | None:
    """Call `read`. Return None after a fault that concerns only that file, and raise any other."""
    try:
        return read(*args, **kwargs)
    except Fault as fault:
        if fault.code not in _FILE_FAULTS:
            raise
        return None


def note_text(path: str) -> str | None:
    """Return a Markdown or text file as it is stored, or None if it needs the document reader."""
    if not path.lower().endswith((".md", ".txt")):
        return None
    data = try_read(akshi.filesystem.read_file, path)
    text = None if data is None else _decode_note(data)
    if text is None or "\0" in text:
        return None
    return re.sub(r"\r\n?", "\n", text.removeprefix("\ufeff"))


def _decode_note(data: bytes) -> str | None:
    """Decode valid Unicode. Return None for anything else, whose encoding the node detects."""
    try:
        return data.decode("utf-16" if data.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8")
    except UnicodeError:
        return None
