"""Make a differential backup, which has the blocks that have changed since a full one.

The node cannot open its own copies, so it keeps an index of the full one: a hash of each block.
The hashes are read from the disk as needed, so memory does not grow with the databases.
"""

import hashlib
import json
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from pathlib import Path, PurePosixPath
from typing import IO, Final, NamedTuple

from akshi_mesh.features.backups.pieces import BackupEntry, BackupPiece, PieceKind, pieces_of

BLOCK_BYTES: Final = 4_096  # SQLite's page size
HASH_BYTES: Final = 16
_HASHES: Final = "hashes"
_FILES: Final = "files.json"


class _IndexedFile(NamedTuple):
    """A file of the full copy. Its hashes are at the offsets from `start` to `end`."""

    size_bytes: int
    modified_ns: int
    start: int
    end: int


def all_pieces(entries: Sequence[BackupEntry], index: Path) -> Iterator[BackupPiece]:
    """Yield the pieces of a full copy, and write its index into the folder `index`."""
    files: dict[str, _IndexedFile | None] = {}  # None for a folder
    with (index / _HASHES).open("wb") as hashes:
        for entry in entries:
            start = hashes.tell()
            for piece in pieces_of(entry):
                hashes.writelines(map(_hash, _blocks(piece.data)))
                if piece.kind is PieceKind.FOLDER:
                    files[entry.name] = None
                elif piece.kind is PieceKind.END:
                    end = hashes.tell()
                    files[entry.name] = _IndexedFile(
                        piece.file_bytes, piece.modified_ns, start, end
                    )
                yield piece
    (index / _FILES).write_text(json.dumps(files))


def changed_pieces(entries: Sequence[BackupEntry], index: Path) -> Iterator[BackupPiece]:
    """Yield the pieces that turn the full copy with this `index` into `entries`.

    A file whose size and modification time are unchanged is not read.
    """
    stored = json.loads((index / _FILES).read_bytes())
    # A file's parents exist even without entries of their own, which a size limit may drop.
    files: dict[str, _IndexedFile | None] = dict.fromkeys(_parents(stored))  # None for a folder
    files |= {name: _IndexedFile(*fields) if fields else None for name, fields in stored.items()}
    is_folder = dict.fromkeys(_parents(entry.name for entry in entries), True)
    is_folder |= {entry.name: entry.is_folder for entry in entries}
    for name, old in list(files.items()):
        was_folder = old is None
        if is_folder.get(name) != was_folder:  # deleted, or changed between file and folder
            del files[name]
            yield BackupPiece(PieceKind.DELETED, name)
    with (index / _HASHES).open("rb") as hashes:
        for entry in entries:
            if entry.name not in files:
                yield from pieces_of(entry)
                continue
            old = files[entry.name]
            if old is not None and not _is_untouched(entry, old):
                yield from _changes(entry, old, hashes)


def _parents(names: Iterable[str]) -> Iterator[str]:
    """Yield the folders that contain these relative paths, except for `.`."""
    return (str(parent) for name in names for parent in PurePosixPath(name).parents[:-1])


def _is_untouched(entry: BackupEntry, old: _IndexedFile) -> bool:
    try:
        status = entry.path.lstat()
    except OSError:  # `_changes` handles a file that is missing or unreadable
        return False
    return (status.st_size, status.st_mtime_ns) == (old.size_bytes, old.modified_ns)


def _changes(entry: BackupEntry, old: _IndexedFile, hashes: IO[bytes]) -> Iterator[BackupPiece]:
    """Yield a DATA piece for each run of changed blocks, and then an END or DELETED piece."""

    def is_changed(block: bytes) -> bool:
        """Compare `block` with the next hash. `groupby` calls this once per block, in order."""
        return hashes.tell() >= old.end or hashes.read(HASH_BYTES) != _hash(block)

    hashes.seek(old.start)
    last = BackupPiece(PieceKind.DELETED, entry.name)  # unless the file can still be read
    for piece in pieces_of(entry):
        if piece.kind is PieceKind.END:
            last = piece
        offset = piece.offset
        for differs, blocks in groupby(_blocks(piece.data), is_changed):
            data = b"".join(blocks)
            if differs:
                yield BackupPiece(PieceKind.DATA, entry.name, offset, data=data)
            offset += len(data)
    yield last


def _blocks(data: bytes) -> Iterator[bytes]:
    return (data[start : start + BLOCK_BYTES] for start in range(0, len(data), BLOCK_BYTES))


def _hash(block: bytes) -> bytes:
    return hashlib.blake2b(block, digest_size=HASH_BYTES).digest()
