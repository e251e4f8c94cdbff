"""What a node remembers about its own copies: the newest one, and who has it.

All of this is under `copies/own`, which is in no backup. If it is lost, the node starts over with a
new full copy.
"""

import secrets
import shutil
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, Final, Self

from akshi_mesh.features.backups.label import ORIGIN_BYTES
from akshi_mesh.features.backups.settings import CopySettings
from akshi_mesh.process.home import Home
from identity.cbor import Between, Record
from identity.errors import IdentityError
from identity.files import make_private_directory, replace_file

VERSION: Final = 3
PART_FILE: Final = "part"  # the file name of a part on the node that made it
# The stored format identifies a holder by its device key. The folder of `--to` has this key.
FOLDER_KEY: Final = b""
_FILE_NAME: Final = "progress.cbor"


def own_folder(home: Home) -> Path:
    """Return the folder with the node's own parts and the progress file."""
    return home.copies_path / "own"


@dataclass(frozen=True, slots=True)
class MadePart(Record):
    """A full or differential backup that this node has made and signed.

    `is_complete` is False if the copy that ends with this part lacks a folder or a database.
    """

    id: bytes
    size_bytes: int
    made_ms: int
    is_complete: bool = True

    def path_in(self, home: Home) -> Path:
        """Return the part's file. The index of a full part is in the same folder."""
        return own_folder(home) / self.id.hex() / PART_FILE


@dataclass(frozen=True, slots=True)
class HolderState(Record):
    """What is known about one destination.

    Attributes:
        key: The device's public key, or `FOLDER_KEY`.
        made_ms: The time of the newest copy that it has verified, or 0.
        is_same_machine: Whether it is another node on this machine, and would be lost with it.
        error: Why the last attempt to send it a copy failed, or empty.
    """

    key: bytes
    made_ms: int = 0
    is_same_machine: bool = False
    error: str = ""


@dataclass(frozen=True, slots=True)
class FilesState(Record):
    """Whether a destination has the files of the copy that was made at `made_ms`.

    Attributes:
        list_id: The hash of that copy's file list.
        missing, why: How many of them it is not known to have, and the reasons.
    """

    key: bytes
    made_ms: int = 0
    list_id: bytes = b""
    missing: int = 0
    why: str = ""


@dataclass(frozen=True, slots=True)
class CopyProgress(Record):
    """The state of this node's copies.

    Attributes:
        settings: The settings under which the copies were made.
        parts: The newest copy: its full part, and perhaps a difference.
        left_out: Warnings about the files that are missing from that copy.
        error: Why no newer copy was made, or empty.
        behind_since_ms: Since when there are changes that no other machine has, or 0.
        notified_ms: When the owner was last notified about those changes, or 0.
        origin: See `CopyLabel.origin`.
    """

    version: Annotated[int, Between(1, VERSION)]
    settings: CopySettings
    parts: tuple[MadePart, ...] = ()
    left_out: tuple[str, ...] = ()
    holders: tuple[HolderState, ...] = ()
    error: str = ""
    behind_since_ms: int = 0
    notified_ms: int = 0
    origin: bytes = b""
    files: tuple[FilesState, ...] = ()

    @classmethod
    def from_value(cls, value: Any) -> Self:
        """Also accept formats 1 and 2, which lack the last fields of this record or its parts."""
        match value:
            case [1 | 2, settings, list(parts), *rest]:
                parts = [_padded(part, MadePart(b"", 0, 0)) for part in parts]
                defaults = cls(VERSION, CopySettings.from_value(settings))
                value = _padded([VERSION, settings, parts, *rest], defaults)
        return super(CopyProgress, cls).from_value(value)

    @classmethod
    def load(cls, home: Home, settings: CopySettings) -> Self:
        """Return the stored state, or an empty one if it is unreadable or for other settings."""
        with suppress(OSError, IdentityError):
            stored = cls.decode((own_folder(home) / _FILE_NAME).read_bytes())
            if stored.settings == settings:
                return stored
        return cls(VERSION, settings, origin=secrets.token_bytes(ORIGIN_BYTES))

    def save(self, home: Home) -> None:
        make_private_directory(own_folder(home))
        replace_file(own_folder(home) / _FILE_NAME, self.encode(), is_durable=False)

    def delete_other_parts(self, home: Home) -> None:
        """Delete the earlier parts, and the leftovers of a packer that was killed. This blocks."""
        kept = {part.path_in(home).parent for part in self.parts}
        for folder in own_folder(home).glob("*/"):
            if folder not in kept:
                shutil.rmtree(folder, ignore_errors=True)

    def files_of(self, key: bytes) -> FilesState:
        """Return what is known about the files at the holder `key`, which may be nothing yet."""
        return next((state for state in self.files if state.key == key), FilesState(key))

    @property
    def made_ms(self) -> int:
        """The time of the newest copy, or 0."""
        return self.parts[-1].made_ms if self.parts else 0

    @property
    def is_complete(self) -> bool:
        """False if the newest copy lacks a folder or a database."""
        return not self.parts or self.parts[-1].is_complete

    @property
    def off_machine_ms(self) -> int:
        """The time of the newest copy that would survive the loss of this machine, or 0."""
        elsewhere = (holder for holder in self.holders if not holder.is_same_machine)
        return max((holder.made_ms for holder in elsewhere), default=0)


def _padded(fields: object, defaults: Record) -> object:
    """Extend the encoded `fields` of a record with the remaining ones of `defaults`."""
    template: Any = defaults.to_value()
    return [*fields, *template[len(fields) :]] if isinstance(fields, list) else fields
