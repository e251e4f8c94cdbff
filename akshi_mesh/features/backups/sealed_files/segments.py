"""Name, seal, verify and open a sealed file. All functions block.

    magic ‖ sealed box of up to 1 MiB ‖ checksum      (repeated)

Each segment is sealed separately. The sender can therefore continue an interrupted transfer without
keeping a sealed copy of its own. Anyone can make a valid segment, so only the SHA-256 in the copy's
signed database proves that a file is genuine.
"""

import hashlib
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Final, NamedTuple, Self

from nacl.public import PrivateKey, PublicKey, SealedBox

from akshi_mesh.context.home_hooks import StoredFile
from akshi_mesh.features.backups.settings import CopyPermit

MAGIC: Final = b"akshi file 1\n"
ID_BYTES: Final = 16
CONTENT_BYTES: Final = 1 << 20  # in each segment but the last
_CHECKSUM_BYTES: Final = 16
_OVERHEAD_BYTES: Final = len(MAGIC) + 48 + _CHECKSUM_BYTES  # a sealed box adds a key and a tag
SEGMENT_BYTES: Final = CONTENT_BYTES + _OVERHEAD_BYTES
_POSITION: Final = struct.Struct(">QQ")


class SealedFile(NamedTuple):
    """All that a holder knows about a file."""

    id: bytes
    size_bytes: int

    @classmethod
    def of(cls, file: StoredFile, permit: CopyPermit) -> Self:
        # The permit's signature is a secret that survives a restore, and that changes with the
        # recovery code, for which the files must be sealed again.
        digest = hashlib.blake2b(
            bytes.fromhex(file.sha256),
            digest_size=ID_BYTES,
            key=permit.signature,
            person=b"akshi file 1",
        )
        count = len(range(0, file.size_bytes, CONTENT_BYTES)) or 1
        return cls(digest.digest(), file.size_bytes + count * _OVERHEAD_BYTES)

    def offsets(self, start: int = 0) -> range:
        """Return the offsets of the segments from `start` on."""
        return range(start, self.size_bytes, SEGMENT_BYTES)

    def resumes_at(self, offset: int) -> bool:
        """Return whether a transfer can continue at `offset`."""
        return offset in self.offsets() or offset == self.size_bytes

    def segment_bytes(self, offset: int) -> int:
        return min(SEGMENT_BYTES, self.size_bytes - offset)

    def seal(self, source: IO[bytes], offset: int, permit: CopyPermit) -> bytes:
        """Return the segment at `offset`, whose content is read from `source`."""
        source.seek(offset // SEGMENT_BYTES * CONTENT_BYTES)
        content = source.read(self.segment_bytes(offset) - _OVERHEAD_BYTES)
        body = MAGIC + SealedBox(PublicKey(permit.sealing)).encrypt(content)
        return body + self._checksum(offset, body)

    def is_intact(self, offset: int, segment: bytes) -> bool:
        checksum = self._checksum(offset, segment[:-_CHECKSUM_BYTES])
        return segment[-_CHECKSUM_BYTES:] == checksum

    def intact_bytes(self, path: Path) -> int:
        """Return the size of the intact segments with which `path` begins. Raises OSError."""
        with path.open("rb") as file:
            for offset in self.offsets():
                if not self.is_intact(offset, file.read(SEGMENT_BYTES)):
                    return offset
        return self.size_bytes

    def unseal(self, file: IO[bytes], box: SealedBox[PrivateKey]) -> Iterator[bytes]:
        """Yield the content of each segment in `file`. Raises CryptoError or OSError."""
        for _ in self.offsets():
            yield box.decrypt(file.read(SEGMENT_BYTES)[len(MAGIC) : -_CHECKSUM_BYTES])

    def _checksum(self, offset: int, body: bytes) -> bytes:
        digest = hashlib.blake2b(digest_size=_CHECKSUM_BYTES)
        digest.update(self.id + _POSITION.pack(self.size_bytes, offset))
        digest.update(body)
        return digest.digest()


def is_damaged(file_id: bytes, path: Path) -> bool:
    """Return whether the sealed file at `path` was modified or truncated. Raises OSError."""
    size_bytes = path.stat().st_size
    return not size_bytes or SealedFile(file_id, size_bytes).intact_bytes(path) < size_bytes
