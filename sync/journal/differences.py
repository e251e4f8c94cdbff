"""Build a tally, and compare it with a peer's. Nothing here has state. See `tallies.py`."""

import hashlib
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

from sync.journal.entry import SIZE_MAX
from sync.journal.messages import (
    FINGERPRINT_BYTES,
    TALLY_ROWS_MAX,
    Cause,
    TallyReply,
    TallyRow,
)
from sync.journal.terms import JournalNode

OTHERS: Final = JournalNode("", b"")  # stands for the authors beyond a tally's last row
_NO_FINGERPRINT: Final = bytes(FINGERPRINT_BYTES)


class Holding(NamedTuple):
    """What one node has of one author.

    Attributes:
        stored: The total size of the author's logs.
        hidden: How many of those entries are erased, hidden by a fork, or missing.
        cause: `FORKED` or else `ERASED` if that applies to any log, and otherwise `NOT_ACCEPTED`.
    """

    stored: int = 0
    hidden: int = 0
    cause: Cause = Cause.NOT_ACCEPTED

    @property
    def shown(self) -> int:
        return max(0, self.stored - self.hidden)


@dataclass(frozen=True, slots=True)
class Difference:
    """This node and `peer` show different entries of one author. `there` is only the peer's claim.

    Attributes:
        lacking: An estimate of the entries that the peer shows and this node has never stored. It
            is 0 if only an erasure, a fork or the peer's own gap explains the difference.
    """

    peer: bytes
    author: JournalNode
    here: Holding
    there: Holding
    lacking: int

    @property
    def lacking_there(self) -> int:
        """The peer's `lacking`."""
        return estimate_lacking(self.there, self.here)

    @property
    def is_short_here(self) -> bool:
        """Whether the peer shows, or may show, entries that this node does not."""
        return self.lacking > 0 or (self.here.hidden > 0 and self.here.shown <= self.there.shown)


def estimate_lacking(short: Holding, other: Holding) -> int:
    """Estimate how many entries `other` shows that `short` has never stored, given they differ.

    The result is exact in the usual case, in which one copy extends the other.
    """
    if short.cause is Cause.FORKED:
        return 0  # a frozen log is shorter on purpose
    longer_by = other.stored - short.stored
    hides_more = other.hidden - short.hidden
    if longer_by > 0:
        return max(1, longer_by - max(0, hides_more))
    if longer_by == 0 and not short.hidden and not other.hidden:
        return 1  # equal totals with different content: each has a log that the other lacks
    if short.cause is Cause.NOT_ACCEPTED:
        return max(0, -hides_more)  # its own hidden entries are holes, or were withheld
    return 0


@dataclass(frozen=True)
class OwnTally:
    """This node's tally for one link.

    `rows` also has authors whose fingerprint is zero, for example because all of their entries are
    erased. They show what the digest implies, so they are not sent, but they explain a difference.
    """

    rows: Mapping[JournalNode, TallyRow]

    @cached_property
    def sent_rows(self) -> list[TallyRow]:
        rows = (self.rows[author] for author in sorted(self.rows))
        return [row for row in rows if row.fingerprint != _NO_FINGERPRINT]

    @cached_property
    def hash(self) -> bytes | None:
        return tally_hash(self.sent_rows)

    def message(self) -> TallyReply:
        first = self.sent_rows[:TALLY_ROWS_MAX]
        return TallyReply(tuple(first), self.hash, tally_hash(self.sent_rows[TALLY_ROWS_MAX:]))


def tally_hash(rows: Iterable[TallyRow]) -> bytes | None:
    """Hash sorted rows, or return None if there are none.

    Counts and causes are left out, because two nodes can show the same entries for different
    reasons: one has erased an entry that the other never accepted.
    """
    packed = b"".join(row.journal.encode() + b"\0" + row.node + row.fingerprint for row in rows)
    return hashlib.sha256(packed).digest()[:FINGERPRINT_BYTES] if packed else None


def compare_tallies(
    peer: bytes, mine: OwnTally, theirs: TallyReply, stored_by: Callable[[JournalNode], int]
) -> list[Difference]:
    """Return the differences between two tallies of a link whose digests match.

    `stored_by` returns the total size of an author's logs on this node. The result has at most
    TALLY_ROWS_MAX authors, and then `OTHERS` if any more differ.
    """
    their_rows = {JournalNode(row.journal, row.node): row for row in theirs.rows}
    authors = sorted({*their_rows, *mine.rows})
    others_differ = False
    if theirs.rest is not None and their_rows:
        last = max(their_rows)
        authors = [author for author in authors if author <= last]
        my_rest = (row for row in mine.sent_rows if (row.journal, row.node) > last)
        others_differ = tally_hash(my_rest) != theirs.rest
    differences: list[Difference] = []
    for author in authors:
        absent = TallyRow(*author, 0, 0, _NO_FINGERPRINT, Cause.NOT_ACCEPTED)
        my_row = mine.rows.get(author, absent)
        their_row = their_rows.get(author, absent)
        if my_row.fingerprint == their_row.fingerprint:
            continue
        if len(differences) == TALLY_ROWS_MAX:
            others_differ = True
            break
        here = Holding(stored_by(author), my_row.hidden, my_row.cause)
        in_digest = max(0, here.stored - my_row.left_out)  # so the peer has these entries too
        stored_there = min(in_digest + their_row.left_out, SIZE_MAX)
        there = Holding(stored_there, their_row.hidden, their_row.cause)
        differences.append(Difference(peer, author, here, there, estimate_lacking(here, there)))
    if others_differ:
        differences.append(Difference(peer, OTHERS, Holding(), Holding(), 0))
    return differences
