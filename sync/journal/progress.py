"""Track which journal entries a peer has confirmed, to tell the owner how far behind it is.

A journal consists of append-only logs. Peers compare a *digest* of their logs' sizes, and exchange
one `Row` for each log if the digests differ.

Only a peer's own messages count, so entries that were pushed to it stay unconfirmed until the next
comparison. A peer can claim anything, and no decision depends on these values.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from sync.journal.messages import Row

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
    _sizes: dict[bytes, int] = field(default_factory=dict)  # by log ID
    _asked_digest: bytes | None = None  # None unless a request is unanswered
    _asked_rows: Sequence[Row] = ()

    def ask(self, digest: bytes, rows: Sequence[Row], now_s: float) -> None:
        """Remember the `rows` behind a digest, since they may change before the peer responds."""
        self._asked_digest = digest
        self._asked_rows = rows
        self.asked_at = now_s

    def answered(self, digest: bytes, now_ms: int) -> None:
        """Confirm the rows that were passed to `ask`, if the peer's `digest` covers them."""
        if digest == self._asked_digest:
            self.confirm_all(self._asked_rows, now_ms)

    def confirm_all(self, rows: Iterable[Row], now_ms: int) -> None:
        """Record that the peer has exactly the logs in `rows`."""
        self._sizes = {row.log: row.size for row in rows}
        self._asked_digest = None
        self._asked_rows = ()
        self.last_unconfirmed = 0
        self.compared_ms = now_ms

    def confirm(self, log: bytes, size: int, now_ms: int) -> None:
        """Record that the peer has `size` entries of `log`. After a restore, that may be fewer."""
        if log in self._sizes or len(self._sizes) < REPORTED_MAX:
            self._sizes[log] = size
            self.compared_ms = now_ms

    def received(self, log: bytes, end: int, now_ms: int) -> None:
        """Record that the peer sent entries of `log`, which shows that it has at least `end`."""
        if end > self._sizes.get(log, 0):
            self.confirm(log, end, now_ms)

    def unconfirmed(self, rows: Iterable[Row]) -> int:
        """Return how many entries of this node's `rows` the peer has not confirmed."""
        return sum(max(0, row.size - self._sizes.get(row.log, 0)) for row in rows)
