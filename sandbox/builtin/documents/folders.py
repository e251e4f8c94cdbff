"""Walk the allowed folders and decide which files to index, with a reason for each exclusion."""

import re
import zlib
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import IntEnum
from functools import cached_property
from typing import NamedTuple

import akshi

from sandbox.builtin.documents.fault_reasons import PERMISSION_DENIED

FORMAT = 3  # Increment this when extraction, chunking or stemming changes, to reindex all files.
# These keep a task within the node's limits on memory, host calls and stored results.
DIRECTORIES_MAX = 20_000
NAMES_MAX = 100_000
NAMES_OF_DIRECTORY_MAX = 40_000
OF_ONE_FILE = ("invalid", "not-allowed", "unavailable")  # other faults end the task
NO_DOCUMENT = "they are no documents, but pictures, sound, video, archives or programs"
_FORMAT_PREFIX = re.compile(r"^\d+ ")
_OF_PROGRAMS = frozenset({"node_modules", "__pycache__", "__MACOSX", "$RECYCLE.BIN", "lost+found"})
# fmt: off
_MEDIA = frozenset({
    "jpg", "jpeg", "png", "gif", "webp", "heic", "svg", "ico", "mp3", "m4a", "flac", "ogg", "wav",
    "mp4", "mov", "mkv", "avi", "webm", "zip", "tar", "7z", "iso", "exe", "dll", "so", "o", "pyc",
})
_SETTINGS = frozenset({
    "pem", "key", "p12", "pfx", "ppk", "kdbx", "env", "json", "yaml", "yml", "toml", "ini", "conf",
    "cfg",
})
# fmt: on
_OF_SETTINGS = "such files hold keys and settings; copy what I should read to a .txt or a PDF"
_HIDDEN = "they are hidden, or belong to a program; rename what I should read"
_TOO_MANY = "there are too many files or folders; allow fewer"
_KINDS = {
    "link": "it is a link, which I do not follow; allow the folder that it leads to",
    "misnamed": "its name is not UTF-8; rename it",
    "special": "it is a device, a pipe or a socket; save its content as a file",
}


class State(IntEnum):
    """The indexing state of a directory entry.

    Entries that are WAITING, READ or REFUSED count as documents. The others are skipped.
    """

    WAITING = 0
    READ = 1  # read as far as possible; not retried until the file changes
    REFUSED = 2  # retried, because permissions can change without the file changing
    NAMED = 3  # skipped but may hide documents, so answers mention it
    LEFT_OUT = 4  # skipped, and mentioned only by `status`


class ListedName(NamedTuple):
    """A directory entry to index or skip. `stamp` changes whenever the entry does."""

    path: str
    stamp: str
    size: int = 0
    state: int = State.WAITING
    problem: str = ""


@dataclass(frozen=True)
class DirectoryListing:
    """The contents of a directory. `problem` explains why the listing is incomplete, if it is."""

    path: str
    files: Sequence[akshi.File]
    problem: str = ""

    @cached_property
    def digest(self) -> int:
        """A checksum that changes if any directory entry changes."""
        lines = (f"{file.name}/{file.kind}/{file.bytes}/{file.modified_ms}" for file in self.files)
        data = "/".join((str(FORMAT), self.problem, *lines)).encode()
        return zlib.crc32(data) << 31 ^ zlib.adler32(data)

    def entries(self) -> Iterator[ListedName]:
        if self.problem:
            yield ListedName(f"{self.path}/", self.problem, 0, State.NAMED, self.problem)
        for file in self.files:
            path = f"{self.path}/{file.name}"
            suffix = file.name.rpartition(".")[2].lower() if "." in file.name else ""
            if _is_hidden(file.name):
                yield ListedName(path, "hidden", 0, State.LEFT_OUT, _HIDDEN)
            elif file.kind in _KINDS:
                yield ListedName(path, file.kind, 0, State.NAMED, _KINDS[file.kind])
            elif file.kind == "file" and (suffix in _MEDIA or suffix in _SETTINGS):
                why = NO_DOCUMENT if suffix in _MEDIA else _OF_SETTINGS
                yield ListedName(path, suffix, 0, State.LEFT_OUT, why)
            elif file.kind == "file":
                yield ListedName(path, stamp_of(file.bytes, file.modified_ms), file.bytes)


def stamp_of(size: int, modified_ms: int) -> str:
    return f"{FORMAT} {size} {modified_ms}"


def is_same_version(stamp: str, other: str) -> bool:
    """Return whether two file version strings are equal, apart from their index format prefix."""
    return _FORMAT_PREFIX.sub("", stamp) == _FORMAT_PREFIX.sub("", other)


def allowed_folders() -> list[str]:
    """Return the names of the folders that the sender of this task may read."""
    return [folder.name for folder in akshi.filesystem.list_files("/")[0]]


def walk(folder: str) -> Iterator[DirectoryListing]:
    """Yield the listings of a folder and all its subdirectories, breadth first."""
    waiting = deque([f"/{folder}"])
    directories = 1
    names = 0
    while waiting:
        listing = _listing(waiting.popleft(), min(NAMES_MAX - names, NAMES_OF_DIRECTORY_MAX))
        names += len(listing.files)
        below = [file.name for file in listing.files if file.kind == "directory"]
        below = [f"{listing.path}/{name}" for name in below if not _is_hidden(name)]
        room = DIRECTORIES_MAX - directories
        waiting += below[:room]
        directories += len(below[:room])
        yield DirectoryListing(listing.path, listing.files, _TOO_MANY) if below[room:] else listing


def _listing(path: str, most: int) -> DirectoryListing:
    files: list[akshi.File] = []
    after: str | None = ""
    try:
        while after is not None and len(files) < most:
            more, after = akshi.filesystem.list_files(path, after=after, unreadable=True)
            files += more
    except akshi.Fault as fault:
        return DirectoryListing(path, files, problem_of(fault, path))
    return DirectoryListing(path, files, "" if after is None else _TOO_MANY)


def problem_of(fault: akshi.Fault, path: str) -> str:
    """Describe a fault that affects only one file, with a hint. Re-raise any other fault."""
    if fault.code not in OF_ONE_FILE:
        raise fault
    why = fault.why.replace(path, "it")
    return f"{why}; change its permissions" if why.endswith(PERMISSION_DENIED) else why


def _is_hidden(name: str) -> bool:
    return name.startswith((".", "~$")) or name in _OF_PROGRAMS
