"""Work out which nodes have moved to another inviter. Spec: docs/spec/trees.md §7.

A move has three signers, whose records can arrive in any order: the node that consents, the new
inviter, and the moved node itself. A cut of either of the first two undoes it. So the moves are
derived from the stored rulings, as the cuts in force are, and `tree_nodes` follows them.

Each move also divides the node's logs between its two inviters. The consent lists how long the logs
were, so that a dishonest new inviter cannot claim the past. But the node may work at its old site
for days after that, so the new inviter lists what it too got from others. The greater size counts.
Both lists are signed, because nodes that each went by their own arrivals would disagree.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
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

type _MoveKey = tuple[bytes, int, bytes]  # the node, the number of its move, and its new inviter


@dataclass(frozen=True, slots=True)
class NodeMove:
    """A move of one node. The first `sizes` entries of its logs precede the move."""

    number: int
    old: bytes
    new: bytes
    sizes: Mapping[bytes, int] = field(default_factory=dict)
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
        """Return the nodes that have moved away from `me`, and have no consent to come back."""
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
    # A list of many logs takes several records, and two nodes may each consent to the same move.
    consents: dict[_MoveKey, list[MoveConsent]] = defaultdict(list)
    completions: dict[_MoveKey, list[MoveDone]] = defaultdict(list)
    signed_consents: dict[_MoveKey, MoveConsent] = {}  # these two include what a cut covers
    signed_completions: set[_MoveKey] = set()
    sql = f"SELECT log, seq, signer, text FROM {ADOPTED_MOVES} ORDER BY time, log, seq"  # noqa: S608
    for log_id, seq, signer, text in database.rows(sql, (journal,)):
        ruling = parse_ruling("", text)
        counts = standing.counts(signer, EntryPlace(log_id, seq))
        if isinstance(ruling, MoveConsent):
            key = (ruling.node, ruling.number, ruling.new)
            signed_consents.setdefault(key, ruling)
            if counts:
                consents[key].append(ruling)
        elif isinstance(ruling, MoveDone):
            key = (ruling.node, ruling.number, signer)
            signed_completions.add(key)
            if counts:
                completions[key].append(ruling)
    done: dict[bytes, list[NodeMove]] = {}
    undone: dict[bytes, list[NodeMove]] = {}
    allowed: dict[bytes, list[NodeMove]] = {}
    for key in sorted(signed_consents):
        node, number, new = key
        old = next(iter(consents[key]), signed_consents[key]).old
        has_followed = key in signed_completions and nodes.has_named_upstream(node, new)
        if has_followed and consents[key] and completions[key]:
            records: list[MoveConsent | MoveDone] = [*consents[key], *completions[key]]
            sizes = greatest_sizes(record.sizes for record in records)
            move = NodeMove(number, old, new, sizes, completions[key][0].name)
            done.setdefault(node, []).append(move)
        elif has_followed:
            undone.setdefault(node, []).append(NodeMove(number, old, new))
        elif consents[key]:
            allowed.setdefault(node, []).append(NodeMove(number, old, new))
    return TreeMoves(done, undone, allowed)


def greatest_sizes(lists: Iterable[Mapping[bytes, int]]) -> dict[bytes, int]:
    """Return the greatest size that any of `lists` has for each log."""
    return dict(sorted(item for sizes in lists for item in sizes.items()))
