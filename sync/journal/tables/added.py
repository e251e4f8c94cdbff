"""Store the entries for which a consumer's agent had made its additions before a restore.

A restored consumer handles those entries again, because the agent's database has lost their
effects. The additions to a shared record have returned from a peer, so they must be left out.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from sync.journal.tables.handled import EntryRange
from sync.sql import SqlConnection

ADDED_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS consumer_added (
        consumer TEXT NOT NULL, log BLOB NOT NULL, start INTEGER NOT NULL, stop INTEGER NOT NULL,
        journal TEXT NOT NULL,  -- that has the additions
        PRIMARY KEY (consumer, log, stop, start, journal)
    ) STRICT, WITHOUT ROWID""",
)


class AddedTable:
    """Change it in a transaction. `HandledTable.forget` deletes a consumer's rows."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database

    def add(self, consumer: str, journal: str, ranges: Iterable[EntryRange]) -> None:
        sql = "INSERT OR IGNORE INTO consumer_added VALUES (?, ?, ?, ?, ?)"
        for part in ranges:
            self._db.execute(sql, (consumer, *part, journal))

    def journals(self, consumer: str, ranges: Sequence[EntryRange]) -> set[str]:
        """Return the journals that have the additions for any of these entries."""
        return {journal for part in ranges for journal, _, _ in self._overlapping(consumer, part)}

    def count_alike(self, consumer: str, ranges: Sequence[EntryRange]) -> int:
        """Count the leading entries whose additions are in the same journals as the first's.

        An agent may sum up a whole batch in one addition, so a batch must not mix the two kinds.
        """
        count = 0
        first = None
        for journals in self._by_entry(consumer, ranges):
            first = journals if first is None else first
            if journals != first:
                break
            count += 1
        return count

    def _by_entry(self, consumer: str, ranges: Sequence[EntryRange]) -> Iterator[set[str]]:
        for part in ranges:
            by_seq: dict[int, set[str]] = {seq: set() for seq in range(part.start, part.stop)}
            for journal, start, stop in self._overlapping(consumer, part):
                for seq in range(max(start, part.start), min(stop, part.stop)):
                    by_seq[seq].add(journal)
            yield from by_seq.values()

    def _overlapping(self, consumer: str, part: EntryRange) -> list[tuple[str, int, int]]:
        return self._db.rows(
            "SELECT journal, start, stop FROM consumer_added"
            " WHERE consumer = ? AND log = ? AND stop > ? AND start < ?",
            (consumer, *part),
        )
