"""Store what the tallies have shown, so that a node can report it while its peers are away."""
# ruff: noqa: S608 - only constants are interpolated into SQL

from collections.abc import Iterable, Mapping
from typing import Any, Final

from sync.journal.differences import Difference, Holding
from sync.journal.messages import Cause
from sync.journal.terms import CUT_OFF_MARKS, JournalNode, Mark
from sync.sql import SqlConnection

DIFFERENCES_SCHEMA: Final = (
    # Only the differences in which the peer shows entries that this node does not. A hub can differ
    # from each station in every other station's entries, which change with each write.
    """CREATE TABLE IF NOT EXISTS peer_differences (
        peer BLOB NOT NULL, journal TEXT NOT NULL, node BLOB NOT NULL,
        stored_here INTEGER NOT NULL, hidden_here INTEGER NOT NULL, cause_here INTEGER NOT NULL,
        stored_there INTEGER NOT NULL, hidden_there INTEGER NOT NULL, cause_there INTEGER NOT NULL,
        lacking INTEGER NOT NULL, PRIMARY KEY (peer, journal, node)
    ) STRICT, WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS peer_differences_journal ON peer_differences (journal, node)",
    # An acknowledged erasure must not silence entries of the same author that go missing later.
    """CREATE TABLE IF NOT EXISTS acknowledged_differences (
        journal TEXT NOT NULL, node BLOB NOT NULL, is_lacking INTEGER NOT NULL,
        PRIMARY KEY (journal, node, is_lacking)
    ) STRICT, WITHOUT ROWID""",
    "CREATE TABLE IF NOT EXISTS own_writers_only (journal TEXT PRIMARY KEY) STRICT, WITHOUT ROWID",
    """CREATE TABLE IF NOT EXISTS peer_marks (  -- see `Mark`; a journal without one has no row
        peer BLOB NOT NULL, journal TEXT NOT NULL, marks INTEGER NOT NULL,
        PRIMARY KEY (peer, journal)
    ) STRICT, WITHOUT ROWID""",
    # The read-only offers that the owner has accepted. A later demotion has no row.
    """CREATE TABLE IF NOT EXISTS accepted_read_only (
        peer BLOB NOT NULL, journal TEXT NOT NULL, PRIMARY KEY (peer, journal)
    ) STRICT, WITHOUT ROWID""",
)
_SELECT: Final = "SELECT * FROM peer_differences"


class DifferenceTable:
    """The stored differences, the owner's acknowledgments, and the marks that peers have sent."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database

    def with_peer(self, peer: bytes) -> list[Difference]:
        rows = self._db.rows(f"{_SELECT} WHERE peer = ? ORDER BY journal, node", (peer,))
        return list(map(_difference, rows))

    def in_journal(self, journal: str, limit: int) -> list[Difference]:
        sql = f"{_SELECT} WHERE journal = ? ORDER BY node, peer LIMIT ?"
        return list(map(_difference, self._db.rows(sql, (journal, limit))))

    def replace(self, peer: bytes, differences: Iterable[Difference]) -> None:
        """Store the current differences with `peer`. This writes nothing if none has changed."""
        wanted = {difference for difference in differences if difference.is_short_here}
        stored = set(self.with_peer(peer))
        for old in stored - wanted:
            sql = "DELETE FROM peer_differences WHERE (peer, journal, node) = (?, ?, ?)"
            self._db.execute(sql, (peer, *old.author))
        for new in wanted - stored:
            here = (new.here.stored, new.here.hidden, new.here.cause.value)
            there = (new.there.stored, new.there.hidden, new.there.cause.value)
            row = (peer, *new.author, *here, *there, new.lacking)
            self._db.execute(f"INSERT INTO peer_differences VALUES ({', '.join('?' * 10)})", row)

    def acknowledge(self, difference: Difference) -> None:
        row = (*difference.author, difference.lacking > 0)
        self._db.execute("INSERT OR IGNORE INTO acknowledged_differences VALUES (?, ?, ?)", row)

    def is_acknowledged(self, difference: Difference) -> bool:
        sql = "SELECT 1 FROM acknowledged_differences WHERE (journal, node, is_lacking) = (?, ?, ?)"
        return bool(self._db.value(sql, (*difference.author, difference.lacking > 0)))

    def forget_acknowledgment(self, author: JournalNode) -> None:
        """Warn about `author` again, unless a stored difference still needs the acknowledgment."""
        self._db.execute(
            "DELETE FROM acknowledged_differences WHERE (journal, node) = (?1, ?2) AND NOT EXISTS"
            " (SELECT 1 FROM peer_differences WHERE (journal, node) = (?1, ?2))",
            author,
        )

    def own_writers_only(self) -> frozenset[str]:
        """Return the journals in which the owner has said that strangers are left out."""
        return frozenset(name for (name,) in self._db.rows("SELECT journal FROM own_writers_only"))

    def set_own_writers_only(self, journal: str, *, is_set: bool) -> None:
        if is_set:
            self._db.execute("INSERT OR IGNORE INTO own_writers_only VALUES (?)", (journal,))
        else:
            self._db.execute("DELETE FROM own_writers_only WHERE journal = ?", (journal,))

    def marks_of(self, peer: bytes) -> dict[str, Mark]:
        """Return the marks that `peer` last sent, by journal. Unmarked journals are omitted."""
        rows = self._db.rows("SELECT journal, marks FROM peer_marks WHERE peer = ?", (peer,))
        return {journal: Mark(marks) for journal, marks in rows}

    def peers_marking(self, journal: str, mark: Mark) -> list[bytes]:
        sql = "SELECT peer FROM peer_marks WHERE journal = ? AND marks & ?"
        return [peer for (peer,) in self._db.rows(sql, (journal, int(mark)))]

    def journals_marked(self, mark: Mark) -> list[str]:
        sql = "SELECT DISTINCT journal FROM peer_marks WHERE marks & ? ORDER BY journal"
        return [journal for (journal,) in self._db.rows(sql, (int(mark),))]

    def accept_read_only(self, peer: bytes, journal: str) -> None:
        self._db.execute("INSERT OR IGNORE INTO accepted_read_only VALUES (?, ?)", (peer, journal))

    def accepted_read_only(self, journal: str) -> set[bytes]:
        """Return the peers whose read-only offer of `journal` the owner has accepted."""
        sql = "SELECT peer FROM accepted_read_only WHERE journal = ?"
        return {peer for (peer,) in self._db.rows(sql, (journal,))}

    def forget_read_only(self, peer: bytes, journal: str) -> None:
        sql = "DELETE FROM accepted_read_only WHERE peer = ? AND journal = ?"
        self._db.execute(sql, (peer, journal))

    def end_read_only(self, peer: bytes, offered: Mapping[str, Mark]) -> None:
        """Forget the acceptance of each journal that `peer` now offers for writing."""
        sql = "SELECT journal FROM accepted_read_only WHERE peer = ?"
        for (journal,) in self._db.rows(sql, (peer,)):
            if journal in offered and Mark.READ_ONLY not in offered[journal]:
                self.forget_read_only(peer, journal)

    def keep_marks(self, peer: bytes, marks: Mapping[str, Mark]) -> None:
        """Store the bytes of `Names.marks`, and preserve the `CUT_OFF_MARKS`.

        A journal whose share has ended keeps all its old marks, so that it stays read-only.
        """
        merged = dict(marks)
        for journal, bits in self.marks_of(peer).items():
            if Mark.ENDED in bits:
                merged[journal] = bits
            elif Mark.CUT_OFF in bits:
                merged[journal] = merged.get(journal, Mark(0)) | Mark.CUT_OFF
        self._replace_marks(peer, merged)

    def keep_cut_off(self, peer: bytes, *, ended: Iterable[str], above: Iterable[str]) -> list[str]:
        """Replace the `CUT_OFF_MARKS` of `peer`, and return the journals in which they changed."""
        before = self.marks_of(peer)
        marks = {name: bits & ~CUT_OFF_MARKS for name, bits in before.items()}
        for journals, mark in (ended, Mark.ENDED), (above, Mark.CUT_OFF):
            for journal in journals:
                marks[journal] = marks.get(journal, Mark(0)) | mark
        self._replace_marks(peer, {name: bits for name, bits in marks.items() if bits})
        return sorted(name for name, bits in marks.items() if bits != before.get(name))

    def has_shared(self, peer: bytes, journal: str) -> bool:
        """Return whether `peer` has ever synced `journal` with this node, or has marks for it."""
        sql = "SELECT 1 FROM journal_peers WHERE journal = ? AND peer = ?"
        return journal in self.marks_of(peer) or bool(self._db.value(sql, (journal, peer)))

    def cut_off_marks(self, upstream: bytes | None, journal: str) -> Mark:
        """Return why the branch below `upstream` is cut off, or no mark if it is not."""
        sql = "SELECT marks FROM peer_marks WHERE peer = ? AND journal = ?"
        bits = self._db.value(sql, (upstream, journal)) if upstream else 0
        return CUT_OFF_MARKS & (bits or 0)

    def _replace_marks(self, peer: bytes, marks: Mapping[str, Mark]) -> None:
        if marks != self.marks_of(peer):
            self._db.execute("DELETE FROM peer_marks WHERE peer = ?", (peer,))
            for journal, bits in marks.items():
                row = (peer, journal, int(bits))
                self._db.execute("INSERT INTO peer_marks VALUES (?, ?, ?)", row)


def _difference(row: tuple[Any, ...]) -> Difference:
    peer, journal, node = row[:3]
    here = Holding(row[3], row[4], Cause(row[5]))
    there = Holding(row[6], row[7], Cause(row[8]))
    return Difference(peer, JournalNode(journal, node), here, there, row[9])


def has_difference_tables(database: SqlConnection) -> bool:
    return database.has_table("peer_differences")


def forget_acknowledged_differences(database: SqlConnection, journal: str) -> None:
    database.execute("DELETE FROM acknowledged_differences WHERE journal = ?", (journal,))
