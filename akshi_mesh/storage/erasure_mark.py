"""The empty file that tells a starting node that an erasure may not have been completed."""

from contextlib import suppress
from pathlib import Path

from identity.files import flush_path
from sync.storage.database import Database


class ErasureMark:
    """Set it before the erasure commits. A full or read-only disk must not prevent an erasure."""

    def __init__(self, database: Database) -> None:
        self._path = None if database.in_memory else Path(f"{database.path}-erased")

    @property
    def is_set(self) -> bool:
        return self._path is not None and self._path.exists()

    def set(self) -> None:
        with suppress(OSError):
            if self._path and not self.is_set:
                self._path.touch(mode=0o600)
                flush_path(self._path.parent)

    def clear(self) -> None:
        with suppress(OSError):
            if self._path:
                self._path.unlink()
