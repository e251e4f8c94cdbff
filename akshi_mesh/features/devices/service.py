"""Create, join, change and leave the owner's device group."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import astuple
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, Denied, PeerSilent
from akshi_mesh.context.hooks import RemovedDevice
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.providers.owner import GroupJoined
from akshi_mesh.features.devices.contacts import GroupContacts
from akshi_mesh.features.devices.dropped import DroppedDevices
from akshi_mesh.features.devices.entries import GroupEntries
from akshi_mesh.features.devices.exchange import (
    BATCH_MAX,
    BLOCKS_MAX,
    DEVICES,
    GroupExchange,
    GroupMessage,
    TrustedSince,
    Welcome,
)
from akshi_mesh.features.devices.handover import HANDOVER_FILE, load_handover
from akshi_mesh.features.devices.informants import DeviceInformants
from akshi_mesh.features.devices.listing import GroupListing
from akshi_mesh.features.devices.operations import JOIN_S, GroupIdentity
from akshi_mesh.features.devices.removal import GroupRemovals, require_group, wait_briefly
from akshi_mesh.features.devices.review import DeviceReviews
from akshi_mesh.features.devices.state import FILE_NAME, GroupState, PendingDevice
from akshi_mesh.process.containment import contained
from akshi_mesh.transport.address import Address
from identity.device_group import DeviceGroup, departure_of
from identity.device_records import (
    DEVICES_MAX,
    DeviceRole,
    GroupDevice,
    SignedStatement,
)
from identity.keys import Did
from identity.trust import DailySpend, TrustStore
from sandbox.errors import AuditUnavailable
from sandbox.formats.hints import RunOn
from sandbox.pacing.signal import Signal
from sync.errors import StorageUnavailable

log = structlog.get_logger()

TABLES: Final[tuple[str, ...]] = ()
POLL_S: Final = 10.0  # interval between checks for address changes, and retries of failed writes
PAUSE_S: Final = 0.25  # limits the disk writes that a member's contact records can cause


class DevicesService:
    """Creates, joins, changes and leaves the group of devices that belong to the node's owner."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._state = GroupState(node.home.security / FILE_NAME, me=node.me)
        self._contacts = GroupContacts(self._state, node)
        self.changed = Signal()
        self.group_id = self._state.group_id
        self.listing = GroupListing(self._state, node)
        self.dropped = DroppedDevices(self._state, node)
        self.reviews = DeviceReviews(self._state, node)
        self.entries = GroupEntries(
            self._state,
            node.trust,
            me=node.me,
            budget=lambda: _largest_budget(node),
            reserved_names=lambda: node.config.approval.operators,
            announce=node.notify.announce_device,
            on_removed=self._on_removed,
        )
        self._informants = DeviceInformants(self._state, self.entries, node.trust, node.mesh)
        self.exchange = GroupExchange(
            self._state,
            node.key,
            send=lambda peer, body: node.router.send(peer, DEVICES, body),
            offer_for=self._offer_for,
            on_records=self._on_records,
            welcome=self._welcome,
            on_review=self.reviews.receive,
        )
        self.removals = GroupRemovals(
            self._state, node, self.listing, self.entries.names, self.exchange, self._settle
        )

    def start(self) -> None:
        """Apply the group's records, with any that a restore has left, before a peer connects."""
        home = self._node.home
        handover = load_handover(home)
        group = self._state.group
        if handover and group and handover.group == group.id:
            with self._informants.hearing_from(handover.sender):
                for record in handover.records:
                    group.add(record)
                self.entries.apply()
        else:
            self.entries.apply()
        if handover:
            with suppress(OSError):  # applying the records again changes nothing
                (home.security / HANDOVER_FILE).unlink()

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

    def is_unrestricted(self, key: bytes) -> bool:
        """Return whether the peer `key` is a full device with all the rights of that role."""
        is_full = self.role_of(key) == "full" and self._node.trust.is_own_device(key)
        return is_full and not self.entries.limits.applies_to(key)

    def name_in_group(self, key: bytes) -> str | None:
        known = self._state.known.get(key)
        return known.name if known and key in self._state.members() else None

    def is_barred(self, key: bytes) -> bool:
        return self.entries.is_barred(key)

    def is_retired(self, key: bytes) -> bool:
        return self._state.group is not None and self._state.group.is_retired(key)

    def trust_changed(self, _before: TrustStore, after: TrustStore) -> None:
        """Cancel the pending addition to the device group of any peer that is no longer trusted."""
        for pending in list(self._state.pending.values()):
            if not pending.is_invitation and after.get(pending.id) is None:
                del self._state.pending[pending.id]
        self.changed.notify()

    def agents_changed(self) -> None:
        """Update the devices' budgets now, because `agents add` checks them as its next step."""
        self.try_to(self.entries.apply)
        self.changed.notify()

    def receive(self, peer: bytes, body: bytes) -> None:
        """Handle a peer's message about the group. Raises like `GroupExchange.receive`."""
        with self._informants.hearing_from(peer):
            self.exchange.receive(peer, body)

    def _on_records(self, has_new_members: bool) -> None:
        if has_new_members:
            self.try_to(self._settle)
        self.changed.notify()

    def _on_removed(self, device: RemovedDevice) -> None:
        """Act on a removal. A step that fails must not keep the others from running."""
        with contained("device.cleanup_failed", name=device.name):
            self.dropped.dial(device.key)
        if device.is_lost:
            with contained("device.cleanup_failed", name=device.name):
                self.reviews.stop_jails(device.key)
        for on_removed in self._node.hooks.on_device_removed:
            with contained("device.cleanup_failed", name=device.name):
                on_removed(device)

    def _settle(self, *, is_joining: bool = False) -> None:
        self.entries.apply(is_joining=is_joining)
        self._prune_pending()
        self._contacts.publish()  # confirms the epoch, so it must follow the entries
        self._state.save()
        self._contacts.suggest()
        self.exchange.spread()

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
        holder = node.trust.store.by_petname(name)
        for key in members:
            if name == self.listing.name_of(key) or (holder and holder.public_key == key):
                hint = f"if you reinstalled it: akshi-node devices add {name} --replace"
                why = f"one of your devices is already named {name}"
                raise Denied(why, hint="choose another name" if key == node.me else hint)
        if paired:
            node.trust.find(name)
        elif node.trust.store.by_petname(name):
            hint = f"if it is your own device: akshi-node devices add {name} --paired"
            raise Denied(f"{name} is already a peer of this node", hint=hint)
        if not members:
            return GroupIdentity(str(node.did), None)
        group = require_group(self._state)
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
        epoch = require_group(self._state).epoch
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
            return self._node.invite.used_by(pending.id)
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
                    self._node.invite.undo(pending.id.hex())
            self._state.pending.pop(pending.id, None)

    def _offer_for(self, peer: bytes) -> SignedStatement | None:
        node = self._node
        for pending in reversed(self._state.pending.values()):
            if self._peer_of(pending) == peer and not self._is_outdated(pending):
                group = require_group(self._state)
                self._state.held.discard(peer)  # the owner is adding it on this node
                device = GroupDevice(peer, pending.name, pending.role, node.me, node.trust.now_ms())
                return SignedStatement.sign(group.admission_of(device), group.id, node.key)
        return None

    def _welcome(self) -> Welcome:
        admitted = self._state.admitted_keys()
        blocks = sorted(self.entries.blocks(), key=lambda key: (key not in admitted, key))
        known = self._state.known
        members = (key for key in self._state.members() if key in known)
        since = tuple(TrustedSince(key, known[key].since_ms) for key in members)
        return Welcome(tuple(blocks[:BLOCKS_MAX]), since)

    # --- joining ----------------------------------------------------------------------------------

    def check_join(self, group_id: bytes) -> None:
        """Raise Denied if this node already belongs to a device group other than `group_id`."""
        if self._state.members() and require_group(self._state).id != group_id:
            raise Denied("this node is in another device group", hint="akshi-node devices leave")

    async def join(self, sponsor: bytes, group_id: bytes | None) -> GroupJoined:
        """Join the group of the trusted node `sponsor`, and return messages for the owner."""
        name = self._node.name_of(sponsor)
        self._node.links.need(sponsor)
        try:
            with trio.fail_after(JOIN_S), self.entries.joining_through(sponsor):
                joined = await self.exchange.join(sponsor, group_id)
        except trio.TooSlowError:
            why = f"{name} did not admit this device within {JOIN_S:g} s"
            raise PeerSilent(why, hint="check that it is running, and try again") from None
        finally:
            self.changed.notify()  # a failed join may leave the sponsor's entry to delete
        if joined is None:
            hint = f"{RunOn.OTHER_MACHINE} akshi-node devices add NAME --paired"
            if self._state.members():
                hint += "; if it is in another group, first leave this one"
            raise Denied(f"{name} has not added this device to its group", hint=hint)
        group, welcome = joined
        self.check_join(group.id)
        is_new = not self._state.members()
        distrusted = {}
        with self._informants.hearing_from(sponsor, is_joining=is_new):
            if is_new:
                self._state.held.discard(sponsor)
                blocks = set(welcome.blocks if welcome else ()) - {sponsor, self._node.me}
                distrusted = self.entries.inherit(blocks)
            self._adopt(group)
        own = group.members().get(self._node.me)
        if own is None:
            raise Denied(
                f"{name} has missed a removal from the device group, so it cannot add this device",
                hint="add this device from another one",
            )
        if is_new and welcome:
            self.entries.backdate(dict(map(astuple, welcome.members)))
            self._state.save()
        name = self._node.name_of(sponsor)
        notes = self._join_notes(name, distrusted, welcome)
        return GroupJoined(f"joined your devices as {own.name} ({own.role})", tuple(notes))

    def _join_notes(
        self, sponsor: str, distrusted: dict[bytes, str], welcome: Welcome | None
    ) -> Iterator[str]:
        if welcome is None:
            yield (
                f"{sponsor} did not say which devices it has blocked, so this device trusts "
                "all members; repeat any `trust remove` here, after: akshi-node devices list"
            )
        elif len(welcome.blocks) == BLOCKS_MAX:  # members come first, and always fit
            yield (
                f"{sponsor} may block more former devices than the {BLOCKS_MAX} that it could "
                "name; if one of the others is added again, repeat its `trust remove` here"
            )
        for key, name in distrusted.items():
            if key not in self._state.members():
                yield (
                    f"{name} is no longer trusted here, because {sponsor} blocks it; "
                    f"its DID is {Did(key)}"
                )
        for key in self._state.members():
            if key in self._state.held:
                yield (
                    f"{self.listing.name_of(key)} is blocked here too; if it is yours: "
                    f"akshi-node devices accept {Did(key)}"
                )

    async def accept(self, who: str) -> str:
        members = self._state.members()
        holder = self._node.trust.store.by_petname(who)
        known = (key for key in members if who in (self.listing.name_of(key), str(Did(key))))
        if not any(known) and not (holder and holder.public_key in members):
            group_id = require_group(self._state).id if members else None
            joined = await self.join(self._node.trust.find(who), group_id)
            return "; ".join((joined.message, *joined.notes))
        key = self.listing.find(who)
        if key == self._node.me:
            raise BadRequest(
                f"{who} is this device, which cannot accept itself", hint="akshi-node devices list"
            )
        self.entries.accept(members[key])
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

    # --- leaving ----------------------------------------------------------------------------------

    async def leave(self, *, force: bool) -> str:
        node = self._node
        group = self._state.group or require_group(self._state)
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
        await wait_briefly(lambda: linked.isdisjoint(node.router.is_linked))
        is_confirmed = not others or bool(linked - node.router.is_linked)
        self._state.group = None
        self._settle()
        if is_confirmed:
            return "this device has left the group"
        return "this device has left the group, but no other device knows; remove it there as well"


