"""Prepare the patch in an agent's answer for people, in the terminal and on the page.

The agent has written it, and `git am` applies a diff wherever it stands in the file. So no line is
left out, except the ids of objects and the coded bytes of binary files.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, Literal, NamedTuple

from identity.blobs import kind_of

MEDIA_TYPE: Final = "text/x-diff"
BYTES_MAX: Final = 192 << 10  # that are read; nobody reviews more in a chat
_INDEX: Final = re.compile(r"index [0-9a-f]{7,64}\.\.[0-9a-f]{7,64}(?: [0-7]{6})?")
_CODED: Final = re.compile(r"[A-Za-z][!-~]{5,65}|(?:literal|delta) [0-9]{1,20}|")
_HUNK: Final = re.compile(r"@@ -[0-9]{1,9}(?:,([0-9]{1,9}))? \+[0-9]{1,9}(?:,([0-9]{1,9}))? @@")


class DiffLine(NamedTuple):
    """One line as it is in the patch, with its sign."""

    kind: Literal["added", "removed", "file", "other"]
    text: str


@dataclass(frozen=True, slots=True)
class Diff:
    """The lines of a patch, or the first ones if it `is_cut`."""

    lines: tuple[DiffLine, ...]
    is_cut: bool


def is_patch(part: Mapping[str, Any]) -> bool:
    """Return whether a part of a message is a file with a patch."""
    return part.get("mediaType") == MEDIA_TYPE and kind_of(part) == "raw"


def read_diff(data: bytes, *, lines_max: int) -> Diff:
    r"""Return the first lines of a patch, which may be any bytes.

    >>> diff = read_diff(b"--- a/x\n+++ b/x\n@@ -1 +1 @@\n--- old\n+new\n", lines_max=9)
    >>> [line.kind for line in diff.lines]
    ['other', 'other', 'other', 'removed', 'added']
    """
    lines: list[DiffLine] = []
    old = new = 0  # lines that are left of the hunk
    is_binary = False
    for text in data[:BYTES_MAX].decode(errors="replace").removesuffix("\n").split("\n"):
        is_binary = is_binary and bool(_CODED.fullmatch(text))
        if is_binary or _INDEX.fullmatch(text):
            continue
        if len(lines) == lines_max:
            return Diff(tuple(lines), is_cut=True)
        sign, line = text[:1], DiffLine("other", text.removesuffix("\r"))
        if hunk := _HUNK.match(text):
            old, new = (int(count or 1) for count in hunk.groups())
        elif text.startswith("diff --git "):
            old, new, line = 0, 0, line._replace(kind="file")
        elif old > 0 or new > 0:
            old, new = old - (sign not in {"+", "\\"}), new - (sign not in {"-", "\\"})
            if sign in {"+", "-"}:
                line = line._replace(kind="added" if sign == "+" else "removed")
        else:
            is_binary = text == "GIT binary patch"
        lines.append(line)
    return Diff(tuple(lines), is_cut=len(data) > BYTES_MAX)
