"""Supply the checksums that ordinary SQLite omits when it opens a killed node's database.

Pages get their checksums as they move from the write-ahead log (WAL) to the database. When ordinary
SQLite closes a database, it moves them without checksums, and deletes the WAL. So a running node
keeps a second name, a hard link, for its WAL. If a page of the database later equals its copy in
that file, it is what was committed, and gets its checksum. Any other page is left as it is.
"""

import fcntl
import os
import struct
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final

from identity.files import flush_to_disk
from sync.storage.wal_file import PAGE_BYTES, committed_pages

_CHECKSUM: Final = struct.Struct("<2I")  # at the end of each page
# Each open connection has a shared lock on these bytes: https://www.sqlite.org/lockingv3.html
_SHARED_BYTES: Final = 510
_SHARED_FIRST: Final = 0x40000002


def link_path(database_path: str) -> Path:
    return Path(f"{database_path}-wal-link")


def create(database_path: str) -> None:
    with suppress(OSError):  # it exists already, or the file system has no hard links
        link_path(database_path).hardlink_to(f"{database_path}-wal")


def remove(database_path: str) -> None:
    with suppress(OSError):
        link_path(database_path).unlink()


def remove_if_stale(database_path: str) -> None:
    """Delete the link to an earlier WAL, which would preserve text that is erased later."""
    if _is_stale(database_path):
        remove(database_path)


def restore_checksums(database_path: str) -> None:
    """Write the missing checksums, unless the database is open. This is safe to interrupt."""
    # Closing the database file releases all of this process's locks on it, so test this first.
    if not _is_stale(database_path):
        return
    with (
        suppress(OSError),  # reading the pages then reports them as damaged
        link_path(database_path).open("rb") as log,
        Path(database_path).open("r+b", buffering=0) as database,
    ):
        fcntl.lockf(database, fcntl.LOCK_EX | fcntl.LOCK_NB, _SHARED_BYTES, _SHARED_FIRST)
        _write_checksums(log, database.fileno())


def _write_checksums(log: BinaryIO, database: int) -> None:
    for number, offset in dict(committed_pages(log)).items():
        page = os.pread(log.fileno(), PAGE_BYTES, offset)
        start = (number - 1) * PAGE_BYTES
        if number and os.pread(database, PAGE_BYTES, start) == page:
            content = page[: -_CHECKSUM.size]
            os.pwrite(database, _checksum(content), start + len(content))
    flush_to_disk(database)


def _checksum(content: bytes) -> bytes:
    """Compute the checksum of https://www.sqlite.org/cksumvfs.html, which is that of the WAL."""
    sum1 = sum2 = 0
    for first, second in _CHECKSUM.iter_unpack(content):
        sum1 = (sum1 + first + sum2) & 0xFFFFFFFF
        sum2 = (sum2 + second + sum1) & 0xFFFFFFFF
    return _CHECKSUM.pack(sum1, sum2)


def _is_stale(database_path: str) -> bool:
    link = link_path(database_path)
    with suppress(OSError):
        return not link.samefile(f"{database_path}-wal")
    return os.path.exists(link)  # noqa: PTH110 - unlike `Path.exists`, this never raises
