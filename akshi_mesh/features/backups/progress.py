"""What a node remembers about its own copies: the newest one, and who has it.

All of this is under `copies/own`, which is in no backup. If it is lost, the node starts over with a
new full copy.
"""

import shutil
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final, Self

from akshi_mesh.features.backups.settings import CopySettings
from akshi_mesh.process.home import Home
from identity.cbor import Between, Record
from identity.errors import IdentityError
from identity.files import make_private_directory, replace_file

VERSION: Final = 1
NEW_PART: Final = "part"
FOLDER: Final = b""  # stands for the owner's folder, where a holder's key is expected
_FILE_NAME: Final = "progress.cbor"


def own_folder(home: Home) -> Path:
    return home.copies_path / "own"


@dataclass(frozen=True, slots=True)
class MadePart(Record):
    id: bytes
    size_bytes: int
    made_ms: int

    def path_in(self, home: Home) -> Path:
        """Return the part's file. The index of a full part is in the same folder."""
        return own_folder(home) / self.id.hex() / NEW_PART


@dataclass(frozen=True, slots=True)
class HolderState(Record):
    """What is known about one destination.

    Attributes:
        made_ms: The time of the newest copy that it has verified, or 0.
        error: Why the last attempt to send it a copy failed, or empty.
    """

    key: bytes
    made_ms: int = 0
    is_same_machine: bool = False
    error: str = ""


@dataclass(frozen=True, slots=True)
class CopyProgress(Record):
    """The state of this node's copies.

    Attributes:
        settings: The settings under which the copies were made.
        parts: The newest copy: its full part, and perhaps a difference.
        left_out: What that copy lacks, as sentences.
        error: Why no newer copy was made, or empty.
        behind_ms: Since when there are changes that no other machine has, or 0.
        told_ms: When the owner was last sent a message about that.
    """

    version: Annotated[int, Between(1, VERSION)]
    settings: CopySettings
    parts: tuple[MadePart, ...] = ()
    left_out: tuple[str, ...] = ()
    holders: tuple[HolderState, ...] = ()
    error: str = ""
    behind_ms: int = 0
    told_ms: int = 0

    @classmethod
    def load(cls, home: Home, settings: CopySettings) -> Self:
        """Return the stored state, or an empty one if that was made under other settings."""
        with suppress(OSError, IdentityError):
            stored = cls.decode((own_folder(home) / _FILE_NAME).read_bytes())
            if stored.settings == settings:
                return stored
        return cls(VERSION, settings)

    def save(self, home: Home) -> None:
        make_private_directory(own_folder(home))
        replace_file(own_folder(home) / _FILE_NAME, self.encode(), is_durable=False)

    def delete_other_parts(self, home: Home) -> None:
        """Delete the earlier parts, and the leftovers of a packer that was killed. This blocks."""
        kept = {part.path_in(home).parent for part in self.parts}
        for folder in own_folder(home).glob("*/"):
            if folder not in kept:
                shutil.rmtree(folder, ignore_errors=True)

    @property
    def made_ms(self) -> int:
        return self.parts[-1].made_ms if self.parts else 0

    @property
    def safe_ms(self) -> int:
        """The time of the newest copy that would survive the loss of this machine, or 0."""
        elsewhere = (holder for holder in self.holders if not holder.is_same_machine)
        return max((holder.made_ms for holder in elsewhere), default=0)
