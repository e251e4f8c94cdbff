"""Compute a device group's members from its signed records, without I/O or a clock.

Nodes that exchange their `records` until nothing changes have the same members, in whatever order
the records first arrived. Spec: docs/spec/devices.md §3. Model: docs/spec/tla/Devices.tla.
"""

import hashlib
from collections.abc import Collection, Iterable
from dataclasses import replace
from typing import Final

from identity.device_records import (
    DEVICES_MAX,
    ID_BYTES,
    DeviceAdmission,
    DeviceContact,
    DeviceDeparture,
    DeviceRoster,
    GroupDevice,
    SignedStatement,
)

ROSTERS_MAX: Final = 16  # each takes a removal in a separate network partition


class DeviceGroup:
    """Determines which devices belong to one owner's device group, from its signed records.

    Membership starts from rosters, which are device lists that the owner signs with the group's
    recovery key. Any member can then sign a record that admits another device.

    Attributes:
        id: The public half of the recovery key, which identifies the group.
        removed: The keys of the devices that can never be members again.
        admitted: The devices that are on every current roster or were admitted later, including
            devices that have since left.
    """

    def __init__(self, id: bytes, records: Iterable[SignedStatement] = ()) -> None:
        self.id = id
        self.removed: frozenset[bytes] = frozenset()
        self.admitted: list[GroupDevice] = []
        self._rosters: dict[bytes, tuple[SignedStatement, DeviceRoster]] = {}  # by ID
        self._admissions: dict[DeviceAdmission, SignedStatement] = {}  # sponsors come first
        self._departures: dict[DeviceDeparture, SignedStatement] = {}
        self._contacts: dict[bytes, tuple[SignedStatement, DeviceContact]] = {}  # by device
        for record in records:
            self.add(record)

    @property
    def epoch(self) -> bytes:
        """A hash of the group's current signed device lists. Removing a device changes it."""
        return hashlib.blake2b(b"".join(sorted(self._rosters)), digest_size=ID_BYTES).digest()

    @property
    def has_capacity(self) -> bool:
        return len(self.admitted) < DEVICES_MAX

    def members(self) -> dict[bytes, GroupDevice]:
        """Return the current members by key, in the order in which this node admitted them."""
        members: dict[bytes, GroupDevice] = {}
        for device in self.admitted:
            other = members.get(device.key)
            if not self._has_left(device) and (other is None or _rank(device) < _rank(other)):
                members[device.key] = device
        return members

    def contact(self, key: bytes) -> DeviceContact | None:
        return self._contacts[key][1] if key in self._contacts else None

    def records(self) -> list[SignedStatement]:
        """Return the group's signed records, ordered so that dependencies come first."""
        return [
            *(record for record, _ in self._rosters.values()),
            *self._admissions.values(),
            *self._departures.values(),
            *(record for record, _ in self._contacts.values()),
        ]

    def add(self, record: SignedStatement) -> bool:
        """Apply a record. Return False if it is known, outdated, unauthorized or over a limit.

        Raises:
            Malformed, BadSignature: the record is invalid, or belongs to another group.
        """
        statement = record.open(self.id)
        match statement:
            case DeviceRoster():
                return self._add_roster(statement, record)
            case DeviceAdmission():
                return self._add_admission(statement, record)
            case DeviceDeparture():
                return self._add_departure(statement, record)
            case DeviceContact():
                return self._add_contact(statement, record)

    def admission_of(self, device: GroupDevice) -> DeviceAdmission:
        return DeviceAdmission(min(self._rosters), device)

    def descendants(self, keys: Collection[bytes], *, sparing: Collection[bytes]) -> set[bytes]:
        """Return the devices that were admitted, directly or indirectly, by the devices `keys`.

        Devices in `sparing` are excluded, and the search does not continue through them.
        """
        found: set[bytes] = set()
        sponsors = set(keys)
        while sponsors:
            added = {
                device.key
                for device in self.admitted
                if device.sponsor in sponsors and device.sponsor != device.key
            }
            sponsors = added.difference(found, sparing)
            found |= sponsors
        return found

    def suspects(self, removing: Collection[bytes], *, me: bytes) -> set[bytes]:
        """Return the members that may belong to a thief, if the devices in `removing` were stolen.

        These are the members that the stolen devices admitted, directly or indirectly. Members
        admitted by any device that has left the group are included too, because a thief could admit
        a device through an intermediate one that then leaves. This node, `me`, is assumed not to be
        stolen.
        """
        members = self.members().keys()
        gone = {device.sponsor for device in self.admitted} - members
        gone |= {departure.key for departure in self._departures}
        added = self.descendants({*removing, *gone} - {me}, sparing={me})
        return (added & members).difference(removing)

    def next_roster(
        self, removing: Collection[bytes], *, me: bytes, keeping: Collection[bytes] = ()
    ) -> DeviceRoster:
        """Build a new, unsigned list of the group's devices that omits those in `removing`.

        Devices that a thief could have admitted through them are omitted too, unless they are in
        `keeping`. `me` is this node's key.
        """
        leaving = self.suspects(removing, me=me).difference(keeping).union(removing)
        staying = {key: device for key, device in self.members().items() if key not in leaving}
        devices = tuple(
            device if device.sponsor in staying else replace(device, sponsor=key)
            for key, device in staying.items()
        )
        earlier = set(self._rosters).union(*(old.earlier for _, old in self._rosters.values()))
        removed = self.removed.union(removing)
        return DeviceRoster(devices, tuple(sorted(removed)), tuple(sorted(earlier)))

    def _add_roster(self, roster: DeviceRoster, record: SignedStatement) -> bool:
        is_replaced = any(record.id in other.earlier for _, other in self._rosters.values())
        concurrent = {id: other for id, other in self._rosters.items() if id not in roster.earlier}
        if is_replaced or record.id in self._rosters or len(concurrent) >= ROSTERS_MAX:
            return False
        self._rosters = concurrent | {record.id: (record, roster)}
        rosters = [current for _, current in self._rosters.values()]
        self.removed = frozenset().union(*(current.removed for current in rosters))
        self.admitted = _on_every_roster(rosters)
        self._revalidate()
        return True

    def _revalidate(self) -> None:
        """Discard the records that became invalid when the group's signed device lists changed."""
        admissions = self._admissions
        departures = self._departures
        self._admissions = {}
        self._departures = {}
        # A sponsor that lost its place on the roster may have an admission later in the list.
        count = None
        while count != len(self._admissions):
            count = len(self._admissions)
            for admission, record in admissions.items():
                self._add_admission(admission, record)
        for departure, record in departures.items():
            self._add_departure(departure, record)
        members = self.members()
        self._contacts = {key: entry for key, entry in self._contacts.items() if key in members}

    def _add_admission(self, admission: DeviceAdmission, record: SignedStatement) -> bool:
        device = admission.device
        if admission in self._admissions or not self.has_capacity:
            return False
        if admission.roster not in self._rosters or device.key in self.removed:
            return False
        if not any(other.key == device.sponsor and other.is_full for other in self.admitted):
            return False
        self._admissions[admission] = record
        self.admitted.append(device)
        return True

    def _add_departure(self, departure: DeviceDeparture, record: SignedStatement) -> bool:
        if departure in self._departures or departure not in map(departure_of, self.admitted):
            return False
        self._departures[departure] = record
        return True

    def _add_contact(self, contact: DeviceContact, record: SignedStatement) -> bool:
        known = self.contact(contact.key)
        if (known and known.sequence >= contact.sequence) or contact.key not in self.members():
            return False
        self._contacts[contact.key] = record, contact
        return True

    def _has_left(self, device: GroupDevice) -> bool:
        return departure_of(device) in self._departures


def departure_of(device: GroupDevice) -> DeviceDeparture:
    return DeviceDeparture(device.key, device.added_ms)


def _on_every_roster(rosters: Collection[DeviceRoster]) -> list[GroupDevice]:
    listings: dict[bytes, list[GroupDevice]] = {}
    for roster in rosters:
        for device in roster.devices:
            listings.setdefault(device.key, []).append(device)
    return [
        min(versions, key=lambda device: (device.is_full, _rank(device)))
        for versions in listings.values()
        if len(versions) == len(rosters)
    ]


def _rank(device: GroupDevice) -> tuple[int, bytes]:
    return device.added_ms, device.encode()
