"""Track which journal entries a peer has confirmed, to tell the owner how far behind it is.

A journal consists of append-only logs. Peers compare a *digest* of their logs' sizes, and exchange
one `Row` for each log if the digests differ.

Only a peer's own messages count, so entries that were pushed to it stay unconfirmed until the next
comparison. A peer can claim anything, and only `keep` depends on these values.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from sync.journal.messages import Row
from sync.journal.summaries import Summary

# Log sizes that a peer may report one by one. A matching digest confirms any number of logs.
REPORTED_MAX: Final = 8_192


@dataclass(frozen=True, slots=True)
class Backlog:
    """The entries that a peer is missing, according to what it last reported at `compared_ms`.

    `entries` is None if no journal is shared, or none has been compared. `unaccepted` lists the
    journals that this node offers and the peer does not. `refused` lists those in which the peer
    refuses this node's entries.
    """

    entries: int | None = None
    compared_ms: int | None = None
    unaccepted: tuple[str, ...] = ()
    refused: tuple[str, ...] = ()


@dataclass(slots=True)
class PeerProgress:
    """The size of each log on one peer, as far as the peer has confirmed it."""

    compared_ms: int | None = None
    asked_at: float | None = None  # the monotonic time of this node's last confirmation request
    last_unconfirmed: int = 0  # entries that were unconfirmed at this node's last digest
    # By the first byte of the log ID, and then by ID. A confirmed `Bucket` lends its own dict, so
    # an unchanged bucket costs neither memory nor time. The dict is copied before it is modified.
    _sizes: dict[int, dict[bytes, int]] = field(default_factory=dict)
    _copied: set[int] = field(default_factory=set)
    _reported: set[bytes] = field(default_factory=set)  # logs that `confirm` has added
    _asked: tuple[bytes, Summary] | None = None  # the digest of an unanswered request, and its rows

    def ask(self, digest: bytes, rows: Summary, now_s: float) -> None:
        """Remember the `rows` behind a digest, since they may change before the peer responds."""
        self._asked = (digest, rows)
        self.asked_at = now_s

    def answered(self, digest: bytes, now_ms: int) -> None:
        """Confirm the rows that were passed to `ask`, if the peer's `digest` covers them."""
        if self._asked is not None and digest == self._asked[0]:
            self.confirm_all(self._asked[1], now_ms)

    def confirm_all(self, rows: Summary, now_ms: int) -> None:
        """Record that the peer has exactly the logs in `rows`."""
        self._sizes = {byte: bucket.sizes for byte, bucket in rows.buckets.items()}
        self._copied.clear()
        self._reported.clear()
        self._asked = None
        self.last_unconfirmed = 0
        self.compared_ms = now_ms

    def confirm_range(self, bounds: tuple[bytes, bytes], rows: Summary, now_ms: int) -> None:
        """Record that the peer has exactly `rows` between the inclusive `bounds`."""
        first, last = bounds
        for byte in range(first[0], last[0] + 1):
            before = self._sizes.pop(byte, {})
            sizes = rows.buckets[byte].sizes if byte in rows.buckets else {}
            edge = before.items() if byte in (first[0], last[0]) else ()
            outside = {log: size for log, size in edge if not first <= log <= last}
            if self._reported:
                self._reported -= before.keys() - outside.keys()
            if sizes or outside:
                self._sizes[byte] = outside | sizes if outside else sizes
            self._copied.discard(byte)
        self.compared_ms = now_ms

    def confirm_listed(
        self, bounds: tuple[bytes, bytes], theirs: Sequence[Row], mine: Summary, now_ms: int
    ) -> None:
        """Record the peer's complete list for `bounds`, in which this node has the rows `mine`."""
        self.confirm_range(bounds, Summary.of(row for row in theirs if mine.get(row.log)), now_ms)
        for row in theirs:
            self.confirm(row.log, row.size, now_ms)

    def confirm(self, log: bytes, size: int, now_ms: int) -> None:
        """Record that the peer has `size` entries of `log`. After a restore, that may be fewer."""
        sizes = self._sizes.get(log[0], {})
        if log not in sizes:
            if len(self._reported) >= REPORTED_MAX:
                return
            self._reported.add(log)
        if log[0] not in self._copied:
            self._copied.add(log[0])
            sizes = self._sizes[log[0]] = dict(sizes)
        sizes[log] = size
        self.compared_ms = now_ms

    def received(self, log: bytes, end: int, now_ms: int) -> None:
        """Record that the peer sent entries of `log`, which shows that it has at least `end`."""
        if end > self.size_of(log):
            self.confirm(log, end, now_ms)

    def size_of(self, log: bytes) -> int:
        """Return how many entries of `log` the peer has confirmed."""
        return self._sizes.get(log[0], {}).get(log, 0)

    def unconfirmed(self, rows: Summary) -> int:
        """Return how many entries of this node's `rows` the peer has not confirmed."""
        count = 0
        for byte, bucket in rows.buckets.items():
            sizes = self._sizes.get(byte)
            if sizes is None:
                count += bucket.entries
            elif sizes is not bucket.sizes and sizes != bucket.sizes:
                count += sum(max(0, row.size - sizes.get(row.log, 0)) for row in bucket.rows)
        return count
