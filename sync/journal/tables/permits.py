"""Store permits. A *permit* lets one peer supply the logs of one author that is not admitted.

No rule can merge a revoked key's entries automatically, because a signature does not show
whether the key's owner or its thief made it. So a permit has only two sources:

- The **owner** has looked at a report, and permits that number of entries for a limited time. A
  peer that lies, or a thief who keeps writing, therefore cannot turn it into a standing right.
  A count does not say *which* entries, so the permit also records how many the peer had. It takes
  effect on a link only once a tally shows that the peer has gained none since.
- The **informant** is the peer that first told this node of the revocation. It stopped accepting
  the author before it told us, so whatever it has predates our knowledge, and needs no count.
  Its time starts when it can first be used, so that a tally that never settles cannot prolong it.

A new device learns of lost devices before it joins any journal, so the table `informants` remembers
who told it until `features/journal/device_shares.py` has joined that peer's journals.

`tallies.py` ends a permit once the peer has nothing more to supply. Spec: docs/spec/tallies.md.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

from collections.abc import Iterable
from itertools import islice
from typing import Final, NamedTuple

from sync.clock import DAY_MS
from sync.journal.terms import JournalNode
from sync.sql import SqlConnection

PERMIT_MS: Final = DAY_MS  # long enough for a station that connects once a day
INFORMED_MAX: Final = 1_024  # permits per informant, which can make up keys and revoke them
# An own device announces its journals within seconds. If it has none, it is forgotten after this
# time, so that it cannot supply a thief's entries to a journal that is shared much later.
REMEMBERED_MS: Final = DAY_MS
PERMITS_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS permits (
        peer BLOB NOT NULL, journal TEXT NOT NULL, node BLOB NOT NULL,
        remaining INTEGER, stored_there INTEGER, until_ms INTEGER,  -- null for a new informant
        PRIMARY KEY (peer, journal, node)
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS informants (
        node BLOB PRIMARY KEY, peer BLOB NOT NULL, since_ms INTEGER NOT NULL
    ) STRICT, WITHOUT ROWID""",
)
_ONE: Final = "WHERE (peer, journal, node) = (?1, ?2, ?3)"


class Permit(NamedTuple):
    """A stored permit. Its counts of entries are None for an informant."""

    author: JournalNode
    remaining: int | None
    stored_there: int | None  # what the peer had of the author, according to the owner's report


class PermitTable:
    """The permits that this node holds. Change them in a transaction.

    Attributes:
        exceeded: For each peer and author, the size of a batch that did not fit the owner's permit.
            A tally only gives a lower bound if each side has logs that the other lacks, and a batch
            cannot be stored in part, so the next report must show at least this number. It is 0 if
            the permit ended because the peer had gained entries since the report.
    """

    def __init__(self, database: SqlConnection) -> None:
        self._db = database
        self.exceeded: dict[tuple[bytes, JournalNode], int] = {}

    def of(self, peer: bytes) -> list[Permit]:
        sql = "SELECT journal, node, remaining, stored_there FROM permits WHERE peer = ?"
        rows = self._db.rows(f"{sql} ORDER BY journal, node", (peer,))
        return [Permit(JournalNode(journal, node), *counts) for journal, node, *counts in rows]

    def grant(
        self, peer: bytes, author: JournalNode, count: int, *, stored_there: int, now_ms: int
    ) -> None:
        """Permit `count` entries for the owner. This replaces an earlier permit."""
        row = (peer, *author, count, stored_there, now_ms + PERMIT_MS)
        self._db.execute("REPLACE INTO permits VALUES (?, ?, ?, ?, ?, ?)", row)

    def inform(self, peer: bytes, authors: Iterable[JournalNode]) -> None:
        """Permit the informant `peer` to supply all that it has of `authors`."""
        count = self._db.value("SELECT count(*) FROM permits WHERE peer = ?", (peer,))
        for author in islice(authors, max(0, INFORMED_MAX - count)):
            sql = "INSERT OR IGNORE INTO permits VALUES (?, ?, ?, NULL, NULL, NULL)"
            self._db.execute(sql, (peer, *author))

    def remember(self, peer: bytes, nodes: Iterable[bytes], *, now_ms: int) -> None:
        """Remember the informant of the lost devices `nodes`, for `inform_remembered`."""
        for node in nodes:
            sql = "INSERT OR IGNORE INTO informants VALUES (?, ?, ?)"
            self._db.execute(sql, (node, peer, now_ms))

    def remembered(self) -> set[bytes]:
        """Return the informants that `remember` has stored."""
        return {peer for (peer,) in self._db.rows("SELECT DISTINCT peer FROM informants")}

    def inform_remembered(self, journal: str, now_ms: int) -> None:
        """Give the remembered informants their permits in a journal that this node is joining."""
        self._db.execute(
            "INSERT OR IGNORE INTO permits SELECT peer, ?, node, NULL, NULL, NULL FROM informants"
            " WHERE abs(? - since_ms) <= ?",
            (journal, now_ms, REMEMBERED_MS),
        )

    def forget(self, peer: bytes) -> None:
        """Stop remembering an informant. The permits that it already has stay."""
        self._db.execute("DELETE FROM informants WHERE peer = ?", (peer,))

    def covers(self, peer: bytes, author: JournalNode, count: int) -> bool:
        """Return whether a permit covers a batch of `count` entries. A larger batch uses it up."""
        sql = f"SELECT coalesce(remaining >= ?4, true) FROM permits {_ONE}"
        is_covered = self._db.value(sql, (peer, *author, count))
        if is_covered is not None and not is_covered:
            self.exceeded[peer, author] = count
            self.use(peer, author, count)
        return bool(is_covered)

    def use(self, peer: bytes, author: JournalNode, count: int) -> None:
        sql = f"UPDATE permits SET remaining = max(0, remaining - ?4) {_ONE}"
        self._db.execute(sql, (peer, *author, count))

    def end(self, peer: bytes, author: JournalNode) -> None:
        self._db.execute(f"DELETE FROM permits {_ONE}", (peer, *author))

    def start_time(self, peer: bytes, authors: Iterable[JournalNode], now_ms: int) -> None:
        """Start the time of the informant's permits for `authors`, unless it is running."""
        for author in authors:
            sql = f"UPDATE permits SET until_ms = ?4 {_ONE} AND until_ms IS NULL"
            self._db.execute(sql, (peer, *author, now_ms + PERMIT_MS))

    def expire(self, peer: bytes, now_ms: int) -> None:
        """End the permits that have run out, or that a wrong clock dated too late."""
        self._db.execute(
            "DELETE FROM permits WHERE peer = ? AND until_ms NOT BETWEEN ?2 AND ?2 + 2 * ?3",
            (peer, now_ms, PERMIT_MS),
        )
