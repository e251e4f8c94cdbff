"""Work out which nodes have moved to another inviter. Spec: docs/spec/trees.md §7.

A move has three signers, whose records can arrive in any order: the node that consents, the new
inviter, and the moved node itself. A cut of either of the first two undoes it. So the moves are
derived from the stored rulings, as the cuts in force are, and `tree_nodes` follows them.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from sync.journal.entry import EntryPlace
from sync.journal.tree.cuts import CutsInForce
from sync.journal.tree.nodes import TreeNodes
from sync.journal.tree.rulings import MoveConsent, MoveDone, parse_ruling
from sync.sql import SqlConnection

ADOPTED_MOVES: Final = (
    "tree_rulings INDEXED BY tree_moves WHERE journal = ? AND kind = 'move' AND adopted NOT NULL"
)


@dataclass(frozen=True, slots=True)
class NodeMove:
    """A move of one node. The new branch has no say over the first `sizes` entries of its logs."""

    number: int
    old: bytes
    new: bytes
    sizes: Mapping[bytes, int]
    name: str = ""


@dataclass(frozen=True, slots=True)
class TreeMoves:
    """The moves of one journal, by the node that moves, and oldest first.

    Attributes:
        done: The moves that all three nodes have signed, and that count.
        undone: Those whose consent or completion a cut covers.
        allowed: The consents that count, and that have not been used.
    """

    done: Mapping[bytes, Sequence[NodeMove]] = field(default_factory=dict)
    undone: Mapping[bytes, Sequence[NodeMove]] = field(default_factory=dict)
    allowed: Mapping[bytes, Sequence[NodeMove]] = field(default_factory=dict)

    def next_number(self, node: bytes) -> int:
        moves = (*self.done.get(node, ()), *self.undone.get(node, ()))
        return max((move.number for move in moves), default=0) + 1

    def is_allowed(self, node: bytes, new: bytes) -> bool:
        """Return whether the next move of `node` may lead to `new`."""
        wanted = (self.next_number(node), new)
        return any((move.number, move.new) == wanted for move in self.allowed.get(node, ()))

    def moved_away(self, me: bytes) -> list[bytes]:
        """Return the nodes that `me` has invited, and that now have another inviter."""
        return [
            node
            for node, moves in self.done.items()
            if me in self.left_by(node) and moves[-1].new != me
        ]

    def departed(self, me: bytes) -> frozenset[bytes]:
        """Return those of them that have no consent to come back."""
        return frozenset(node for node in self.moved_away(me) if not self.is_allowed(node, me))

    def left_by(self, node: bytes) -> Collection[bytes]:
        return [move.old for move in self.done.get(node, ())]

    def write_to(self, nodes: TreeNodes) -> None:
        """Give each node that has ever moved its present inviter."""
        inviters = {node: (moves[0].old, "") for node, moves in self.undone.items()}
        inviters |= {node: (moves[-1].new, moves[-1].name) for node, moves in self.done.items()}
        for node, (inviter, name) in inviters.items():
            nodes.set_inviter(node, inviter, name)


def load_moves(
    database: SqlConnection, journal: str, nodes: TreeNodes, standing: CutsInForce
) -> TreeMoves:
    # A consent that lists many logs has several records. Each list is in the order of signing.
    consents: dict[tuple[bytes, int, bytes], list[tuple[MoveConsent, bool]]] = defaultdict(list)
    completions: dict[tuple[bytes, int, bytes], tuple[str, bool]] = {}
    sql = f"SELECT log, seq, signer, text FROM {ADOPTED_MOVES} ORDER BY time, log, seq"  # noqa: S608
    for log_id, seq, signer, text in database.rows(sql, (journal,)):
        ruling = parse_ruling("", text)
        counts = standing.counts(signer, EntryPlace(log_id, seq))
        if isinstance(ruling, MoveConsent):
            consents[ruling.node, ruling.number, ruling.new].append((ruling, counts))
        elif isinstance(ruling, MoveDone):
            completions.setdefault((ruling.node, ruling.number, signer), (ruling.name, counts))
    done: dict[bytes, list[NodeMove]] = {}
    undone: dict[bytes, list[NodeMove]] = {}
    allowed: dict[bytes, list[NodeMove]] = {}
    for (node, number, new), records in sorted(consents.items()):
        counting = [consent for consent, counts in records if counts]
        sizes = dict(sorted(item for consent in counting for item in consent.sizes.items()))
        name, counts = completions.get((node, number, new), ("", False))
        move = NodeMove(number, (counting or records[0])[0].old, new, sizes, name)
        if name and nodes.has_named_upstream(node, new):
            (done if counting and counts else undone).setdefault(node, []).append(move)
        elif counting:
            allowed.setdefault(node, []).append(move)
    return TreeMoves(done, undone, allowed)
