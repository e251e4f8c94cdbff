"""Offer and take positions in a journal's tree, and tell the owner what its rulings have done.

A position needs both owners. The inviter offers it with `downstream:NAME`, which its `Names` shows
as a mark. The other node takes it with `upstream:NAME`, and only then does the engine count it.
"""

import shlex
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.journal.accepting import give_right
from akshi_mesh.features.journal.hidden_copies import destroy_command
from akshi_mesh.features.journal.tree_names import name_in_trees
from akshi_mesh.presentation.human import plural
from identity.permissions import JOURNAL_ACTS, Right
from sandbox.formats.hints import run_on
from sync.journal.terms import Mark

if TYPE_CHECKING:
    from sync.engine import SyncEngine


@dataclass(frozen=True, eq=False, repr=False)
class TreePositions:
    """This node's place in the tree of each journal. For `side_of`, see `InviteProvider`."""

    mesh: SyncEngine
    trust: TrustedNodes
    side_of: Callable[[bytes], Literal["above", "below"] | None]

    def marks(self, journal: str, peer: bytes) -> Mark:
        link = self.mesh.journals.sharing.links.get(peer)
        if link is not None and link.theirs is not None:
            return link.their_terms.marks_of(journal)
        return self.mesh.journals.store.differences.marks_of(peer).get(journal, Mark(0))

    def may_lead(self, journal: str, peer: bytes) -> bool:
        """Return whether `journal share` would newly offer to be the upstream of `peer`."""
        store = self.trust.store
        has_position = peer in (store.upstream_of(journal), *store.downstreams_of(journal))
        # After a handover, the old top is below this node without ever having been invited.
        was_below = self.mesh.journals.trees.view.inviter_of(journal, peer) == self.mesh.me
        return (was_below or self.side_of(peer) == "below") and not has_position

    def may_follow(self, journal: str, peer: bytes) -> bool:
        """Return whether `peer` offers to be the upstream, without a second one or a cycle."""
        store = self.trust.store
        return (
            Mark.DOWNSTREAM in self.marks(journal, peer)
            and self.side_of(peer) == "above"
            and store.upstream_of(journal) is None
            and peer not in store.downstreams_of(journal)
            and not self.mesh.journals.trees.is_below(journal, peer)
        )

    def offer(self, journal: str, peer: bytes) -> None:
        if self.may_lead(journal, peer):
            give_right(self.trust, peer, Right("downstream", journal))

    def remarks(self, peer: bytes) -> Iterator[str]:
        """Yield the command that would make a link from an invitation part of a tree."""
        entry = self.trust.store.get(peer)
        if entry is None:
            return
        name = shlex.quote(self.trust.name_of(peer))
        trees = self.mesh.journals.trees
        for journal in sorted(right.glob for right in entry.rights if right.act == "downstream"):
            if peer in trees.state(journal).departed:
                new = self._name_of(trees.view.inviter_of(journal, peer) or peer)
                remove = f"akshi-node trust remove {name}"
                yield f"has moved to {new}; to end the journals that stayed behind: {remove}"
                break
        for right in sorted(entry.rights):
            journal = right.glob
            if right.act not in JOURNAL_ACTS or "*" in journal:
                continue
            if self.may_lead(journal, peer):
                command = f"akshi-node journal share {journal} --with {name}"
                command += " --read-only" if right.act == "reader" else ""
                yield f"an equal in {journal!r}; to be its upstream: {command}"
            elif self.may_follow(journal, peer):
                command = f"akshi-node journal accept {journal} --from {name}"
                yield f"an equal in {journal!r}; to follow it: {command}"

    def warnings(self) -> Iterator[str]:
        trees = self.mesh.journals.trees
        for journal in self.mesh.journals.store.journals():
            if trees.is_tree(journal):
                yield from self._refusals(journal)
                if count := trees.view.malformed(journal):
                    yield f"journal {journal!r} has {plural(count, 'malformed ruling')}, ignored"
            yield from self._hidden(journal)  # the copies outlast the journal's last link

    def _refusals(self, journal: str) -> Iterator[str]:
        trees = self.mesh.journals.trees
        for peer, count in sorted(trees.refused(journal).items()):
            name = self._name_of(peer)
            remove = f"akshi-node trust remove {shlex.quote(name)} --undo-after 3h"
            review = f"akshi-node journal erase {shlex.quote(journal)} --from {shlex.quote(name)}"
            yield (
                f"this node refused {plural(count, 'ruling')} from {name} in {journal!r}, which "
                f"went beyond its branch; if it was stolen, for example three hours ago: {remove}; "
                f"if it erased entries while it was still an equal, review them: {review}"
            )
        for peer in trees.refused_by(journal):
            name = self._name_of(peer)
            yield (
                f"{name} refused a ruling from this node's branch in {journal!r}, so the two may "
                f"show different entries; {run_on(name)} akshi-node status"
            )

    def _hidden(self, journal: str) -> Iterator[str]:
        """Count other nodes' erasures, so that an owner notices a theft in time."""
        counts: dict[bytes, int] = {}
        trees = self.mesh.journals.trees
        waiting = set()  # below the top, `hidden_gaps` has the command
        for found in trees.view.bin(journal):
            if found.signer != self.mesh.me and not found.is_cut:
                counts[found.signer] = counts.get(found.signer, 0) + found.entries
                if found.needs_owner and trees.links(journal).upstream is None:
                    waiting.add(found.signer)
        for signer, count in sorted(counts.items()):
            remedy = f"; to destroy them: {destroy_command(journal)}" if signer in waiting else ""
            yield (
                f"journal {journal!r} keeps hidden copies of {plural(count, 'entry')} that "
                f"{self._name_of(signer)} has erased; after a theft, `trust remove --undo-after` "
                f"brings them back{remedy}"
            )

    def _name_of(self, node: bytes) -> str:
        database = self.mesh.journals.store.database
        return name_in_trees(database, self.trust.name_of(node), node)
