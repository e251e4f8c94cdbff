"""Keep the trust entries in step with the group's members.

An entry is written once, when its device joins. Whatever the owner then changes with `trust`,
even while the node is stopped, takes precedence. Spec: docs/spec/devices.md §5.

    State           Meaning                                             Trust entry
    member          The group lists it.                                 Has its role's permissions
      restricted    The owner has reduced its permissions here.         As the owner set it
      limited       Its sponsor is restricted or limited.               Follows the sponsor's
      blocked       This node does not trust it.                        None that is valid
    former          It was a member until `ended_ms`.                   Deleted
      departed      It left by itself, and can be added again.
      dropped       A new roster omits it. It can be added again.
      removed       A roster bans its key: it is lost, or else retired.

In addition, a key is *held* if no admission may give it more trust until the owner accepts it.
`GroupState.held` stores such keys, and `_held_by_descent` finds those held because of a sponsor.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import KW_ONLY, dataclass, replace
from typing import Final

import structlog

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.context.hooks import RemovedDevice
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.devices.limits import FULL_CAPS, FULL_RIGHTS, SharedLimits
from akshi_mesh.features.devices.names import LocalNames
from akshi_mesh.features.devices.state import GroupState, KnownDevice
from identity.device_records import DeviceRole, GroupDevice
from identity.errors import IdentityError, TrustRefused
from identity.keys import Did
from identity.trust import DailySpend, TrustStore

log = structlog.get_logger()

FORMER_MAX: Final = 512  # former members whose conversations stay available


@dataclass(eq=False, repr=False)
class GroupEntries:
    """Keeps this node's trust entries in sync with the owner's device group.

    Attributes:
        budget: returns the largest daily budget of any local agent.
        reserved_names: returns the names of the configured approvers, which no new device may take.
        announce: notifies the owner of a device that another device has added.
        on_removed: called when a device is removed or dropped, after its entry is deleted.
    """

    state: GroupState
    trust: TrustedNodes
    _: KW_ONLY
    me: bytes
    budget: Callable[[], DailySpend | None]
    reserved_names: Callable[[], Collection[object]]
    announce: Callable[[str], None]
    on_removed: Callable[[RemovedDevice], None] = lambda _device: None

    def __post_init__(self) -> None:
        self.limits = SharedLimits(self.state, self.trust, self.me)
        self.names = LocalNames(self.state, self.trust, self.me, self.reserved_names)
        self._applied_removals: set[bytes] = set()
        self._reported_removals = self.state.removed
        self._sponsors: list[bytes] = []

    @contextmanager
    def joining_through(self, sponsor: bytes) -> Iterator[None]:
        """Keep the entry of `sponsor` for as long as the group lists it.

        A device may learn that it was dropped while it is joining again, and needs that link.
        """
        self._sponsors.append(sponsor)
        try:
            yield
        finally:
            self._sponsors.remove(sponsor)

    def apply(self, *, is_joining: bool = False) -> None:
        """Make the trust store match the device group's membership, and save the group.

        Trust entries are deleted before the group is saved, and added afterward, so a crash never
        leaves a device trusted that the saved group does not include. Raises StorageUnavailable,
        after which it is safe to retry.
        """
        members = self.state.members()
        self._delete_former(members)
        self.state.save()
        if members:
            self._follow_budget()
        self.limits.follow()
        held = set() if is_joining else self._held_by_descent()
        for key, device in members.items():
            if key != self.me and key not in held:
                with suppress(IdentityError):  # such as a revoked key; it is listed as blocked
                    self._admit(device, is_joining=is_joining)
        self.names.apply_renames()
        self.state.save()

    def _admit(self, device: GroupDevice, *, is_joining: bool) -> None:
        key = device.key
        known = self.state.known.get(key)
        if known and not known.ended_ms:
            if known.role is device.role:
                return
            self._hold_if_restricted(known)
        if key in self.state.held and (device.is_full or self.trust.store.get(key) is None):
            return
        is_added_by_other = not is_joining and device.sponsor != self.me
        limiter = self.limits.limiter_of(key) if device.is_full and not is_joining else None
        if limiter is None or self.trust.has_entry(limiter):
            self.write(device, is_announced=is_added_by_other, limiter=limiter)

    def write(
        self, device: GroupDevice, *, is_announced: bool = False, limiter: bytes | None = None
    ) -> None:
        """Add or update the trust entry of a device group member, with the permissions of its role.

        With `is_announced`, also notify the owner that the device was added. With `limiter`, the
        device shares the limits of that device. Raises IdentityError if its key is unusable.
        """
        key = device.key
        name = self.names.choose(device)
        store = self.trust.store.add(key, petname=name)
        entry = store.get(key)
        assert entry is not None, "it was just added"
        if limiter is not None:
            store = self.limits.share(store, key, limiter)
        elif device.is_full:
            spend = entry.scope.spend or self.state.budget
            store = store.add(key, rights=FULL_RIGHTS, caps=FULL_CAPS, spend=spend, approves=True)
        else:
            for right in entry.rights.intersection(FULL_RIGHTS):
                store = store.without_right(key, right)
            if entry.approves:
                store = store.without_approving(key)
        self.trust.replace(store)
        known = self.state.known.get(key)
        since_ms = known.since_ms if known and not known.ended_ms else self.trust.now_ms()
        self.state.known[key] = KnownDevice(key, name, device.role, since_ms, 0, is_announced)
        sponsor = "self" if device.sponsor == self.me else self.trust.name_of(device.sponsor)
        log.info("device.added", did=str(Did(key)), name=name, role=str(device.role), by=sponsor)
        if is_announced:
            self.announce(f"{sponsor} added {name} to your devices")

    def accept(self, device: GroupDevice) -> None:
        """Trust a member in its role, ending a block, an expired entry or shared limits."""
        key = device.key
        self.limits.release(key)
        if self.trust.store.get(key) and not self.trust.has_entry(key):
            self.trust.replace(self.trust.store.without_expiry(key))
        self.write(device)
        self.state.held.discard(key)

    def blocks(self) -> set[bytes]:
        """Return the keys that a device added by this node must not trust."""
        candidates = self.state.held.union(self.state.members()) - {self.me}
        return {key for key in candidates if not self.trust.has_entry(key)}

    def is_barred(self, key: bytes) -> bool:
        """Return whether the device `key` is blocked, or was removed or dropped but not retired."""
        state = self.state
        if self.trust.has_entry(key) or (state.group and state.group.is_retired(key)):
            return False
        is_dropped = key in state.known and state.known[key].is_dropped
        return is_dropped or key in state.removed or key in state.held or key in state.members()

    def inherit(self, blocks: Collection[bytes]) -> dict[bytes, str]:
        """Block the keys that this node's sponsor blocks. Call this before joining its group.

        Return {key: name} for the trust entries that this deletes.
        """
        store = self.trust.store
        deleted = {key: self.trust.name_of(key) for key in sorted(blocks) if store.get(key)}
        for key in blocks:
            self.state.held.add(key)
            self._distrust(key)
        return deleted

    def backdate(self, since_ms: Mapping[bytes, int]) -> None:
        """Adopt the times at which this node's sponsor first trusted the earlier members."""
        for key, known in self.state.known.items():
            earliest_ms = min(known.since_ms, since_ms.get(key, known.since_ms))
            self.state.known[key] = replace(known, since_ms=earliest_ms)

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

    def _held_by_descent(self) -> set[bytes]:
        """Return the keys of devices that must not be trusted because of who added them.

        They were added by a device whose trust the owner has reduced or removed on this node. That
        device could otherwise get around `trust remove` by adding a new key.
        """
        if self.state.group is None:
            return set()
        own = {self.me, *filter(self.trust.is_own_device, self.state.known)}
        sponsors = self.state.admitted_keys()
        revoked = filter(self.trust.store.is_revoked, sponsors)
        not_own = sponsors.intersection(self.state.known).union(revoked, self.state.held) - own
        not_own.add(self.state.group.id)  # stands for the departed sponsors
        return self.state.group.descendants(not_own, sparing=own)

    def _hold_if_restricted(self, known: KnownDevice) -> None:
        """Keep a device from shedding a block or a restriction by being admitted again."""
        is_full = known.role is DeviceRole.FULL
        if not self.trust.has_entry(known.key) or (is_full and self.limits.applies_to(known.key)):
            self.state.held.add(known.key)

    def _delete_former(self, members: Collection[bytes]) -> None:
        known = self.state.known
        admitted = self.state.admitted_keys()
        removed_or_dropped = set(self.state.removed - self._reported_removals)
        listed = self.state.group.members() if self.state.group else {}
        kept = {*members, *(key for key in self._sponsors if key in listed)}
        for key, device in list(known.items()):
            if not device.ended_ms and key not in kept:
                entry = self.trust.store.get(key)
                name = (entry and entry.petname) or device.name
                self._hold_if_restricted(device)
                self._distrust(key)
                is_dropped = bool(members) and key not in admitted
                now_ms = self.trust.now_ms()
                known[key] = replace(device, name=name, ended_ms=now_ms, is_dropped=is_dropped)
                log.warning("device.removed", did=str(Did(key)), name=name)
                if self.state.group and key not in admitted:
                    removed_or_dropped.add(key)
        # A removed key may have an entry or a grant that does not come from the group.
        for key in self.state.removed - self._applied_removals:
            self._distrust(key)
        self._applied_removals = set(self.state.removed)
        self._reported_removals = self.state.removed
        for key in removed_or_dropped.intersection(known):
            is_retired = self.state.group is not None and self.state.group.is_retired(key)
            self.on_removed(RemovedDevice(key, known[key].name, is_lost=not is_retired))
        self.state.held -= self.state.removed
        # Forget the newest first, so that a flood of admissions cannot push out real devices.
        for key in [key for key, device in known.items() if device.ended_ms][FORMER_MAX:]:
            del known[key]
            self.state.held.discard(key)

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
            entry = None if known.ended_ms or key in self.state.limited else store.get(key)
            if entry and entry.approves and entry.scope.spend == self.state.budget:
                with suppress(IdentityError):  # the entry has too many capabilities
                    store = store.add(key, spend=budget)
        self.trust.replace(store)
        self.state.budget = budget
