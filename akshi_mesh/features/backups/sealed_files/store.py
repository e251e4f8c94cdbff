"""Store the sealed files of one device, on a holder or in the owner's folder. All of it blocks.

DEVICE/20261230T221500.123Z/file-list
DEVICE/20261230T222000.456Z/earlier-file-list     until the copy's own list arrives
DEVICE/files/3f/3f…                               a sealed file, named after its ID
DEVICE/files/3f/3f….partial                       the segments that have arrived so far
"""

import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import IO, Final

from akshi_mesh.errors import Refused
from akshi_mesh.features.backups.retention import DAY_MS
from akshi_mesh.features.backups.sealed_files import file_list, segments
from akshi_mesh.features.backups.sealed_files.segments import SealedFile
from identity.errors import Malformed
from identity.files import flush_path, make_private_directory, replace_file

DISK_FULL: Final = "its disk is nearly full"
VERIFY_DAYS: Final = 30  # reading every file daily would keep a disk or a cloud drive busy
_OWN_LIST: Final = "file-list"
_EARLIER_LIST: Final = "earlier-file-list"
_PARTIAL: Final = ".partial"
_BLOCK_BYTES: Final = 4_096  # charged for each file, so that empty files count
_NAME_PATTERN: Final = "[0-9a-f]" * (2 * segments.ID_BYTES)


@dataclass(slots=True)
class FilePlan:
    """What a holder does about the listed files that it lacks.

    Attributes:
        wanted: The index in the list of each file that fits, and the bytes that it already has.
        over_quota, over_disk: The numbers of files that do not fit.
    """

    wanted: list[tuple[int, int]] = field(default_factory=list)
    over_quota: int = 0
    over_disk: int = 0


def _list_path(copy: Path) -> Path | None:
    return next(filter(Path.is_file, (copy / _OWN_LIST, copy / _EARLIER_LIST)), None)


def inherit_list(folder: Path, copy: Path) -> None:
    """Give the new `copy` the last list in a device's `folder`, until its own list arrives.

    Otherwise, the files would expire with the older copies while a link is metered or keeps
    failing, although the newer copies need them.
    """
    for source in islice(_lists_in(folder), 1):
        try:
            os.link(source, copy / _EARLIER_LIST)
        except OSError:  # FAT, and some network file systems, have no hard links
            with suppress(OSError):  # a list must not stop a copy
                replace_file(copy / _EARLIER_LIST, source.read_bytes())


def _lists_in(folder: Path) -> Iterator[Path]:
    """Yield the lists of the copies in a device's folder, newest first."""
    return filter(None, map(_list_path, sorted(folder.glob("*Z/"), reverse=True)))


def adopt_list(copy: Path, list_id: bytes) -> list[SealedFile] | None:
    """Return the list with this ID if `copy` already has it, and make it the copy's own."""
    path = _list_path(copy)
    if path is None or file_list.id_of(data := path.read_bytes()) != list_id:
        return None
    if path.name != _OWN_LIST:
        path.rename(copy / _OWN_LIST)
    return file_list.decode(data)


def save_list(copy: Path, data: bytes) -> list[SealedFile]:
    """Give `copy` its own list, and return it. Raises Malformed or OSError.

    A list that the copy already has stays, or a thief could release the files of a protected copy.
    """
    files = file_list.decode(data)
    if not (copy / _OWN_LIST).exists():
        replace_file(copy / _OWN_LIST, data)
        (copy / _EARLIER_LIST).unlink(missing_ok=True)
    return files


def count_missing(copy: Path, sizes: dict[bytes, int]) -> int | None:
    """Return how many files of `copy` are not among `sizes`, or None if it has no list."""
    try:
        files = file_list.decode((copy / _OWN_LIST).read_bytes())
    except OSError, Malformed:
        return None
    return sum(sizes.get(file.id) != file.size_bytes for file in files)


