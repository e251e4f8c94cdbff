"""Add what follows from a node's position in a tree to the owner's policy. Spec: trees.md §1."""

from collections.abc import Callable, Collection
from dataclasses import dataclass, field

from sync.journal.messages import Policy
from sync.journal.tree.cuts import CutsInForce
from sync.journal.tree.links import TreeLinks
from sync.journal.tree.moves import TreeMoves


@dataclass(frozen=True, slots=True)
class TreeState:
    """What the engine knows about the tree of one journal.

    Attributes:
        links: The links in effect. They omit removed nodes, and downstreams that never followed.
        is_active: The journal is or was in a tree, or its owner has ruled on an equal.
        is_read_only: The upstream accepts no entries from this node, or a former one did not.
        invited: The nodes that are downstreams once they follow.
        former: The neighbors whose trust entry was removed without a cut.
        departed: The downstreams that have moved to another inviter, which now relays their logs.
    """

    journal: str
    links: TreeLinks = field(default_factory=TreeLinks)
    standing: CutsInForce = field(default_factory=CutsInForce)
    is_active: bool = False
    is_read_only: bool = False
    invited: frozenset[bytes] = frozenset()
    former: frozenset[bytes] = frozenset()
    departed: frozenset[bytes] = frozenset()
    moves: TreeMoves = field(default_factory=TreeMoves)


@dataclass(frozen=True, slots=True)
class TreePolicy:
    """A `Policy` that answers as `owner` does, except in journals that have a tree."""

    owner: Policy
    state_of: Callable[[str], TreeState]
    own_writers_only: Callable[[], Collection[str]]

    def mesh_journals(self) -> Collection[str]:
        return self.owner.mesh_journals()

    def may_sync(self, peer: bytes, journal: str) -> bool:
        if not self.owner.may_sync(peer, journal):
            return False
        state = self.state_of(journal)
        return peer not in state.standing.by_node and peer not in state.departed

    def author_admitted(self, journal: str, node: bytes) -> bool:
        return self.owner.author_admitted(journal, node) and not self._is_demoted(journal, node)

    def takes_all_writers(self, peer: bytes, journal: str) -> bool:
        links = self.state_of(journal).links
        if not links.is_neighbor(peer):
            return self.owner.takes_all_writers(peer, journal)
        is_thin = peer == links.upstream and journal in self.own_writers_only()
        return not is_thin and self.author_admitted(journal, peer)

    def is_barred(self, journal: str, node: bytes) -> bool:
        return (
            self.owner.is_barred(journal, node)
            or node in self.state_of(journal).former
            or self._is_demoted(journal, node)
        )

    def may_erase(self, journal: str, node: bytes, *, is_member: bool) -> bool:
        is_removed = node in self.state_of(journal).standing.by_node
        return not is_removed and self.owner.may_erase(journal, node, is_member=is_member)

    def sponsor_of(self, peer: bytes) -> bytes:
        return self.owner.sponsor_of(peer)

    def _is_demoted(self, journal: str, node: bytes) -> bool:
        """Return whether `node` is a reader because nobody may do more than its inviter."""
        state = self.state_of(journal)
        return state.is_read_only and node in state.invited
