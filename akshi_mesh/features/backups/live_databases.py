"""Copy an untrusted SQLite database while its owner may be writing to it.

The node never opens these files with SQLite. A plain copy of a database and its WAL is consistent
unless a checkpoint or a WAL reset happens during it, in which case the copy is retried.
"""

import os
from io import BytesIO
from pathlib import Path
from typing import Final

from akshi_mesh.features.backups.pieces import BackupEntry, pieces_of, write_piece

ATTEMPTS_MAX: Final = 10
_WAL_HEADER_BYTES: Final = 32


def copy_database(database: BackupEntry, wal: BackupEntry, folder: Path) -> bool:
    """Copy a database and its WAL, if it has one, to `folder` under the names of their entries.

    Return False if the database is gone or kept changing. The copies are then unusable.
    """
    for _ in range(ATTEMPTS_MAX):
        before = _state(database, wal)
        for entry in (database, wal):
            target = folder / entry.name
            target.unlink(missing_ok=True)  # left over from the previous attempt
            for piece in pieces_of(entry):
                write_piece(piece, target)
        if before is not None and _state(database, wal) == before:
            return True
    return False


def _state(database: BackupEntry, wal: BackupEntry) -> tuple[int, bytes] | None:
    """Return the database's mtime, which a checkpoint changes, and the header of its WAL.

    The header changes whenever SQLite resets the WAL. Return None if the database is gone.
    """
    database_file = database.open()
    if database_file is None:
        return None
    with database_file, wal.open() or BytesIO() as wal_file:
        return os.fstat(database_file.fileno()).st_mtime_ns, wal_file.read(_WAL_HEADER_BYTES)
