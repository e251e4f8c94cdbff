"""Choose the peers that get new entries at once, so that each node gets them once.

Sending new entries to all peers costs n² messages in a mesh of n nodes. Instead, entries travel
along a tree, and each node announces them to one more peer (Plumtree, Leitão et al. 2007):

    new entries ─┬─▶ eager peers: the entries, at once
                 └─▶ one lazy peer, a little later: the size of the log

    a peer asks for announced entries       ─▶ it becomes eager (GRAFT)
    a peer already had the pushed entries   ─▶ it becomes lazy (PRUNE)

Plumtree learns its tree from the entries that a node gets twice. Here, the tree is known before:
all nodes of a journal, ordered by key, form a heap. Nodes with different links see different trees;
there, the two rules above correct it. So whoever withholds entries, or says that it has them
already, delays the others once, by one announcement.

Plumtree's messages are ordinary messages of journals here, which `engine.py` reads:

    GOSSIP  `Entries`              sent by `Sharing.spread`        read by `_on_entries`
    IHAVE   `Have` without bounds  sent by `Sharing.announcement`  read by `_on_have`
    GRAFT   `Want`                 sent as `Wants.asks` says       read by `_on_want`
    PRUNE   `Have`, after a push   sent by `Sharing.had_already`   read by `_on_have`
"""

from collections.abc import Collection
from typing import Final

BRANCHES: Final = 4  # children of a node; with at most this many peers, all are eager
PUSH_MAX: Final = 12  # eager peers for one entry; peers that ask for more entries have to wait
LEARNED_MAX: Final = 8_192  # beyond this, all is forgotten and learned again

Writer = tuple[str, bytes]  # a journal and one of its authors


class PushTree:
    """The eager peers of this node, for each writer. It sends nothing."""

    def __init__(self, me: bytes) -> None:
        self._me = me
        self._learned: dict[tuple[bytes, Writer], bool] = {}  # whether the peer is eager

    def eager(self, writer: Writer, peers: Collection[bytes]) -> list[bytes]:
        """Return the eager ones of `peers`, which are all linked peers that share the journal."""
        near = self._near(peers)
        others = [peer for peer in peers if peer not in near]
        eager = [peer for peer in near if self._learned.get((peer, writer), True)]
        eager += [peer for peer in others if self._learned.get((peer, writer), False)]
        return eager[:PUSH_MAX]

    def next_lazy(self, peers: Collection[bytes]) -> bytes:
        """Return the one of `peers`, all lazy, to which this node announces new entries.

        All nodes form a ring, in another order than in the tree. So each node has somebody who
        announces to it, most likely not the one who pushes to it.
        """
        me = self._me[::-1]
        return min(peers, key=lambda peer: (peer[::-1] < me, peer[::-1]))

    def learn(self, writer: Writer, peer: bytes, *, is_eager: bool) -> None:
        """Correct the tree for one writer and peer."""
        if len(self._learned) >= LEARNED_MAX:
            self._learned.clear()
        self._learned[peer, writer] = is_eager

    def forget(self) -> None:
        """Drop all corrections, because a link has opened or closed."""
        self._learned.clear()

    def _near(self, peers: Collection[bytes]) -> list[bytes]:
        """Return the neighbours of this node in the heap of all nodes."""
        if len(peers) <= BRANCHES:
            return list(peers)
        heap = sorted([self._me, *peers])
        at = heap.index(self._me)
        first = BRANCHES * at + 1
        parent = [heap[(at - 1) // BRANCHES]] if at else []
        return parent + heap[first : first + BRANCHES]
