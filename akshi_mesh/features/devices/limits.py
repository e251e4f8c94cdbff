"""Make the devices that a restricted device adds share its limits.

Otherwise a device could get its permissions back, or multiply its budget, by adding a second key.
Spec: docs/spec/devices.md §5. Model: docs/spec/tla/Admissions.tla.
"""

from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.devices.state import DeviceLimits, GroupState, LimitedDevice
from identity.errors import Malformed
from identity.keys import Did
from identity.trust import (
    SPEND,
    Capability,
    CapRight,
    DailySpend,
    Right,
    Scope,
    Trusted,
    TrustStore,
)

FULL_RIGHTS: Final = frozenset({Right.parse("a2a:*"), Right.parse("inference:*")})
FULL_CAPS: Final = frozenset(CapRight.parse(str(capability)) for capability in Capability) - {SPEND}
_COPIED_ACTS: Final = ("a2a", "inference")  # journals are never shared automatically


def is_restricted(entry: Trusted | None, budget: DailySpend | None) -> bool:
    """Return whether a full device's `entry` allows less than its role, or has its own budget.

    `budget` is the default for full devices. A larger one is not a restriction.
    """
    if entry is None or entry.until_ms is not None or entry.rate or not entry.approves:
        return True
    spend = entry.scope.spend
    has_budget = spend == budget or bool(spend and budget and spend.covers(budget))
    return not (has_budget and entry.rights >= FULL_RIGHTS and entry.scope.caps >= FULL_CAPS)


def added_before_restriction(state: GroupState, store: TrustStore, who: str) -> set[bytes]:
    """Return the own devices that descend from the restricted member `who` without its limits."""
    entry = store.by_petname(who)
    for key, known in state.known.items():
        is_meant = key == entry.public_key if entry else who in (known.name, str(Did(key)))
        if is_meant and not known.ended_ms and is_restricted(store.get(key), state.budget):
            added = state.group.descendants({key}, sparing={key}) if state.group else set()
            return added.intersection(store.own_devices()).difference(state.limited)
    return set()


