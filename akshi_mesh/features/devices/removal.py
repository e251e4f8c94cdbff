"""Plan and apply the changes that need the recovery code: removals and renames."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

import trio

from akshi_mesh.api.errors import BadRequest, Denied
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.devices.exchange import GroupExchange, GroupMessage
from akshi_mesh.features.devices.listing import GroupListing
from akshi_mesh.features.devices.names import LocalNames
from akshi_mesh.features.devices.operations import GroupDeviceInfo, RemovalPlan, RenamePlan
from akshi_mesh.features.devices.state import GroupState
from identity.device_group import DeviceGroup
from identity.device_records import (
    RENAMES_MAX,
    DeviceRename,
    DeviceRetirement,
    DeviceRoster,
    SignedStatement,
)
from identity.keys import Did

POLL_S: Final = 0.25
CONFIRM_S: Final = 5.0  # how long a command waits for the connected members
FLUSH_S: Final = 0.1  # lets the links write a roster before the removal closes them


@dataclass(frozen=True, slots=True)
class GroupRemovals:
    """Drafts records for the command line to sign, and applies the signed ones."""

    state: GroupState
    node: NodeContext
    listing: GroupListing
    names: LocalNames
    exchange: GroupExchange
    settle: Callable[[], None]  # applies the group's records here, and sends them to the members

    def plan(self, names: Sequence[str], keep: Sequence[str], *, retired: bool) -> RemovalPlan:
        group = require_group(self.state)
        removing = set(map(self.listing.find, names))
        keeping = set(map(self.listing.find, keep))
        if self.node.me in removing:
            raise BadRequest("a device cannot remove itself", hint="akshi-node devices leave")
        if removing & keeping:
            raise BadRequest("a device cannot be both removed and kept with --keep")
        if retired:
            roster = group.roster_retiring(removing)
        else:
            roster = group.next_roster(removing, me=self.node.me, keeping=keeping)
        staying = [device.key for device in roster.devices]
        dropped = [key for key in group.members() if key not in removing and key not in staying]
        infos = self.listing.devices()
        return RemovalPlan(
            str(Did(group.id)),
            roster.encode(),
            removed=tuple(infos[key] for key in sorted(removing)),
            dropped=tuple(infos[key] for key in dropped),
            staying=tuple(infos[key] for key in staying),
        )

    async def remove(self, roster: bytes, retirements: Sequence[bytes]) -> list[GroupDeviceInfo]:
        """Apply a signed roster, and return the devices that have not confirmed it."""
        group = require_group(self.state)
        record = SignedStatement.decode(roster)
        retiring = tuple(map(SignedStatement.decode, retirements))
        if not all(isinstance(signed.open(group.id), DeviceRetirement) for signed in retiring):
            raise BadRequest("could not retire the devices: a signed record is not a retirement")
        after = DeviceGroup(group.id, [*group.rosters(), *retiring, record])
        if not isinstance(record.open(group.id), DeviceRoster) or record not in after.rosters():
            raise BadRequest(
                "could not remove the devices: the signed record is not a current roster "
                "(member list)",
                hint="run the removal again",
            )
        self._send_ahead(after, record)
        with trio.CancelScope(shield=True):
            await trio.sleep(FLUSH_S)
        for signed in (*retiring, record):
            group.add(signed)
        try:
            self.settle()
        finally:  # the others can apply the removal even if this node's disk is full
            self.exchange.spread()

        def unconfirmed() -> list[GroupDeviceInfo]:
            infos = self.listing.devices().values()
            remaining = (info for info in infos if info.state not in ("left", "dropped"))
            return [info for info in remaining if not info.is_confirmed]

        await wait_briefly(lambda: all(info.state != "online" for info in unconfirmed()))
        return unconfirmed()

    def _send_ahead(self, after: DeviceGroup, roster: SignedStatement) -> None:
        """Send a roster before it is applied, since a removed device may be relaying the links."""
        for peer in self.state.members().keys() & self.node.router.is_linked - after.removed:
            for retirement in after.retirements():
                self.exchange.send(peer, GroupMessage(after.id, (retirement,)).encode())
            self.exchange.send(peer, GroupMessage(after.id, (roster,)).encode())

    def plan_rename(self, who: str, name: str) -> RenamePlan:
        group = require_group(self.state)
        key = self.listing.find(who)
        members = group.members()
        if key not in members:
            why = f"could not rename {who}: it is not a member of the group"
            raise Denied(why, hint="akshi-node devices list")
        number = max((rename.number for rename in group.renames(key)), default=0) + 1
        rename = DeviceRename(key, number, name)
        others = (device for device in members.values() if device.key != key)
        is_in_group = any(name in self.names.in_group(device) for device in others)
        if is_in_group or not self.names.is_free(name, key):
            why = f"could not rename {who}: {name} is, or was, the name of another node"
            raise Denied(why, hint="choose another name")
        if not group.can_rename:
            raise Denied(f"the group has reached its limit of {RENAMES_MAX} renames")
        return RenamePlan(str(Did(group.id)), rename.encode())

    def rename(self, signed: bytes) -> str:
        group = require_group(self.state)
        record = SignedStatement.decode(signed)
        rename = record.open(group.id)
        if not isinstance(rename, DeviceRename):
            raise BadRequest("could not rename the device: the signed record is not a rename")
        old = self.listing.name_of(rename.key)
        if not group.add(record) and record not in group.records():
            raise Denied(f"could not rename {old}: the group has changed", hint="try again")
        self.settle()
        return f"renamed {old} to {self.listing.name_of(rename.key)}; the old name still works"


def require_group(state: GroupState) -> DeviceGroup:
    if state.group is None or not state.members():
        raise Denied("this node is not in a device group", hint="akshi-node devices add NAME")
    return state.group


async def wait_briefly(condition: Callable[[], bool]) -> None:
    with trio.move_on_after(CONFIRM_S):
        while not condition():  # noqa: ASYNC110 - it depends on both links and records
            await trio.sleep(POLL_S)
