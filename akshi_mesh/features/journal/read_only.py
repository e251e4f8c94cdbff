"""Know which journals this node may only read, and refuse writes that no peer would accept.

A peer marks each journal in which it refuses this node's entries, and the engine stores the marks
(docs/spec/tallies.md). A mark is only the peer's claim. It therefore stops a plain append only if
this node's owner accepted the journal as read-only: otherwise a stolen hub could stop its stations
from recording. An upstream's mark also stops patches and erasures, whenever it was set.

A journal that the owner accepted as read-only from an upstream stays read-only after that link
ends. Otherwise a reader could become a writer by leaving the tree.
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
        if above := self.mesh.journals.trees.read_only_from(journal):
            raise self._refusal(f"could not write to {journal!r}", journal, above)
        if not table.peers_marking(journal, Mark.READ_ONLY):
            return  # the fast path, which almost every write takes
        upstream = self._marking_upstream(journal)
        sharers = upstream or self.sharers(journal)
        if (upstream and is_patch) or not table.accepted_read_only(journal).isdisjoint(sharers):
            raise self._refusal(f"could not write to {journal!r}", journal, sharers)

    def take_over(self, journal: str) -> str:
        """Allow writing to a journal whose upstream is gone. Return a message, or raise Denied."""
        from sync.journal.messages import PolicyChanged  # a stopped node does not need it

        trees = self.mesh.journals.trees
        if upstream := trees.links(journal).upstream:
            name = self.trust.name_of(upstream)
            why = f"could not take over {journal!r}: it still follows {name}"
            raise Denied(why, hint=self.way_to_write(journal, upstream))
        if not trees.read_only_from(journal):
            why = f"could not take over {journal[:64]!r}: no former upstream shared it read-only"
            raise Denied(why, hint="akshi-node journal list")
        with self.mesh.transaction(fsync=True):
            trees.end_read_only(journal)
        self.mesh.handle_journal_event(PolicyChanged())
        return f"this node is now the top of {journal!r}, and may write to it"

    def check_erasure(self, journal: str) -> None:
        """Raise Denied if the upstream of `journal` would not count a new erasure by this node."""
        if upstream := self._marking_upstream(journal):
            raise self._refusal(f"nothing was erased from {journal!r}", journal, upstream)

    def _marking_upstream(self, journal: str) -> list[bytes]:
        marking = self.mesh.journals.store.differences.peers_marking(journal, Mark.READ_ONLY)
        upstream = self.trust.store.upstream_of(journal)
        return [peer for peer in marking if peer == upstream]

    def _refusal(self, failure: str, journal: str, sharers: Sequence[bytes]) -> Denied:
        why = f"{failure}: {self._names(sharers)} shared it read-only"
        return Denied(why, hint=self.way_to_write(journal, sharers[0]))

    def way_to_write(self, journal: str, sharer: bytes) -> str:
        """Return the commands that let this node write, each with the node that must run it."""
        trees = self.mesh.journals.trees
        quoted = shlex.quote(journal)
        take_over = f"akshi-node journal take-over {quoted}"
        if trees.read_only_from(journal) and not trees.links(journal).upstream:
            return f"it has no upstream now; to write to this node's own copy: {take_over}"
        steps = []
        links: Sequence[tuple[bytes | None, bytes]]
        links = trees.read_only_links(journal) if trees.is_read_only(journal) else []
        nearest = (trees.links(journal).upstream or sharer, self.mesh.me)
        for upstream, node in links or [nearest]:
            command = f"akshi-node journal share {quoted} --with {Did(node)}"
            place = run_on(self._name_of(upstream or node))
            steps.append(f"{place} {command if upstream else take_over}")
        return f"to allow writing, {'; and '.join(steps)}"

    def _name_of(self, node: bytes) -> str:
        from akshi_mesh.features.journal.tree_names import name_in_trees  # loads the store

        return name_in_trees(self.mesh.journals.store.database, self.trust.name_of(node), node)

    def _names(self, peers: Sequence[bytes]) -> str:
        names = sorted(map(self._name_of, peers))
        if len(names) > NAMED_MAX:
            return f"{names[0]} and {len(names) - 1:,} other peers"
        return " and ".join(names)
