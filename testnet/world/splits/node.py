"""A simulated node whose journals obey the real trust code, wired as in `features/trust`."""

from pathlib import Path
from typing import TYPE_CHECKING

from structlog.testing import capture_logs

from akshi_mesh.features.trust.effects import Revocations
from akshi_mesh.features.trust.manager import TrustManager
from akshi_mesh.features.trust.peer_policy import PeerPolicy
from identity.trust import TrustStore
from sync.journal.messages import PolicyChanged
from sync.messages import HELLO
from testnet.world.process import Process
from testnet.world.site import Site

if TYPE_CHECKING:
    from testnet.world.splits.world import SplitWorld

NO_HOME = Path("/nonexistent")  # has no trust file, so the store starts empty


class SimulatedTrust(TrustManager):
    """A trust file in the memory of `world`. Like the real one, it survives a power loss."""

    def __init__(self, world: SplitWorld, site: Site) -> None:
        super().__init__(NO_HOME, now_ms=lambda: world.agenda.moment().wall_ms)
        self._world = world
        self._site = site
        self._store = world.trust_files[site]

    def _save(self, store: TrustStore) -> None:
        self._world.save_trust(self._site, store)


class TrustingProcess(Process):
    """One run of a node that applies trust changes, and gossips revocations.

    Attributes:
        sender: The peer whose message is being handled, if any.
        greeted_by: The peers whose hello has arrived on the current link.
    """

    world: SplitWorld

    def __init__(self, world: SplitWorld, site: Site, epoch: bytes) -> None:
        self.manager = SimulatedTrust(world, site)
        self._policy = PeerPolicy({}, journals=(), me=site.me, trust=self.manager)
        super().__init__(world, site, epoch)
        self.sender: bytes | None = None
        self.greeted_by: set[bytes] = set()
        self.revocations = Revocations(
            site.disk, self.manager, send=self.send, linked=set(), is_author=self.view.is_author
        )
        self._policy.serve(self.mesh.journals)
        self.manager.listen(self._on_trust_change)

    def journal_policy(self) -> PeerPolicy:
        return self._policy

    def _on_trust_change(self, before: TrustStore, after: TrustStore) -> None:
        for neighbor in self.world.layout.neighbors(self.site):
            if before.get(neighbor.me) and not after.get(neighbor.me):
                self.distrust(neighbor.me)
        self.mesh.handle_journal_event(PolicyChanged())

    def link_up(self, peer: bytes) -> None:
        self.greeted_by.discard(peer)
        self.revocations.linked.add(peer)
        super().link_up(peer)
        self.revocations.link_up(peer)

    def link_room(self, peer: bytes) -> None:
        self.revocations.link_room(peer)
        super().link_room(peer)

    def link_down(self, peer: bytes) -> None:
        self.revocations.linked.discard(peer)
        self.revocations.link_down(peer)
        super().link_down(peer)

    def take(self, peer: bytes, message_type: int, body: bytes) -> None:
        if message_type == HELLO:
            self.greeted_by.add(peer)
        self.sender = peer
        try:
            with self.world.split_oracle.watching(self.site, peer):
                super().take(peer, message_type, body)
        finally:
            self.sender = None

    def ask_tally(self, peer: bytes) -> None:
        with self.mesh.transaction():
            self.mesh.after_commit(self.mesh.journals.ask_tally(peer, self.now()))

    def revoked(self, author: bytes, revocation: bytes) -> None:
        if author != self.site.me:  # a thief does not obey the revocation of the stolen key
            with capture_logs():  # its warning would clutter the simulation's output
                self.revocations.take(author, revocation)