@dataclass(frozen=True, slots=True)
class SharedLimits:
    """Copies a restricted device's limits to the devices that it adds, and keeps them in step."""

    state: GroupState
    trust: TrustedNodes
    me: bytes

    def applies_to(self, key: bytes) -> bool:
        """Return whether the full device `key` is restricted, or shares another's limits."""
        entry = self.trust.store.get(key)
        return key in self.state.limited or is_restricted(entry, self.state.budget)

    def chain(self, key: bytes) -> list[bytes]:
        """Return the devices whose limits `key` shares, nearest sponsor first."""
        sponsors: list[bytes] = []
        while (limited := self.state.limited.get(key)) and limited.sponsor not in sponsors:
            key = limited.sponsor
            sponsors.append(key)
        return sponsors

    def limiter_of(self, key: bytes) -> bytes | None:
        """Return the restricted device that added `key`, if there is one.

        The search passes through sponsors that never had an entry here, such as a key that admitted
        another and left at once.
        """
        admitted = self.state.group.admitted if self.state.group else []
        visited = {key, self.me}
        waiting = [key]
        while waiting:
            added = waiting.pop(0)
            for sponsor in (device.sponsor for device in admitted if device.key == added):
                if sponsor in visited:
                    continue
                visited.add(sponsor)
                if sponsor not in self.state.known:
                    waiting.append(sponsor)
                elif self.trust.store.get(sponsor) and self.applies_to(sponsor):
                    return sponsor
        return None

    def share(self, store: TrustStore, key: bytes, sponsor: bytes) -> TrustStore:
        """Return `store` with the limits of `sponsor` copied to the new device `key`.

        The link is saved first, so that a crash cannot leave the device with a budget of its own.
        """
        limits = self._limits_of(sponsor)
        self.state.limited[key] = LimitedDevice(key, sponsor, limits)
        self.state.save()
        store = store.add(
            key,
            rights=limits.rights,
            caps=limits.scope.caps,
            spend=limits.scope.spend,
            until_ms=limits.until_ms,
            approves=limits.approves,
        )
        return store.with_rate(key, limits.rate) if limits.rate else store

    def release(self, key: bytes) -> None:
        """Give `key` the limits of an ordinary full device, if it shares a sponsor's."""
        if key in self.state.limited:
            self._copy(self.state.limited[key], self._limits_of(None))
            del self.state.limited[key]

    def follow(self) -> None:
        """Repeat changes to a restricted device's entry on the devices that share its limits."""
        members = self.state.members()
        for key in sorted(self.state.limited, key=lambda key: len(self.chain(key))):
            limited = self.state.limited[key]
            if key not in members or not self.trust.store.get(key):
                del self.state.limited[key]
                continue
            sponsor = self._current_sponsor(limited)
            if not members[key].is_full or (sponsor and self.trust.store.get(sponsor) is None):
                self.trust.replace(self.trust.store.remove(key))
                del self.state.limited[key]
            elif sponsor is None:
                self.release(key)
            else:
                limits = self._limits_of(sponsor)
                self._copy(limited, limits)
                self.state.limited[key] = LimitedDevice(key, sponsor, limits)

    def _current_sponsor(self, limited: LimitedDevice) -> bytes | None:
        group = self.state.group
        assert group is not None, "the device is a member"
        sponsor = limited.sponsor
        is_gone = sponsor not in self.state.admitted_keys()
        if is_gone and limited.key not in group.descendants({sponsor, group.id}, sparing=()):
            return self.limiter_of(limited.key)  # the owner kept it in a roster
        return sponsor if self.applies_to(sponsor) else None

    def _limits_of(self, sponsor: bytes | None) -> DeviceLimits:
        entry = self.trust.store.get(sponsor) if sponsor else None
        if entry is None:
            return DeviceLimits(FULL_RIGHTS, Scope.of(FULL_CAPS, self.state.budget), approves=True)
        rights = frozenset(right for right in entry.rights if right.act in _COPIED_ACTS)
        # A device gets a database only when the owner names it for that device.
        caps = frozenset(cap for cap in entry.scope.caps if not cap.names_database)
        scope = Scope(caps, entry.scope.spend)
        return DeviceLimits(rights, scope, entry.approves, entry.until_ms, entry.rate)

    def _copy(self, limited: LimitedDevice, new: DeviceLimits) -> None:
        """Apply the difference between `limited.copied` and `new`, keeping the owner's changes."""
        old = limited.copied
        entry = self.trust.store.get(limited.key)
        if entry is None or old == new:
            return
        caps = _changed_set(entry.scope.caps, old.scope.caps, new.scope.caps)
        spend = _changed_value(entry.scope.spend, old.scope.spend, new.scope.spend)
        scope = new.scope
        with suppress(Malformed):  # with the owner's additions, there are too many capabilities
            scope = Scope.of(caps, spend)
        until_ms = _changed_value(entry.until_ms, old.until_ms, new.until_ms)
        changed = replace(
            entry,
            rights=_changed_set(entry.rights, old.rights, new.rights),
            scope=scope,
            approves=_changed_value(entry.approves, old.approves, new.approves),
            until_ms=until_ms,
            given_ms=entry.given_ms if until_ms == entry.until_ms else None,
            rate=_changed_value(entry.rate, old.rate, new.rate),
        )
        self.trust.replace(self.trust.store.with_entry(changed))


def _changed_set[ValueT](
    own: frozenset[ValueT], old: frozenset[ValueT], new: frozenset[ValueT]
) -> frozenset[ValueT]:
    return (own - (old - new)) | (new - old)


def _changed_value[ValueT](own: ValueT, old: ValueT, new: ValueT) -> ValueT:
    return new if own == old else own
