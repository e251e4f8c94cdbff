"""Answer a query from one snapshot of the database."""

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import Any

from sync.journal.redaction import Redaction
from sync.records.answers import (
    Match,
    ShownRecord,
    Totals,
    UnknownFields,
    first_matches,
    matches_after,
)
from sync.records.conditions import Place, Query
from sync.records.index import RecordIndex
from sync.records.shown import COLUMNS, shown_id, shown_rows
from sync.sql import SqlConnection

# By stored ID, the `RecordInfo` that replaces a record, or None if the record is deleted.
Overlay = Mapping[str, Mapping[str, Any] | None]


class Planner:
    """Runs one query. It may read every record, so use it in a thread, and in a transaction."""

    def __init__(
        self, database: SqlConnection, query: Query, redaction: Redaction, overlay: Overlay
    ) -> None:
        self._db = database
        self._query = query
        self._redaction = redaction
        self.overlay = overlay
        self.records = RecordIndex(database, query.journal)
        self.unknown = UnknownFields(query)

    def first(self, after: Place | None, count: int) -> list[Match]:
        """Return the first `count` matches that follow `after`."""
        return first_matches(self._query, matches_after(self._query, self._scanned(), after), count)

    def totals(self, summed: str | None) -> Totals:
        totals = Totals(self._query, summed)
        totals.add(self._scanned(with_conflicts=True))
        return totals

    def _scanned(self, *, with_conflicts: bool = False) -> Iterator[ShownRecord]:
        sql = f"SELECT {COLUMNS} FROM journal_records r WHERE journal = ? AND value NOT NULL"  # noqa: S608
        rows = self._db.execute(sql, (self._query.journal,))
        return self.unknown.watch(chain(self._shown(rows, with_conflicts), self._staged()))

    def _shown(
        self, rows: Iterable[tuple[Any, ...]], with_conflicts: bool
    ) -> Iterator[ShownRecord]:
        for row, key_id, fields in shown_rows(rows, self._redaction):
            if row.id in self.overlay:
                continue
            conflicts = ()
            if with_conflicts and row.has_conflicts:
                conflicts = self._redaction.data(list(self.records.merged(row.id).conflicts()))
            yield ShownRecord(row.id, key_id, fields, conflicts)

    def _staged(self) -> Iterator[ShownRecord]:
        for record_id, info in self.overlay.items():
            if info is not None:
                key_id = shown_id(self._redaction, record_id, self.records.row(record_id).number)
                conflicts = self._redaction.data(list(info["conflicts"]))
                yield ShownRecord(record_id, key_id, self._redaction.data(info["value"]), conflicts)
