"""This node's copy of its device group, stored in security/devices.cbor."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, ClassVar, Final

from identity.cbor import OPTIONAL, Between, Packed, Record
from identity.device_group import DeviceGroup
from identity.device_records import DeviceRole, GroupDevice, PublicKey, SignedStatement
from identity.errors import FileMissing, IdentityError, KeyFileError, Malformed
from identity.file_format import check_format, format_of
from identity.files import move_away, read_private, write_private
from identity.keys import PUBLIC_KEY_BYTES
from identity.trust import DailySpend, Right, Scope
from sync.errors import StoreReadOnly, store_error

FILE_NAME: Final = "devices.cbor"
VERSION: Final = 2  # always written; format 1 is a subset of it
FILE_BYTES_MAX: Final = 4 << 20  # the limits on records allow about 1 MB


@dataclass(frozen=True, slots=True)
class KnownDevice(Record):
    """A current or former member of the owner's device group, as recorded by this node.

    Attributes:
        name: the device's name on this node.
        since_ms: when this node trusted it, or when this node's sponsor did, if it joined earlier.
            The device cannot forge this timestamp.
        ended_ms: when it stopped being a member, or 0.
        is_announced: whether the owner was notified that another device added it.
        is_dropped: whether it lost its membership in a removal, as opposed to leaving on its own.
    """

    key: PublicKey
    name: str
    role: DeviceRole
    since_ms: int
    ended_ms: int = 0
    is_announced: bool = False
    is_dropped: bool = False


@dataclass(frozen=True, slots=True)
class PendingDevice(Record):
    """A device that the owner is adding. `id` is an invitation's ID, or a paired node's key."""

    id: bytes
    is_invitation: bool
    name: str
    role: DeviceRole
    epoch: bytes


@dataclass(frozen=True, slots=True)
class DeviceLimits(Record):
    """The part of a trust entry that a restricted device passes on to the devices that it adds."""

    rights: Annotated[frozenset[Right], 1]
    scope: Annotated[Scope, 2]
    approves: Annotated[bool, 3]
    until_ms: Annotated[int | None, 4] = None
    rate: Annotated[str | None, 5] = None


@dataclass(frozen=True, slots=True)
class LimitedDevice(Record):
    """A device that shares the limits of `sponsor`. `copied` is what they were when last copied."""

    key: PublicKey
    sponsor: PublicKey
    copied: DeviceLimits


@dataclass(frozen=True, slots=True)
class _Content(Record):
    BYTES_MAX: ClassVar = FILE_BYTES_MAX
    VALUES_MAX: ClassVar = 65_536

    group: Annotated[bytes, 1]
    records: Annotated[tuple[SignedStatement, ...], 2]
    known: Annotated[tuple[KnownDevice, ...], 3]
    pending: Annotated[tuple[PendingDevice, ...], 4]
    addresses: Annotated[tuple[str, ...], 5]
    budget: Annotated[DailySpend | None, 6] = None
    held: Annotated[tuple[bytes, ...], 7, OPTIONAL, Packed(PUBLIC_KEY_BYTES)] = ()
    limited: Annotated[tuple[LimitedDevice, ...], 8, OPTIONAL] = ()


@dataclass(frozen=True, slots=True)
class _File(Record):
    BYTES_MAX: ClassVar = FILE_BYTES_MAX

    version: Annotated[int, 1, Between(1, VERSION)]
    content: Annotated[bytes, 2]


class GroupState:
    """This node's stored copy of the owner's device group. Call `save` after a change.

    Attributes:
        addresses: extra addresses for this node, which the owner gave with `--address`.
        budget: the daily budget that this node last assigned to full-access devices.
        held: the keys that gain nothing from an admission until the owner accepts them: the blocks
            of this node's sponsor, and devices that were blocked or restricted when they left.
        limited: the devices that share the limits of a restricted device, by key.
    """

    def __init__(self, path: Path, *, me: bytes) -> None:
        self._path = path
        self._me = me
        self._saved, self.group = _load(path)
        self.known = {device.key: device for device in self._saved.known}
        self.pending = {device.id: device for device in self._saved.pending}
        self.addresses = self._saved.addresses
        self.budget = self._saved.budget
        self.held = set(self._saved.held)
        self.limited = {device.key: device for device in self._saved.limited}

    def members(self) -> dict[bytes, GroupDevice]:
        """Return the device group's members by public key, or {} if this node is not a member."""
        members = self.group.members() if self.group else {}
        return members if self._me in members else {}

    def group_id(self) -> bytes | None:
        """Return the ID of the device group, or None if this node is not a member."""
        return self.group.id if self.group and self.members() else None

    def admitted_keys(self) -> set[bytes]:
        """Return the keys of the device group's members, including recently departed ones.

        A device that has left is included until the owner signs a new member list.
        """
        return {device.key for device in self.group.admitted} if self.group else set()

    @property
    def removed(self) -> frozenset[bytes]:
        return self.group.removed if self.group else frozenset()

    def save(self) -> None:
        """Write any changes durably. Raises StorageUnavailable."""
        content = _Content(
            self.group.id if self.group else b"",
            tuple(self.group.records()) if self.group else (),
            tuple(self.known.values()),
            tuple(self.pending.values()),
            self.addresses,
            self.budget,
            tuple(sorted(self.held)),
            tuple(self.limited.values()),
        )
        if content == self._saved:
            return
        try:
            write_private(self._path, _File(VERSION, content.encode()).encode())
        except KeyFileError as failure:
            raise StoreReadOnly(str(self._path), str(failure)) from failure
        except OSError as failure:
            raise store_error(str(self._path), failure) from failure
        self._saved = content


def _load(path: Path) -> tuple[_Content, DeviceGroup | None]:
    try:
        data = read_private(path, bytes_max=FILE_BYTES_MAX)
    except FileMissing:
        return _Content(b"", (), (), (), ()), None
    check_format(str(path), format_of(data), newest=VERSION)
    try:
        content = _Content.decode(_File.decode(data).content)
        return content, DeviceGroup(content.group, content.records) if content.group else None
    except IdentityError as failure:
        hint = f"{move_away(path)}; start the node, then: akshi-node devices accept NAME"
        raise Malformed("device group", f"{path}: {failure}", hint=hint) from failure
