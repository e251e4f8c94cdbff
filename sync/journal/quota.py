"""Limit journal disk usage per remote node and per local agent.

A full quota stays full until the owner raises it or entries are removed. See docs/spec/journal.md
§10.
"""

import math
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Final

from identity.keys import Did
from sync.journal.entry import KEY_BYTES, TOMBSTONE_BYTES, LogName, is_erasures
from sync.journal.messages import Policy
from sync.journal.store import JournalStore

QUOTA_MB_DEFAULT: Final = 1_024  # two million entries of 400 bytes
ENTRY_OVERHEAD_BYTES: Final = 128  # estimated size of the row and its index keys
LOG_OVERHEAD_BYTES: Final = 1_024  # a log's row and last checkpoint, which outlive its entries
# Logs that hold only a fork proof may exceed the quota by this much. Otherwise, an author could
# hide its forks by filling its quota.
PROOFS_RESERVE_BYTES: Final = 16 << 20
# So may erasure logs: the erasure of a stored entry can follow those of entries that did not fit.
ERASURES_RESERVE_BYTES: Final = 16 << 20
OWNERS_CACHED_MAX: Final = 1_024  # the cache is cleared at this size
_RELAYED: Final = b"relayed"  # follows a peer's key to name the quota of the entries that it relays
RAISE_QUOTA: Final = "raise journal_mb in [quota] of runtime.toml, and restart the node"


@dataclass(frozen=True, slots=True)
class Full:
    """The entries are not stored, because a quota is used up."""

    why: str
    journal: str
    sponsor: bytes  # names the quota; see `describe_quota`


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
    holder, and the members of a fleet share a fixed number of quotas. All authors that are only
    accepted because a peer relays them share one quota, which is separate from that peer's own.
    """

    def __init__(self, store: JournalStore, policy: Policy, *, me: bytes, quota_mb: int) -> None:
        self._store = store
        self._policy = policy
        self._me = me
        self._quota_mb = quota_mb

    def claim(
        self,
        log: LogName,
        relay: bytes | None,
        entries: Sequence[bytes],
        *,
        is_new_log: bool = False,
        is_forced: bool = False,
    ) -> Full | None:
        """Charge the entries that the caller is about to store to `relay`, or else their author.

        Return `Full` if they exceed a quota, unless the claim `is_forced`.
        """
        size = sum(map(counted_bytes, entries))
        size += LOG_OVERHEAD_BYTES if is_new_log else 0
        reserve = ERASURES_RESERVE_BYTES if is_erasures(log.journal) else 0
        return self._charge(log, relay, size, reserve_bytes=math.inf if is_forced else reserve)

    def claim_withheld(
        self, log: LogName, relay: bytes | None, entries: Collection[bytes]
    ) -> Full | None:
        """Charge entries that are about to replace their tombstones."""
        return self._charge(log, relay, sum(len(data) - TOMBSTONE_BYTES for data in entries))

    def claim_for_proof(self, log: LogName, relay: bytes | None) -> Full | None:
        """Charge a log that the caller is about to create in order to store its fork proof."""
        return self._charge(log, relay, LOG_OVERHEAD_BYTES, reserve_bytes=PROOFS_RESERVE_BYTES)

    def _charge(
        self, log: LogName, relay: bytes | None, size: int, *, reserve_bytes: float = 0
    ) -> Full | None:
        node = self._store.authors.node_of(log.author)
        # This node gets its own entries back after a restore, and must not lose any of them.
        if node == self._me or not size:
            return None
        relayed = self._policy.sponsor_of(relay) + _RELAYED if relay else None
        sponsor = relayed or self._policy.sponsor_of(node)
        # A log uses one quota at a time, so it takes its stored bytes along to another one.
        is_moved = relayed != self._store.relayed_quota(log.id)
        moved = 0
        if is_moved and self._store.log(log.id):
            moved = self._store.log_bytes(log.id, overhead_bytes=ENTRY_OVERHEAD_BYTES)
            moved += LOG_OVERHEAD_BYTES
        limit = (self._quota_mb << 20) + reserve_bytes
        if self._store.received_bytes(sponsor) + moved + size > limit:
            return Full(
                f"{describe_quota(sponsor, Did)} reached their quota of "
                f"{self._quota_mb} MiB on this node; {RAISE_QUOTA}",
                log.journal,
                sponsor,
            )
        if moved:
            self.release(log, moved)
        if is_moved:
            self._store.set_relayed_quota(log.id, relayed)
        self._store.count_received_bytes(sponsor, moved + size)
        return None

    def release(self, log: LogName, size: int) -> None:
        """Refund `size` bytes to the quota that `log` uses."""
        if sponsor := self.sponsor_of(log):
            self._store.count_received_bytes(sponsor, -size)

    def sponsor_of(self, log: LogName) -> bytes | None:
        """Return the quota that `log` uses, or None if this node or its agent wrote it."""
        node = self._store.authors.node_of(log.author)
        if node == self._me:
            return None
        return self._store.relayed_quota(log.id) or self._policy.sponsor_of(node)


def describe_quota(sponsor: bytes, name_of: Callable[[bytes], object]) -> str:
    """Return a phrase for the entries that count toward the quota `sponsor`."""
    if sponsor[KEY_BYTES:] == _RELAYED:
        return f"the journal entries relayed by {name_of(sponsor[:KEY_BYTES])}"
    return f"the journal entries of {name_of(sponsor)}"


def counted_bytes(entry: bytes) -> int:
    """Return the number of bytes that an encoded entry counts toward a quota."""
    return len(entry) + ENTRY_OVERHEAD_BYTES
