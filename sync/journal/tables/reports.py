"""Number each journal's erased entries, so that applications can delete their copies."""

from collections.abc import Iterable

from sync.journal.entry import EntryPlace
from sync.sql import SqlConnection


class ErasureReports:
    """The places of erased entries, numbered from 0 in the order in which they were erased here."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database

    def add(self, journal: str, places: Iterable[EntryPlace]) -> None:
        sql = "INSERT OR IGNORE INTO erasure_reports VALUES (?, ?, lower(hex(randomblob(8))), ?, ?)"
        for place in places:
            self._db.execute(sql, (journal, self.count(journal), *place))

    def count(self, journal: str) -> int:
        sql = "SELECT max(number) + 1 FROM erasure_reports WHERE journal = ?"
        return int(self._db.value(sql, (journal,)) or 0)

    def after(self, journal: str, token: str) -> int:
        """Return the number that follows a report. An unknown `token` repeats all reports."""
        sql = "SELECT number + 1 FROM erasure_reports WHERE token = ? AND journal = ?"
        return int(self._db.value(sql, (token, journal)) or 0)

    def read(self, journal: str, start: int, limit: int) -> dict[str, EntryPlace]:
        """Map the tokens of up to `limit` reports, from the number `start` on, to their places."""
        rows = self._db.rows(
            "SELECT token, log, seq FROM erasure_reports WHERE journal = ? AND number >= ?"
            " ORDER BY number LIMIT ?",
            (journal, start, limit),
        )
        return {token: EntryPlace(log, seq) for token, log, seq in rows}
