"""What a holder knows about a copy that it cannot open. Spec: docs/spec/copies.md §5."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, ClassVar, Final, Self

from identity.cbor import Between, Record
from identity.errors import IdentityError
from identity.files import replace_file

VERSION: Final = 1
ORIGIN_BYTES: Final = 16
_FILE_NAME: Final = "label"


@dataclass(frozen=True, slots=True)
class CopyLabel(Record):
    """An unsigned file beside a copy's parts. The copy can be restored without it.

    Attributes:
        parts: The IDs of the parts, so that a missing difference is noticed.
        is_complete: False if the sender said that the copy lacks a folder or a database.
        origin: A random value that the sender chooses again after any kind of restore.
        generation: The ID of the sender's generation, which a thief cannot change, or empty.
        is_damaged: Whether the last check of its signatures failed.
    """

    BYTES_MAX: ClassVar = 1_024

    version: Annotated[int, Between(1, VERSION)] = VERSION
    parts: tuple[bytes, ...] = ()
    is_complete: bool = True
    origin: bytes = b""
    generation: bytes = b""
    is_damaged: bool = False

    @classmethod
    def load(cls, folder: Path) -> Self:
        """Read a copy's label. Without a readable one, as in release 0.8, the defaults apply."""
        try:
            with (folder / _FILE_NAME).open("rb") as file:
                return cls.decode(file.read(cls.BYTES_MAX))
        except OSError, IdentityError:
            return cls()

    def save(self, folder: Path) -> None:
        replace_file(folder / _FILE_NAME, self.encode())

    @property
    def machine(self) -> tuple[bytes, bytes]:
        """A value that differs between the copies from before and after a restore."""
        return self.generation, self.origin

    @property
    def is_good(self) -> bool:
        return self.is_complete and not self.is_damaged


NO_LABEL: Final = CopyLabel()
