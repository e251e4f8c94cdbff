"""The signed records of a device group. `device_group.py` decides what they mean.

Spec: docs/spec/devices.md §2.
"""

import hashlib
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Annotated, ClassVar, Final, Self

from identity.cbor import Between, Length, Packed, Record, Utf8Length
from identity.errors import Malformed
from identity.keys import PUBLIC_KEY_BYTES, SIGNATURE_BYTES, SignedFormat, SigningKey, verify
from identity.trust_entries import ADDRESS_LENGTH_MAX, is_petname

# With these limits, the largest roster fits in one message.
DEVICES_MAX: Final = 64
REMOVALS_MAX: Final = 512
RENAMES_MAX: Final = 256  # in one group; every old name stays an alias
RECORD_BYTES_MAX: Final = 40_000
PATHS_MAX: Final = 8  # applies separately to a device's addresses and brokers
ID_BYTES: Final = 16
TIME_MS_MAX: Final = 1 << 47  # beyond any real clock, but still a printable date

PublicKey = Annotated[bytes, Length(PUBLIC_KEY_BYTES)]
_Time = Annotated[int, Between(0, TIME_MS_MAX)]
_Path = Annotated[str, Utf8Length(1, ADDRESS_LENGTH_MAX)]


class DeviceRole(StrEnum):
    FULL = "full"
    HOST_ONLY = "host-only"


def _check_name(name: str) -> None:
    if not is_petname(name):
        why = "expected up to 64 letters, digits, '.', '_' or '-'; 'self' is reserved"
        raise Malformed("device name", why, text=name)


class _GroupRecord(Record):
    __slots__ = ()
    BYTES_MAX: ClassVar = RECORD_BYTES_MAX
    VALUES_MAX: ClassVar = 8 * DEVICES_MAX
    FORMAT: ClassVar = "device record"


@dataclass(frozen=True, slots=True)
class GroupDevice(_GroupRecord):
    """A device's entry in a device group.

    `sponsor` is the key of the device that admitted it, or the device's own key if the group's
    owner confirmed it directly.
    """

    key: PublicKey
    name: str
    role: DeviceRole
    sponsor: PublicKey
    added_ms: _Time

    def __post_init__(self) -> None:
        _check_name(self.name)

    @property
    def is_full(self) -> bool:
        return self.role is DeviceRole.FULL


@dataclass(frozen=True, slots=True)
class DeviceRoster(_GroupRecord):
    """A list of a group's devices, which the owner signs with the group's recovery key.

    Attributes:
        removed: The keys of the devices that are permanently excluded.
        earlier: The IDs of the older lists that this list replaces.
    """

    devices: Annotated[tuple[GroupDevice, ...], Length(1, DEVICES_MAX)]
    removed: Annotated[tuple[bytes, ...], Packed(PUBLIC_KEY_BYTES), Length(0, REMOVALS_MAX)] = ()
    earlier: Annotated[tuple[bytes, ...], Packed(ID_BYTES), Length(0, REMOVALS_MAX)] = ()

    def check(self) -> None:
        keys = [*(device.key for device in self.devices), *self.removed]
        if len(set(keys)) != len(keys):
            raise ValueError("a key is listed twice in the device group's member list")


@dataclass(frozen=True, slots=True)
class DeviceAdmission(_GroupRecord):
    """A record in which an existing member admits `device` to the device group.

    `roster` is the ID of the group's signed device list. Replacing that list voids this record.
    """

    roster: Annotated[bytes, Length(ID_BYTES)]
    device: GroupDevice

    def check(self) -> None:
        if self.device.sponsor == self.device.key:
            raise ValueError("a device cannot admit itself")


@dataclass(frozen=True, slots=True)
class DeviceDeparture(_GroupRecord):
    """A record in which the device `key` leaves its device group.

    `added_ms` is the time when the device joined. It ties the record to that membership, so a
    replay of the record cannot remove the device after it has rejoined.
    """

    key: PublicKey
    added_ms: _Time


@dataclass(frozen=True, slots=True)
class DeviceContact(_GroupRecord):
    """A record in which a device tells its group how to reach it.

    Attributes:
        sequence: A version number. The device's record with the highest number applies.
        epoch: A hash of the signed device lists that the device has applied.
    """

    key: PublicKey
    sequence: _Time
    epoch: Annotated[bytes, Length(ID_BYTES)]
    addresses: Annotated[tuple[_Path, ...], Length(0, PATHS_MAX)]
    brokers: Annotated[tuple[_Path, ...], Length(0, PATHS_MAX)]


@dataclass(frozen=True, slots=True, order=True)
class DeviceRename(_GroupRecord):
    """A record in which the owner renames the device `key`. The highest `number` applies."""

    key: PublicKey
    number: _Time
    name: str

    def __post_init__(self) -> None:
        _check_name(self.name)


@dataclass(frozen=True, slots=True)
class DeviceRetirement(_GroupRecord):
    """A record in which the owner states that the removed device `key` was not lost or stolen."""

    key: PublicKey


Statement = (
    DeviceRoster
    | DeviceAdmission
    | DeviceDeparture
    | DeviceContact
    | DeviceRename
    | DeviceRetirement
)
_KINDS: Final[tuple[type[Statement], ...]] = (
    DeviceRoster,
    DeviceAdmission,
    DeviceDeparture,
    DeviceContact,
    DeviceRename,
    DeviceRetirement,
)


@dataclass(frozen=True, slots=True)
class SignedStatement(_GroupRecord):
    """An encoded device group record with its signatures. Call `open` to verify and decode it."""

    kind: Annotated[int, Between(1, len(_KINDS))]
    body: Annotated[bytes, Length(1, RECORD_BYTES_MAX)]
    signatures: Annotated[tuple[Annotated[bytes, Length(SIGNATURE_BYTES)], ...], Length(1, 2)]

    @classmethod
    def sign(cls, statement: Statement, group: bytes, key: SigningKey) -> Self:
        unsigned = cls(_KINDS.index(type(statement)) + 1, statement.encode(), ())
        return unsigned.countersign(group, key)

    def countersign(self, group: bytes, key: SigningKey) -> Self:
        signature = key.sign_as(SignedFormat.DEVICES, self._message(group))
        return replace(self, signatures=(*self.signatures, signature))

    def open(self, group: bytes) -> Statement:
        """Verify the signatures and return the statement. Raises Malformed or BadSignature."""
        statement = _KINDS[self.kind - 1].decode(self.body)
        match statement:
            case DeviceRoster() | DeviceRename() | DeviceRetirement():
                signers = [group]
            case DeviceAdmission(device=device):
                signers = [device.sponsor, device.key]
            case _:
                signers = [statement.key]
        if len(signers) != len(self.signatures):
            raise Malformed(self.FORMAT, "the number of signatures is wrong")
        for signer, signature in zip(signers, self.signatures, strict=True):
            verify(signer, self._message(group), signature)
        return statement

    @property
    def id(self) -> bytes:
        return hashlib.blake2b(self.body, digest_size=ID_BYTES).digest()

    def _message(self, group: bytes) -> bytes:
        return SignedFormat.DEVICES.value + group + bytes([self.kind]) + self.body
