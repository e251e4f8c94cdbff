"""Write, verify and open the parts of a sealed copy. Spec: docs/spec/copies.md §3.

    header ‖ sealed key ‖ encrypted pieces ‖ signature

A copy is a folder with one or two *parts*: a full backup, and perhaps a differential backup, called
the *difference*. Anyone can verify a part, but only the recovery code opens it. All functions
block.
"""

import hashlib
import os
import secrets
import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

from nacl.exceptions import CryptoError
from nacl.public import PublicKey, SealedBox

from akshi_mesh.errors import UsageError
from akshi_mesh.features.backups import encryption, pieces
from akshi_mesh.features.backups.settings import CopyPermit, sealing_key
from identity.device_records import TIME_MS_MAX
from identity.errors import BadSignature
from identity.keys import SIGNATURE_BYTES, SignedFormat, SigningKey, verify

MAGIC: Final = b"akshi copy 1\n"
ID_BYTES: Final = 32
NO_BASE: Final = bytes(ID_BYTES)
PART_NAMES: Final = ("full", "difference")
# magic, device key, recovery key, made_ms, base
_HEADER: Final = struct.Struct(f">{len(MAGIC)}s32s32sQ{ID_BYTES}s")
_SEALED_KEY_BYTES: Final = encryption.KEY_BYTES + 48  # a sealed box adds a public key and a tag


class InvalidCopy(UsageError):
    """A copy was modified or truncated, or its parts do not belong together."""

    def __init__(self, path: Path, why: str, *, hint: str = "use another copy") -> None:
        super().__init__(f"{path}: invalid copy: {why}", hint=hint)
        self.path = path
        self.why = why


@dataclass(frozen=True, slots=True)
class CopyPart:
    """A part whose signature has been verified.

    Attributes:
        device: The key that signed it.
        recovery: The public key of the recovery code that opens it.
        base: The ID of the full part that a difference applies to, or `NO_BASE`.
    """

    path: Path
    id: bytes
    size_bytes: int
    device: bytes
    recovery: bytes
    made_ms: int
    base: bytes


def write_part(
    path: Path,
    content: Iterable[pieces.BackupPiece],
    permit: CopyPermit,
    *,
    made_ms: int,
    base: bytes,
) -> bytes:
    """Write a part that still needs `sign_part`, and return its ID."""
    digest = hashlib.blake2b(digest_size=ID_BYTES)
    key = secrets.token_bytes(encryption.KEY_BYTES)
    with path.open("wb") as file:

        def write(data: bytes) -> None:
            digest.update(data)
            file.write(data)

        write(_HEADER.pack(MAGIC, permit.device, permit.recovery, made_ms, base))
        write(SealedBox(PublicKey(permit.sealing)).encrypt(key))
        with encryption.encrypting(write, key) as encrypted:
            pieces.write_pieces(encrypted, content)
    return digest.digest()


def sign_part(path: Path, part_id: bytes, key: SigningKey) -> None:
    """Append the device's signature to a part that `write_part` wrote."""
    with path.open("ab") as file:
        file.write(key.sign_as(SignedFormat.COPY, SignedFormat.COPY.value + part_id))


def verify_part(path: Path) -> CopyPart:
    """Read the whole part at `path`, and check its signature. Raises InvalidCopy or OSError."""
    with path.open("rb") as file:
        body = _SignedBody(file)
        header = body.read(_HEADER.size).ljust(_HEADER.size)  # a short file fails a check below
        magic, device, recovery, made_ms, base = _HEADER.unpack(header)
        if magic != MAGIC or made_ms > TIME_MS_MAX:
            raise InvalidCopy(path, "it is not in a format that this release can read")
        part_id = body.finish()
        try:
            verify(device, SignedFormat.COPY.value + part_id, file.read(SIGNATURE_BYTES))
        except BadSignature:
            raise InvalidCopy(
                path, "it was modified or truncated after its device signed it"
            ) from None
        return CopyPart(path, part_id, file.tell(), device, recovery, made_ms, base)


def check_parts(parts: list[CopyPart]) -> None:
    """Raise InvalidCopy unless `parts` are a full part, and perhaps a difference from it."""
    full, *others = parts
    if full.base != NO_BASE:
        raise InvalidCopy(full.path, "it is a difference, where a full part belongs")
    for part in others:
        if (part.base, part.device, part.recovery) != (full.id, full.device, full.recovery):
            raise InvalidCopy(part.path, "it belongs to another copy")


def read_header(path: Path) -> tuple[int, bytes]:
    """Return the time and the base that a part claims, without verifying it. Raises OSError."""
    with path.open("rb") as file:
        *_, made_ms, base = _HEADER.unpack(file.read(_HEADER.size).ljust(_HEADER.size, b"\0"))
    return made_ms, base


def files_of(folder: Path) -> list[Path]:
    """Return the files of the copy in `folder`. A lone difference uses the last earlier `full`."""
    full, difference = (folder / name for name in PART_NAMES)
    if difference.is_file() and not full.is_file():
        others = folder.parent.glob(f"*Z/{full.name}")
        full = max((path for path in others if path.parent.name < folder.name), default=full)
    return [path for path in (full, difference) if path.is_file()]


def verify_copy(folder: Path, verified: Callable[[Path], CopyPart] = verify_part) -> list[CopyPart]:
    """Verify the copy in `folder`, and return its parts. Raises InvalidCopy or OSError."""
    parts = [verified(path) for path in files_of(folder)]
    has_full = bool(parts) and parts[0].path.name == PART_NAMES[0]
    if not has_full or (parts[0].path.parent != folder and parts[0].id != parts[-1].base):
        why = "it has no file named full, and no earlier copy beside it has the right one"
        raise InvalidCopy(folder, why)
    check_parts(parts)
    return parts


def unpack_part(
    part: CopyPart,
    recovery: SigningKey,
    folder: Path,
    select: Callable[[Iterator[pieces.BackupPiece]], Iterable[pieces.BackupPiece]] = iter,
) -> None:
    """Decrypt `part`, and apply the pieces that `select` passes on to `folder`.

    Raises:
        UsageError: The part is invalid, or is sealed to another recovery code.
        Refused: The files do not fit on the disk.
    """
    name = str(part.path)
    with part.path.open("rb") as file:
        body = _SignedBody(file)
        body.read(_HEADER.size)  # already parsed, but it counts toward the ID
        try:
            key = SealedBox(sealing_key(recovery)).decrypt(body.read(_SEALED_KEY_BYTES))
        except CryptoError:
            raise InvalidCopy(part.path, "it is not sealed to this recovery code") from None
        why = "the copy is corrupt"
        with encryption.decrypting(body.read, key, name=name, if_unreadable=why) as content:
            pieces.unpack(select(pieces.read_pieces(content, name)), folder, name)
        if body.finish() != part.id:  # whoever controls the folder has replaced the file
            raise InvalidCopy(part.path, "it changed while it was being read")


class _SignedBody:
    """Reads and hashes a part up to its signature."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._left_bytes = max(0, os.fstat(file.fileno()).st_size - SIGNATURE_BYTES)
        self._digest = hashlib.blake2b(digest_size=ID_BYTES)

    def read(self, size: int) -> bytes:
        data = self._file.read(min(size, self._left_bytes))
        self._left_bytes -= len(data)
        self._digest.update(data)
        return data

    def finish(self) -> bytes:
        """Read the rest, and return the part's ID."""
        while self.read(pieces.DATA_BYTES_MAX):
            pass
        return self._digest.digest()
