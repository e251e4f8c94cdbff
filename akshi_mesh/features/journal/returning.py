"""Find out whether the peers have returned the entries that a restore has lost."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import trio

from sync.engine import SyncEngine
from sync.journal.messages import LevelAsked

if TYPE_CHECKING:
    from akshi_mesh.features.journal.service import JournalService

COMPARE_S: Final = 10.0  # for the linked peers to return the node's entries
COMPARE_PAUSE_S: Final = 0.5


@dataclass(eq=False, repr=False)
class ReturningEntries:
    """A peer has returned all that it has once its digest has matched this node's."""

    service: JournalService
    mesh: SyncEngine

    async def wait(self, journals: Sequence[str]) -> str:
        """Compare with the linked peers. Return why entries may still be missing, or else ""."""
        shared = list(filter(self.service.is_shared, journals))
        with trio.move_on_after(COMPARE_S):
            for journal in shared:
                await self.service.fetch_from_keepers(journal)
            while linked := self._linked_but_not_level(shared):
                for peer in linked:
                    self.mesh.handle_journal_event(LevelAsked(peer))
                await trio.sleep(COMPARE_PAUSE_S)
        return next(filter(None, map(self._missing_peer, shared)), "")

    def _linked_but_not_level(self, journals: Sequence[str]) -> set[bytes]:
        peers = self.mesh.journals.peers
        return {
            peer
            for journal in journals
            for peer in peers.offered(journal)
            if self._may_have_more(peer, journal)
        }

    def _may_have_more(self, peer: bytes, journal: str) -> bool:
        peers = self.mesh.journals.peers
        if peer == self.mesh.me or not peers.may_sync(peer, journal):
            return False
        return not (peers.is_level(peer, journal) or peers.declines(peer, journal))

    def _missing_peer(self, journal: str) -> str:
        service = self.service
        peers = self.mesh.journals.peers
        linked = peers.offered(journal)
        known = {entry.public_key for entry in service.trusted()} | linked.keys()
        if names := [service.name_of(peer) for peer in known if self._may_have_more(peer, journal)]:
            return f"{min(names)} is offline, or has not finished syncing {journal!r}"
        # The members of a fleet are known only while they are linked.
        is_for_fleet = any(share["kind"] == "tag" for share in service.shares().get(journal, ()))
        if is_for_fleet and not any(peers.is_level(peer, journal) for peer in linked):
            return f"no member of the fleet has finished syncing {journal!r}"
        return ""
