"""Copy a file, which may be an untrusted SQLite database, while its owner may be writing to it.

The node never opens these files with SQLite. A plain copy of a database and its WAL or rollback
journal is consistent unless the database changes or the log restarts during it, in which case the
copy is retried.
"""

import fcntl
import os
import struct
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from akshi_mesh.features.backups.disk_space import keep_reserve
from akshi_mesh.features.backups.pieces import BackupEntry, pieces_of, write_piece

ATTEMPTS_MAX: Final = 5
LOG_SUFFIXES: Final = ("-wal", "-journal")
# This covers a database's change counter, and the random values that identify a log.
_HEADER_BYTES: Final = 32
_READ_LOCK_0: Final = 123  # an offset in the -shm file: https://www.sqlite.org/walformat.html
_LOCK_ATTEMPTS: Final = 500
_LOCK_PAUSE_S: Final = 0.002


def copy_database(entries: Sequence[BackupEntry], folder: Path, reserve_bytes: int = 0) -> bool:
    """Copy a database and those of its logs that exist to `folder`, under their entries' names.

    Return False if the database, which is the first entry, is gone or kept changing. An agent's
    process holds its database still, so only other programs can cause the latter.

    Raises:
        OSError: A file is unreadable, or less than `reserve_bytes` would stay free.
    """
    with _without_checkpoints(entries[0]) as lock:
        for _ in range(ATTEMPTS_MAX):
            lock()
            before = _state(entries)
            lock()  # closing any descriptor of the WAL releases a POSIX lock on it
            for entry in entries:
                target = folder / entry.name
                target.unlink(missing_ok=True)  # left over from the previous attempt
                for piece in pieces_of(entry):
                    keep_reserve(folder, len(piece.data), reserve_bytes)
                    write_piece(piece, target)
            if entries[0].name in before and _state(entries) == before:
                return True
    return False


@contextmanager
def _without_checkpoints(database: BackupEntry) -> Iterator[Callable[[], None]]:
    """Yield a function that takes a SQLite reader's lock, so that writers only extend the WAL.

    An agent's database process uses no -shm file, and looks for a lock on the WAL instead.
    """
    descriptors: list[int] = []

    def lock() -> None:
        for descriptor in descriptors:
            _try_to_lock(descriptor)

    with ExitStack() as files:
        for suffix in ("-shm", "-wal"):
            with suppress(OSError):
                if file := database.sibling(suffix).open():
                    descriptors.append(files.enter_context(file).fileno())
        yield lock


def _try_to_lock(descriptor: int) -> None:
    for _ in range(_LOCK_ATTEMPTS):
        try:
            _lock(descriptor)
            break
        except BlockingIOError, PermissionError:  # a checkpoint is running
            time.sleep(_LOCK_PAUSE_S)
        except OSError:  # the file system has no locks
            break


def _lock(descriptor: int) -> None:
    if hasattr(fcntl, "F_OFD_SETLK"):
        # Unlike a POSIX lock, this one outlasts the closing of the WAL's other descriptors.
        flock = struct.pack("hhqqi4x", fcntl.F_RDLCK, os.SEEK_SET, _READ_LOCK_0, 1, 0)
        fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, flock)
    else:
        fcntl.lockf(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB, 1, _READ_LOCK_0)


def _state(entries: Sequence[BackupEntry]) -> dict[str, tuple[int, bytes]]:
    """Return the database's ctime and each existing file's header. A log may keep growing."""
    state = {}
    for entry in entries:
        if file := entry.open():
            with file:
                changed_ns = os.fstat(file.fileno()).st_ctime_ns if entry is entries[0] else 0
                state[entry.name] = (changed_ns, file.read(_HEADER_BYTES))
    return state
