"""Let the peer that first reports a lost device supply that device's journal entries.

A node that was off during a removal, or that joins after it, never trusts the device again, and so
would never receive its entries. The *informant* stopped accepting them before it sent the roster,
so what it has predates this node's knowledge. It gets a permit (`sync/journal/tables/permits.py`).

A thief who holds a member can send any record that the group's rules allow, so only two events
count, and each needs the owner:

- A new roster, which the recovery key signs, removes or drops a device. A device can also lose its
  trust through a departure, or through an admission by a blocked sponsor. A thief can sign those,
  and the peer that relays them may still accept the device, so they do not count.
- The owner joins this node to a group. The sponsor then reports the removed keys and the members
  that it blocks. It could name any key as blocked, but cannot forge that key's admission.

A key that was already barred here is never news. That fact is stored with the group and the trust
entries, so there is no second informant, not even after a restart. Spec: docs/spec/devices.md §5.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import structlog

from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.devices.entries import GroupEntries
from akshi_mesh.features.devices.state import GroupState
from identity.trust import Trusted, TrustStore
from sync.engine import SyncEngine
from sync.errors import StorageUnavailable
from sync.journal.terms import JournalNode

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class DeviceInformants:
    """Finds the lost devices that a peer's records reveal, and gives that peer its permits."""

    state: GroupState
    entries: GroupEntries
    trust: TrustedNodes
    mesh: SyncEngine

    @contextmanager
    def hearing_from(self, peer: bytes, *, is_joining: bool = False) -> Iterator[None]:
        """Make `peer` the informant for the devices that are lost during the block.

        The block must not await, or another peer's news would be credited to `peer`. The permits
        are stored after the removal. A crash in between loses them, and the gap is then reported.
        """
        state = self.state
        epoch = state.group and state.group.epoch
        members = set(state.members())
        dropped = (key for key, known in state.known.items() if known.is_dropped)
        barred = state.removed.union(dropped, self.entries.blocks())
        before = self.trust.store
        yield
        if state.group is None or not state.members():
            return
        lost: set[bytes] = set()
        if is_joining or state.group.epoch != epoch:
            admitted = state.admitted_keys()
            lost.update(state.removed, members - admitted)
            if is_joining:
                lost.update(state.held & admitted)
        news = [key for key in lost - barred if not before.is_revoked(key)]
        if news and peer not in lost:
            try:
                self._permit(peer, news, before)
            except StorageUnavailable as error:
                log.error("store.trouble", why=str(error), hint=error.hint)

    def _permit(self, peer: bytes, lost: Collection[bytes], before: TrustStore) -> None:
        engine = self.mesh.journals
        sharing = engine.sharing
        journals = [name for name in sharing.names(peer) if sharing.may_inform(peer, name)]
        authors = [
            JournalNode(journal, key)
            for key in lost
            for journal in journals
            if self._could_write(before.get(key), journal, peer)
        ]
        with self.mesh.transaction():
            engine.store.permits.inform(peer, authors)
            if self.trust.is_own_device(peer):  # it may announce journals that are not joined yet
                engine.store.permits.remember(peer, lost, now_ms=self.trust.now_ms())
            self.mesh.after_commit(engine.update_terms())

    def _could_write(self, entry: Trusted | None, journal: str, peer: bytes) -> bool:
        """Return False if this node refused the entries of the device with the former `entry`."""
        if entry is None or entry.covers("journal", journal):
            return True
        if entry.approves and journal in self.trust.store.shared_with_devices():
            return True
        takes_all_writers = self.trust.covers(peer, "writers", journal)
        return takes_all_writers and not entry.covers("reader", journal)
