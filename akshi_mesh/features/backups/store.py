"""Store the copies of one device, on a holder or in the owner's folder. All functions block.

Each device has a folder, with a subfolder for each copy that is named after its time of arrival:

    DEVICE/20261230T221500.123Z/full        a hard link, if several copies share it
    DEVICE/20261230T221500.123Z/difference
    DEVICE/incoming/PART-ID                 becomes a copy once it is complete and verified
"""

import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, NamedTuple

from akshi_mesh.cli.output import size
from akshi_mesh.errors import Refused
from akshi_mesh.features.backups import sealed
from akshi_mesh.features.backups.retention import copies_to_keep
from akshi_mesh.process.home import Home
from identity.errors import IdentityError
from identity.files import flush_path, make_private_directory
from identity.keys import Did

MARKER: Final = "akshi-copies"  # in the owner's folder; it is missing if the disk is not mounted
_PREFIX: Final = "did:key:"  # left out of folder names, because exFAT forbids colons
_INCOMING: Final = "incoming"
_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MS: Final = timedelta(milliseconds=1)


class PartOffer(NamedTuple):
    id: bytes
    size_bytes: int


@dataclass(frozen=True, slots=True)
class StoredCopy:
    """The folder of one copy. It is self-contained, so any other copy can be deleted."""

    path: Path
    received_ms: int

    def files(self) -> list[Path]:
        return [self.path / name for name in sealed.PART_NAMES if (self.path / name).is_file()]


def held_folder(home: Home) -> Path:
    """Return the folder in which `home` holds the copies of other devices."""
    return home.copies_path / "held"


def devices_in(root: Path) -> list[bytes]:
    """Return the keys of the devices that have a folder in `root`."""
    keys = []
    for folder in sorted(root.glob("z*/")):  # "z" is the multibase prefix of a did:key
        with suppress(IdentityError):
            keys.append(Did.parse(_PREFIX + folder.name).public_key)
    return keys


def folder_of(root: Path, device: bytes) -> Path:
    """Return the folder in `root` for the copies of `device`."""
    return root / str(Did(device)).removeprefix(_PREFIX)


def copies_in(folder: Path) -> list[StoredCopy]:
    """Return the copies in a device's folder, newest first."""
    times = {path: received_ms_of(path) for path in folder.glob("*Z/")}
    copies = (StoredCopy(path, at_ms) for path, at_ms in times.items() if at_ms is not None)
    return sorted(copies, key=lambda copy: -copy.received_ms)


def held_copies(home: Home, device: bytes) -> list[StoredCopy]:
    """Return the copies of `device` that `home` holds, newest first."""
    return copies_in(folder_of(held_folder(home), device))


def received_ms_of(path: Path) -> int | None:
    """Return the time in the name of a copy's folder, or None if it has another name."""
    try:
        return (datetime.strptime(path.name, "%Y%m%dT%H%M%S.%f%z") - _EPOCH) // _MS
    except ValueError:
        return None


def prune(folder: Path, now_ms: int) -> None:
    """Delete the copies in a device's folder that have expired."""
    copies = copies_in(folder)
    kept = copies_to_keep((copy.received_ms for copy in copies), now_ms)
    for copy in copies:
        if copy.received_ms not in kept:
            # Rename it first. Half deleted, it would look like a valid older copy.
            expired = folder / "expired"
            shutil.rmtree(expired, ignore_errors=True)
            shutil.rmtree(copy.path.rename(expired))


