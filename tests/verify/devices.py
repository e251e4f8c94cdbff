"""Devices.tla with the real `DeviceGroup` and real signatures."""

from functools import cache

from identity import device_group
from identity.device_group import DeviceGroup
from identity.device_records import DeviceAdmission, DeviceRoster
from tests.device_groups import GROUP, device, key, member_names, new_group, removal, signed
from tests.verify.model import CodeFault, Model, ModelFault
from tests.verify.tlc import Record

NODES = ("server", "desktop")
REMOVABLE = ("laptop", "spare")


@cache
def opened(record):
    return record.open(GROUP)


def removed_by(roster):
    return frozenset(name for name in REMOVABLE if key(name) in roster.removed)


class TwoDevices:
    def __init__(self, nursery, first, instance):
        self._groups = {node: new_group(*NODES, *REMOVABLE) for node in NODES}
        self._rosters = self._groups["server"].records()
        self._heard = dict.fromkeys(NODES, frozenset())

    def close(self): ...

    def _receive(self, node, record):
        self._groups[node].add(record)
        if isinstance(opened(record), DeviceRoster):
            self._heard[node] |= removed_by(opened(record))

    def remove(self, node, name):
        self._rosters.append(removal(self._groups[node], name, on=node))
        self._receive(node, self._rosters[-1])

    def admit(self, node, number):
        admission = DeviceAdmission(self._rosters[number - 1].id, device("extra", "laptop"))
        self._receive(node, signed(admission, "laptop", "extra"))

    def replay(self, node, number):
        self._receive(node, self._rosters[number - 1])

    def gossip(self, sender, receiver):
        for record in self._groups[sender].records():
            self._receive(receiver, record)

    def state(self):
        numbers = {record.id: number for number, record in enumerate(self._rosters, 1)}
        rosters = tuple(
            Record(
                devices=frozenset(listed.name for listed in roster.devices),
                removed=removed_by(roster),
                earlier=frozenset(map(numbers.get, roster.earlier)),
            )
            for roster in map(opened, self._rosters)
        )
        current, admissions, members = {}, {}, {}
        for node, group in self._groups.items():
            records = group.records()
            current[node] = {numbers[record.id] for record in records if record.id in numbers}
            admissions[node] = {
                numbers[opened(record).roster] for record in records if record.id not in numbers
            }
            members[node] = member_names(group)
        return {
            "rosters": rosters,
            "current": current,
            "admissions": admissions,
            "members": members,
            "heard": self._heard,
        }


MODEL = Model(
    "Devices",
    TwoDevices,
    walked=[{"RemovalsMax": "2"}],
    model_faults=[
        ModelFault(
            "the newest roster wins", "RemovedNeverReturns", "i \\notin all[j].earlier", "i >= j"
        ),
        ModelFault("a removed sponsor counts", "ThiefIsOut", '"laptop" \\in listed', "TRUE"),
        ModelFault("every device is a suspect", "NoLockout", 'THEN {"extra"}', "THEN members[n]"),
        ModelFault(
            "the first roster to arrive wins",
            "Converges",
            "current[n] \\cup ids",
            "current[n] \\cup {i \\in ids : current[n] \\subseteq all[i].earlier}",
        ),
    ],
    code_faults=[
        CodeFault("one roster is enough", device_group._on_every_roster, "== len(rosters)", "> 0"),
        CodeFault("an old roster is accepted", DeviceGroup._add_roster, "is_replaced or ", ""),
        CodeFault(
            "anyone can admit", DeviceGroup._add_admission, "other.key == device.sponsor and ", ""
        ),
    ],
)
