"""The Merkle tree of RFC 6962 §2.1: hashes, roots, proofs of inclusion and of consistency.

All functions except `leaf_hash` take leaf hashes, so a caller can store these and need not read its
data again.
"""

import hashlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Self

from sync.errors import JournalError

HASH_BYTES = 32
EMPTY_ROOT = hashlib.sha256(b"").digest()
PATH_HASHES_MAX = 64  # sizes are 64-bit; no honest path is longer


def leaf_hash(data: bytes) -> bytes:
    """Return the hash of one leaf: SHA-256(0x00 ‖ data)."""
    return hashlib.sha256(b"\x00" + data).digest()


def node_hash(left: bytes, right: bytes) -> bytes:
    """Return the hash of an inner node: SHA-256(0x01 ‖ left ‖ right)."""
    return hashlib.sha256(b"\x01" + left + right).digest()


def root(leaves: Sequence[bytes]) -> bytes:
    """Return the Merkle root of the leaf hashes `leaves`, or SHA-256(b"") if there are none."""
    if not leaves:
        return EMPTY_ROOT
    level = list(leaves)
    while len(level) > 1:
        paired = [node_hash(level[i], level[i + 1]) for i in range(0, len(level) - 1, 2)]
        # An unpaired last node moves up a level unhashed. This is equivalent to the RFC's split at
        # the largest power of two.
        level = paired + level[len(level) & ~1 :]
    return level[0]


def split(size: int) -> int:
    """Return the largest power of two below `size` (which is at least 2)."""
    return 1 << ((size - 1).bit_length() - 1)


# Returns the Merkle root of a range of leaves.
RangeRoot = Callable[[int, int], bytes]


def inclusion_path(range_root: RangeRoot, index: int, size: int) -> list[bytes]:
    """Return the audit path of leaf `index` in a tree of `size`, from its sibling up (§2.1.1).

    Raises:
        IndexError: there is no such leaf.
    """
    if not 0 <= index < size:
        raise IndexError(index)
    path: list[bytes] = []
    low = 0
    high = size
    while high - low > 1:
        middle = low + split(high - low)
        if index < middle:
            path.append(range_root(middle, high))
            high = middle
        else:
            path.append(range_root(low, middle))
            low = middle
    return path[::-1]


def root_from_path(leaf: bytes, path: Sequence[bytes], *, index: int, size: int) -> bytes:
    """Compute the root of a tree with `size` leaves from the leaf at `index` and its audit path.

    Raises:
        JournalError: A hash is not 32 bytes, or the index or path length is invalid.
    """
    _check_hashes((leaf, *path))
    if not 0 <= index < size:
        raise JournalError(f"index {index} is outside a tree of {size} leaves")
    if len(path) != path_length(index, size):
        raise JournalError(
            f"a path of {len(path)} hashes has the wrong length for index {index} of {size}"
        )
    at = index
    last = size - 1
    node = leaf
    hashes = iter(path)
    while last:
        if at & 1:
            node = node_hash(next(hashes), node)
        elif at < last:
            node = node_hash(node, next(hashes))
        at >>= 1
        last >>= 1
    return node


def path_length(index: int, size: int) -> int:
    """Return the number of hashes in the audit path of `index` in a tree of `size`."""
    # The path has one hash per level until it joins the last leaf's path. Above that, it has a hash
    # only where there is a left sibling.
    inner = (index ^ (size - 1)).bit_length()
    return inner + (index >> inner).bit_count()


def consistency_path(range_root: RangeRoot, old_size: int, size: int) -> list[bytes]:
    """Return the proof that a tree of `size` leaves begins with the tree of `old_size` (§2.1.2).

    Raises:
        IndexError: `old_size` is not between 1 and `size`.
    """
    if not 1 <= old_size <= size:
        raise IndexError(old_size)
    path: list[bytes] = []
    low = 0
    high = size
    left = old_size
    known = True
    while left != high - low:
        middle = low + split(high - low)
        if left <= middle - low:
            path.append(range_root(middle, high))
            high = middle
        else:
            path.append(range_root(low, middle))
            left -= middle - low
            low = middle
            known = False
    if not known:
        path.append(range_root(low, high))
    return path[::-1]


