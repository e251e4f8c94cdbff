"""A simulated node that also suspends keys, wired as in `features/journal`."""

from typing import TYPE_CHECKING, cast

from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.journal.suspensions import Suspensions
from identity.trust import TrustStore
from testnet.world.site import Site
from testnet.world.splits.node import TrustingProcess

if TYPE_CHECKING:
    from testnet.world.trees.world import TreeWorld


class TreeProcess(TrustingProcess):
    """One run of a node in a tree. The oracle sees each message that it sends."""

    world: TreeWorld

    def __init__(self, world: TreeWorld, site: Site, epoch: bytes) -> None:
        super().__init__(world, site, epoch)
        trust = cast(TrustedNodes, self.manager)  # it has all that suspensions need
        self._suspensions = Suspensions(self.mesh.journals, trust, self._announce, lambda _: False)
        self.mesh.journals.trees.on_cuts_changed.fill(self._update_soon)

    def begin(self) -> None:
        self._update()
        super().begin()

    def _update(self) -> None:
        self._suspensions.update()

    def _update_soon(self) -> None:
        self.world.agenda.after(0.0, lambda: self.world.on(self, "", self._update))

    def _announce(self, _who: str, sentence: str) -> None:
        self.world.trace.note(self.site.name, sentence)

    def _on_trust_change(self, before: TrustStore, after: TrustStore) -> None:
        for neighbor in self.world.layout.neighbors(self.site):
            key = neighbor.me
            if after.is_suspended(key) and not before.is_suspended(key):
                self.world.counts["suspended"] += 1
                self.distrust(key)
            elif before.is_suspended(key) and key in self.site.trusted:
                self.trust(key)
        super()._on_trust_change(before, after)

    def send(self, peer: bytes, message_type: int, body: bytes) -> bool:
        if peer in self.current:
            self.world.private.check_message(self, self.world.site_of(peer), body)
        return super().send(peer, message_type, body)
