"""Find the removals that a node above this one has decided. Spec: docs/spec/trees.md §5.1."""

from collections.abc import Iterator
from typing import NamedTuple

from sync.journal.entry import EntryPlace
from sync.journal.tree.nodes import TreeNodes
from sync.journal.tree.policy import TreeState
from sync.journal.tree.rulings import NodeCut, parse_ruling
from sync.sql import SqlConnection


class RemovalFromAbove(NamedTuple):
    """A removal of `node` that is in force: a cut or a request that `signer` has signed.

    Attributes:
        time: The signer's timestamp.
        after_ms: The time after which a request undoes entries, or None for a cut.
        was_neighbor: `node` has had a tree link with this node in `journal`, or may move here.
    """

    time: int
    journal: str
    node: bytes
    signer: bytes
    place: EntryPlace
    after_ms: int | None
    was_neighbor: bool


def removals_from_above(
    database: SqlConnection, state: TreeState, me: bytes
) -> Iterator[RemovalFromAbove]:
    nodes = TreeNodes(database, state.journal, me)
    above = {state.links.upstream, *nodes.inviters(me)}
    for node, cuts in state.standing.by_node.items():
        for adopted in cuts:
            signer = state.standing.deciders[adopted.place]
            # A former upstream keeps its label, and its rulings count until they are cut.
            is_above = signer in above or nodes.row(signer).label
            # The old and the new inviter may each share other journals with a moved node. If either
            # removes the node, the other must react too, or the thief would keep those journals.
            is_moving = node in state.moves.done or state.moves.is_allowed(node, me)
            if signer == me or not (is_above or is_moving):
                continue
            place = adopted.place
            if signer != adopted.signer and adopted.cut.cause:
                place = adopted.cut.cause  # the request that this cut answers
            sql = "SELECT time, text FROM tree_rulings WHERE log = ? AND seq = ?"
            ((time, text),) = database.rows(sql, place)
            ruling = parse_ruling("", text)
            after_ms = ruling.after_ms if isinstance(ruling, NodeCut) else None
            was_neighbor = nodes.row(node).was_neighbor or state.moves.is_allowed(node, me)
            yield RemovalFromAbove(time, state.journal, node, signer, place, after_ms, was_neighbor)


def is_adopted(database: SqlConnection, place: EntryPlace) -> bool:
    sql = "SELECT 1 FROM tree_rulings WHERE log = ? AND seq = ? AND adopted NOT NULL"
    return bool(database.value(sql, place))
