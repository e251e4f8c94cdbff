"""Remember which folders and databases the backups have had, to notice when one goes missing.

An unmounted disk looks like a folder whose files were deleted, and only the owner can tell which it
is. So backups count as incomplete until the files return, or the owner accepts the loss. Each
backup contains its inventory, so a restore and the restored node also know what is missing.
"""

import os
import zlib
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, ClassVar, Final, Self

from akshi_mesh.presentation.human import when
from akshi_mesh.process.home import Home
from identity.cbor import Between, Record
from identity.device_records import TIME_MS_MAX
from identity.errors import IdentityError
from identity.files import make_private_directory, replace_file

VERSION: Final = 2  # only an inventory with `damaged` needs it
FILE_NAME: Final = "inventory.cbor"  # in the home, and in a backup
ACCEPT: Final = "akshi-node backup --accept-missing"
DAMAGED: Final = "is damaged; for the remedy, run `akshi-node fsck`"
FOLDER_PREFIX: Final = "the content of "  # a folder's item is named with this and its path
DATABASE_PREFIX: Final = "the database of "
_SAMPLE_SIZE: Final = 32
# An agent may write into an empty mount point, so a folder need not be empty to be missing. These
# are the largest shares of its earlier files with which it goes missing, and stays missing.
_GONE_SHARE: Final = 0.1
_STILL_GONE_SHARE: Final = 0.5


@dataclass(frozen=True, slots=True)
class InventoryItem(Record):
    """A folder or database, as it was in the last backup that had it.

    Attributes:
        name: How messages refer to it.
        sample: Hashes of some of its files' names, without their folders, since files may move.
        is_missing: Whether later backups lack it.
    """

    name: str
    saved_ms: Annotated[int, Between(0, TIME_MS_MAX)]
    file_count: int
    sample: tuple[int, ...]
    is_missing: bool = False

    def is_gone_from(self, hashes: set[int], file_count: int) -> bool:
        remaining = len(hashes.intersection(self.sample))
        share = _STILL_GONE_SHARE if self.is_missing else _GONE_SHARE
        # Many files may have the same name, so their number counts too.
        are_few_left = (
            remaining <= share * len(self.sample) or file_count <= share * self.file_count
        )
        return are_few_left and (self.is_missing or file_count < self.file_count)


@dataclass(frozen=True, slots=True)
class Inventory(Record):
    """What a backup has and lacks. It may be forged, so escape its texts before printing them.

    Attributes:
        left_out: Warnings about single files that are missing or unreliable.
        notes: Sentences about files that are never backed up.
        damaged: The agents whose databases were saved, but failed their integrity check.
    """

    VALUES_MAX: ClassVar = 1 << 16  # thousands of agents, and the most folders that a backup has

    version: Annotated[int, Between(1, VERSION)] = 1
    items: tuple[InventoryItem, ...] = ()
    left_out: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    damaged: tuple[str, ...] = ()

    @classmethod
    def read(cls, path: Path) -> Self:
        """Return the inventory at `path`, or an empty one if it is absent or unreadable."""
        try:
            with path.open("rb") as file:
                return cls.decode(file.read(cls.BYTES_MAX))
        except OSError, IdentityError:
            return cls()

    @classmethod
    def of(cls, home: Home) -> Self:
        """Return the inventory of an unpacked backup, or of a node's last backup."""
        return cls.read(home.path / FILE_NAME)

    def save(self, home: Home) -> None:
        replace_file(home.path / FILE_NAME, self.encode())

    @property
    def missing(self) -> list[str]:
        """A sentence for each folder or database that is damaged, or is only in earlier backups."""
        gone = [
            f"{item.name} is missing, and was last backed up at {when(item.saved_ms)}"
            for item in self.items
            if item.is_missing
        ]
        return [*gone, *(f"the database of {agent} {DAMAGED}" for agent in self.damaged)]

    @property
    def missing_folders(self) -> list[str]:
        """The paths of the folders among `missing`."""
        return self._missing_with(FOLDER_PREFIX)

    @property
    def missing_databases(self) -> list[str]:
        """The agents and messengers whose databases are only in earlier backups."""
        return self._missing_with(DATABASE_PREFIX)

    def _missing_with(self, prefix: str) -> list[str]:
        names = (item.name for item in self.items if item.is_missing)
        return [name.removeprefix(prefix) for name in names if name.startswith(prefix)]


def accepted_path(home: Home) -> Path:
    """Return the file with the inventory whose gaps the owner has accepted."""
    return home.copies_path / "accepted.cbor"


def accept_missing(home: Home) -> list[str]:
    """Stop reporting what the last backup lacks, and return the sentences that described it."""
    last = replace(Inventory.of(home), damaged=())  # such a copy must never displace a good one
    make_private_directory(home.copies_path)
    replace_file(accepted_path(home), last.encode())
    return [*last.missing, *last.left_out]


def unaccepted_gaps(home: Home, inventory: Inventory) -> list[str]:
    """Return a sentence for each thing that a backup lacks, unless the owner has accepted that."""
    accepted = Inventory.read(accepted_path(home)).left_out
    return [*inventory.missing, *(text for text in inventory.left_out if text not in accepted)]


def next_items(
    home: Home, found: Mapping[str, Collection[str]], now_ms: int
) -> tuple[InventoryItem, ...]:
    """Compare the last backup with `found`, the files of each item that is still configured."""
    accepted = {item for item in Inventory.read(accepted_path(home)).items if item.is_missing}
    earlier = {item.name: item for item in Inventory.of(home).items if item not in accepted}
    items = []
    for name, files in zip(as_utf8(found), found.values(), strict=True):
        hashes = {zlib.crc32(os.fsencode(file.rpartition("/")[2])) for file in files}
        if name in earlier and earlier[name].is_gone_from(hashes, len(files)):
            items.append(replace(earlier[name], is_missing=True))
        elif hashes:
            sample = tuple(sorted(hashes)[:_SAMPLE_SIZE])
            items.append(InventoryItem(name, now_ms, len(files), sample))
    return tuple(items)


def as_utf8(texts: Iterable[str]) -> tuple[str, ...]:
    """Escape the bytes of file names that are not UTF-8, which CBOR cannot store."""
    return tuple(text.encode(errors="backslashreplace").decode() for text in texts)
