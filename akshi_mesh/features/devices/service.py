"""Create, join, change and leave the owner's device group."""

from collections.abc import Callable, Sequence
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, Denied, PeerSilent
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.devices.contacts import GroupContacts
from akshi_mesh.features.devices.entries import GroupEntries
from akshi_mesh.features.devices.exchange import BATCH_MAX, DEVICES, GroupExchange, GroupMessage
from akshi_mesh.features.devices.listing import GroupListing
from akshi_mesh.features.devices.operations import (
    JOIN_S,
    GroupDeviceInfo,
    GroupIdentity,
    RemovalPlan,
)
from akshi_mesh.features.devices.state import FILE_NAME, GroupState, PendingDevice
from akshi_mesh.transport.address import Address
from identity.device_group import DeviceGroup, departure_of
from identity.device_records import (
    DEVICES_MAX,
    DeviceRole,
    DeviceRoster,
    GroupDevice,
    SignedStatement,
)
from identity.keys import Did
from identity.trust import DailySpend, TrustStore
from sandbox.errors import AuditUnavailable
from sandbox.formats.hints import RunOn
from sandbox.pacing.signal import Signal
from sync.errors import StorageUnavailable
from sync.support import Feature

log = structlog.get_logger()

TABLES: Final[tuple[str, ...]] = ()
POLL_S: Final = 10.0  # interval between checks for address changes, and retries of failed writes
PAUSE_S: Final = 0.25  # limits the disk writes that a member's contact records can cause
CONFIRM_S: Final = 5.0  # how long a command waits for the connected members


