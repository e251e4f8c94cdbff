"""A node's position in the tree of one journal."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

UNDO_MS_DEFAULT: Final = 14 * 86_400_000  # long enough to notice a theft after a vacation


class Role(StrEnum):
    """What the signer of an erasure log is to this node."""

    SELF = "self"
    UPSTREAM = "upstream"
    DOWNSTREAM = "downstream"
    EQUAL = "equal"  # is outside the tree, and keeps the rights of docs/spec/erasures.md
    DISTANT = "distant"  # is in the tree, but its rulings need a neighbor's word


@dataclass(frozen=True, slots=True)
class TreeLinks:
    """The links of one journal, as the owner has configured them.

    Attributes:
        peers: Every node that shares the journal directly, including equals and readers.
        erasers: The peers with `eraser:NAME`. The upstream may then destroy what was written here
            and below, and a downstream may erase whole records.
        names: This node's names for its upstream and downstreams.
        undo_ms: How long the bin keeps an erased entry, or None to keep it forever.
        may_upstream_destroy: The upstream has `destroyer:NAME`. Erasures from above then destroy
            what was written here and below, after `undo_ms` and within the daily limit.
        moved: The nodes that have moved. Their branch is decided by their current inviter, and not
            by the link that first delivered their entries. The engine sets this field.
    """

    upstream: bytes | None = None
    downstreams: frozenset[bytes] = frozenset()
    peers: frozenset[bytes] = frozenset()
    erasers: frozenset[bytes] = frozenset()
    names: Mapping[bytes, str] = field(default_factory=dict)
    undo_ms: int | None = UNDO_MS_DEFAULT
    may_upstream_destroy: bool = False
    moved: frozenset[bytes] = frozenset()

    @property
    def is_tree(self) -> bool:
        return self.upstream is not None or bool(self.downstreams)

    @property
    def neighbors(self) -> frozenset[bytes]:
        return self.downstreams | {self.upstream} if self.upstream else self.downstreams

    def is_neighbor(self, node: bytes) -> bool:
        return node == self.upstream or node in self.downstreams
