"""Store the entries that rulings have hidden. Spec: docs/spec/trees.md §6.

A hidden entry leaves an ordinary tombstone, so no read can find it. It keeps using its quota, and
its files keep their rows, until it is destroyed.
"""

from typing import NamedTuple

from sync.journal.entry import TOMBSTONE_BYTES, EntryPlace
from sync.sql import SqlConnection


class Binned(NamedTuple):
    """A row of `tree_bin`, without its entry."""

    log: bytes
    seq: int
    journal: str
    time: int
    record: str | None
    decider: bytes
    is_cut: bool
    since_ms: int | None


class BinTable:
    """The hidden entries of all journals. Change it in a transaction."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database

    def entry(self, place: EntryPlace) -> bytes | None:
        sql = "SELECT data FROM tree_bin WHERE log = ? AND seq = ?"
        data: bytes | None = self._db.value(sql, place)
        return data

    def is_timed(self, place: EntryPlace) -> bool:
        sql = "SELECT since_ms NOT NULL FROM tree_bin WHERE log = ? AND seq = ?"
        return bool(self._db.value(sql, place))

    def put(self, row: Binned, data: bytes) -> None:
        """Add an entry, or update why it is hidden. Its time in the bin does not start again."""
        self._db.execute(
            "INSERT INTO tree_bin VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET"
            " decider = ?6, is_cut = ?7, since_ms = iif(?8 IS NULL, NULL, coalesce(since_ms, ?8))",
            (*row, len(data), data),
        )

    def delete(self, log_id: bytes, start: int, end: int) -> int:
        """Delete a range of a log, and return the bytes that this frees in its quota."""
        sql = "DELETE FROM tree_bin WHERE log = ? AND seq >= ? AND seq < ? RETURNING size_bytes"
        return sum(size - TOMBSTONE_BYTES for (size,) in self._db.rows(sql, (log_id, start, end)))

    def of_record(self, journal: str, record_id: str) -> list[EntryPlace]:
        sql = "SELECT log, seq FROM tree_bin WHERE journal = ? AND record = ?"
        return list(map(EntryPlace._make, self._db.rows(sql, (journal, record_id))))

    def expired(self, journal: str, since_ms: int, limit: int) -> list[EntryPlace]:
        sql = "SELECT log, seq FROM tree_bin WHERE journal = ? AND since_ms <= ? LIMIT ?"
        return list(map(EntryPlace._make, self._db.rows(sql, (journal, since_ms, limit))))

    def first_since_ms(self, journal: str) -> int | None:
        sql = "SELECT min(since_ms) FROM tree_bin WHERE journal = ? AND since_ms NOT NULL"
        found: int | None = self._db.value(sql, (journal,))
        return found

    def last_since_ms(self, journal: str) -> int | None:
        sql = "SELECT max(since_ms) FROM tree_bin WHERE journal = ? AND since_ms NOT NULL"
        found: int | None = self._db.value(sql, (journal,))
        return found

    def size_bytes(self, journal: str) -> int:
        sql = "SELECT total(size_bytes) FROM tree_bin WHERE journal = ?"
        return int(self._db.value(sql, (journal,)))

    def oldest(
        self, journal: str, before: int, limit: int, *, if_synced: bool
    ) -> list[tuple[EntryPlace, int]]:
        """Return the places and sizes of the oldest entries that are dated before `before`."""
        rows = self._db.rows(
            "SELECT log, seq, size_bytes FROM tree_bin WHERE journal = ? AND time < ?"
            " AND NOT (? AND seq >= coalesce((SELECT unsynced_from FROM journal_logs"
            " WHERE key = log), seq + 1)) ORDER BY time LIMIT ?",
            (journal, before, if_synced, limit),
        )
        return [(EntryPlace(log, seq), size_bytes) for log, seq, size_bytes in rows]
