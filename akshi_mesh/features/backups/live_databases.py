"""Copy an untrusted SQLite database while its owner may be writing to it.

The node never opens these files with SQLite. A plain copy of a database and its WAL is consistent
unless a checkpoint or a WAL reset happens during it, in which case the copy is retried.
"""

import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from io import BytesIO
from pathlib import Path
from typing import Final

from akshi_mesh.features.backups.pieces import BackupEntry, pieces_of, write_piece

ATTEMPTS_MAX: Final = 10
_WAL_HEADER_BYTES: Final = 32


def copy_database(path: Path, folder: Path) -> list[Path]:
    """Copy an agent's database and its WAL to `folder`. Return the copies, or [] on failure."""
    wal = Path(f"{path}-wal")

    def copy() -> list[Path]:
        files = [file for file in (path, wal) if file.exists()]
        return [Path(shutil.copyfile(file, folder / file.name)) for file in files]

    return _retry_until_consistent(BackupEntry(path.name, path), BackupEntry(wal.name, wal), copy)


def copy_entries(database: BackupEntry, wal: BackupEntry, folder: Path) -> list[Path]:
    """Like `copy_database`, but follow no links, and give each copy the name of its entry."""

    def copy() -> list[Path]:
        targets = {entry: folder / entry.name for entry in (database, wal)}
        for entry, target in targets.items():
            target.unlink(missing_ok=True)  # left over from the previous attempt
            for piece in pieces_of(entry):
                write_piece(piece, target)
        return [target for target in targets.values() if target.exists()]

    try:
        return _retry_until_consistent(database, wal, copy)
    except PermissionError:  # the database's owner controls the permissions of its files
        return []


def _retry_until_consistent(
    database: BackupEntry, wal: BackupEntry, copy: Callable[[], list[Path]]
) -> list[Path]:
    """Return the result of the first undisturbed call to `copy`, or [] if there is none."""
    for _ in range(ATTEMPTS_MAX):
        with suppress(FileNotFoundError):  # SQLite deletes the WAL when it closes the database
            before = _state(database, wal)
            copies = copy()
            if before is not None and _state(database, wal) == before:
                return copies
    return []


def _state(database: BackupEntry, wal: BackupEntry) -> tuple[int, bytes] | None:
    """Return the database's mtime, which a checkpoint changes, and the header of its WAL.

    The header changes whenever SQLite resets the WAL. Return None if the database is gone.
    """
    database_file = database.open()
    if database_file is None:
        return None
    with database_file, wal.open() or BytesIO() as wal_file:
        return os.fstat(database_file.fileno()).st_mtime_ns, wal_file.read(_WAL_HEADER_BYTES)
