"""Collect the files of a backup, and keep track of those that it could not save faithfully."""

import os
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Final

from akshi_mesh.context.home_hooks import StoredFile
from akshi_mesh.features.backups import folders
from akshi_mesh.features.backups.disk_space import keep_reserve
from akshi_mesh.features.backups.inventory import (
    FILE_NAME,
    VERSION,
    Inventory,
    InventoryItem,
    as_utf8,
)
from akshi_mesh.features.backups.live_databases import LOG_SUFFIXES, copy_database
from akshi_mesh.features.backups.pieces import BackupEntry, BackupPiece, entries_of

LEFT_OUT_MAX: Final = 20  # warnings about missing files
# A file that changed this recently may be in use, so it is copied aside until it holds still.
IN_USE_MS: Final = 60_000
IN_USE_FILES_MAX: Final = 64  # per folder, so that a large import is not written twice
_BACKUP_MAGIC: Final = re.compile(rb"akshi (backup|copy) \d+\n")


@dataclass(frozen=True, slots=True)
class _OptionalEntry(BackupEntry):
    """A file that an agent controls. If it has become unreadable, the backup skips it."""

    warn: Callable[[str], None] = field(kw_only=True, compare=False)

    def open(self) -> IO[bytes] | None:
        try:
            return BackupEntry.open(self)
        except OSError as failure:
            self.warn(f"the backup could not read {str(self.path)[-200:]!r}: {failure.strerror}")
            return None


@dataclass(frozen=True, slots=True)
class _LateEntry(BackupEntry):
    """A file that describes the entries before it, and so is written once they have been read."""

    content: Callable[[], bytes] = field(kw_only=True, compare=False)

    def open(self) -> IO[bytes] | None:
        self.path.write_bytes(self.content())
        return BackupEntry.open(self)


@dataclass(frozen=True, slots=True)
class MovingEntry(BackupEntry):
    """The file of a journal entry, which a running node may be moving here from `earlier`."""

    earlier: Path = field(kw_only=True)
    warn: Callable[[str], None] = field(kw_only=True, compare=False)

    def open(self) -> IO[bytes] | None:
        file = BackupEntry(self.name, self.earlier).open() or BackupEntry.open(self)
        if file is None:
            self.warn(f"the backup leaves out {self.name}, which is missing or was just deleted")
        return file


