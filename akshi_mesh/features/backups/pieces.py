"""Turn files into a stream of pieces, and a stream of pieces into files.

A *piece* is one record of the archive format. It can describe part of a file, so the same format
holds a full backup and a differential one. The format has no links, owners or permissions.
Spec: docs/spec/copies.md §2.
"""

import os
import shutil
import stat
import struct
import tarfile
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import IntEnum
from pathlib import Path, PurePosixPath
from typing import IO, Final, Self

from akshi_mesh.errors import UsageError
from akshi_mesh.features.backups.disk_space import require_space
from akshi_mesh.features.backups.folders import is_skipped
from identity.files import make_private_directory

DATA_BYTES_MAX: Final = 1 << 20  # in one piece; this bounds the memory of a backup and a restore
LEVELS_MAX: Final = 128  # of a path in a new backup; `shutil.rmtree` recurses
_LEVELS_READ_MAX: Final = 512  # early releases wrote deeper paths
_OFFSET_MAX: Final = 1 << 40  # no home has a file of a terabyte
_TIME_NS_MAX: Final = (1 << 63) - 1  # the format stores the years 1677 to 2262
_HEADER: Final = struct.Struct(">BHQqI")  # kind, name size, offset, modified_ns, data size
_READ_FLAGS: Final = os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC  # opening a FIFO would block


class PieceKind(IntEnum):
    DATA = 0  # the bytes at `offset`
    END = 1  # sets the file's size and modification time
    FOLDER = 2
    DELETED = 3


@dataclass(frozen=True, slots=True)
class BackupPiece:
    """One step in writing the file or folder at the relative path `name`."""

    kind: PieceKind
    name: str
    offset: int = 0
    modified_ns: int = 0
    data: bytes = b""

    @classmethod
    def end(cls, name: str, file_bytes: int, modified_ns: int) -> Self:
        """Return a file's END piece. The format stores the file's size as the offset of its end."""
        modified_ns = max(-_TIME_NS_MAX, min(modified_ns, _TIME_NS_MAX))
        return cls(PieceKind.END, name, file_bytes, modified_ns)

    @property
    def file_bytes(self) -> int:
        """The file's size, in an END piece."""
        return self.offset


@dataclass(frozen=True, slots=True)
class BackupEntry:
    """A file or folder that a backup stores as `name`. Its path is `root` joined with `parts`."""

    name: str
    root: Path
    parts: tuple[str, ...] = ()
    is_folder: bool = False

    @property
    def path(self) -> Path:
        return self.root.joinpath(*self.parts)

    def sibling(self, suffix: str) -> BackupEntry:
        """Return the entry of the file whose name is this file's, followed by `suffix`."""
        if not self.parts:
            return BackupEntry(self.name + suffix, Path(f"{self.root}{suffix}"))
        parts = (*self.parts[:-1], self.parts[-1] + suffix)
        return BackupEntry(self.name + suffix, self.root, parts)

    def open(self) -> IO[bytes] | None:
        """Open the file, or return None if it has been deleted or is no longer a regular file.

        No link is followed inside `root`. An agent that writes there could otherwise make the
        backup read any of the owner's files, and find that file in its folder after a restore.
        """
        descriptor = None
        try:
            descriptor = os.open(self.root, _READ_FLAGS)
            for part in self.parts:
                if stat.S_ISLNK(os.stat(part, dir_fd=descriptor, follow_symlinks=False).st_mode):
                    return None
                inner = os.open(part, _READ_FLAGS | os.O_NOFOLLOW, dir_fd=descriptor)
                os.close(descriptor)
                descriptor = inner
            is_regular = stat.S_ISREG(os.fstat(descriptor).st_mode)
            return os.fdopen(os.dup(descriptor), "rb") if is_regular else None
        except FileNotFoundError, NotADirectoryError:
            return None
        finally:
            if descriptor is not None:
                os.close(descriptor)


def entries_of(path: Path, name: str, warn: Callable[[str], None]) -> Iterator[BackupEntry]:
    """List the file or folder at `path` as `name`, without links, hidden files and caches."""
    root = path.resolve()
    pending: list[tuple[str, ...]] = [()]
    while pending:
        parts = pending.pop()
        stored = PurePosixPath(name, *parts)
        if is_skipped(stored.name):
            continue
        if len(stored.parts) > LEVELS_MAX:
            warn(f"{'/'.join(stored.parts[:3])}: skipped files that are nested too deeply")
            continue
        current = root.joinpath(*parts)
        try:
            mode = current.lstat().st_mode
            if stat.S_ISDIR(mode):
                children = sorted((child.name for child in current.iterdir()), reverse=True)
                pending += ((*parts, child) for child in children)
        except FileNotFoundError:  # the node keeps running, and may delete files
            continue
        if stat.S_ISDIR(mode) or stat.S_ISREG(mode):
            yield BackupEntry(str(stored), root, parts, stat.S_ISDIR(mode))


