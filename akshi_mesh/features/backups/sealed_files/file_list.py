"""The list of the sealed files that a copy needs: as a holder gets it, and as its node keeps it."""

import hashlib
import json
import struct
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from akshi_mesh.context.home_hooks import StoredFile
from akshi_mesh.features.backups.sealed_files.segments import ID_BYTES, SealedFile
from akshi_mesh.features.backups.settings import CopyPermit
from identity.errors import Malformed

MAGIC: Final = b"akshi file list 1\n"
COUNT_MAX: Final = 1 << 20  # a holder needs about 300 MB of memory for a list of this length
_ITEM: Final = struct.Struct(f">{ID_BYTES}sQ")
BYTES_MAX: Final = len(MAGIC) + COUNT_MAX * _ITEM.size
_SOURCES: Final = "entry-files.json"  # beside a part, on the node that made it


def encode(files: Iterable[SealedFile]) -> bytes:
    return MAGIC + b"".join(_ITEM.pack(*file) for file in files)


def decode(data: bytes) -> list[SealedFile]:
    """Parse a file list. Raises Malformed."""
    items = data.removeprefix(MAGIC)
    if not data.startswith(MAGIC) or len(items) % _ITEM.size:
        raise Malformed("file list", "it is truncated, or in another format")
    return list(map(SealedFile._make, _ITEM.iter_unpack(items)))


def id_of(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=32).digest()


def save_sources(folder: Path, files: Sequence[StoredFile]) -> None:
    """Record the files that belong to the part in `folder`."""
    (folder / _SOURCES).write_text(json.dumps(files))


@dataclass(frozen=True, slots=True)
class OwnFileList:
    """The files of one of this node's copies.

    Attributes:
        files: What is listed, smallest first, so that a short quota holds as many as it can.
        sources: The stored files that have the content of each sealed file, listed or not.
        encoded: The list that holders get.
    """

    files: list[SealedFile]
    sources: dict[SealedFile, list[StoredFile]]
    encoded: bytes

    @classmethod
    def load(cls, folder: Path, permit: CopyPermit) -> Self:
        """Read what `save_sources` wrote. This blocks. Raises OSError or ValueError."""
        sources: dict[SealedFile, list[StoredFile]] = {}
        for stored in map(StoredFile._make, json.loads((folder / _SOURCES).read_bytes())):
            sources.setdefault(SealedFile.of(stored, permit), []).append(stored)
        files = sorted(sources, key=lambda file: (file.size_bytes, file.id))[:COUNT_MAX]
        return cls(files, sources, encode(files))