@dataclass(slots=True)
class HomeSnapshot:
    """The files of a backup. They can be read, in order, until `take_snapshot` ends.

    Attributes:
        scratch: A temporary folder, for the copies of files that may change.
        copies_databases: Whether databases are copied to `scratch`, instead of being read in place.
        reserve_bytes: The space that must stay free on the disk of `scratch`.
        without_database: The agents whose databases kept changing, and are missing.
        damaged: The agents whose databases failed their integrity check.
        left_out: Warnings about files that the owner would expect in the backup.
        notes: Reminders of the files that are never backed up.
        live_databases: Without `copies_databases`, the entries of agents' and messengers' databases
            and their WALs, which must not change while they are read.
        found: The files that were found for each folder and database, by its name in `items`.
    """

    scratch: Path
    made_ms: int
    copies_databases: bool = True
    reserve_bytes: int = 0
    entries: list[BackupEntry] = field(default_factory=list)
    without_database: list[str] = field(default_factory=list)
    damaged: list[str] = field(default_factory=list)
    left_out: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    live_databases: list[BackupEntry] = field(default_factory=list)
    found: dict[str, list[str]] = field(default_factory=dict)
    files: list[StoredFile] = field(default_factory=list)  # of journal entries
    items: tuple[InventoryItem, ...] = ()
    _read_in_place: dict[str, tuple[Path, int]] = field(default_factory=dict)  # with their ctimes

    @property
    def inventory(self) -> Inventory:
        return Inventory(
            version=VERSION if self.damaged else 1,
            items=self.items,
            left_out=as_utf8(self.left_out),
            notes=as_utf8(self.notes),
            damaged=as_utf8(self.damaged),
        )

    def leave_out(self, warning: str) -> None:
        """Add `warning` to `left_out`, unless the list is full."""
        if len(self.left_out) < LEFT_OUT_MAX:
            self.left_out.append(warning)
        elif len(self.left_out) == LEFT_OUT_MAX:
            self.left_out.append("more is missing from the backup than is listed here")

    def add_limited(self, folder: Path, name: str, listing: folders.FolderListing) -> list[str]:
        """Add `folder` as `name`, with as many listed files as fit. Return their relative paths."""
        root = folder.resolve()
        backups = {file for file in listing.files if _is_backup(root, file)}
        if backups:
            listing.files = [file for file in listing.files if file not in backups]
            examples = folders.examples(sorted(file.path for file in backups))
            self.notes.append(f"{folder}: earlier backups are not backed up: {examples}")
        files, warnings = folders.choose_files(folder, listing)
        for warning in warnings:
            self.leave_out(warning)
        entries: dict[str, BackupEntry] = {name: BackupEntry(name, root, is_folder=True)}
        for file in files:
            stored = f"{name}/{file.path}"
            entry = _OptionalEntry(stored, root, file.parts, file.is_directory, warn=self.leave_out)
            entries[stored] = entry
            if not file.is_directory and not stored.endswith("-shm"):  # SQLite rebuilds that file
                self._read_in_place[stored] = (entry.path, file.changed_ns)
        unsaved = {f"{name}/{file.path}" for file in listing.files} - self._read_in_place.keys()
        for parts in self._files_in_use(files):
            main = BackupEntry("/".join((name, *parts)), root, parts)
            group = [main, *map(main.sibling, LOG_SUFFIXES)]
            if unsaved.isdisjoint(member.name for member in group) and self._copy_aside(group):
                for member in group:
                    self._read_in_place.pop(member.name, None)
                    entries.pop(member.name, None)
                    copy = BackupEntry(member.name, self.scratch / name, member.parts)
                    if copy.path.exists():
                        entries[copy.name] = copy
        self.entries += entries.values()
        return [file.path for file in files if not file.is_directory]

    def _files_in_use(self, files: Iterable[folders.ListedFile]) -> list[tuple[str, ...]]:
        """Return the most recently changed files. A SQLite log stands for its database."""
        changed_ns = {file.path: file.changed_ns for file in files if not file.is_directory}
        for path in sorted(changed_ns, reverse=True):
            database = path.rpartition("-")[0]
            if path.endswith(LOG_SUFFIXES) and database in changed_ns:
                changed_ns[database] = max(changed_ns[database], changed_ns.pop(path))
        newest = sorted(changed_ns, key=changed_ns.__getitem__)[-IN_USE_FILES_MAX:]
        since_ns = (self.made_ms - IN_USE_MS) * 1_000_000
        return [tuple(path.split("/")) for path in newest if changed_ns[path] >= since_ns]

    def _copy_aside(self, group: list[BackupEntry]) -> bool:
        """Try to copy a file and its logs to `scratch`. After a failure, they are read in place."""
        with suppress(OSError):
            # Leave room for the backup itself, which may be written to the same disk.
            reserve_bytes = self.reserve_bytes + group[0].path.lstat().st_size
            if copy_database(group, self.scratch, reserve_bytes):
                return True
        for entry in group:
            with suppress(OSError):
                (self.scratch / entry.name).unlink()
        return False

    def add(self, path: Path, name: str) -> None:
        """Add the file or folder at `path` as `name`, if it exists."""
        self.entries += entries_of(path, name, self.leave_out)

    def add_database(self, database: BackupEntry) -> bool:
        """Add an untrusted database and its WAL. Return False if they could not be copied."""
        group = [database, database.sibling("-wal")]
        if not self.copies_databases:
            self.entries += group
            self.live_databases += group
            return True
        if not copy_database(group, self.scratch, self.reserve_bytes):
            return False
        for entry in group:
            self.add(self.scratch / entry.name, entry.name)
        return True

    def add_inventory(self) -> None:
        """Add the inventory, which must be the last entry."""
        self.entries.append(_LateEntry(FILE_NAME, self.scratch / FILE_NAME, content=self._finish))

    def _finish(self) -> bytes:
        changed = []
        for path, changed_ns in self._read_in_place.values():
            try:
                if os.lstat(path).st_ctime_ns != changed_ns:
                    changed.append(str(path))
            except OSError:
                changed.append(str(path))
        if changed:
            examples = folders.examples(changed)
            self.leave_out(f"{examples} changed during the backup, and may be corrupt or missing")
        return self.inventory.encode()

    def keeping_reserve(self, pieces: Iterable[BackupPiece]) -> Iterator[BackupPiece]:
        """Yield `pieces` to a writer on the home's disk. Raise OSError at the reserve."""
        for piece in pieces:
            keep_reserve(self.scratch, len(piece.data), self.reserve_bytes)
            yield piece


def _is_backup(root: Path, file: folders.ListedFile) -> bool:
    """Return whether `file` is a backup. If backups contained each other, each would double."""
    if not file.is_directory and not folders.is_note(file.path):
        with suppress(OSError):
            if opened := BackupEntry(file.path, root, file.parts).open():
                with opened:
                    return _BACKUP_MAGIC.match(opened.read(32)) is not None
    return False
