"""Find the first entry in which a peer's history of a log differs from ours.

    begin ──Probe(last common index at most)──▶ peer
      ▲                                          │
      │ next index, always smaller               ▼
      └──────────── compare ◀──────── Leaf(checkpoint, leaf, path)
                       ├──▶ found: two paths to one index, a fork proof
                       └──▶ equal: there is no fork, so the peer's entries were wrong

The path of a leaf contains the roots of all subtrees to its left, so one answer narrows the search
to one subtree; a log of a million entries takes at most 20 answers.
"""

import math
from dataclasses import dataclass
from functools import partial
from typing import Final

from sync.errors import DatabaseDamaged, EntriesRemoved
from sync.journal.entry import Branch, Checkpoint, ForkProof
from sync.journal.messages import Leaf, Probe
from sync.journal.store import JournalStore
from sync.journal.tables.rows import Log
from sync.merkle import inclusion_path, peak_ranges, root_from_path, split_path

# Concurrent searches; others wait for the next reconciliation. A peer may start one only while it
# holds fewer slots than remain free.
SEARCHES_MAX: Final = 64
ANSWER_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class ForkLocated:
    """A search result: `proof` shows where two signed histories of one log diverge."""

    proof: ForkProof


@dataclass(frozen=True, slots=True)
class UnsignedEntries:
    """A search result: the peer must have sent log entries that their author never signed.

    The entries did not verify, and no second history signed by the author explains that.
    """


@dataclass(slots=True)
class _Search:
    index: int  # the requested leaf
    accuses: bool  # see `ForkSearch.begin`
    until_s: float  # when the request times out


type Outcome = Probe | ForkLocated | UnsignedEntries | None


class ForkSearch:
    """Finds the first entry at which a peer's copy of a log differs from this node's copy.

    At most one search runs per peer and log.
    """

    def __init__(self, store: JournalStore, *, network: str) -> None:
        self._store = store
        self._network = network
        self._searches: dict[tuple[bytes, bytes], _Search] = {}

    @property
    def deadline(self) -> float:
        return min((search.until_s for search in self._searches.values()), default=math.inf)

    def begin(
        self, peer: bytes, log: Log, *, size: int, accuses: bool, now_s: float
    ) -> Probe | None:
        """Start comparing the first `size` entries of `log` with `peer`'s copy.

        Return the first request to send, or None if no search was started. Set `accuses` if the
        peer sent entries that failed verification. The peer is then blamed, unless the search shows
        that the log's author signed two conflicting histories.
        """
        key = (peer, log.id)
        own = sum(other == peer for other, _ in self._searches)
        if size < 1 or key in self._searches or own >= SEARCHES_MAX - len(self._searches):
            return None
        self._searches[key] = _Search(size - 1, accuses, now_s + ANSWER_S)
        return Probe(log.id, size - 1)

    def answer(self, peer: bytes, leaf: Leaf, now_s: float) -> Outcome:
        """Process a Merkle proof that `peer` sent to help locate where two copies of a log differ.

        Return None if it is unsolicited or inconclusive.

        Raises JournalError or IdentityError if the response is invalid.
        """
        theirs = Checkpoint.open(leaf.checkpoint, network=self._network)
        key = (peer, theirs.log.id)
        search = self._searches.get(key)
        if search is None or search.index != leaf.index:
            return None
        del self._searches[key]
        path_root = root_from_path(leaf.leaf, leaf.path, index=leaf.index, size=theirs.size)
        log = self._store.log(theirs.log.id)
        if path_root != theirs.root:
            return UnsignedEntries()
        ours = None if log is None else self._store.checkpoint_over(log, leaf.index)
        if log is None or ours is None:
            return None
        if theirs.previous != ours.previous:
            return ForkLocated(ForkProof.of_heads(theirs, ours, network=self._network))
        try:
            return self._compare(peer, log, leaf, (theirs, ours), search, now_s)
        # The fork precedes our stored entries, so only two checkpoints can prove it.
        except EntriesRemoved:
            if theirs.size == ours.size and theirs.root != ours.root:
                return ForkLocated(ForkProof.of_heads(theirs, ours, network=self._network))
            return None

    def _compare(  # noqa: PLR0917 - the second half of `answer`
        self,
        peer: bytes,
        log: Log,
        leaf: Leaf,
        heads: tuple[Checkpoint, Checkpoint],
        search: _Search,
        now_s: float,
    ) -> Outcome:
        """Compare the peer's verified Merkle path with our copy of `log`, to narrow down a fork.

        Return the next probe to send, or the result of the search.
        """
        theirs, ours = heads
        if leaf.index < log.whole_from:
            raise EntriesRemoved(f"entry {leaf.index} is not stored on this node")
        before, rights = split_path(leaf.path, index=leaf.index, size=theirs.size)
        # The leftmost subtree that differs contains the fork. Probe its last leaf next.
        for (start, count), peak in zip(peak_ranges(leaf.index), before.peaks, strict=True):
            if self._store.entries.subtree(log, start, start + count) != peak:
                index = start + count - 1
                if index < log.whole_from:
                    raise EntriesRemoved(f"entry {index} is not stored on this node")
                self._searches[peer, log.id] = _Search(index, search.accuses, now_s + ANSWER_S)
                return Probe(log.id, index)
        mine = self._store.entries.subtree(log, leaf.index, leaf.index + 1)
        if mine == leaf.leaf:
            return UnsignedEntries() if search.accuses else None
        own_path = inclusion_path(partial(self._store.entries.subtree, log), leaf.index, ours.size)
        if root_from_path(mine, own_path, index=leaf.index, size=ours.size) != ours.root:
            raise DatabaseDamaged(
                f"journal {log.name.journal}", "entries do not match their signed root"
            )
        _, own_rights = split_path(own_path, index=leaf.index, size=ours.size)
        their_branch = Branch(leaf.checkpoint, leaf.leaf, tuple(rights))
        our_branch = Branch(ours.raw, mine, tuple(own_rights))
        return ForkLocated(
            ForkProof.of_leaves(before, their_branch, our_branch, network=self._network)
        )

    def wake(self, now_s: float) -> None:
        """Abandon searches that have timed out."""
        for key in [key for key, search in self._searches.items() if search.until_s <= now_s]:
            del self._searches[key]

    def lost(self, peer: bytes) -> None:
        for key in [key for key in self._searches if key[0] == peer]:
            del self._searches[key]


def leaf_at(store: JournalStore, log: Log, index: int) -> Leaf | None:
    """Return the hash and Merkle inclusion proof of entry `index`, for a peer to compare.

    Return None if the entry is not signed, or if this or any later entry is missing locally.
    """
    over = store.checkpoint_over(log, index)
    if over is None or index < log.whole_from:
        return None
    path = inclusion_path(partial(store.entries.subtree, log), index, over.size)
    return Leaf(over.raw, index, store.entries.subtree(log, index, index + 1), tuple(path))
