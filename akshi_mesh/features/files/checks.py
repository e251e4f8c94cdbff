"""Check a home's files for `fsck`, and list those for a backup. All functions block."""

import errno
import hashlib
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from akshi_mesh.api.findings import failed, passed, warned
from akshi_mesh.api.shapes import Finding
from akshi_mesh.config.model import Config
from akshi_mesh.context.home_hooks import HomeHooks, StoredFile
from akshi_mesh.features.files.copies import StoredCopies
from akshi_mesh.features.files.folder import DAMAGED, FileFolder, sizes_in
from akshi_mesh.process.home import Home
from sync.journal.tables.file_uploads import staged_uploads
from sync.journal.tables.files import IS_AT_PEER, IS_VISIBLE, FileRow, FileTable
from sync.storage.database import Database

SHOWN_MAX: Final = 20
_REMEDY: Final = "connect a peer that has the file, or restore a backup"


def check_files(
    hooks: HomeHooks, home: Home, database: Database, *, hashes: bool, config: Config | None = None
) -> tuple[list[Finding], list[str]]:
    """Return the findings, and the names of the lost files. `hashes` also sets those aside."""
    table = FileTable(database)
    folder = FileFolder(home.files_path)
    held = _held(table, folder.path)
    findings = []
    lost = []
    for row in held:
        what = f"file {row.number} of entry {row.place} in {row.journal}"
        try:
            why = _damage(folder, row, hashes=hashes)
        except OSError as failure:
            why = f"it is unreadable ({failure.strerror})"
            if failure.errno not in {errno.ENOENT, errno.EIO}:  # the file itself may be sound
                findings.append(failed(what, why, f"check the permissions in {folder.path}"))
                continue
        if why and table.named(row.stored):
            if hashes:  # or the node, which compares only sizes, would use it again
                with suppress(OSError):  # keep it, because it may be the only copy
                    (folder.path / row.stored).rename(folder.path / f"{row.stored}{DAMAGED}")
            findings.append(failed(what, f"{why}; the node will fetch it again", _REMEDY))
            lost.append(row.stored)
    if held:
        checked = "hashes" if hashes else "sizes"
        why = f"{len(held) - len(findings)} of {len(held)} {checked} match"
        findings[SHOWN_MAX:] = [warned("files", why, "") if findings else passed("files", why)]
    findings += _check_copies(table, held, StoredCopies(hooks, home, config or Config(), database))
    if count := sum(not table.named(name) for name in sizes_in(folder.path)):
        why = f"{count} kept in {folder.path}, although damaged or without an entry"
        findings.append(warned("files", why, ""))
    return findings, lost


def _held(table: FileTable, folder: Path) -> list[FileRow]:
    """Return the files that the node stores in `folder`.

    A repair lists every file as missing, until the node's next start finds it in the folder.
    """
    found = [row for row in table.select("sponsor IS NULL") if _is_in(folder, row)]
    return [*table.select("sponsor IS NOT NULL"), *found]


def _is_in(folder: Path, row: FileRow) -> bool:
    for name in (row.stored, _earlier_name(row)):
        with suppress(OSError):
            return (folder / name).stat().st_size == row.size_bytes
    return False


def _earlier_name(row: FileRow) -> str:
    """Return where the file is until the node has moved its upload."""
    return f"incoming/{row.upload}" if row.upload else row.stored


def _check_copies(table: FileTable, held: list[FileRow], copies: StoredCopies) -> Iterator[Finding]:
    held_ids = {row.id for row in held}

    def missing(condition: str) -> list[FileRow]:
        rows = table.select(f"sponsor IS NULL AND {IS_VISIBLE} AND {condition}")
        return [row for row in rows if row.id not in held_ids]

    if count := len(missing(f"NOT {IS_AT_PEER}")):
        remedy = "to see whether they are on their way or lost: akshi-node peers"
        yield warned("files", f"{count} neither here nor at a known peer", remedy)
    fetchable = copies.for_fetching()
    if count := sum(row not in fetchable for row in missing(IS_AT_PEER)):
        why = (
            f"{count} only at peers that may not serve them, because this node does not share "
            "their journal with that peer, or that peer's release is too old"
        )
        yield warned("files", why, "restore a backup that has them, or copy them at that peer")
    for why in copies.absent({**fetchable, **copies.of_held_files()}):
        yield warned("files", why, "connect it, or run: akshi-node backup FILE")


def _damage(folder: FileFolder, row: FileRow, *, hashes: bool) -> str:
    with folder.open(row.stored, row.upload) as file:
        if (size_bytes := os.fstat(file.fileno()).st_size) != row.size_bytes:
            return f"it has {size_bytes} bytes instead of {row.size_bytes}"
        if hashes and hashlib.file_digest(file, "sha256").hexdigest() != row.sha256:
            return "its hash does not match"
    return ""


def mark_absent(database: Database) -> int:
    """Mark the files that were not restored as missing, and return their number."""
    table = FileTable(database)
    present = sizes_in(Home(Path(database.path).parent).files_path)
    absent = [row for row in table.select("sponsor IS NOT NULL") if row.stored not in present]
    with database.transaction():
        for row in absent:
            table.set_sponsor(row.stored, None)
    return len(absent)


def files_to_back_up(database: Database, folder: Path) -> list[StoredFile]:
    """Return the files that unfinished tasks have attached, and those of stored entries."""
    files = [
        StoredFile(path, path, size_bytes, sha256)
        for path, size_bytes, sha256 in staged_uploads(database)
    ]
    for row in _held(FileTable(database), folder):
        files.append(StoredFile(row.stored, _earlier_name(row), row.size_bytes, row.sha256))
    return files
