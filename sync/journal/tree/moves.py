"""Work out which nodes have moved to another inviter. Spec: docs/spec/trees.md §7.

A *move* gives a node a new inviter, as when a laptop goes to another depot. It takes three signed
records, which can arrive in any order:

1. The *consent* (`MoveConsent`), by the old inviter or by a node above both inviters.
2. A `Naming` by the moving node, which names the new inviter as its upstream.
3. The *completion* (`MoveDone`), by the new inviter.

A move is never final. If the signer of the consent or the completion turns out to be stolen, a cut
that covers its record undoes the move. `load_moves` therefore derives the moves from the stored
rulings, and `TreeMoves.write_to` copies the resulting inviters into the table `tree_nodes`.

An inviter may erase and undo the entries of its branch, so a move must also decide which entries
were written under the old inviter. The consent lists the size of each of the node's logs, so that a
dishonest new inviter cannot claim earlier entries. But the node may work at its old site for days
after the consent, so the completion also lists how much the new inviter received from other nodes.
For each log, the greater size is the boundary. Both lists are signed, because entries reach each
node at a different time, and boundaries based on local arrival times would differ between nodes.

`move_plans.py` builds the consent and the completion, and `facts.py` applies the boundaries.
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
    """The moves of one journal, keyed by the node that moves, oldest first.

    Attributes:
        done: The moves that have all three records, and that no cut has undone.
        undone: The moves whose consent or completion is covered by a cut.
        allowed: The moves that have a valid consent, but are not complete yet.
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
        """Return the former invitees of `me` that now have another inviter."""
        return [
            node
            for node, moves in self.done.items()
            if me in self.left_by(node) and moves[-1].new != me
        ]

    def departed(self, me: bytes) -> frozenset[bytes]:
        """Return the nodes that have moved away from `me`, and have no consent to come back."""
        return frozenset(node for node in self.moved_away(me) if not self.is_allowed(node, me))

    def left_by(self, node: bytes) -> Collection[bytes]:
        """Return the inviters that `node` has moved away from, oldest first."""
        return [move.old for move in self.done.get(node, ())]

    def write_to(self, nodes: TreeNodes) -> None:
        """Store the current inviter of each node that has moved, or whose move was undone."""
        inviters = {node: (moves[0].old, "") for node, moves in self.undone.items()}
        inviters |= {node: (moves[-1].new, moves[-1].name) for node, moves in self.done.items()}
        for node, (inviter, name) in inviters.items():
            nodes.set_inviter(node, inviter, name)


def load_moves(
    database: SqlConnection, journal: str, nodes: TreeNodes, standing: CutsInForce
) -> TreeMoves:
    """Derive the moves of `journal` from its adopted rulings and the cuts in `standing`."""
    # One move can have several consents and completions: a long list of logs is split across
    # records, and two nodes may each consent to the same move.
    consents: dict[_MoveKey, list[MoveConsent]] = defaultdict(list)
    completions: dict[_MoveKey, list[MoveDone]] = defaultdict(list)
    # Unlike the two above, these also have the records that a cut covers, to find undone moves.
    signed_consents: dict[_MoveKey, MoveConsent] = {}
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
    # After sorting, the greatest size of each log comes last, and overwrites the others.
    return dict(sorted(item for sizes in lists for item in sizes.items()))
