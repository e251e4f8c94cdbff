"""Store the gaps in logs.

A log may have gaps (called holes in the schema) where entries were removed or no peer had them.
Each gap stores the Merkle frontiers at both ends, so later entries can still be verified.
"""

from collections.abc import Sequence
from typing import Final

from sync.journal.tables.rows import Hole, Log
from sync.merkle import Frontier
from sync.sql import SqlConnection

COUNT_HOLES: Final = (
    "UPDATE journal_logs SET (missing, whole_from) = (SELECT coalesce(sum(stop - start), 0),"
    " coalesce(max(stop), 0) FROM journal_holes WHERE log = ?1) WHERE id = ?1"
)
_INCOMPLETE: Final = (
    "WHERE (missing OR withheld) AND journal = (SELECT id FROM journal_names WHERE name = ?)"
)
# This takes a journal's name, and selects each log with missing entries.
INCOMPLETE_LOGS: Final = f"SELECT key, size, removed FROM journal_logs {_INCOMPLETE}"  # noqa: S608


class HoleTable:
    """The ranges of entries that are missing from each log."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database

    def of(self, log: Log) -> list[Hole]:
        """Return the ranges of entries that are missing from a log, in order."""
        rows = self._db.rows(
            "SELECT start, start_peaks, stop, stop_peaks FROM journal_holes WHERE log = ?"
            " ORDER BY start",
            (log.row,),
        )
        return [Hole(Frontier.parse(*row[:2]), Frontier.parse(*row[2:])) for row in rows]

    def to_fill(self, after: int, limit: int) -> list[tuple[int, bytes, int]]:
        """Return (gap ID, log ID, first index) for ranges of missing entries to request from peers.

        Only gap IDs above `after` are listed. Entries that this node removed itself are left out.
        """
        return self._db.rows(
            "SELECT h.id, l.key, h.start FROM journal_holes h CROSS JOIN journal_logs l"
            " ON l.id = h.log WHERE h.id > ? AND h.start >= l.removed AND l.frozen_at IS NULL"
            " ORDER BY h.id LIMIT ?",
            (after, limit),
        )

    def last_id(self) -> int:
        return int(self._db.value("SELECT coalesce(max(id), 0) FROM journal_holes"))

    def replace(self, log: Log, old: Sequence[Hole], new: Sequence[Hole]) -> None:
        """Replace the gaps (missing entry ranges) `old` with `new`.

        New gaps get higher IDs, so that they are requested from every peer.
        """
        last = self.last_id()
        for hole in old:
            sql = "DELETE FROM journal_holes WHERE log = ? AND start = ?"
            self._db.execute(sql, (log.row, hole.start))
        for number, hole in enumerate(new, start=last + 1):
            if hole.start < hole.end:
                self._db.execute(
                    "INSERT INTO journal_holes VALUES (?, ?, ?, ?, ?, ?)",
                    (number, log.row, hole.start, bytes(hole.before), hole.end, bytes(hole.after)),
                )
        self._db.execute(COUNT_HOLES, (log.row,))


def count_absent_since(snapshot: str) -> str:
    """Return a query for the counts of removed and of lacking entries that are new in a journal.

    `snapshot` names a table with earlier rows of `INCOMPLETE_LOGS`. The query takes the journal.
    """
    return f"""
SELECT total(max(0, removed - known_removed)), total(
    (SELECT total(max(0, stop - max(start, first))) FROM journal_holes WHERE log = l.id)
    + (SELECT count(*) FROM journal_tombstones WHERE log = l.id AND seq >= first AND NOT is_erased))
FROM (SELECT id, journal_logs.removed, coalesce(known.removed, 0) AS known_removed,
    max(journal_logs.removed, coalesce(known.size, 0)) AS first
    FROM journal_logs LEFT JOIN {snapshot} known USING (key) {_INCOMPLETE}) l
"""  # noqa: S608 - only constants