class IncomingCopy:
    """Receives one copy: call `begin`, `append` the missing bytes, and call `finish`.

    A device's folder must have at most one of these at a time.

    Args:
        root: The folder that has a folder for each device.
        device: The key that must have signed the parts.
        offers: The full part, and perhaps a difference.
        reserve_bytes: The disk space that must stay free.
    """

    def __init__(
        self, root: Path, device: bytes, offers: Sequence[PartOffer], *, reserve_bytes: int = 0
    ) -> None:
        self._device = device
        self._folder = folder_of(root, device)
        self._incoming = self._folder / _INCOMING
        self._offers = list(offers)
        self._reserve_bytes = reserve_bytes
        self._held: dict[PartOffer, sealed.CopyPart] = {}  # the intact parts of the newest copy

    def begin(self, now_ms: int, quota_bytes: int | None = None) -> list[int]:
        """Return how many bytes of each part are already here. Raises Refused or OSError."""
        make_private_directory(self._incoming)
        copies = copies_in(self._folder)
        for path in copies[0].files() if copies else ():
            with suppress(sealed.InvalidCopy, OSError):  # the device sends a corrupt part again
                part = sealed.verify_part(path)
                self._held[PartOffer(part.id, part.size_bytes)] = part
        wanted = {self._path_of(offer): offer for offer in self._offers if offer not in self._held}
        for path in self._incoming.iterdir():
            if path.is_dir():
                shutil.rmtree(path)
            elif path not in wanted or path.stat().st_size > wanted[path].size_bytes:
                path.unlink()
        offsets = [self._offset_of(offer) for offer in self._offers]
        if wanted:
            if quota_bytes is not None:
                self._check_quota(copies, now_ms, quota_bytes)
            self._check_reserve(sum(offer.size_bytes for offer in self._offers) - sum(offsets))
        return offsets

    def append(self, offer: PartOffer, data: bytes) -> None:
        """Add the next bytes of a part. Raises Refused or OSError."""
        with self._discarded_on_failure():
            self._check_reserve(len(data))
            with self._path_of(offer).open("ab") as file:
                file.write(data)

    def finish(self, now_ms: int) -> None:
        """Verify the copy and store it durably. Raises InvalidCopy, Refused or OSError."""
        if list(self._held) == self._offers:  # the newest copy is the offered one
            return
        with self._discarded_on_failure():
            parts = [
                self._held.get(offer) or sealed.verify_part(self._path_of(offer))
                for offer in self._offers
            ]
            sealed.check_parts(parts)
            complete = self._incoming / "whole"
            complete.mkdir(mode=0o700)
            for name, offer, part in zip(sealed.PART_NAMES, self._offers, parts, strict=False):
                if (part.device, part.id) != (self._device, offer.id):
                    raise sealed.InvalidCopy(part.path, "it is not what this device has signed")
                self._place(part.path, complete / name, is_held=offer in self._held)
            flush_path(complete)
            complete.rename(self._folder / _name_at(self._time_after_newest(now_ms)))
            # `begin` may have created the device's folder and its parent. A directory that may
            # not be read cannot be flushed.
            for folder in (self._folder, *self._folder.parents[:2]):
                with suppress(PermissionError):
                    flush_path(folder)
        prune(self._folder, now_ms)

    def _place(self, source: Path, target: Path, *, is_held: bool) -> None:
        if not is_held:
            source.rename(target)
        else:
            try:
                os.link(source, target)
            except OSError:  # FAT, and some network file systems, have no hard links
                self._check_reserve(source.stat().st_size)
                shutil.copyfile(source, target)
        flush_path(target)

    def _time_after_newest(self, now_ms: int) -> int:
        """Keep the copies in the order of their arrival, even if the clock was set back."""
        return max([now_ms, *(copy.received_ms + 1 for copy in copies_in(self._folder))])

    def _path_of(self, offer: PartOffer) -> Path:
        return self._incoming / offer.id.hex()

    def _offset_of(self, offer: PartOffer) -> int:
        if offer in self._held:
            return offer.size_bytes
        path = self._path_of(offer)
        return path.stat().st_size if path.exists() else 0

    def _check_quota(self, copies: list[StoredCopy], now_ms: int, quota_bytes: int) -> None:
        """Refuse the new copy unless it fits beside the copies that would stay."""
        times = [self._time_after_newest(now_ms), *(copy.received_ms for copy in copies)]
        kept = copies_to_keep(times, now_ms)
        files = [path for copy in copies if copy.received_ms in kept for path in copy.files()]
        files += (self._held[offer].path for offer in self._offers if offer in self._held)
        # Count by inode, because hard links to one file take its space only once.
        sizes = {status.st_ino: status.st_size for status in map(Path.stat, files)}
        new_bytes = sum(offer.size_bytes for offer in self._offers if offer not in self._held)
        if sum(sizes.values()) + new_bytes > quota_bytes:
            raise Refused(
                f"the copies would exceed its quota of {size(quota_bytes)} for each device; "
                "raise [backups] quota_mb there"
            )

    def _check_reserve(self, needed_bytes: int) -> None:
        free_bytes = shutil.disk_usage(self._folder).free
        if free_bytes - needed_bytes < self._reserve_bytes:
            raise Refused(f"its disk is nearly full: {size(free_bytes)} free")

    @contextmanager
    def _discarded_on_failure(self) -> Iterator[None]:
        try:
            yield
        except Exception:
            shutil.rmtree(self._incoming, ignore_errors=True)
            raise


def _name_at(at_ms: int) -> str:
    return f"{_EPOCH + at_ms * _MS:%Y%m%dT%H%M%S}.{at_ms % 1_000:03}Z"
