"""Know which journals this node may only read, and refuse writes that no peer would accept.

A peer marks each journal in which it refuses this node's entries, and the engine stores the marks
(docs/spec/tallies.md). A mark is only the peer's claim. It therefore stops a plain append only if
this node's owner accepted the journal as read-only: otherwise a stolen hub could stop its stations
from recording. An upstream's mark also stops patches and erasures, whenever it was set.
"""

import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import TYPE_CHECKING, Final

from akshi_mesh.api.errors import Denied
from akshi_mesh.context.trusted_nodes import TrustedNodes
from identity.keys import Did
from identity.permissions import JOURNAL_ACTS
from sandbox.formats.hints import run_on
from sync.journal.terms import Mark

if TYPE_CHECKING:
    from sync.engine import SyncEngine

NAMED_MAX: Final = 3  # peers that one message names


@dataclass(frozen=True, eq=False, repr=False)
class ReadOnlyJournals:
    """Answers from the stored marks, so the peers need not be connected."""

    mesh: SyncEngine
    trust: TrustedNodes

    def sharers(self, journal: str) -> list[bytes]:
        """Return the peers of `journal` if all have declared this node a reader, or else []."""
        engine = self.mesh.journals
        marking = engine.store.differences.peers_marking(journal, Mark.READ_ONLY)
        sharers = {peer for peer in marking if engine.peers.may_sync(peer, journal)}
        if not sharers:
            return []
        known = chain(
            (entry.public_key for entry in self.trust.store),
            (grant.links[0].holder for grant in self.trust.honoured_grants()),
            engine.sharing.links,
        )
        if any(peer not in sharers and engine.peers.may_sync(peer, journal) for peer in known):
            return []
        for tag in self._tags_sharing(journal):
            # A tag without a known member stands for peers that have not declared anything yet.
            members = self.trust.tagged(tag)
            if not members or not sharers.issuperset(members):
                return []
        return sorted(sharers)

    def _tags_sharing(self, journal: str) -> Iterator[str]:
        for fleet in self.trust.store.fleets.values():
            for line in fleet.lines:
                if any(right.covers(act, journal) for right in line.rights for act in JOURNAL_ACTS):
                    yield line.tag

    def accept(self, peer: bytes, journal: str) -> None:
        """Refuse all writes to `journal`, until `peer` shares it for writing."""
        with self.mesh.transaction():
            self.mesh.journals.store.differences.accept_read_only(peer, journal)

    def check_write(self, journal: str, *, is_patch: bool) -> None:
        """Raise Denied if this node may only read `journal`."""
        table = self.mesh.journals.store.differences
        if not table.peers_marking(journal, Mark.READ_ONLY):
            return  # every write asks, and for almost all of them this query is the whole cost
        upstream = self._marking_upstream(journal)
        sharers = upstream or self.sharers(journal)
        if (upstream and is_patch) or not table.accepted_read_only(journal).isdisjoint(sharers):
            raise self._refusal(f"could not write to {journal!r}", journal, sharers)

    def check_erasure(self, journal: str) -> None:
        """Raise Denied if the upstream of `journal` would not count a new erasure by this node."""
        if upstream := self._marking_upstream(journal):
            raise self._refusal(f"nothing was erased from {journal!r}", journal, upstream)

    def _marking_upstream(self, journal: str) -> list[bytes]:
        marking = self.mesh.journals.store.differences.peers_marking(journal, Mark.READ_ONLY)
        upstream = self.trust.store.upstream_of(journal)
        return [peer for peer in marking if peer == upstream]

    def _refusal(self, failure: str, journal: str, sharers: Sequence[bytes]) -> Denied:
        share = f"akshi-node journal share {shlex.quote(journal)} --with {Did(self.mesh.me)}"
        return Denied(
            f"{failure}: {self._names(sharers)} shared it read-only",
            hint=f"to allow writing, {run_on(self.trust.name_of(sharers[0]))} {share}",
        )

    def _names(self, peers: Sequence[bytes]) -> str:
        names = sorted(map(self.trust.name_of, peers))
        if len(names) > NAMED_MAX:
            return f"{names[0]} and {len(names) - 1:,} other peers"
        return " and ".join(names)