class DevicesService:
    """Creates, joins, changes and leaves the group of devices that belong to the node's owner."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._state = GroupState(node.home.security / FILE_NAME, me=node.me)
        self._contacts = GroupContacts(self._state, node)
        self.changed = Signal()
        self.listing = GroupListing(self._state, node)
        self.entries = GroupEntries(
            self._state,
            node.trust,
            me=node.me,
            budget=lambda: _largest_budget(node),
            reserved_names=lambda: node.config.approval.operators,
            announce=node.hooks.announce_device,
        )
        self.exchange = GroupExchange(
            self._state,
            node.key,
            send=lambda peer, body: node.router.send(peer, DEVICES, body),
            offer_for=self._offer_for,
            on_records=self._on_records,
        )

    async def run(self) -> NoReturn:
        """Keep trust entries and addresses in sync with the device group, until cancelled.

        Changes to the group are also sent to the owner's other devices.
        """
        while True:
            self.try_to(self._settle)
            await trio.sleep(PAUSE_S)
            with trio.move_on_after(POLL_S) if self._state.group else trio.CancelScope():
                await self.changed.wait()

    def try_to(self, write: Callable[[], None]) -> None:
        """Call `write`, logging storage errors instead of raising them. `run` retries later."""
        try:
            write()
        except (StorageUnavailable, AuditUnavailable) as error:
            log.error("store.trouble", why=str(error), hint="akshi-node doctor")

    def role_of(self, key: bytes) -> str:
        """Return the role of the peer `key` in the device group, or "" if it is not a member."""
        known = self._state.known.get(key)
        return str(known.role) if known and not known.ended_ms else ""

    def trust_changed(self, _before: TrustStore, after: TrustStore) -> None:
        """Cancel the pending addition to the device group of any peer that is no longer trusted."""
        for pending in list(self._state.pending.values()):
            if not pending.is_invitation and after.get(pending.id) is None:
                del self._state.pending[pending.id]
        self.changed.notify()

    def _on_records(self, has_new_members: bool) -> None:
        if has_new_members:
            self.try_to(self._settle)
        self.changed.notify()

    def _settle(self, *, is_joining: bool = False) -> None:
        self.entries.apply(is_joining=is_joining)
        self._prune_pending()
        self._contacts.publish()  # confirms the epoch, so it must follow the entries
        self._state.save()
        self._contacts.suggest()
        self.exchange.spread()

    def _require_group(self) -> DeviceGroup:
        if self._state.group is None or not self._state.members():
            raise Denied("this node is not in a device group", hint="akshi-node devices add NAME")
        return self._state.group

    # --- adding -----------------------------------------------------------------------------------

    def check_add(self, name: str, *, paired: bool) -> GroupIdentity:
        """Check that this node can add a device called `name` to the owner's device group.

        `paired` means that the device is already a trusted peer with that name. Return the DIDs of
        this node and of its group, if it has one. Otherwise, raise an error that says why the
        device cannot be added.
        """
        node = self._node
        GroupDevice(node.me, name, DeviceRole.FULL, node.me, 0)  # validates the name
        members = self._state.members()
        if name in map(self.listing.name_of, members):
            raise Denied(f"one of your devices is already named {name}", hint="choose another name")
        if paired:
            node.trust.find(name)
        elif node.trust.store.by_petname(name):
            hint = f"if it is your own device: akshi-node devices add {name} --paired"
            raise Denied(f"{name} is already a peer of this node", hint=hint)
        if not members:
            return GroupIdentity(str(node.did), None)
        group = self._require_group()
        if not members[node.me].is_full:
            raise Denied("a host-only device cannot add devices", hint="run this on a full device")
        if not group.has_capacity:
            why = f"the group has reached its limit of {DEVICES_MAX} devices"
            raise Denied(why, hint="akshi-node devices remove NAME")
        return GroupIdentity(str(node.did), str(Did(group.id)))

    def create(self, group_did: str, roster: bytes) -> None:
        group = DeviceGroup(Did.parse(group_did).public_key, [SignedStatement.decode(roster)])
        self.check_join(group.id)
        if list(group.members()) != [self._node.me]:
            raise BadRequest(
                "the first roster (member list) of a new device group must list only this node"
            )
        self._adopt(group)

    def add(
        self, name: str, invitation_id: str | None, *, host_only: bool, addresses: Sequence[str]
    ) -> None:
        is_invitation = invitation_id is not None
        self.check_add(name, paired=not is_invitation)
        epoch = self._require_group().epoch
        try:
            id = bytes.fromhex(invitation_id) if invitation_id else self._node.trust.find(name)
        except ValueError as failure:
            raise BadRequest("an invitation ID must be hexadecimal") from failure
        if addresses:
            self._state.addresses = tuple(str(Address.parse(text)) for text in addresses)
        role = DeviceRole.HOST_ONLY if host_only else DeviceRole.FULL
        self._state.pending[id] = PendingDevice(id, is_invitation, name, role, epoch)
        self._settle()

    def _peer_of(self, pending: PendingDevice) -> bytes | None:
        """Return the public key of a device that the owner is adding to the group.

        Return b"" if its invitation has not been used yet, or None if it can no longer join.
        """
        if pending.is_invitation:
            return self._node.hooks.invited_peer(pending.id)
        return pending.id if self._node.trust.has_entry(pending.id) else None

    def _is_outdated(self, pending: PendingDevice) -> bool:
        """Return whether the offer for a device to join the group is no longer valid.

        Removing any device invalidates open invitations, because that device may have copies.
        """
        if self._state.group is None or not self._state.members():
            return True
        return pending.is_invitation and pending.epoch != self._state.group.epoch

    def _prune_pending(self) -> None:
        members = self._state.members()
        for pending in list(self._state.pending.values()):
            peer = self._peer_of(pending)
            if peer is not None and peer not in members:
                if not self._is_outdated(pending):
                    continue
                if pending.is_invitation:
                    self._node.hooks.undo_invitation(pending.id.hex())
            self._state.pending.pop(pending.id, None)

    def _offer_for(self, peer: bytes) -> SignedStatement | None:
        node = self._node
        for pending in reversed(self._state.pending.values()):
            if self._peer_of(pending) == peer and not self._is_outdated(pending):
                group = self._require_group()
                device = GroupDevice(peer, pending.name, pending.role, node.me, node.trust.now_ms())
                return SignedStatement.sign(group.admission_of(device), group.id, node.key)
        return None

    # --- joining ----------------------------------------------------------------------------------

    def check_join(self, group_id: bytes) -> None:
        """Raise Denied if this node already belongs to a device group other than `group_id`."""
        if self._state.members() and self._require_group().id != group_id:
            raise Denied("this node is in another device group", hint="akshi-node devices leave")

    async def join(self, sponsor: bytes, group_id: bytes | None) -> str:
        """Join the group of the trusted node `sponsor`, and return a message for the owner."""
        name = self._node.name_of(sponsor)
        self._node.links.need(sponsor)
        try:
            with trio.fail_after(JOIN_S):
                group = await self.exchange.join(sponsor, group_id)
        except trio.TooSlowError:
            self._node.mesh.support.require(sponsor, Feature.DEVICE_GROUPS, name=name)
            why = f"{name} did not admit this device within {JOIN_S:g} s"
            raise PeerSilent(why, hint="check that it is running, and try again") from None
        if group is None:
            hint = f"{RunOn.OTHER_MACHINE} akshi-node devices add NAME --paired"
            if self._state.members():
                hint += "; if it is in another group, first leave this one"
            raise Denied(f"{name} has not added this device to its group", hint=hint)
        self.check_join(group.id)
        self._adopt(group)
        own = group.members().get(self._node.me)
        if own is None:
            raise Denied(
                f"{name} has missed a removal from the device group, so it cannot add this device",
                hint="add this device from another one",
            )
        return f"joined your devices as {own.name} ({own.role})"

    async def accept(self, who: str) -> str:
        members = self._state.members()
        known = (key for key in members if who in (self.listing.name_of(key), str(Did(key))))
        if not any(known):
            group_id = self._require_group().id if members else None
            return await self.join(self._node.trust.find(who), group_id)
        key = self.listing.find(who)
        if key == self._node.me:
            raise BadRequest(
                f"{who} is this device, which cannot accept itself", hint="akshi-node devices list"
            )
        self.entries.write(members[key])
        self._settle()
        return f"{self.listing.name_of(key)} is trusted as a {members[key].role} device"

    def _adopt(self, group: DeviceGroup) -> None:
        before = self._state.group
        was_member = bool(self._state.members())
        if before and before.id == group.id:  # a sponsor must not be able to roll back a removal
            for record in before.records():
                group.add(record)
        self._state.group = group
        try:
            self._state.save()
        except StorageUnavailable:
            self._state.group = before
            raise
        self.changed.notify()
        self._settle(is_joining=not was_member)

    # --- removing ---------------------------------------------------------------------------------

    def plan_removal(self, names: Sequence[str], keep: Sequence[str]) -> RemovalPlan:
        group = self._require_group()
        removing = set(map(self.listing.find, names))
        keeping = set(map(self.listing.find, keep))
        if self._node.me in removing:
            raise BadRequest("a device cannot remove itself", hint="akshi-node devices leave")
        if removing & keeping:
            raise BadRequest("a device cannot be both removed and kept with --keep")
        roster = group.next_roster(removing, me=self._node.me, keeping=keeping)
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

    async def remove(self, roster: bytes) -> list[GroupDeviceInfo]:
        group = self._require_group()
        record = SignedStatement.decode(roster)
        is_roster = isinstance(record.open(group.id), DeviceRoster)
        if not is_roster or not (group.add(record) or record in group.records()):
            raise BadRequest(
                "could not remove the devices: the signed record is not a current roster "
                "(member list)",
                hint="run the removal again",
            )
        try:
            self._settle()
        finally:  # the others can apply the removal even if this node's disk is full
            self.exchange.spread()

        def unconfirmed() -> list[GroupDeviceInfo]:
            infos = self.listing.devices().values()
            remaining = (info for info in infos if info.state not in ("left", "dropped"))
            return [info for info in remaining if not info.is_confirmed]

        await _wait_briefly(lambda: all(info.state != "online" for info in unconfirmed()))
        return unconfirmed()

    async def leave(self, *, force: bool) -> str:
        node = self._node
        group = self._state.group or self._require_group()
        others = self._state.members().keys() - {node.me}
        linked = others & node.router.is_linked
        if others and not linked and not force:
            why = "no other device is online, so none would learn that this one has left the group"
            raise Denied(why, hint="start one of them, or add --force")
        departures = tuple(
            SignedStatement.sign(departure_of(device), group.id, node.key)
            for device in group.admitted
            if device.key == node.me
        )
        # The departure is not applied here yet, because that would close the links that carry it.
        # A member confirms it by disconnecting.
        for peer in linked:
            self.exchange.send(peer, GroupMessage(group.id, departures[-BATCH_MAX:]).encode())
        await _wait_briefly(lambda: linked.isdisjoint(node.router.is_linked))
        is_confirmed = not others or bool(linked - node.router.is_linked)
        self._state.group = None
        self._settle()
        if is_confirmed:
            return "this device has left the group"
        return "this device has left the group, but no other device knows; remove it there as well"


async def _wait_briefly(condition: Callable[[], bool]) -> None:
    with trio.move_on_after(CONFIRM_S):
        while not condition():  # noqa: ASYNC110 - it depends on both links and records
            await trio.sleep(PAUSE_S)


def _largest_budget(node: NodeContext) -> DailySpend | None:
    budgets = [spec.spend.daily for spec in node.agents.values() if spec.spend]
    largest = max(budgets, key=lambda money: money.micro, default=None)
    return DailySpend(largest.micro, largest.currency) if largest and largest.micro else None


def build(node: NodeContext) -> DevicesService:
    """Create the device group service, and register its handlers, hooks and tasks with `node`."""
    service = DevicesService(node)
    node.router.on_message[DEVICES] = service.exchange.receive
    node.observers.append(service.exchange)
    node.trust.precede(service.entries.refuse_removed, is_check=True)
    node.trust.listen(service.trust_changed)
    node.trust.former_devices.fill(service.entries.former_devices)
    node.hooks.check_group.fill(service.check_join)
    node.hooks.join_group.fill(service.join)
    node.hooks.device_role.fill(service.role_of)
    node.starts.append(lambda: service.try_to(service.entries.apply))  # before any peer connects
    node.listening.append(service.run)
    node.agent_added.append(lambda _agent: service.changed.notify())
    node.follow(lambda _config: service.changed.notify(), after_agents=True)
    node.warnings.append(service.listing.warnings)
    return service
