"""Give a restored device the group's current records, from the device that restores it.

The restored copy may predate the removal of a device, and that device may be the first to connect.
So the restore leaves the current records in security/handover.cbor, and the node applies them
before it listens. The restore does not merge them into security/devices.cbor, because the node must
process them as if the restoring device had sent them. The node then acts on each removal as usual,
and the restoring device becomes the informant (`informants.py`).
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Annotated, ClassVar, Final

from akshi_mesh.features.devices.state import FILE_BYTES_MAX, FILE_NAME, GroupState
from akshi_mesh.process.home import Home, did_of
from identity.cbor import Between, Record
from identity.device_group import DeviceGroup
from identity.device_records import PublicKey, SignedStatement
from identity.errors import FileMissing, Malformed
from identity.file_format import check_format, format_of
from identity.files import move_away, read_private, write_private

HANDOVER_FILE: Final = "handover.cbor"
VERSION: Final = 1


@dataclass(frozen=True, slots=True)
class RosterHandover(Record):
    """The records that the device `sender` had of the group `group`."""

    BYTES_MAX: ClassVar = FILE_BYTES_MAX
    VALUES_MAX: ClassVar = 65_536

    version: Annotated[int, 1, Between(1, VERSION)]
    group: Annotated[PublicKey, 2]
    sender: Annotated[PublicKey, 3]
    records: Annotated[tuple[SignedStatement, ...], 4]


def hand_over(restored: Home, local_homes: Iterable[Home]) -> list[str]:
    """Copy the group's records into `restored`, from the first other member among `local_homes`.

    Return the names of the devices that have ceased to be members since the copy was made.
    """
    old = _state(restored)
    if old.group is None:
        return []
    for home in local_homes:
        current = _state(home)
        sender = did_of(home)
        if current.group and current.group_id() == old.group.id and sender != did_of(restored):
            records = tuple(current.group.records())
            handover = RosterHandover(VERSION, old.group.id, sender.public_key, records)
            write_private(restored.security / HANDOVER_FILE, handover.encode())
            staying = DeviceGroup(old.group.id, [*old.group.records(), *records]).members()
            return [device.name for key, device in old.members().items() if key not in staying]
    return []


def load_handover(home: Home) -> RosterHandover | None:
    path = home.security / HANDOVER_FILE
    try:
        data = read_private(path, bytes_max=FILE_BYTES_MAX)
    except FileMissing:
        return None
    check_format(str(path), format_of(data), newest=VERSION)
    try:
        return RosterHandover.decode(data)
    except Malformed as failure:
        raise Malformed("device group", f"{path}: {failure}", hint=move_away(path)) from failure


def _state(home: Home) -> GroupState:
    return GroupState(home.security / FILE_NAME, me=did_of(home).public_key)