class SealedFileStore:
    """The sealed files in a device's `folder`. Writes leave `reserve_bytes` of its disk free."""

    def __init__(self, folder: Path, reserve_bytes: int = 0) -> None:
        self._folder = folder
        self.root = folder / "files"
        self._reserve_bytes = reserve_bytes

    def path_of(self, file_id: bytes) -> Path:
        return self.root / file_id[:1].hex() / file_id.hex()

    def sizes(self) -> dict[bytes, int]:
        """Return the size of each whole file, by its ID."""
        return {file_id: path.stat().st_size for file_id, path in self._stored()}

    def list_bytes(self) -> int:
        """Return the space that the copies' file lists take. Hard links count once."""
        sizes = {}
        for path in _lists_in(self._folder):
            with suppress(FileNotFoundError):  # its copy has just expired
                status = path.stat()
                sizes[status.st_ino] = status.st_size
        return sum(sizes.values())

    def _stored(self, suffix: str = "") -> Iterator[tuple[bytes, Path]]:
        for path in self.root.glob(f"*/{_NAME_PATTERN}{suffix}"):
            yield bytes.fromhex(path.stem), path

    def plan(self, files: Sequence[SealedFile], quota_bytes: int | None) -> FilePlan:
        """Choose which of `files` to receive. Those that are already here never give way."""
        self.delete_unlisted()
        sizes = self.sizes()
        for file in files:
            if sizes.get(file.id, file.size_bytes) != file.size_bytes and not self.verify(file.id):
                del sizes[file.id]
        partial = dict(self._stored(_PARTIAL))
        used_bytes = sum(sizes.values()) + len(sizes) * _BLOCK_BYTES + self.list_bytes()
        spare_bytes = self._spare_bytes()
        plan = FilePlan()
        for index, file in enumerate(files):
            if file.id in sizes:
                continue
            cost_bytes = file.size_bytes + _BLOCK_BYTES
            offset = file.intact_bytes(partial[file.id]) if file.id in partial else 0
            if quota_bytes is not None and used_bytes + cost_bytes > quota_bytes:
                plan.over_quota += 1
            elif cost_bytes - offset > spare_bytes:
                plan.over_disk += 1
            else:
                plan.wanted.append((index, offset))
                sizes[file.id] = file.size_bytes  # a list may name a file twice
                partial.pop(file.id, None)
                used_bytes += cost_bytes
                spare_bytes -= cost_bytes - offset
        for path in partial.values():  # no quota covers these
            path.unlink(missing_ok=True)
        return plan

    def open_partial(self, file: SealedFile, offset: int) -> IO[bytes]:
        """Open the file that receives the segments from `offset` on."""
        path = self.path_of(file.id).with_suffix(_PARTIAL)
        for made in make_private_directory(path.parent):
            flush_path(made.parent)
        if not offset:
            return path.open("wb")
        os.truncate(path, offset)
        return path.open("ab")

    def append(self, target: IO[bytes], segment: bytes) -> None:
        """Write to a file from `open_partial`. Raises Refused or OSError."""
        if len(segment) > self._spare_bytes():
            raise Refused(DISK_FULL)
        target.write(segment)

    def publish(self, file: SealedFile) -> None:
        """Store a file durably, once all its segments are written and it is closed."""
        path = self.path_of(file.id)
        flush_path(path.with_suffix(_PARTIAL))
        path.with_suffix(_PARTIAL).rename(path)
        flush_path(path.parent)

    def _spare_bytes(self) -> int:
        return shutil.disk_usage(self._folder).free - self._reserve_bytes

    def delete_unlisted(self) -> None:
        """Delete the files that no copy names. While a list is unreadable, all of them stay."""
        stored = [*self._stored(), *self._stored(_PARTIAL)]
        unlisted = {file_id for file_id, _ in stored}
        with suppress(OSError, Malformed):
            for source in _lists_in(self._folder):
                if unlisted:
                    unlisted -= {file.id for file in file_list.decode(source.read_bytes())}
            for file_id, path in stored:
                if file_id in unlisted:
                    path.unlink(missing_ok=True)

    def give_way(self, needed_bytes: int) -> None:
        """Free `needed_bytes` for a copy's parts. Delete nothing if that cannot be reached."""
        paths = [path for _, path in (*self._stored(), *self._stored(_PARTIAL))]
        sizes = {path: path.stat().st_size for path in paths}
        if sum(sizes.values()) >= needed_bytes:
            for path in sorted(sizes, key=sizes.__getitem__, reverse=True):
                if needed_bytes <= 0:
                    break
                path.unlink()
                needed_bytes -= sizes[path]

    def due_for_check(self, now_ms: int) -> list[bytes]:
        """Return the IDs of the files whose turn it is today to be verified."""
        turn = now_ms // DAY_MS % VERIFY_DAYS
        return [file_id for file_id, _ in self._stored() if file_id[0] % VERIFY_DAYS == turn]

    def verify(self, file_id: bytes) -> bool:
        """Delete a file if it is damaged, so that it is sent again. Return False in that case."""
        path = self.path_of(file_id)
        with suppress(OSError):  # it has just expired, or may be readable again later
            if segments.is_damaged(file_id, path):
                path.unlink()
                return False
        return True