@dataclass(frozen=True, slots=True)
class Frontier:
    """The minimal state needed to append to a Merkle tree and compute its root.

    `peaks` holds the root hashes of the tree's complete subtrees, largest first. For example, a
    tree with 7 leaves has three peaks, which cover 4, 2 and 1 leaves. Appending an eighth leaf
    merges them into one.
    """

    size: int = 0
    peaks: tuple[bytes, ...] = ()

    def __post_init__(self) -> None:
        if self.size < 0 or len(self.peaks) != self.size.bit_count():
            raise JournalError(
                f"invalid Merkle frontier: {len(self.peaks)} peaks for {self.size} leaves"
            )
        if not all(len(peak) == HASH_BYTES for peak in self.peaks):
            raise JournalError("a Merkle tree hash is not 32 bytes")

    @classmethod
    def parse(cls, size: int, data: bytes) -> Self:
        """Decode the result of `bytes(frontier)`. The tree's `size` is stored separately."""
        if len(data) % HASH_BYTES:
            raise JournalError("a Merkle tree hash is not 32 bytes")
        return cls(size, tuple(data[i : i + HASH_BYTES] for i in range(0, len(data), HASH_BYTES)))

    def __bytes__(self) -> bytes:
        return b"".join(self.peaks)

    @property
    def root(self) -> bytes:
        """The root of the whole tree."""
        if not self.peaks:
            return EMPTY_ROOT
        *rest, node = self.peaks
        for peak in reversed(rest):
            node = node_hash(peak, node)
        return node

    def extended(self, leaves: Iterable[bytes]) -> Self:
        """Return the frontier after appending these leaf hashes."""
        size = self.size
        peaks = list(self.peaks)
        for leaf in leaves:
            node = leaf
            # Appending works like binary addition: each carry merges two equal-sized subtrees.
            carry = size
            while carry & 1:
                node = hashlib.sha256(b"\x01" + peaks.pop() + node).digest()
                carry >>= 1
            peaks.append(node)
            size += 1
        return type(self)(size, tuple(peaks))


def peak_ranges(size: int) -> Sequence[tuple[int, int]]:
    """Return (first leaf, leaf count) of each complete subtree in a `size`-leaf Merkle tree."""
    ranges = []
    start = 0
    for bit in reversed(range(size.bit_length())):
        if size >> bit & 1:
            ranges.append((start, 1 << bit))
            start += 1 << bit
    return ranges


def join_path(before: Frontier, rights: Sequence[bytes], *, size: int) -> list[bytes]:
    """Assemble a leaf's Merkle audit path from its left and right sibling hashes.

    `before` is the frontier of all earlier leaves, which supplies the left siblings.

    Raises:
        JournalError: `rights` has the wrong length for a tree of `size` leaves.
    """
    lefts = list(before.peaks)
    waiting = list(reversed(rights))
    at = before.size
    last = size - 1
    path: list[bytes] = []
    while last > 0:
        if at & 1:
            path.append(lefts.pop())
        elif at < last:
            if not waiting:
                raise JournalError("a Merkle path is too short")
            path.append(waiting.pop())
        at >>= 1
        last >>= 1
    if waiting or at or lefts:
        raise JournalError("a Merkle path does not fit its tree")
    return path


def split_path(path: Sequence[bytes], *, index: int, size: int) -> tuple[Frontier, list[bytes]]:
    """Split an audit path into the hashes left and right of its leaf; undoes `join_path`."""
    lefts: list[bytes] = []
    rights: list[bytes] = []
    hashes = iter(path)
    at = index
    last = size - 1
    while last > 0:
        if at & 1:
            lefts.append(next(hashes))
        elif at < last:
            rights.append(next(hashes))
        at >>= 1
        last >>= 1
    return Frontier(index, tuple(reversed(lefts))), rights


def _check_hashes(hashes: Sequence[bytes]) -> None:
    if len(hashes) > PATH_HASHES_MAX + 2:
        raise JournalError(f"a Merkle path is too long: {len(hashes)} hashes")
    if not all(type(node) is bytes and len(node) == HASH_BYTES for node in hashes):
        raise JournalError("a Merkle tree hash is not 32 bytes")
