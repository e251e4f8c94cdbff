"""The signed record that says which of the machines with a device's key is in service.

A device that is restored from a backup keeps its key, so the old machine may return with the same
one. Each restore therefore begins a *generation*, which the owner's recovery key signs.
Spec: docs/spec/generations.md.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Annotated, ClassVar, Final, Self

from identity.cbor import Between, Length, Packed, Record
from identity.device_records import ID_BYTES, TIME_MS_MAX, PublicKey
from identity.keys import SIGNATURE_BYTES, SignedFormat, SigningKey, verify

EARLIER_MAX: Final = 256  # restores of one device; every HELLO carries the list
GENERATION_BYTES_MAX: Final = EARLIER_MAX * ID_BYTES + 256  # with room for the other fields


@dataclass(frozen=True, slots=True)
class Generation(Record):
    """The owner's statement that one machine now runs the key `device`. Call `verify` before use.

    Attributes:
        earlier: The IDs of the generations that this one supersedes, oldest first.
        signed_ms: When it was signed. This is only shown, and never orders two generations.
    """

    BYTES_MAX: ClassVar = GENERATION_BYTES_MAX
    FORMAT: ClassVar = "generation"

    device: PublicKey
    id: Annotated[bytes, Length(ID_BYTES)]
    earlier: Annotated[tuple[bytes, ...], Packed(ID_BYTES), Length(0, EARLIER_MAX)]
    signed_ms: Annotated[int, Between(0, TIME_MS_MAX)]
    signature: Annotated[bytes, Length(SIGNATURE_BYTES)] = bytes(SIGNATURE_BYTES)

    @classmethod
    def sign(
        cls,
        recovery: SigningKey,
        *,
        device: bytes,
        id: bytes,
        earlier: Iterable[bytes],
        now_ms: int,
    ) -> Self:
        """Sign a generation that lists the last EARLIER_MAX distinct IDs of `earlier`."""
        unsigned = cls(device, id, tuple(dict.fromkeys(earlier))[-EARLIER_MAX:], now_ms)
        message = unsigned._message(recovery.public_key)
        return replace(unsigned, signature=recovery.sign_as(SignedFormat.GENERATION, message))

    def check(self) -> None:
        if self.id in self.earlier:
            raise ValueError("a generation cannot supersede itself")

    def verify(self, group: bytes) -> None:
        """Raise BadSignature unless the recovery key whose public half is `group` signed this."""
        verify(group, self._message(group), self.signature)

    def supersedes(self, other: Generation | None) -> bool:
        """Return whether this replaces `other`. None is a machine that was never restored."""
        return other is None or (other.device == self.device and other.id in self.earlier)

    def _message(self, group: bytes) -> bytes:
        fields = (group, self.device, self.id, self.signed_ms.to_bytes(8), *self.earlier)
        return SignedFormat.GENERATION.value + b"".join(fields)
