"""Limit journal disk usage per remote node and per local agent.

A full quota stays full until the owner raises it or entries are removed. See docs/spec/journal.md
§10.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from identity.keys import Did
from sync.journal.messages import Policy
from sync.journal.store import JournalStore

QUOTA_MB_DEFAULT: Final = 1_024  # two million entries of 400 bytes
ENTRY_OVERHEAD_BYTES: Final = 128  # estimated size of the row and its index keys
LOG_OVERHEAD_BYTES: Final = 1_024  # a log's row and last checkpoint, which outlive its entries
# Logs that hold only a fork proof may exceed the quota by this much. Otherwise, an author could
# hide its forks by filling its quota.
PROOFS_RESERVE_BYTES: Final = 16 << 20
OWNERS_CACHED_MAX: Final = 1_024  # the cache is cleared at this size
RAISE_QUOTA: Final = "raise journal_mb in [quota] of runtime.toml, and restart the node"


@dataclass(frozen=True, slots=True)
class Full:
    """The entries are not stored, because a quota is used up."""

    why: str


class Quota:
    """A per-owner limit on a total that is expensive to compute.

    Claims are summed in memory, and `count` is called only for an owner that is new or appears to
    be at the limit. That recount also corrects for claims from rolled-back transactions.
    """

    def __init__(self, limit: int, count: Callable[[bytes], int]) -> None:
        self._limit = limit
        self._count = count
        self._claimed: dict[bytes, int] = {}

    def claim(self, owner: bytes, amount: int) -> bool:
        """Charge `amount` to `owner`'s quota. Return False and charge nothing if it is too much."""
        used = self._claimed.get(owner)
        if used is None or used + amount > self._limit:
            used = self._count(owner)
        if used + amount > self._limit:
            return False
        if len(self._claimed) >= OWNERS_CACHED_MAX:
            self._claimed.clear()
        self._claimed[owner] = used + amount
        return True

    def forget(self, owner: bytes) -> None:
        self._claimed.pop(owner, None)


class NodeQuotas:
    """Limits how many bytes of journals each other node can store on this one.

    Anyone could evade a per-key quota by creating more keys, so related authors share a quota. An
    agent uses its node's quota, a node with a delegated grant uses that of the grant's original
    holder, and the members of a fleet share a fixed number of quotas.
    """

    def __init__(self, store: JournalStore, policy: Policy, *, me: bytes, quota_mb: int) -> None:
        self._store = store
        self._policy = policy
        self._me = me
        self._quota_mb = quota_mb

    def claim(
        self, author: bytes, entries: Sequence[bytes], *, is_new_log: bool = False
    ) -> Full | None:
        """Charge the entries that the caller is about to store.

        Return `Full` if they exceed a quota.
        """
        size = sum(map(counted_bytes, entries))
        return self._charge(author, size + LOG_OVERHEAD_BYTES if is_new_log else size)

    def claim_for_proof(self, author: bytes) -> Full | None:
        """Charge a log that the caller is about to create in order to store its fork proof."""
        return self._charge(author, LOG_OVERHEAD_BYTES, reserve_bytes=PROOFS_RESERVE_BYTES)

    def _charge(self, author: bytes, size: int, *, reserve_bytes: int = 0) -> Full | None:
        node = self._store.authors.node_of(author)
        # This node gets its own entries back after a restore, and must not lose any of them.
        if node == self._me or not size:
            return None
        sponsor = self._policy.sponsor_of(node)
        if self._store.received_bytes(sponsor) + size > (self._quota_mb << 20) + reserve_bytes:
            return Full(
                f"the journal entries of {Did(sponsor)} reached their quota of "
                f"{self._quota_mb} MiB on this node; {RAISE_QUOTA}"
            )
        self._store.count_received_bytes(sponsor, size)
        return None

    def release(self, author: bytes, size: int) -> None:
        """Refund `size` bytes of quota after removing entries by `author`."""
        node = self._store.authors.node_of(author)
        if node != self._me:
            self._store.count_received_bytes(self._policy.sponsor_of(node), -size)


def counted_bytes(entry: bytes) -> int:
    """Return the number of bytes that an encoded entry counts toward a quota."""
    return len(entry) + ENTRY_OVERHEAD_BYTES
