"""The owner's permit for automatic copies, and the file that stores it.

The *permit* is a certificate for one device, which the recovery key signs.
Spec: docs/spec/copies.md §1.
"""

import hashlib
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Final, Self

from nacl.public import PrivateKey

from akshi_mesh.process.home import Home
from identity.cbor import Between, Length, Record
from identity.device_records import PublicKey
from identity.errors import FileMissing, Malformed
from identity.file_format import check_format, format_of
from identity.files import read_private, write_private
from identity.keys import SIGNATURE_BYTES, SignedFormat, SigningKey, verify
from identity.trust_entries import is_petname

VERSION: Final = 1
FILE_BYTES_MAX: Final = 16_384  # a permit and one path


def sealing_key(recovery: SigningKey) -> PrivateKey:
    """Derive the key that opens copies. Only a command that has the recovery code can do that."""
    secret = hashlib.blake2b(recovery.seed, digest_size=PrivateKey.SIZE, person=b"akshi copies1")
    return PrivateKey(secret.digest())


@dataclass(frozen=True, slots=True)
class CopyPermit(Record):
    """The owner's statement that the key `device` may sign the copies of their device `name`.

    Anyone can seal data to a public key, so a restore relies on this signature.

    Attributes:
        recovery: The public key of the recovery code, which signs the permit.
        sealing: The public half of `sealing_key`.
    """

    recovery: PublicKey
    device: PublicKey
    sealing: PublicKey
    name: str
    signature: Annotated[bytes, Length(SIGNATURE_BYTES)]

    def __post_init__(self) -> None:
        if not is_petname(self.name):
            raise Malformed("device name", "expected letters, digits, '.', '_' or '-'")

    @classmethod
    def sign(cls, recovery: SigningKey, device: bytes, name: str) -> Self:
        sealing = bytes(sealing_key(recovery).public_key)
        unsigned = cls(recovery.public_key, device, sealing, name, b"")
        signature = recovery.sign_as(SignedFormat.COPY_PERMIT, unsigned._message())
        return replace(unsigned, signature=signature)

    def verify(self) -> None:
        """Raise BadSignature unless `recovery` has signed this permit."""
        verify(self.recovery, self._message(), self.signature)

    def _message(self) -> bytes:
        return SignedFormat.COPY_PERMIT.value + self.device + self.sealing + self.name.encode()


@dataclass(frozen=True, slots=True)
class CopySettings(Record):
    """How a node makes automatic copies. `folder` is the destination of `--to`, or empty."""

    version: Annotated[int, 1, Between(1, VERSION)]
    permit: Annotated[CopyPermit, 2]
    folder: Annotated[str, 3]

    @staticmethod
    def path_in(home: Home) -> Path:
        return home.security / "copies.cbor"

    @classmethod
    def load(cls, home: Home) -> Self | None:
        """Return the settings, or None if copies are off. Raises IdentityError."""
        path = cls.path_in(home)
        try:
            data = read_private(path, bytes_max=FILE_BYTES_MAX)
        except FileMissing:
            return None
        check_format(str(path), format_of(data), newest=VERSION)
        settings = cls.decode(data)
        settings.permit.verify()
        return settings

    def save(self, home: Home) -> None:
        write_private(self.path_in(home), self.encode())
