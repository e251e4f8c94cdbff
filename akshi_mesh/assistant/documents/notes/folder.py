"""Replace, create or remove one file in a folder that other programs write to at the same time.

    stage    write the new content to a hidden file beside the target, and fsync it
    swap     exchange the two files atomically
    settle   check that the file that was swapped out is the one that was read; if not, swap back
    clear    delete the hidden file

The caller records the `Swap` between `stage` and `swap`. After a crash at any later point, `settle`
can tell from the hidden file whether the swap happened. Everything here blocks.
"""

import errno
import hashlib
import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Final

from sandbox.errors import MalformedInput
from sandbox.kernel import beneath, renames

FILE_BYTES_MAX: Final = 64 << 20  # more than a messenger delivers
STEM_CHARS_MAX: Final = 50  # fits a file name, even if each character takes four bytes
NO_FILE: Final = b""  # the digest of a file that does not exist
_READ: Final = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_CREATE: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC


@dataclass(frozen=True, slots=True)
class Swap:
    """The digests of a file before and after a change. Either may be `NO_FILE`."""

    before: bytes
    after: bytes


def digest_of(data: bytes | None) -> bytes:
    """Return the SHA-256 of a file's content, or `NO_FILE` if `data` is None."""
    return NO_FILE if data is None else hashlib.sha256(data).digest()


@dataclass(frozen=True, slots=True)
class FolderFile:
    """The file at the relative `path` in the directory `root`.

    Every method raises MalformedInput if the file is in one of the directories `protected`, and
    OSError if its path leads through a link or the file system fails.
    """

    root: str
    path: str
    protected: Sequence[str]

    @property
    def _name(self) -> str:
        return PurePosixPath(self.path).name

    @property
    def _hidden_name(self) -> str:
        return f".akshi-{hashlib.sha256(self._name.encode()).hexdigest()[:16]}.tmp"

    def read(self, bytes_max: int = FILE_BYTES_MAX) -> bytes | None:
        """Return the file's content, or None if it does not exist.

        Raises:
            MalformedInput: The file is larger than `bytes_max`, or must not be replaced because it
                is read-only, a link or not a regular file.
        """
        with suppress(FileNotFoundError), self._directory() as directory:
            found = os.stat(self._name, dir_fd=directory, follow_symlinks=False)
            if not stat.S_ISREG(found.st_mode) or found.st_nlink > 1:
                raise MalformedInput("it is a link, or not a regular file")
            if not found.st_mode & stat.S_IWUSR:
                raise MalformedInput("the file is read-only")
            if found.st_size > bytes_max:
                raise MalformedInput(f"the file is larger than {bytes_max} bytes")
            with os.fdopen(os.open(self._name, _READ, dir_fd=directory), "rb") as file:
                return file.read(bytes_max)
        return None

    def stage(self, data: bytes | None) -> None:
        """Write the hidden file. If `data` is None, the swap will remove the target instead."""
        self.clear()
        if data is None:
            return
        with self._directory(creates=True) as directory:
            descriptor = os.open(self._hidden_name, _CREATE, 0o666, dir_fd=directory)
            with os.fdopen(descriptor, "wb") as file:
                with suppress(FileNotFoundError):
                    _copy_access(os.open(self._name, _READ, dir_fd=directory), descriptor)
                file.write(data)
                file.flush()
                os.fsync(descriptor)
            os.fsync(directory)

    def swap(self, swap: Swap) -> None:
        """Put the staged file in place, unless the target has changed or is being written.

        Another program may also create or delete the target at the last moment. None of these
        cases is an error: call `settle` to learn the outcome.
        """
        with self._directory() as directory, suppress(FileExistsError, FileNotFoundError):
            if _settled_digest(directory, self._name) != swap.before:
                return
            if swap.before == NO_FILE:
                renames.rename_new(directory, self._hidden_name, self._name)
            elif swap.after == NO_FILE:
                renames.rename_new(directory, self._name, self._hidden_name)
            else:
                renames.exchange(directory, self._hidden_name, self._name)

    def settle(self, swap: Swap) -> bool:
        """Return whether the swap was made. If it displaced another program's save, revert it."""
        with self._directory() as directory:
            os.fsync(directory)
            displaced = _settled_digest(directory, self._hidden_name)
            if displaced == swap.after:  # the new content is still staged
                return False
            if displaced in {swap.before, NO_FILE}:  # the expected file, or none, was swapped out
                return True
            # Another program saved the file just before the swap. Put its version back, unless the
            # file has changed yet again.
            is_reverted = _settled_digest(directory, self._name) == swap.after
            if is_reverted:
                move = renames.rename_new if swap.after == NO_FILE else renames.exchange
                move(directory, self._hidden_name, self._name)
            if _settled_digest(directory, self._hidden_name) != swap.after:
                # Both versions have changes by others, so the owner has to merge them.
                name = PurePosixPath(self._name)
                copy = f"{name.stem[:STEM_CHARS_MAX]} (conflict {os.urandom(3).hex()}){name.suffix}"
                renames.rename_new(directory, self._hidden_name, copy)
            os.fsync(directory)
            return not is_reverted

    def clear(self) -> None:
        """Delete the hidden file, if there is one."""
        with suppress(FileNotFoundError), self._directory() as directory:
            os.unlink(self._hidden_name, dir_fd=directory)

    @contextmanager
    def _directory(self, *, creates: bool = False) -> Iterator[int]:
        """Open the file's directory, without following a link. `creates` makes missing ones."""
        parent = PurePosixPath(self.path).parent
        for folder in (*reversed(parent.parents), parent):
            with beneath.find(self.root, str(folder), self.protected) as place:
                if place.is_hidden:
                    raise MalformedInput("that folder belongs to the node or to a workspace")
                if not stat.S_ISDIR(place.found.st_mode):
                    raise OSError(errno.ENOTDIR, os.strerror(errno.ENOTDIR))
                directory = place.open()
            try:
                if folder == parent:
                    yield directory
                elif creates:
                    with suppress(FileExistsError):
                        os.mkdir(parent.parts[len(folder.parts)], dir_fd=directory)
                        os.fsync(directory)
            finally:
                os.close(directory)


def _settled_digest(directory: int, name: str) -> bytes | None:
    """Return a file's digest, or `NO_FILE` if it does not exist.

    Return None, which equals no digest, if it is a link, is special, or is open for writing.
    """
    try:
        found = os.stat(name, dir_fd=directory, follow_symlinks=False)
    except FileNotFoundError:
        return NO_FILE
    if not stat.S_ISREG(found.st_mode) or found.st_nlink > 1:
        return None
    with os.fdopen(os.open(name, _READ, dir_fd=directory), "rb") as file:
        if renames.is_open_for_writing(file.fileno()):
            return None
        return digest_of(file.read(FILE_BYTES_MAX + 1))


def _copy_access(source: int, target: int) -> None:
    """Copy a file's owner, mode and extended attributes, such as its ACL. Close `source`."""
    try:
        found = os.fstat(source)
        # Only root may change the owner, so first set the group alone.
        for owner in (-1, found.st_uid):
            with suppress(PermissionError):
                os.fchown(target, owner, found.st_gid)
        os.fchmod(target, found.st_mode & 0o777)
        with suppress(OSError, AttributeError):  # not every system has extended attributes
            for name in os.listxattr(source):
                os.setxattr(target, name, os.getxattr(source, name))
    finally:
        os.close(source)
