"""Store the entries of logs, and compute Merkle roots over them.

Storing an entry inserts into two B-trees, the log and the time index. `sync.search` indexes words
and IDs later.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, Final

from sync.errors import DatabaseDamaged, EntriesRemoved
from sync.journal.entry import has_tombstones, is_tombstone, leaves_of
from sync.journal.tables.holes import HoleTable
from sync.journal.tables.rows import Batch, Log
from sync.journal.tables.schema import JOURNAL_ID
from sync.journal.tables.tombstones import ENTRIES_AND_TOMBSTONES
from sync.merkle import Frontier, peak_ranges, root, split
from sync.sql import SqlConnection

SUBTREE: Final = 256  # leaves covered by one stored hash
_ROWS_A_STATEMENT: Final = 64


class EntryTable:
    """The signed entries, and the stored hashes of their subtrees."""

    def __init__(self, database: SqlConnection, holes: HoleTable) -> None:
        self._db = database
        self._holes = holes

    def insert(self, log: Log, batch: Batch) -> None:
        """Store the entries after `log.frontier`, and the roots of the subtrees they complete."""
        journal = self._db.value("SELECT journal FROM journal_logs WHERE id = ?", (log.row,))
        # Entries after a fork are moved aside, not deleted, and are never mixed with the common
        # part.
        seqs = range(log.size, log.size + len(batch.entries))
        rows = list(zip(seqs, batch.times, batch.entries, strict=True))
        if has_tombstones(batch.entries):
            for seq, _, data in rows:
                if is_tombstone(data):
                    sql = "INSERT INTO journal_tombstones VALUES (?, ?, ?, false)"
                    self._db.execute(sql, (log.row, seq, data))
            rows = [row for row in rows if not is_tombstone(row[2])]
        for first in range(0, len(rows), _ROWS_A_STATEMENT):
            part = rows[first : first + _ROWS_A_STATEMENT]
            params: list[Any] = []
            for seq, time, data in part:
                params += (log.row, seq, journal, time, data)
            values = ",".join(["(?,?,?,?,?)"] * len(part))
            self._db.execute(f"INSERT INTO journal_entries VALUES {values}", params)
        for number, head in complete_subtrees(log.frontier, batch.leaves):
            self._db.execute(
                "INSERT OR REPLACE INTO journal_subtrees VALUES (?, ?, ?)", (log.row, number, head)
            )

    def read(self, log: Log, start: int, end: int) -> Iterator[bytes]:
        """Yield the encoded entries and the tombstones in a range."""
        return (data for _, data in self._db.execute(ENTRIES_AND_TOMBSTONES, (log.row, start, end)))

    def has(self, log: Log, seq: int) -> bool:
        sql = "SELECT 1 FROM journal_entries WHERE log = ? AND seq = ?"
        return bool(self._db.value(sql, (log.row, seq)))

    def end_before(self, log: Log, end: int) -> int:
        """Return the index that follows the last stored entry before `end`, or 0."""
        sql = "SELECT max(seq) + 1 FROM journal_entries WHERE log = ? AND seq < ?"
        return int(self._db.value(sql, (log.row, end)) or 0)

    def matches(self, log: Log, start: int, entries: Sequence[bytes]) -> bool:
        """Return whether `entries` match the stored entries starting at index `start`."""
        return leaves_of(list(self.read(log, start, start + len(entries)))) == leaves_of(entries)

    def first_times(self, log: Log, limit: int) -> list[tuple[int, int]]:
        """Return (sequence number, time) for a log's first stored entries."""
        sql = "SELECT seq, time FROM journal_entries WHERE log = ? AND seq < ? ORDER BY seq LIMIT ?"
        return self._db.rows(sql, (log.row, log.size, limit))

    def oldest(
        self, journal: str, limit: int, *, if_synced: bool = False
    ) -> list[tuple[bytes, int, int]]:
        """Return (log ID, sequence number, size) for the journal's oldest entries."""
        return self._db.rows(
            "SELECT l.key, e.seq, length(e.data) FROM journal_entries e"
            " INDEXED BY journal_entries_order CROSS JOIN journal_logs l ON l.id = e.log"
            f" WHERE e.journal = {JOURNAL_ID} AND e.seq < l.size"
            " AND NOT (? AND l.unsynced_from IS NOT NULL) ORDER BY e.time LIMIT ?",
            (journal, if_synced, limit),
        )

    def last_time(self, until: int) -> int:
        """Return the latest timestamp in any journal that is not after `until`, or 0 if none is."""
        found = 0
        for (journal,) in self._db.rows("SELECT id FROM journal_names"):
            last = self._db.value(
                "SELECT max(time) FROM journal_entries WHERE journal = ? AND time <= ?",
                (journal, until),
            )
            found = max(found, last or 0)
        return found

    def frontier(self, log: Log, size: int) -> Frontier:
        """Return the Merkle frontier of the first `size` entries, which must not end in a gap."""
        gap_ends = [hole.end for hole in self._holes.of(log) if hole.end <= size]
        prefix = replace(log, whole_from=max(gap_ends, default=0))
        peaks = (self.subtree(prefix, start, start + count) for start, count in peak_ranges(size))
        return Frontier(size, tuple(peaks))

    def subtree(self, log: Log, start: int, end: int) -> bytes:
        """Return the Merkle root of the leaves from `start` to `end`.

        Raises:
            DatabaseDamaged: A leaf is missing.
            EntriesRemoved: The root depends on a leaf before the end of the last gap.
        """
        if start < log.whole_from:
            holes = [hole for hole in self._holes.of(log) if hole.end <= log.whole_from]
            return self._subtree_over_hole(log, holes[-1].after, start, end)
        if start % SUBTREE or end - start < SUBTREE:
            return root(self._leaves(log, start, end))
        first = start // SUBTREE
        last = end // SUBTREE
        hashes = [
            found
            for (found,) in self._db.rows(
                "SELECT hash FROM journal_subtrees WHERE log = ? AND number >= ? AND number < ?"
                " ORDER BY number",
                (log.row, first, last),
            )
        ]
        if len(hashes) != last - first:
            raise DatabaseDamaged(f"journal {log.name.journal}", "a stored hash is missing")
        rest = self._leaves(log, last * SUBTREE, end)
        # An unpaired last node moves up a level unhashed, as in RFC 6962.
        return root([*hashes, root(rest)] if rest else hashes)

    def _subtree_over_hole(self, log: Log, base: Frontier, start: int, end: int) -> bytes:
        if start >= base.size:
            return self.subtree(log, start, end)
        if end > base.size:
            middle = start + split(end - start)
            halves = ((start, middle), (middle, end))
            return root([self._subtree_over_hole(log, base, *half) for half in halves])
        for place, peak in zip(peak_ranges(base.size), base.peaks, strict=True):
            if place == (start, end - start):
                return peak
        raise EntriesRemoved(
            f"the required entries of journal {log.name.journal} are not stored on this node"
        )

    def _leaves(self, log: Log, start: int, end: int) -> list[bytes]:
        leaves = leaves_of(list(self.read(log, start, end)))
        if len(leaves) != max(0, end - start):
            raise DatabaseDamaged(f"journal {log.name.journal}", "an entry is missing")
        return leaves


def complete_subtrees(edge: Frontier, leaves: Sequence[bytes]) -> Iterator[tuple[int, bytes]]:
    """Yield (block number, Merkle root) for each block that appending `leaves` completes.

    A block is an aligned range of SUBTREE leaves. `edge` is the tree's Merkle frontier before the
    append.
    """
    begun = edge.size % SUBTREE
    # The last peaks belong to the incomplete subtree.
    subtree = Frontier(begun, edge.peaks[len(edge.peaks) - begun.bit_count() :])
    for number in range(edge.size // SUBTREE, (edge.size + len(leaves)) // SUBTREE):
        lacking = SUBTREE - subtree.size
        yield number, subtree.extended(leaves[:lacking]).root
        subtree = Frontier()
        leaves = leaves[lacking:]