def pieces_of(entry: BackupEntry) -> Iterator[BackupPiece]:
    """Read `entry`. A file that has disappeared has no pieces."""
    if entry.is_folder:
        yield BackupPiece(PieceKind.FOLDER, entry.name)
    elif file := entry.open():
        with file:
            status = os.fstat(file.fileno())
            offset = 0
            # Stop at the initial size, so that a file that keeps growing cannot prolong the backup.
            while data := file.read(min(DATA_BYTES_MAX, status.st_size - offset)):
                yield BackupPiece(PieceKind.DATA, entry.name, offset, data=data)
                offset += len(data)
            yield BackupPiece.end(entry.name, offset, status.st_mtime_ns)


def write_pieces(file: IO[bytes], pieces: Iterable[BackupPiece]) -> None:
    for piece in pieces:
        name = os.fsencode(piece.name)
        header = _HEADER.pack(
            piece.kind, len(name), piece.offset, piece.modified_ns, len(piece.data)
        )
        file.write(header + name + piece.data)


def read_pieces(file: IO[bytes], source: str) -> Iterator[BackupPiece]:
    """Parse what `write_pieces` wrote. Raises UsageError, which names `source`."""
    invalid = UsageError(f"{source}: invalid backup: it has a malformed entry")
    while header := file.read(_HEADER.size):
        if len(header) != _HEADER.size:
            raise invalid
        kind, name_bytes, offset, modified_ns, data_bytes = _HEADER.unpack(header)
        if kind > max(PieceKind) or data_bytes > DATA_BYTES_MAX or offset > _OFFSET_MAX:
            raise invalid
        name = file.read(name_bytes)
        data = file.read(data_bytes)
        if (len(name), len(data)) != (name_bytes, data_bytes):
            raise invalid
        yield BackupPiece(PieceKind(kind), os.fsdecode(name), offset, modified_ns, data)


def read_tar(file: IO[bytes], source: str) -> Iterator[BackupPiece]:
    """Parse the tar archive in a backup of format 1. Raises UsageError, which names `source`."""
    try:
        yield from _tar_pieces(file, source)
    except tarfile.TarError as failure:
        raise UsageError(f"{source}: invalid backup: its archive is malformed") from failure


def _tar_pieces(file: IO[bytes], source: str) -> Iterator[BackupPiece]:
    with tarfile.open(fileobj=file, mode="r|") as archive:
        for member in archive:
            if member.isdir():
                yield BackupPiece(PieceKind.FOLDER, member.name)
                continue
            content = archive.extractfile(member) if member.isreg() else None
            if content is None:
                raise _unsafe(source, member.name)
            offset = 0
            while data := content.read(DATA_BYTES_MAX):
                yield BackupPiece(PieceKind.DATA, member.name, offset, data=data)
                offset += len(data)
            yield BackupPiece.end(member.name, offset, int(member.mtime) * 10**9)


def unpack(pieces: Iterable[BackupPiece], folder: Path, source: str) -> None:
    """Apply `pieces` to `folder`, which must contain no links. Nothing is flushed to disk.

    Raises:
        UsageError: A piece's path is outside the folder, too deep, or conflicts with another.
        Refused: The files do not fit on the disk.
    """
    make_private_directory(folder)
    # A forged file may be sparse. Its holes take space once it is copied, so they are counted too.
    hole_bytes = 0
    for piece in pieces:
        name = PurePosixPath(piece.name)
        is_inside = not name.is_absolute() and ".." not in name.parts and "\0" not in piece.name
        if not is_inside or not 0 < len(name.parts) <= _LEVELS_READ_MAX:
            raise _unsafe(source, piece.name)
        try:
            path = folder / name
            size_bytes = path.stat().st_size if path.is_file() else 0
            hole_bytes += max(0, piece.offset - size_bytes)
            appended_bytes = len(piece.data) - max(0, size_bytes - piece.offset)
            require_space(folder, hole_bytes + max(0, appended_bytes))
            write_piece(piece, path)
        except (FileExistsError, NotADirectoryError, IsADirectoryError) as failure:
            raise _unsafe(source, piece.name) from failure


def write_piece(piece: BackupPiece, path: Path) -> None:
    """Apply `piece` to the file or folder at `path`."""
    if piece.kind is PieceKind.FOLDER:
        make_private_directory(path)
    elif piece.kind is PieceKind.DELETED:
        if path.is_dir():
            shutil.rmtree(path)
        elif path.exists():
            path.unlink()
    else:
        if not path.parent.is_dir():
            make_private_directory(path.parent)
        flags = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC
        with os.fdopen(os.open(path, flags, 0o600), "wb") as file:
            if piece.kind is PieceKind.DATA:
                file.seek(piece.offset)
                file.write(piece.data)
            else:
                file.truncate(piece.file_bytes)
                os.utime(file.fileno(), ns=(piece.modified_ns, piece.modified_ns))


def _unsafe(source: str, name: str) -> UsageError:
    return UsageError(f"{source}: invalid backup: unsafe archive entry {name[:200]!r}")
