"""Number each journal's erased entries, so that applications can delete their copies."""

import struct
from collections.abc import Iterable
from typing import Final

from sync.journal.entry import EntryPlace
from sync.sql import SqlConnection

_VOID: Final = struct.Struct(">16sQ")  # the `log` of a void report


class ErasureReports:
    """The places of erased entries, numbered from 0 in the order in which they were erased here."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database

    def add(self, journal: str, places: Iterable[EntryPlace]) -> None:
        sql = "INSERT OR IGNORE INTO erasure_reports VALUES (?, ?, lower(hex(randomblob(8))), ?, ?)"
        for place in places:
            self._db.execute(sql, (journal, self.count(journal), *place))

    def withdraw(self, place: EntryPlace) -> int | None:
        """Void the report of an entry that has returned, and return its number, if it has one.

        The row stays, because positions refer to its number and token. Its `log` then holds the
        whole place, and its `seq` the number, so that the entry can get another report.
        """
        sql = "UPDATE erasure_reports SET log = ?, seq = number WHERE log = ? AND seq = ?"
        rows = self._db.rows(f"{sql} RETURNING number", (_VOID.pack(*place), *place))
        return rows[0][0] if rows else None

    def last_token(self, journal: str) -> str:
        sql = "SELECT token FROM erasure_reports WHERE journal = ? ORDER BY number DESC LIMIT 1"
        return str(self._db.value(sql, (journal,)) or "")

    def between(self, journal: str, start: int, stop: int) -> list[tuple[EntryPlace, bool]]:
        """Return (place, whether it is void) for the reports from `start` to just before `stop`."""
        rows = self._db.rows(
            "SELECT log, seq FROM erasure_reports WHERE journal = ? AND number >= ? AND number < ?"
            " ORDER BY number",
            (journal, start, stop),
        )
        return [
            (EntryPlace(*_VOID.unpack(log)), True)
            if len(log) == _VOID.size
            else (EntryPlace(log, seq), False)
            for log, seq in rows
        ]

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
            " AND length(log) <> ? ORDER BY number LIMIT ?",
            (journal, start, _VOID.size, limit),
        )
        return {token: EntryPlace(log, seq) for token, log, seq in rows}
