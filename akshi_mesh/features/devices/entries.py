"""Keep the trust entries in step with the group's members.

An entry is written once, when its device joins. Whatever the owner then changes with `trust`,
even while the node is stopped, takes precedence. Spec: docs/spec/devices.md §5.
"""

from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, replace
from typing import Final

import structlog

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.devices.state import GroupState, KnownDevice
from identity.device_records import DeviceRole, GroupDevice
from identity.errors import IdentityError, TrustRefused
from identity.keys import Did
from identity.trust import SPEND, Capability, CapRight, DailySpend, Right, TrustStore

log = structlog.get_logger()

FULL_RIGHTS: Final = (Right.parse("a2a:*"), Right.parse("inference:*"))
FULL_CAPS: Final = frozenset(CapRight.parse(str(capability)) for capability in Capability) - {SPEND}
FORMER_MAX: Final = 512  # former members whose conversations stay available


@dataclass(eq=False, repr=False)
class GroupEntries:
    """Keeps this node's trust entries in sync with the owner's device group.

    Attributes:
        budget: returns the largest daily budget of any local agent.
        reserved_names: returns the names of the configured approvers, which no new device may take.
        announce: notifies the owner of a device that another device has added.
    """

    state: GroupState
    trust: TrustedNodes
    _: KW_ONLY
    me: bytes
    budget: Callable[[], DailySpend | None]
    reserved_names: Callable[[], Collection[object]]
    announce: Callable[[str], None]

    def __post_init__(self) -> None:
        self._evicted: set[bytes] = set()

    def apply(self, *, is_joining: bool = False) -> None:
        """Make the trust store match the device group's membership, and save the group.

        Trust entries are deleted before the group is saved, and added afterward, so a crash never
        leaves a device trusted that the saved group does not include. Raises StorageUnavailable,
        after which it is safe to retry.
        """
        members = self.state.members()
        withheld = set() if is_joining else self._withheld()
        self._delete_former(members)
        self.state.save()
        if members:
            self._follow_budget()
        for key, device in members.items():
            known = self.state.known.get(key)
            is_written = known is not None and not known.ended_ms and known.role is device.role
            if key != self.me and not is_written and key not in withheld:
                with suppress(IdentityError):  # such as a revoked key; it is listed as blocked
                    self.write(device, is_announced=not is_joining and device.sponsor != self.me)
        self.state.save()

    def write(self, device: GroupDevice, *, is_announced: bool = False) -> None:
        """Add or update the trust entry of a device group member, with the permissions of its role.

        With `is_announced`, also notify the owner that the device was added. Raises IdentityError
        if the device's key is unusable.
        """
        key = device.key
        name = self._local_name(device)
        store = self.trust.store.add(key, petname=name)
        entry = store.get(key)
        assert entry is not None, "it was just added"
        if device.is_full:
            spend = entry.scope.spend or self.state.budget
            store = store.add(key, rights=FULL_RIGHTS, caps=FULL_CAPS, spend=spend, approves=True)
        else:
            for right in entry.rights.intersection(FULL_RIGHTS):
                store = store.without_right(key, right)
            if entry.approves:
                store = store.without_approving(key)
        self.trust.replace(store)
        now_ms = self.trust.now_ms()
        self.state.known[key] = KnownDevice(key, name, device.role, now_ms, 0, is_announced)
        sponsor = "self" if device.sponsor == self.me else self.trust.name_of(device.sponsor)
        log.info("device.added", did=str(Did(key)), name=name, role=str(device.role), by=sponsor)
        if is_announced:
            self.announce(f"{sponsor} added {name} to your devices")

    def refuse_removed(self, before: TrustStore, after: TrustStore) -> None:
        """Raise TrustRefused if a trust store change would trust a removed device again.

        `before` and `after` are the trust store without and with the change.
        """
        for key in self.state.removed:
            if after.get(key) and not before.get(key):
                raise TrustRefused(
                    f"{Did(key)} was removed from your devices",
                    hint="its key may have been copied; create a new node on that machine",
                )

    def former_devices(self) -> dict[bytes, str]:
        """Return {key: name} for the owner's full-access devices that are no longer trusted."""
        return {
            key: known.name
            for key, known in self.state.known.items()
            if known.role is DeviceRole.FULL and not self.trust.is_trusted(key)
        }

    def _withheld(self) -> set[bytes]:
        """Return the keys of devices that must not be trusted because of who added them.

        They were added by a device whose trust the owner has reduced or removed on this node. That
        device could otherwise get around `trust remove` by adding a new key.
        """
        if self.state.group is None:
            return set()
        own = {self.me, *filter(self.trust.is_own_device, self.state.known)}
        sponsors = self.state.admitted_keys()
        revoked = filter(self.trust.store.is_revoked, sponsors)
        restricted = sponsors.intersection(self.state.known).union(revoked) - own
        return self.state.group.descendants(restricted, sparing=own)

    def _delete_former(self, members: Collection[bytes]) -> None:
        known = self.state.known
        for key, device in list(known.items()):
            if not device.ended_ms and key not in members:
                entry = self.trust.store.get(key)
                name = (entry and entry.petname) or device.name
                self._distrust(key)
                is_dropped = bool(members) and key not in self.state.admitted_keys()
                now_ms = self.trust.now_ms()
                known[key] = replace(device, name=name, ended_ms=now_ms, is_dropped=is_dropped)
                log.warning("device.removed", did=str(Did(key)), name=name)
        # A removed key may have an entry or a grant that does not come from the group.
        for key in self.state.removed - self._evicted:
            self._distrust(key)
        self._evicted = set(self.state.removed)
        # Forget the newest first, so that a flood of admissions cannot push out real devices.
        for key in [key for key, device in known.items() if device.ended_ms][FORMER_MAX:]:
            del known[key]

    def _distrust(self, key: bytes) -> None:
        with suppress(TrustRefused, BadRequest):  # it has neither an entry nor a grant
            self.trust.remove(str(Did(key)))

    def _follow_budget(self) -> None:
        """Set the daily budget of each full-access device to the largest local agent budget.

        Budgets that the owner has set manually are left unchanged.
        """
        budget = self.budget()
        if budget is None or budget == self.state.budget:
            return
        store = self.trust.store
        for key, known in self.state.known.items():
            entry = None if known.ended_ms else store.get(key)
            if entry and entry.approves and entry.scope.spend == self.state.budget:
                with suppress(IdentityError):  # the entry has too many capabilities
                    store = store.add(key, spend=budget)
        self.trust.replace(store)
        self.state.budget = budget

    def _local_name(self, device: GroupDevice) -> str:
        store = self.trust.store
        entry = store.get(device.key)
        if entry and entry.petname:
            return entry.petname
        # A device that has left or is blocked keeps its name until the next roster, so that
        # `devices remove NAME` cannot be diverted to a decoy.
        others = self.state.admitted_keys().intersection(self.state.known) - {device.key}
        taken = {self.state.known[key].name for key in others}
        taken.add(self.state.members()[self.me].name)
        known = self.state.known.get(device.key)
        wanted = known.name if known else device.name
        did = str(Did(device.key))
        for name in (wanted, f"{wanted[:50]}-{did[-8:]}"):
            is_taken = name in taken or store.by_petname(name) or store.find_fleet(name)
            if not is_taken and name not in self.reserved_names():
                return name
        return did.removeprefix("did:key:")
