"""Parse an agent's patch for review in the terminal and the dashboard.

The patch is untrusted, and `git am` applies a diff wherever it appears in the file. Every line is
therefore displayed, except for object ids and encoded binary data. An agent can make git treat any
file as binary, so each binary file causes a warning.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Final, Literal, NamedTuple

from identity.blobs import kind_of
from sandbox.formats.plain_text import truncate

MEDIA_TYPE: Final = "text/x-diff"
BYTES_MAX: Final = 192 << 10  # more than anyone would review in a chat
NAMES_MAX: Final = 20  # file names per warning
NAME_CHARS_MAX: Final = 200
_GIT: Final = "diff --git "
_HEADER: Final = re.compile(rb"^diff --git [^\n]{0,1000}", re.MULTILINE)
_INDEX: Final = re.compile(r"index [0-9a-f]{7,64}\.\.[0-9a-f]{7,64}(?: [0-7]{6})?")
_CODED: Final = re.compile(r"[A-Za-z][!-~]{5,65}|(?:literal|delta) [0-9]{1,20}|")
_HUNK: Final = re.compile(r"@@ -[0-9]{1,9}(?:,([0-9]{1,9}))? \+[0-9]{1,9}(?:,([0-9]{1,9}))? @@")


class DiffLine(NamedTuple):
    """One line of a patch, including its leading + or -."""

    kind: Literal["added", "removed", "file", "other"]
    text: str


@dataclass(slots=True)
class DiffFile:
    """The lines of a patch that belong to one file.

    An entry with an empty `name` holds other text from the patch, such as a commit message.
    """

    name: str
    lines: list[DiffLine] = field(default_factory=list)
    is_binary: bool = False

    @property
    def added(self) -> int:
        return sum(line.kind == "added" for line in self.lines)

    @property
    def removed(self) -> int:
        return sum(line.kind == "removed" for line in self.lines)

    @property
    def subject(self) -> str:
        """The commit subject if these lines are a commit message, or an empty string."""
        found = (text for _, text in self.lines if text.startswith("Subject: "))
        return next(found, "").partition("] ")[2]


@dataclass(frozen=True, slots=True)
class Diff:
    """A parsed patch, truncated if `is_cut` is true."""

    lines: tuple[DiffLine, ...]
    is_cut: bool
    files: tuple[DiffFile, ...] = ()  # the lines by file, without headers that only repeat its name
    later: tuple[str, ...] = ()  # the names of the first few files after the point of truncation

    @property
    def warnings(self) -> list[str]:
        """Warnings about binary or truncated changes, which are not displayed."""
        found = []
        if binary := _listed(file.name or "a file" for file in self.files if file.is_binary):
            found.append(f"the patch changes {binary} in binary form, which is not shown")
        if self.is_cut:
            later = f", including changes to {_listed(self.later)}" if self.later else ""
            found.append(f"this is only the beginning; the file has all changes{later}")
        return found


def _listed(names: Iterable[str]) -> str:
    unique = list(dict.fromkeys(names))
    return ", ".join(unique[:NAMES_MAX]) + " and more" * (len(unique) > NAMES_MAX)


def is_patch(part: Mapping[str, Any]) -> bool:
    """Return whether a part of a message is a file with a patch."""
    return part.get("mediaType") == MEDIA_TYPE and kind_of(part) == "raw"


def read_diff(data: bytes, *, lines_max: int) -> Diff:
    r"""Parse up to `lines_max` lines of a patch for display. Malformed input never raises.

    >>> diff = read_diff(b"--- a/x\n+++ b/x\n@@ -1 +1 @@\n--- old\n+new\n", lines_max=9)
    >>> [line.kind for line in diff.lines]
    ['other', 'other', 'other', 'removed', 'added']
    """
    reader = _Reader()
    at = 0
    for raw in data[:BYTES_MAX].removesuffix(b"\n").split(b"\n"):
        if not reader.is_left_out(text := raw.decode(errors="replace")):
            if len(reader.lines) == lines_max:
                break
            reader.take(text)
        at += len(raw) + 1
    is_cut = len(data) > BYTES_MAX or at < len(data)
    headers = islice(_HEADER.finditer(data, at), 10 * NAMES_MAX) if is_cut else ()
    later = tuple(_name_in(found[0].decode(errors="replace")) for found in headers)
    files = tuple(file for file in reader.files if file.name or any(text for _, text in file.lines))
    return Diff(tuple(reader.lines), is_cut, files, later)


class _Reader:
    """Parses a patch line by line."""

    def __init__(self) -> None:
        self.lines: list[DiffLine] = []
        self.files = [DiffFile("")]
        self._old = self._new = 0  # lines remaining in the current hunk
        self._is_coded = False
        self._is_in_header = False  # between `diff --git` and its first change

    def is_left_out(self, text: str) -> bool:
        self._is_coded = self._is_coded and bool(_CODED.fullmatch(text))
        return self._is_coded or bool(_INDEX.fullmatch(text))

    def take(self, text: str) -> None:
        sign = text[:1]
        line = DiffLine("other", text.removesuffix("\r"))
        is_new = True
        if hunk := _HUNK.match(text):
            self._old, self._new = (int(count or 1) for count in hunk.groups())
            self._is_in_header = False
            self._name_file()
        elif text.startswith(_GIT):
            self._old = 0
            self._new = 0
            self._is_in_header = True
            line, name = line._replace(kind="file"), _name_in(line.text)
            self.files.append(DiffFile(name))
            is_new = line.text != f"{_GIT}a/{name} b/{name}"
        elif self._old > 0 or self._new > 0:
            self._old -= sign not in {"+", "\\"}
            self._new -= sign not in {"-", "\\"}
            if sign in {"+", "-"}:
                line = line._replace(kind="added" if sign == "+" else "removed")
        else:
            is_new = self._take_outside(line.text)
        self.lines.append(line)
        if is_new:
            self.files[-1].lines.append(line)

    def _take_outside(self, text: str) -> bool:
        """Handle a line outside of a hunk; return False if it only repeats the file's name."""
        file = self.files[-1]
        self._is_coded = text == "GIT binary patch"
        if self._is_coded or (text.startswith(("Binary files ", "Files ")) and self._is_in_header):
            file.is_binary = True
            self._is_in_header = False
        elif self._is_in_header and not text.startswith(("From ", "-- ")):
            return text.rstrip("\t") not in (f"--- a/{file.name}", f"+++ b/{file.name}")
        elif file.name and not text.startswith("\\"):
            self._is_in_header = False
            self.files.append(DiffFile(""))
        return True

    def _name_file(self) -> None:
        """Start a new file entry for a hunk that has no `diff --git` header.

        `git am` applies such hunks too, so they must be shown as changes.
        """
        before = self.files[-1]
        if not before.name:
            names = [text[4:] for _, text in before.lines[-2:] if text[:4] in ("--- ", "+++ ")]
            self.files.append(DiffFile(_plain_name(names)))


def _plain_name(names: Sequence[str]) -> str:
    real = [name.partition("\t")[0] for name in names if name != "/dev/null"] or ["a file"]
    return truncate(real[-1].removeprefix("b/").removeprefix("a/"), NAME_CHARS_MAX) or "a file"


def _name_in(header: str) -> str:
    """Return the file name in a `diff --git` header, or both names if they differ.

    >>> _name_in("diff --git a/a b/c b/a b/c"), _name_in("diff --git a/x b/y")
    ('a b/c', 'a/x b/y')
    """
    both = header.removeprefix(_GIT)
    name = both[2 : len(both) // 2]
    return truncate(name if both == f"a/{name} b/{name}" else both, NAME_CHARS_MAX) or "a file"
