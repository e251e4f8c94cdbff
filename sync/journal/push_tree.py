"""Choose which peers to push new entries to, so that each node receives them once.

Flooding would cost n² messages in a mesh of n nodes. Instead, entries travel along a tree, and each
node also announces them to one other peer (Plumtree, Leitão et al. 2007):

    new entries ─┬─▶ eager peers: the entries, immediately
                 └─▶ one lazy peer, a little later: the log's size

    a peer requests announced entries       ─▶ it becomes eager (GRAFT)
    a peer already had the pushed entries   ─▶ it becomes lazy (PRUNE)

Plumtree normally discovers its tree from duplicate deliveries. Here the initial tree is
precomputed: a journal's nodes, sorted by key, form a heap. Nodes with different links compute
different trees, which the two rules above correct. A peer that withholds entries, or falsely claims
to have them, can cause only a single announcement's delay.

Plumtree's messages map to ordinary journal messages, which `engine.py` handles:

    GOSSIP  `Entries`              sent by `Sharing.spread`        read by `_on_entries`
    IHAVE   `Have` without bounds  sent by `Sharing.announcement`  read by `_on_have`
    GRAFT   `Want`                 scheduled by `Wants.asks`       read by `_on_want`
    PRUNE   `Have`, after a push   sent by `Sharing.report_duplicate_push`   read by `_on_have`
"""

from collections.abc import Collection
from typing import Final

BRANCHES: Final = 4  # children per node; with this many peers or fewer, all get pushes
PUSH_MAX: Final = 12  # peers that an entry is pushed to; any others have to wait
LEARNED_MAX: Final = 8_192  # the table of corrections is cleared at this size

Writer = tuple[str, bytes]  # a journal and one of its authors


class PushTree:
    """Tracks, for each journal writer, which peers are sent its new entries immediately.

    These are the "eager" peers of the Plumtree broadcast protocol.
    """

    def __init__(self, me: bytes) -> None:
        self._me = me
        self._learned: dict[tuple[bytes, Writer], bool] = {}  # whether the peer is eager

    def eager(self, writer: Writer, peers: Collection[bytes]) -> list[bytes]:
        """Choose which peers get `writer`'s new entries immediately.

        `peers` are all connected peers that share the journal.
        """
        near = self._near(peers)
        others = [peer for peer in peers if peer not in near]
        eager = [peer for peer in near if self._learned.get((peer, writer), True)]
        eager += [peer for peer in others if self._learned.get((peer, writer), False)]
        return eager[:PUSH_MAX]

    def next_lazy(self, peers: Collection[bytes]) -> bytes:
        """Choose one of `peers` to notify that new entries exist, without sending it the entries.

        The choice is this node's successor in a ring ordered by byte-reversed public key. The
        broadcast tree uses a different order, so a node usually gets the notification and the
        entries from different peers.
        """
        me = self._me[::-1]
        return min(peers, key=lambda peer: (peer[::-1] < me, peer[::-1]))

    def learn(self, writer: Writer, peer: bytes, *, is_eager: bool) -> None:
        """Set whether `writer`'s new entries are pushed to `peer`, overriding the default."""
        if len(self._learned) >= LEARNED_MAX:
            self._learned.clear()
        self._learned[peer, writer] = is_eager

    def forget(self) -> None:
        """Restore the default choice of peers to push to, after a connection opened or closed."""
        self._learned.clear()

    def _near(self, peers: Collection[bytes]) -> list[bytes]:
        """Return this node's parent and children in the broadcast tree, or all `peers` if few.

        The tree is the sorted list of node keys, read as a heap with BRANCHES children per node.
        """
        if len(peers) <= BRANCHES:
            return list(peers)
        heap = sorted([self._me, *peers])
        at = heap.index(self._me)
        first = BRANCHES * at + 1
        parent = [heap[(at - 1) // BRANCHES]] if at else []
        return parent + heap[first : first + BRANCHES]
