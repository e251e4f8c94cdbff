"""Store the copies of one device, on a holder or in the owner's folder. All functions block.

Each device has a folder, with a subfolder for each copy that is named after its time of arrival:

    DEVICE/20261230T221500.123Z/full        a hard link, if several copies share it
    DEVICE/20261230T221500.123Z/difference
    DEVICE/20261230T221500.123Z/label
    DEVICE/files/                           the files of entries (`sealed_files/store.py`)
    DEVICE/incoming/PART-ID                 becomes a copy once it has arrived and is verified

In the owner's folder, a copy may instead use the full part of an earlier one (`layout.py`).
"""

import os
import shutil
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import IO, Final, NamedTuple

from akshi_mesh.errors import Refused
from akshi_mesh.features.backups import sealed
from akshi_mesh.features.backups.label import NO_LABEL, CopyLabel
from akshi_mesh.features.backups.layout import Layout, has_hard_links
from akshi_mesh.features.backups.retention import DAY_MS, PERIODS_MS, KeptCopies, plan_retention
from akshi_mesh.features.backups.sealed_files.store import SealedFileStore, inherit_list
from akshi_mesh.presentation.human import size
from akshi_mesh.process.home import Home
from akshi_mesh.process.machine_clock import settled
from identity.errors import IdentityError
from identity.files import flush_path, make_private_directory
from identity.keys import Did

_PREFIX: Final = "did:key:"  # left out of folder names, because exFAT forbids colons
_INCOMING: Final = "incoming"
_OVERHEAD_BLOCKS: Final = 8  # for the folders and the label of a copy, and partly used blocks
_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MS: Final = timedelta(milliseconds=1)


class PartOffer(NamedTuple):
    id: bytes
    size_bytes: int


@dataclass(frozen=True, slots=True)
class StoredCopy:
    """The folder of one copy."""

    path: Path
    received_ms: int

    @property
    def label(self) -> CopyLabel:
        return CopyLabel.load(self.path)

    def files(self) -> list[Path]:
        return sealed.files_of(self.path)

    def made_ms(self) -> int | None:
        """Return when the copy claims to have been made, or None if it is unreadable."""
        try:
            return sealed.read_header(self.files()[-1])[0]
        except OSError, IndexError:
            return None

    def needs(self) -> Path | None:
        """Return the folder of the other copy whose full part this one uses, if any."""
        return next((path.parent for path in self.files() if path.parent != self.path), None)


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
    now_ms = settled(now_ms)
    copy_set = _CopySet(folder)
    protected, recent = copy_set.plan(copy_set.labels, now_ms)
    copy_set.delete_except({*protected, *recent})


def _correct_future_dates(folder: Path, now_ms: int) -> None:
    """Rename the copies that arrived while this machine's clock was far ahead.

    Every later copy is dated just after them, so no new day or week would begin until that date.
    But the clock may instead be wrong now. The sender's signed time decides: a copy only moves if
    it claims to have been made between the arrival of the copy before it and now.

    In the owner's folder, the sender has the same clock, so its time is in the future too. Such a
    copy moves once its successors show that the present date has lasted for the longest period.
    It has then expired whichever date is right.
    """
    copies = copies_in(folder)[::-1]
    made = {copy: copy.made_ms() for copy in copies if copy.received_ms > now_ms + DAY_MS}
    expired_ms = now_ms - PERIODS_MS[-1]
    since_ms = next((at_ms for at_ms in made.values() if at_ms and at_ms <= now_ms), now_ms)
    is_date_lasting = since_ms <= expired_ms and any(ms and ms > now_ms for ms in made.values())
    previous_ms = since_ms - DAY_MS if is_date_lasting else expired_ms
    for copy in copies:
        at_ms = copy.received_ms
        if copy in made:
            made_ms = made[copy]
            if is_date_lasting and made_ms is not None and made_ms > now_ms:
                made_ms = previous_ms
            if made_ms is None or not previous_ms - DAY_MS < made_ms <= now_ms:
                return  # the later ones stay too, which keeps the order
            at_ms = max(made_ms, previous_ms + 1)
            try:
                copy.path.rename(folder / _name_at(at_ms))
            except OSError:  # this must not stop a new copy
                return
        previous_ms = at_ms


def link_shared_parts(folder: Path) -> None:
    """Make the copies in a device's folder stand alone, as far as hard links can."""
    full = sealed.PART_NAMES[0]
    for copy in copies_in(folder):
        with suppress(OSError):
            if other := copy.needs():
                os.link(other / full, copy.path / full)


