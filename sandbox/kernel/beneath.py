"""Find a file beneath a directory: through no symbolic link, and on no other mount.

On Linux the kernel resolves the path (openat2), and opens it with O_PATH, which neither activates a
device nor waits for a pipe. On macOS each part is opened relative to the one before, and only if it
is a directory or a regular file. Its disks ignore case and the form of accents, so there places are
compared by inode, never by name. On both, the file cannot change between check and use.
"""

import ctypes
import errno
import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, Protocol

from sandbox.kernel import libc

_RESOLVE: Final = 0x01 | 0x02 | 0x04 | 0x08  # NO_XDEV, NO_MAGICLINKS, NO_SYMLINKS, BENEATH
_PLACE: Final[int] = getattr(os, "O_PATH", 0) | os.O_CLOEXEC
_READ: Final = os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC


class FoundPath(Protocol):
    """What a path leads to.

    Attributes:
        is_hidden: it is one of the hidden paths, or lies below one.
    """

    found: os.stat_result
    is_hidden: bool

    def open(self) -> int:
        """Return a new descriptor for reading; only for a regular file or a directory."""

    def hides(self, entry: os.DirEntry[str]) -> bool:
        """Return whether an entry of this directory is one of the hidden paths."""


def find(root: str, below: str, hidden: Sequence[str]) -> AbstractContextManager[FoundPath]:
    """Hold the place at the relative path `below`. `hidden` are real paths.

    Raises:
        OSError: ELOOP for a symbolic link, EXDEV for a way out of `root` or to another mount.
    """
    return _resolved(root, below, hidden) if libc.LINUX else _walked(root, below, hidden)


class _OpenHow(ctypes.Structure):
    _fields_ = (
        ("flags", ctypes.c_uint64),
        ("mode", ctypes.c_uint64),
        ("resolve", ctypes.c_uint64),
    )


class _ResolvedPlace:
    def __init__(self, descriptor: int, hidden: Sequence[str]) -> None:
        self._link = f"/proc/self/fd/{descriptor}"
        self._hidden = hidden
        self._real = real = str(Path(self._link).readlink())
        self.found = os.fstat(descriptor)
        self.is_hidden = any(real == one or real.startswith(f"{one}/") for one in hidden)

    def open(self) -> int:
        return os.open(self._link, _READ)

    def hides(self, entry: os.DirEntry[str]) -> bool:
        return f"{self._real}/{entry.name}" in self._hidden


@contextmanager
def _resolved(root: str, below: str, hidden: Sequence[str]) -> Iterator[FoundPath]:
    how = bytes(_OpenHow(flags=_PLACE, mode=0, resolve=_RESOLVE))
    top = os.open(root, _PLACE | os.O_DIRECTORY)
    try:
        descriptor = libc.syscall(libc.SYS_OPENAT2, top, os.fsencode(below), how, len(how))
    finally:
        os.close(top)
    try:
        yield _ResolvedPlace(descriptor, hidden)
    finally:
        os.close(descriptor)


class _WalkedPlace:
    def __init__(
        self, descriptor: int, way: Sequence[os.stat_result], hidden: Sequence[str]
    ) -> None:
        self._descriptor = descriptor
        self._hidden: list[os.stat_result] = []
        for path in hidden:
            with suppress(FileNotFoundError):
                self._hidden.append(Path(path).stat())
        self.found = way[-1]
        self.is_hidden = any(map(self._is_one_of_hidden, way))

    def open(self) -> int:
        return os.dup(self._descriptor)

    def hides(self, entry: os.DirEntry[str]) -> bool:
        try:
            return self._is_one_of_hidden(entry.stat(follow_symlinks=False))
        except FileNotFoundError:
            return True

    def _is_one_of_hidden(self, found: os.stat_result) -> bool:
        return any(os.path.samestat(found, one) for one in self._hidden)


@contextmanager
def _walked(root: str, below: str, hidden: Sequence[str]) -> Iterator[FoundPath]:
    with ExitStack() as opened:
        descriptor = os.open(root, _READ | os.O_DIRECTORY)
        opened.callback(os.close, descriptor)
        top = os.fstat(descriptor)
        way = [*(above.stat() for above in Path(root).resolve().parents), top]
        for part in below.split("/"):
            if not stat.S_ISDIR(way[-1].st_mode):
                raise _error(errno.ENOTDIR)
            if part in {"", ".."}:
                raise _error(errno.EXDEV)
            found = os.stat(part, dir_fd=descriptor, follow_symlinks=False)
            if stat.S_ISLNK(found.st_mode):
                raise _error(errno.ELOOP)
            if stat.S_ISDIR(found.st_mode) or stat.S_ISREG(found.st_mode):
                descriptor = os.open(part, _READ | os.O_NOFOLLOW, dir_fd=descriptor)
                opened.callback(os.close, descriptor)
                found = os.fstat(descriptor)  # the name may have been given to another file
            if found.st_dev != top.st_dev:
                raise _error(errno.EXDEV)
            way.append(found)
        yield _WalkedPlace(descriptor, way, hidden)


def _error(number: int) -> OSError:
    return OSError(number, os.strerror(number))