def _largest_budget(node: NodeContext) -> DailySpend | None:
    budgets = [spec.spend.daily for spec in node.agents.values() if spec.spend]
    largest = max(budgets, key=lambda money: money.micro, default=None)
    return DailySpend(largest.micro, largest.currency) if largest and largest.micro else None


def build(node: NodeContext) -> DevicesService:
    """Create the device group service, and register its handlers, hooks and tasks with `node`."""
    service = DevicesService(node)
    node.router.on_message[DEVICES] = service.receive
    node.router.farewell_types.add(DEVICES)
    node.observers.append(service.exchange)
    node.trust.add_check(service.entries.refuse_removed)
    node.trust.listen(service.trust_changed)
    node.trust.former_devices.fill(service.entries.former_devices)
    node.trust.limiting_devices.fill(service.entries.limits.chain)
    node.links.authenticator.is_owed_farewell.fill(service.dropped.is_owed)
    node.links.authenticator.farewell.fill(service.dropped.messages_for)
    node.expects.append(service.dropped.is_owed)
    node.devices = service
    node.ports.devices = service
    node.starts.append(lambda: service.try_to(service.start))
    node.listening += service.run, service.reviews.run
    node.agent_added.append(lambda _agent: service.agents_changed())
    node.follow(lambda _config: service.agents_changed(), after_agents=True)
    node.warnings.append(service.listing.warnings)
    return service
