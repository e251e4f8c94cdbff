"""Remember what `restore --data-only` has added, so that a repeat does not undo a deletion."""

import hashlib
import zlib
from typing import Final

from akshi_mesh.features.memory.operations import CopiedFact
from akshi_mesh.features.schedule.operations import CopiedSchedule
from akshi_mesh.process.home import Home
from identity.files import make_private_directory, replace_file

_KEY_BYTES: Final = 16


class RestoredItems:
    """The keys of the items that this node has had from the copies of `device`.

    A key outlasts its item, so it depends on only 16 bits of the item's text. That tells two
    versions apart, but is too little to recover a text that was erased.
    """

    def __init__(self, home: Home, device: bytes) -> None:
        self.path = home.copies_path / f"restored-items-1-{device.hex()[:16]}"
        data = self.path.read_bytes() if self.path.exists() else b""
        self.keys = {data[start : start + _KEY_BYTES] for start in range(0, len(data), _KEY_BYTES)}

    def save(self) -> None:
        make_private_directory(self.path.parent)
        replace_file(self.path, b"".join(sorted(self.keys)))


def item_key(agent: str, item: CopiedFact | CopiedSchedule) -> bytes:
    origin = (item.principal, item.at_ms) if isinstance(item, CopiedFact) else (item.name,)
    return _key((agent, *origin), item.text.encode(errors="replace"))


def note_key(root: str, below: str, size_bytes: int) -> bytes:
    return _key((root, below, size_bytes), b"")


def _key(origin: tuple[object, ...], text: bytes) -> bytes:
    described = ascii((origin, zlib.crc32(text) & 0xFFFF))
    return hashlib.sha256(described.encode()).digest()[:_KEY_BYTES]