class CopyChecker:
    """Verifies stored copies, and reads a part that several of them share only once."""

    def __init__(self) -> None:
        self._verified: dict[tuple[int, int, int], sealed.CopyPart] = {}

    def check(self, copy: StoredCopy) -> bool:
        """Return whether `copy` is intact, and record that in its label."""
        label = copy.label
        try:
            is_damaged = len(sealed.verify_copy(copy.path, self._verify)) < len(label.parts)
        except sealed.InvalidCopy, OSError:
            is_damaged = True
        if is_damaged != label.is_damaged:
            with suppress(OSError):  # the next check tries again
                replace(label, is_damaged=is_damaged).save(copy.path)
        return not is_damaged

    def _verify(self, path: Path) -> sealed.CopyPart:
        status = path.stat()
        key = (status.st_ino, status.st_size, status.st_mtime_ns)
        if key not in self._verified:
            self._verified[key] = sealed.verify_part(path)
        return replace(self._verified[key], path=path)


class _CopySet:
    """The copies in a device's folder, by their time of receipt."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._copies = copies_in(folder)
        self.labels = {copy.received_ms: copy.label for copy in self._copies}
        self._files = {copy.path: copy.files() for copy in self._copies}
        self._status = {path: path.stat() for files in self._files.values() for path in files}

    def plan(self, labels: dict[int, CopyLabel], now_ms: int) -> KeptCopies:
        """Decide which of the copies in `labels` stay.

        Copies that follow one with a future date are dated a millisecond apart, whichever of the
        two dates is wrong. Their own times therefore form a second series. It only adds copies of
        the lowest value, so a sender cannot displace any with a false time.
        """
        protected, recent = plan_retention(labels, now_ms)
        received_by_made = {
            made_ms: copy.received_ms
            for copy in self._copies
            if copy.received_ms > now_ms + DAY_MS and (made_ms := copy.made_ms()) is not None
            if made_ms <= now_ms + DAY_MS
        }
        second = plan_retention(
            {made_ms: labels[at_ms] for made_ms, at_ms in received_by_made.items()}, now_ms
        )
        more = (received_by_made[at_ms] for at_ms in (*sorted(second.protected), *second.recent))
        recent += [at_ms for at_ms in more if at_ms not in protected and at_ms not in recent]
        return KeptCopies(protected, recent)

    def size_bytes(self, times: Collection[int], also: Sequence[Path] = ()) -> int:
        """Return the space that these copies, and the parts `also`, take together."""
        files = [path for folder in self._needed_by(times) for path in self._files[folder]]
        # Count by inode, because hard links to one file take its space only once.
        statuses = (self._status[path] for path in (*files, *also))
        return sum({status.st_ino: status.st_size for status in statuses}.values())

    def delete_except(self, times: Collection[int]) -> None:
        needed = self._needed_by(times)
        expired = self._folder / "expired"
        with suppress(OSError):
            _delete(expired)
        for copy in self._copies:  # newest first, so no difference outlives its full part
            if copy.path not in needed:
                # Rename it first. Half deleted, it would look like a valid older copy.
                _delete(copy.path.rename(expired))
        if any(copy.path not in needed for copy in self._copies):
            SealedFileStore(self._folder).delete_unlisted()

    def _needed_by(self, times: Collection[int]) -> set[Path]:
        """Return the folders of these copies, and those that have their full parts."""
        folders = {copy.path for copy in self._copies if copy.received_ms in times}
        return folders | {path.parent for folder in folders for path in self._files[folder]}


class IncomingCopy:
    """Receives one copy: call `begin`, `append` the missing bytes, and call `finish`.

    A device's folder must have at most one of these at a time.

    Args:
        root: The folder that has a folder for each device.
        device: The key that must have signed the parts.
        offers: The full part, and perhaps a difference.
        label: What is known about the copy and its sender.
        reserve_bytes: The disk space that must stay free.
        is_owners_folder: Whether `root` may be a stick or a cloud drive, which can neither link
            files nor append to them. Use `write` instead of `append` there.
    """

    def __init__(
        self,
        root: Path,
        device: bytes,
        offers: Sequence[PartOffer],
        *,
        label: CopyLabel = NO_LABEL,
        reserve_bytes: int = 0,
        is_owners_folder: bool = False,
    ) -> None:
        self._device = device
        self._folder = folder_of(root, device)
        self._incoming = self._folder / _INCOMING
        self._offers = list(offers)
        self._label = replace(label, parts=tuple(offer.id for offer in offers))
        self._reserve_bytes = reserve_bytes
        self._is_owners_folder = is_owners_folder
        self._layout = Layout.of(root) if is_owners_folder else Layout.SEPARATE
        self._over_quota: set[int] = set()  # the copies that go once this one is stored
        self._held: dict[PartOffer, sealed.CopyPart] = {}  # the intact parts of the newest copy

    def begin(self, now_ms: int, quota_bytes: int | None = None) -> list[int]:
        """Return how many bytes of each part are already here. Raises Refused or OSError."""
        now_ms = settled(now_ms)
        make_private_directory(self._folder)
        _correct_future_dates(self._folder, now_ms)
        if copies := copies_in(self._folder):
            self._examine(copies[0])
        prune(self._folder, now_ms)
        wanted = {self._path_of(offer): offer for offer in self._offers if offer not in self._held}
        resumable = {} if self._is_owners_folder else wanted
        for path in self._incoming.glob("*"):
            if path.is_dir():
                shutil.rmtree(path)
            elif path not in resumable or path.stat().st_size > resumable[path].size_bytes:
                path.unlink()
        offsets = [self._offset_of(offer) for offer in self._offers]
        if wanted:
            copy_set = _CopySet(self._folder)
            if quota_bytes is not None:
                self._fit_quota(copy_set, now_ms, quota_bytes)
            needed_bytes = sum(offer.size_bytes for offer in self._offers) - sum(offsets)
            is_separate = self._is_owners_folder and self._layout is Layout.SEPARATE
            if is_separate and not has_hard_links(self._folder.parent):
                needed_bytes += sum(offsets)  # the held part is written again
            self._fit_disk(copy_set, now_ms, needed_bytes)
        make_private_directory(self._incoming)
        return offsets

    def write(self, offer: PartOffer, source: IO[bytes]) -> None:
        """Write a whole part in one pass. Raises OSError."""
        with self._discarded_on_failure(), self._path_of(offer).open("wb") as file:
            shutil.copyfileobj(source, file)

    def append(self, offer: PartOffer, data: bytes) -> None:
        """Add the next bytes of a part. Raises Refused or OSError."""
        with self._discarded_on_failure():
            self._check_reserve(len(data))
            with self._path_of(offer).open("ab") as file:
                file.write(data)

    def finish(self, now_ms: int) -> None:
        """Verify the copy and store it durably. Raises InvalidCopy, Refused or OSError."""
        settled_ms = settled(now_ms)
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
                is_held = offer in self._held
                is_base = part is not parts[-1]
                if self._layout is Layout.SEPARATE or not (is_held and is_base):
                    self._place(part.path, complete / name, is_held=is_held)
                elif self._layout is Layout.LINKED:
                    with suppress(OSError):  # without hard links, the part is shared after all
                        os.link(part.path, complete / name)
            self._label.save(complete)
            inherit_list(self._folder, complete)
            flush_path(complete)
            stored = complete.rename(self._folder / _name_at(self._time_after_newest(now_ms)))
            # `begin` may have created the device's folder and its parent. A directory that may
            # not be read cannot be flushed.
            for folder in (self._folder, *self._folder.parents[:2]):
                with suppress(PermissionError):
                    flush_path(folder)
        with suppress(OSError, Refused):  # the new copy counts, even if older ones stay damaged
            self._repair_from(stored)
        copy_set = _CopySet(self._folder)
        protected, recent = copy_set.plan(copy_set.labels, settled_ms)
        copy_set.delete_except(protected | (set(recent) - self._over_quota))

    def _examine(self, newest: StoredCopy) -> None:
        """Find the intact parts of the newest copy, and bring the labels up to date."""
        files = newest.files()
        for path in files:
            with suppress(sealed.InvalidCopy, OSError):  # the device sends a corrupt part again
                part = sealed.verify_part(path)
                self._held[PartOffer(part.id, part.size_bytes)] = part
        label = newest.label
        is_damaged = len(self._held) < max(len(files), len(label.parts))
        if is_damaged != label.is_damaged:
            self._check_all()
        elif not label.parts and list(self._held) == self._offers:  # release 0.8 stored it
            with suppress(OSError):  # on a full disk, the next offer tries again
                self._label.save(newest.path)

    def _repair_from(self, stored: Path) -> None:
        """Give the parts that were just received to the damaged copies that share them."""
        damaged = [copy for copy in copies_in(self._folder) if copy.label.is_damaged]
        targets = [
            copy.path / name
            for name, offer in zip(sealed.PART_NAMES, self._offers, strict=False)
            for copy in damaged
            if offer not in self._held and offer.id in copy.label.parts
        ]
        for target in filter(Path.exists, targets):
            self._place(stored / target.name, self._incoming / target.name, is_held=True)
            (self._incoming / target.name).replace(target)
        if targets:
            self._check_all()

    def _check_all(self) -> None:
        checker = CopyChecker()
        for copy in copies_in(self._folder):
            checker.check(copy)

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

    def _plan(
        self, copy_set: _CopySet, labels: dict[int, CopyLabel], now_ms: int
    ) -> tuple[set[int], list[int]]:
        """Return the copies that must stay, and those that may give way to this one, best first."""
        protected, recent = copy_set.plan(labels, now_ms)
        if not self._label.is_complete:
            protected.update(at_ms for at_ms in recent if labels[at_ms].is_good)
        return protected, [at_ms for at_ms in recent if at_ms not in protected]

    def _fit_quota(self, copy_set: _CopySet, now_ms: int, quota_bytes: int) -> None:
        """Choose the copies that give way to this one, or refuse it if that is not enough."""
        labels = {**copy_set.labels, self._time_after_newest(now_ms): self._label}
        protected, recent = self._plan(copy_set, labels, now_ms)
        reused = [self._held[offer].path for offer in self._offers if offer in self._held]
        new_bytes = sum(offer.size_bytes for offer in self._offers if offer not in self._held)
        while copy_set.size_bytes({*protected, *recent}, reused) + new_bytes > quota_bytes:
            if not recent:
                raise Refused(
                    f"the copies would exceed its quota of {size(quota_bytes)} for each device; "
                    "raise [backups] quota_mb there"
                )
            recent.pop()
        self._over_quota = copy_set.labels.keys() - {*protected, *recent}

    def _fit_disk(self, copy_set: _CopySet, now_ms: int, needed_bytes: int) -> None:
        """Delete recent copies to make room, or refuse this one if that would not be enough."""
        protected, recent = self._plan(copy_set, copy_set.labels, now_ms)
        protected_bytes = copy_set.size_bytes(protected)
        recent_bytes = copy_set.size_bytes(copy_set.labels) - protected_bytes
        overhead_bytes = _OVERHEAD_BLOCKS * os.statvfs(self._folder).f_frsize
        usable_bytes = shutil.disk_usage(self._folder).free + recent_bytes - self._reserve_bytes
        if needed_bytes + overhead_bytes > usable_bytes:  # the key and databases matter more
            SealedFileStore(self._folder).give_way(needed_bytes + overhead_bytes - usable_bytes)
        spare_bytes = self._check_reserve(needed_bytes - recent_bytes) - overhead_bytes
        # Half of the spare space is left for the copies of other devices, and the owner's files.
        limit_bytes = protected_bytes + spare_bytes // 2
        while recent and copy_set.size_bytes({*protected, *recent}) > limit_bytes:
            recent.pop()
        copy_set.delete_except({*protected, *recent})

    def _check_reserve(self, needed_bytes: int) -> int:
        """Return the space that would be left above the reserve. Raises Refused."""
        free_bytes = shutil.disk_usage(self._folder).free
        spare_bytes = free_bytes - needed_bytes - self._reserve_bytes
        if spare_bytes < 0:
            raise Refused(f"its disk is nearly full: {size(free_bytes)} free")
        return spare_bytes

    @contextmanager
    def _discarded_on_failure(self) -> Iterator[None]:
        try:
            yield
        except Exception:
            shutil.rmtree(self._incoming, ignore_errors=True)
            raise


def _delete(path: Path) -> None:
    """Delete a tree. `shutil.rmtree` refuses on rclone, where a renamed folder's inode changes."""
    if path.is_dir() and not path.is_symlink():
        for child in path.iterdir():
            _delete(child)
        path.rmdir()
    else:
        path.unlink()


def _name_at(at_ms: int) -> str:
    return f"{_EPOCH + at_ms * _MS:%Y%m%dT%H%M%S}.{at_ms % 1_000:03}Z"
