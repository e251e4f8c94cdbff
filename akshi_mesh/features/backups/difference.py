"""Make a differential backup, which has the blocks that have changed since a full one.

The node cannot open its own copies, so it keeps an index of the full one: a hash of each block.
The hashes are read from the disk as needed, so memory does not grow with the databases.
"""

import hashlib
import json
from collections.abc import Iterator, Sequence
from itertools import groupby
from pathlib import Path, PurePosixPath
from typing import IO, Final, NamedTuple

from akshi_mesh.features.backups.folders import may_be_newer
from akshi_mesh.features.backups.pieces import BackupEntry, BackupPiece, PieceKind, pieces_of

BLOCK_BYTES: Final = 4_096  # SQLite's page size
HASH_BYTES: Final = 16
_HASHES: Final = "hashes"
_FILES: Final = "files.json"


class _IndexedFile(NamedTuple):
    """A file of the full copy, and the range of its hashes in the file `_HASHES`."""

    size_bytes: int
    modified_ns: int
    hashes_start: int
    hashes_end: int
    changed_ns: int = 0  # the index of release 0.8 lacks these two, so its files are read again
    inode: int = 0


def all_pieces(entries: Sequence[BackupEntry], index: Path) -> Iterator[BackupPiece]:
    """Yield the pieces of a full copy, and write its index into the folder `index`."""
    files: dict[str, _IndexedFile | None] = {}  # None for a folder
    with (index / _HASHES).open("wb") as hashes:
        for entry in entries:
            start = hashes.tell()
            identity = _identity(entry)
            for piece in pieces_of(entry):
                hashes.writelines(map(_hash, _blocks(piece.data)))
                if piece.kind is PieceKind.FOLDER:
                    files[entry.name] = None
                elif piece.kind is PieceKind.END:
                    end = hashes.tell()
                    files[entry.name] = _IndexedFile(
                        piece.file_bytes, piece.modified_ns, start, end, *identity
                    )
                yield piece
    (index / _FILES).write_text(json.dumps(files))


def changed_pieces(
    entries: Sequence[BackupEntry], index: Path, full_made_ms: int
) -> Iterator[BackupPiece]:
    """Yield the pieces that turn the full copy with this `index` into `entries`.

    `full_made_ms` is the time at which the full copy began, before it read any file.
    """
    stored = json.loads((index / _FILES).read_bytes())
    old_files = {name: _IndexedFile(*fields) for name, fields in stored.items() if fields}
    old_folders = _folders(set(stored), set(old_files))
    new_files = {entry.name for entry in entries if not entry.is_folder}
    new_folders = _folders({entry.name for entry in entries}, new_files)
    # Deletions come first, because a file may take the name of a folder, or the reverse.
    for name in sorted((old_files.keys() - new_files) | (old_folders - new_folders)):
        yield BackupPiece(PieceKind.DELETED, name)
    with (index / _HASHES).open("rb") as hashes:
        for entry in entries:
            if entry.name not in (old_folders if entry.is_folder else old_files):
                yield from pieces_of(entry)
            elif not entry.is_folder:
                old = old_files[entry.name]
                if _may_differ(entry, old, full_made_ms):
                    yield from _changes(entry, old, hashes)


def _folders(names: set[str], files: set[str]) -> set[str]:
    """Return the `names` that are not `files`, and all parents, which a size limit may omit."""
    parents = {str(parent) for name in names for parent in PurePosixPath(name).parents[:-1]}
    return (names | parents) - files


def _may_differ(entry: BackupEntry, old: _IndexedFile, full_made_ms: int) -> bool:
    """Return False if the file's metadata shows that it need not be read."""
    # Two writes within one timestamp tick leave the same mtime. If the full copy may have read the
    # file between them, only the content can tell. Git calls such a file "racily clean".
    if may_be_newer(max(old.modified_ns, old.changed_ns), full_made_ms):
        return True
    try:
        status = entry.path.lstat()
    except OSError:  # `_changes` handles a file that is missing or unreadable
        return True
    found = (status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino)
    return found != (old.size_bytes, old.modified_ns, old.changed_ns, old.inode)


def _identity(entry: BackupEntry) -> tuple[int, int]:
    """Return the ctime and inode, which reveal a file that was replaced but kept its mtime."""
    try:
        status = entry.path.lstat()
    except OSError:
        return 0, 0
    return status.st_ctime_ns, status.st_ino


def _changes(entry: BackupEntry, old: _IndexedFile, hashes: IO[bytes]) -> Iterator[BackupPiece]:
    """Yield a DATA piece for each run of changed blocks, and then an END or DELETED piece.

    An unchanged file has no pieces.
    """

    def is_changed(block: bytes) -> bool:
        """Compare `block` with the next hash. `groupby` calls this once per block, in order."""
        return hashes.tell() >= old.hashes_end or hashes.read(HASH_BYTES) != _hash(block)

    hashes.seek(old.hashes_start)
    has_new_data = False
    last = BackupPiece(PieceKind.DELETED, entry.name)  # unless the file can still be read
    for piece in pieces_of(entry):
        if piece.kind is PieceKind.END:
            last = piece
        offset = piece.offset
        for differs, blocks in groupby(_blocks(piece.data), is_changed):
            data = b"".join(blocks)
            if differs:
                has_new_data = True
                yield BackupPiece(PieceKind.DATA, entry.name, offset, data=data)
            offset += len(data)
    if has_new_data or last != BackupPiece.end(entry.name, old.size_bytes, old.modified_ns):
        yield last


def _blocks(data: bytes) -> Iterator[bytes]:
    return (data[start : start + BLOCK_BYTES] for start in range(0, len(data), BLOCK_BYTES))


def _hash(block: bytes) -> bytes:
    return hashlib.blake2b(block, digest_size=HASH_BYTES).digest()
