"""Resolve a path beneath a directory, without following symlinks or crossing mounts.

On Linux, openat2 resolves the path and opens it with O_PATH, which neither activates a device nor
blocks on a FIFO. On macOS, each component is opened relative to its parent, and only if it is a
directory or a regular file. macOS file systems ignore case and Unicode normalization, so hidden
paths are compared by inode there. Linux has such file systems too; see `spellings.py`. On both
systems, the file cannot be swapped between check and use.
"""

import ctypes
import errno
import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, Protocol

from sandbox.kernel import libc, spellings

_RESOLVE: Final = 0x01 | 0x02 | 0x04 | 0x08  # NO_XDEV, NO_MAGICLINKS, NO_SYMLINKS, BENEATH
_PLACE: Final[int] = getattr(os, "O_PATH", 0) | os.O_CLOEXEC
_READ: Final = os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC


class FoundPath(Protocol):
    """A file or directory that was looked up on behalf of an agent.

    Attributes:
        found: Its `stat` result.
        is_hidden: Whether it is at or below a path that agents must not see. If so, do not open it.
    """

    found: os.stat_result
    is_hidden: bool

    def open(self) -> int:
        """Return a new descriptor for reading; only for a regular file or a directory."""

    def hides(self, entry: os.DirEntry[str]) -> bool:
        """Return whether `entry`, a name in this directory, must be hidden from agents."""


def find(root: str, below: str, hidden: Sequence[str]) -> AbstractContextManager[FoundPath]:
    """Look up the relative path `below` inside the directory `root`, without following symlinks.

    `hidden` lists the canonical paths that agents must not see. A result at or below any of them
    has `is_hidden` set.

    Raises:
        OSError: ELOOP for a symlink, or EXDEV if the path escapes `root` or crosses a mount.
    """
    return _resolved(root, below, hidden) if libc.LINUX else _walked(root, below, hidden)


class _OpenHow(ctypes.Structure):
    _fields_ = (
        ("flags", ctypes.c_uint64),
        ("mode", ctypes.c_uint64),
        ("resolve", ctypes.c_uint64),
    )


class _ResolvedPath:
    def __init__(self, descriptor: int, hidden: Sequence[str]) -> None:
        self._link = f"/proc/self/fd/{descriptor}"
        self._hidden = hidden
        self._real = str(Path(self._link).readlink())
        self.found = os.fstat(descriptor)
        self.is_hidden = self._is_hidden(self._real)

    def open(self) -> int:
        # Reopen through /proc, which yields the file that was checked even if its name has changed.
        return os.open(self._link, _READ)

    def hides(self, entry: os.DirEntry[str]) -> bool:
        return self._is_hidden(f"{self._real}/{entry.name}")

    def _is_hidden(self, real: str) -> bool:
        return any(spellings.is_within(real, path) for path in self._hidden)


@contextmanager
def _resolved(root: str, below: str, hidden: Sequence[str]) -> Iterator[FoundPath]:
    how = bytes(_OpenHow(flags=_PLACE, mode=0, resolve=_RESOLVE))
    top = os.open(root, _PLACE | os.O_DIRECTORY)
    try:
        descriptor = libc.syscall(libc.SYS_OPENAT2, top, os.fsencode(below), how, len(how))
    finally:
        os.close(top)
    try:
        yield _ResolvedPath(descriptor, hidden)
    finally:
        os.close(descriptor)


class _WalkedPath:
    """The current position of a walk that opens one path component at a time.

    Closing any descriptor of a file drops all of this process's POSIX locks on it, including
    SQLite's. So the walk must not open a file that may belong to the node.
    """

    def __init__(self, root: str, hidden: Sequence[str], opened: ExitStack) -> None:
        self._opened = opened
        self._hidden: list[os.stat_result] = []
        for path in hidden:
            with suppress(FileNotFoundError):
                self._hidden.append(Path(path).stat())
        self._descriptor = os.open(root, _READ | os.O_DIRECTORY)
        opened.callback(os.close, self._descriptor)
        self._unopened_name: str | None = None
        self.found = os.fstat(self._descriptor)
        parents = [parent.stat() for parent in Path(root).resolve().parents]
        self.is_hidden = any(map(self._is_one_of_hidden, [*parents, self.found]))

    def descend(self, name: str) -> None:
        if not stat.S_ISDIR(self.found.st_mode):
            raise _error(errno.ENOTDIR)
        if name in {"", ".."}:
            raise _error(errno.EXDEV)
        found = os.stat(name, dir_fd=self._descriptor, follow_symlinks=False)
        if stat.S_ISLNK(found.st_mode):
            raise _error(errno.ELOOP)
        # A file with several hard links may be one of the node's, which the caller checks first.
        is_plain_file = stat.S_ISREG(found.st_mode) and found.st_nlink <= 1
        if (stat.S_ISDIR(found.st_mode) or is_plain_file) and not self._is_one_of_hidden(found):
            self._descriptor = self._open_child(name)
            found = os.fstat(self._descriptor)  # the name may refer to another file by now
        else:
            self._unopened_name = name
        if found.st_dev != self.found.st_dev:
            raise _error(errno.EXDEV)
        self.found = found
        self.is_hidden = self._is_one_of_hidden(found)

    def open(self) -> int:
        if self._unopened_name is None:
            return os.dup(self._descriptor)
        descriptor = self._open_child(self._unopened_name)
        if not os.path.samestat(os.fstat(descriptor), self.found):  # replaced since the check
            raise _error(errno.ENOENT)
        return os.dup(descriptor)

    def _open_child(self, name: str) -> int:
        descriptor = os.open(name, _READ | os.O_NOFOLLOW, dir_fd=self._descriptor)
        self._opened.callback(os.close, descriptor)
        return descriptor

    def hides(self, entry: os.DirEntry[str]) -> bool:
        try:
            return self._is_one_of_hidden(entry.stat(follow_symlinks=False))
        except FileNotFoundError:
            return True

    def _is_one_of_hidden(self, found: os.stat_result) -> bool:
        return any(os.path.samestat(found, hidden) for hidden in self._hidden)


@contextmanager
def _walked(root: str, below: str, hidden: Sequence[str]) -> Iterator[FoundPath]:
    with ExitStack() as opened:
        place = _WalkedPath(root, hidden, opened)
        for name in below.split("/"):
            if place.is_hidden:
                break
            place.descend(name)
        yield place


def _error(number: int) -> OSError:
    return OSError(number, os.strerror(number))
