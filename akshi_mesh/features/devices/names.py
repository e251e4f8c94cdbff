"""Choose the local names of the group's members, and apply the owner's renames."""

from collections.abc import Callable, Collection
from dataclasses import dataclass, replace

from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.devices.state import GroupState
from identity.device_records import GroupDevice
from identity.keys import Did


@dataclass(frozen=True, slots=True)
class LocalNames:
    """Gives each member a name that no other node has here."""

    state: GroupState
    trust: TrustedNodes
    me: bytes
    reserved: Callable[[], Collection[object]]  # the configured approvers' names

    def in_group(self, device: GroupDevice) -> list[str]:
        """Return every name that `device` has had in the group. The last one is current."""
        renames = self.state.group.renames(device.key) if self.state.group else []
        return [device.name, *(rename.name for rename in renames)]

    def choose(self, device: GroupDevice) -> str:
        """Return the name for a member's trust entry. An existing name is kept."""
        entry = self.trust.store.get(device.key)
        if entry and entry.petname:
            return entry.petname
        known = self.state.known.get(device.key)
        return self._free_variant(known.name if known else device.name, device.key)

    def is_free(self, name: str, key: bytes) -> bool:
        """Return whether the member `key` may have `name` on this node."""
        store = self.trust.store
        if holder := store.by_petname(name):
            return holder.public_key == key
        # A device that has left or is blocked keeps its name until the next roster, so that
        # `devices remove NAME` cannot be diverted to a decoy.
        others = self.state.admitted_keys().intersection(self.state.known) - {key}
        taken = {self.state.known[other].name for other in others}
        if key != self.me:
            taken.update(self.in_group(self.state.members()[self.me]))
        return not (name in taken or store.find_fleet(name) or name in self.reserved())

    def apply_renames(self) -> None:
        """Rename the entries of renamed members once. Their old names become aliases."""
        for key, device in self.state.members().items():
            *former, current = self.in_group(device)
            known = self.state.known.get(key)
            if not former or known is None:
                continue
            name = self._free_variant(current, key)
            if name == known.name:
                continue
            if entry := self.trust.store.get(key):
                aliases = entry.names.union(old for old in former if self.is_free(old, key))
                renamed = replace(entry, petname=name, aliases=aliases - {name})
                self.trust.replace(self.trust.store.with_entry(renamed))
            self.state.known[key] = replace(known, name=name)

    def _free_variant(self, wanted: str, key: bytes) -> str:
        did = str(Did(key))
        names = (wanted, f"{wanted[:50]}-{did[-8:]}")
        free = (name for name in names if self.is_free(name, key))
        return next(free, did.removeprefix("did:key:"))
