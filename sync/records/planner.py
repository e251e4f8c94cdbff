"""Answer a query from one snapshot of the database, with its indexes if they exist.

Indexes only propose *candidates*, and `Query.matches` decides. The records that the indexes have
not reached are scanned, and so are all of them if an index is missing. A stopped node, a full disk
and an edit during the query are therefore not special cases, and each answer is exact.

There are two plans for a page. If a condition selects few keys, *start* from those and sort them.
Otherwise *walk* the order until the page is full: matches are then common, so the walk is short.
Either way, SQLite tests the other conditions on their keys before any value is parsed. The slow
case is a walk with conditions that are each wide, but that rarely hold together or early in the
order. It costs a lookup for each record that it passes.

The conditions `conflicts` and `ranges` have no index. SQLite tests them on every row, and only the
few records that pass are parsed.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Any, Final

from sync.journal.redaction import Redaction
from sync.records.answers import (
    Match,
    ShownRecord,
    Totals,
    UnknownFields,
    first_matches,
    matches_after,
    watch_ranges,
)
from sync.records.conditions import Query, SortPlace
from sync.records.index import RecordIndex
from sync.records.key_store import KeyStore
from sync.records.keys import (
    ALL_VALUES,
    OUTDATED,
    FieldIndex,
    FieldView,
    KeySpan,
    Selection,
    incomparable_spans,
    indexes_of,
    order_index,
    selections_of,
)
from sync.records.order import INSTANT, NULL, NUMBER, class_bounds
from sync.records.shown import COLUMNS, shown_id, shown_rows
from sync.records.uncompared import Uncompared
from sync.sql import SqlConnection

FEW_KEYS: Final = 2_000  # sorting this many takes about as long as the rest of a page
_IDS_AT_ONCE: Final = 2_048  # searched for secrets in one step, which takes about 1 ms
_IN_RANGES: Final = """(?2 IS NULL OR EXISTS (
    SELECT 1 FROM journal_patches p CROSS JOIN journal_logs l ON l.id = p.log
    CROSS JOIN json_each(?2, '$."' || lower(hex(l.key)) || '"') span
    WHERE record = r.number AND seq >= span.value ->> 0 AND seq < span.value ->> 1))"""
_VISIBLE: Final = f"SELECT {COLUMNS} FROM journal_records r WHERE value NOT NULL"  # noqa: S608
# By stored ID, the `RecordInfo` that replaces a record, or None if the record is deleted.
Overlay = Mapping[str, Mapping[str, Any] | None]
_Rows = Iterable[tuple[Any, ...]]  # with the `COLUMNS`
_Sql = tuple[str, list[object]]  # with its parameters


class QueryPlanner:
    """Runs one query. It may read every record, so use it in a thread, and in a transaction."""

    def __init__(
        self,
        database: SqlConnection,
        query: Query,
        redaction: Redaction,
        overlay: Overlay,
        *,
        may_use_indexes: bool,
    ) -> None:
        self._db = database
        self._query = query
        self._redaction = redaction
        self._may_use_indexes = may_use_indexes and not query.selects_rows
        self._numbers: dict[FieldIndex, int] = {}  # of the indexes in use
        self._followed = 0  # all of them have reached this change
        self._outdated: set[int] = set()  # records before it whose keys are missing
        self.overlay = overlay
        self.records = RecordIndex(database, query.journal)
        self.unknown = UnknownFields(query)
        self.uncompared = Uncompared(query)

    def first(self, after: SortPlace | None, count: int, *, ahead: int = 0) -> list[Match]:
        """Return the first `count` matches that follow `after`.

        If that takes a scan of the whole journal, return up to `ahead`, which costs little more.
        Only the first page counts the `uncompared` records, because the count covers all pages.
        """
        query = self._query
        indexed: list[Match] = []
        if self._open(indexes_of(query, is_ordered=True)):
            candidates = self._shown(self._indexed(self._in_order(after)))
            indexed = list(islice(matches_after(query, candidates, after), count))
        elif not (query.fields or self.overlay or self._has_secret_id()):
            return list(islice(matches_after(query, self._shown(self._by_id(after)), after), count))
        else:
            count = max(count, ahead)
        records = self._scanned() if after else self._checking_ranges(self._scanned())
        scanned = matches_after(query, records, after)
        matches = first_matches(query, chain(indexed, scanned), count)
        if query.selects_rows:
            self._find_unknown_fields()
        return matches

    def totals(self, summed: str | None, by: Sequence[object] = ()) -> Totals:
        """Count the matches, and sum their field `summed` if there is one."""
        query = self._query
        totals = Totals(query, summed, by)
        if not (summed or by or query.conditions or query.selects_rows or self.overlay):
            # This index is in the order of the last changes, which is close to the order on disk.
            totals.count = self._db.value(
                "SELECT count(*) FROM journal_records INDEXED BY journal_records_change"
                " WHERE journal = ? AND value NOT NULL",
                (query.journal,),
            )
            return totals
        if self._open(indexes_of(query, is_ordered=False)):
            totals.add(self._candidates(selections_of(query), with_conflicts=True))
        totals.add(self._checking_ranges(self._scanned(with_conflicts=True)))
        return totals

    def has_records(self) -> bool:
        sql = "SELECT 1 FROM journal_records WHERE journal = ? AND value NOT NULL LIMIT 1"
        return any(self.overlay.values()) or bool(self._db.value(sql, (self._query.journal,)))

    def changed(self, since: int, numbers: range, limit: int) -> list[tuple[int, str, bool]]:
        """Return the first records among `numbers` whose last change is after the change `since`.

        Each has its number, its ID, and whether it has a patch in the query's `ranges`.
        """
        return self._db.rows(
            f"SELECT number, id, {_IN_RANGES} FROM journal_records r WHERE number IN"  # noqa: S608
            " (SELECT number FROM journal_records INDEXED BY journal_records_change"
            " WHERE journal = ?1 AND change > ?3 AND number >= ?4 AND number < ?5"
            " ORDER BY number LIMIT ?6) ORDER BY number",
            (self._query.journal, self._query.ranges, since, numbers.start, numbers.stop, limit),
        )

    def count_deleted(self) -> int:
        """Count the deleted records with a patch in the query's `ranges`."""
        sql = (
            "SELECT count(*) FROM journal_records r WHERE r.journal = ?1"  # noqa: S608
            f" AND r.value IS NULL AND NOT (stale OR is_oversized) AND {_IN_RANGES}"
        )
        return int(self._db.value(sql, (self._query.journal, self._query.ranges)))

    def _selected(self, rest: str, parameter: object) -> _Rows:
        """Return the rows that pass `conflicts`, `ranges` and the SQL `rest`, which uses ?4."""
        query = self._query
        return self._db.execute(
            f"{_VISIBLE} AND journal = ?1 AND has_conflicts >= ?3 AND {_IN_RANGES} AND {rest}",
            (query.journal, query.ranges, query.conflicts, parameter),
        )

    def _by_id(self, after: SortPlace | None) -> _Rows:
        """Return the rows in the order of their stored IDs, which needs no index of ours."""
        beyond, direction = ("<", "DESC") if self._query.is_descending else (">", "ASC")
        start = f"id {beyond} ?4" if after else "?4 IS NULL"
        return self._selected(f"{start} ORDER BY id {direction}", after and after.id)

    def _has_secret_id(self) -> bool:
        """Return whether the order of the stored IDs could reveal a secret."""
        sql = (
            "SELECT max(id), json_group_array(id) FROM"
            " (SELECT id FROM journal_records WHERE journal = ? AND id > ? ORDER BY id LIMIT ?)"
        )
        last = "" if self._redaction.fingerprint else None
        while last is not None:
            ((last, ids),) = self._db.rows(sql, (self._query.journal, last, _IDS_AT_ONCE))
            if self._redaction.finds_in_text(ids):
                return True
        return False

    def _find_unknown_fields(self) -> None:
        """Look for the query's fields among all records, and not only among the selected ones."""
        rows = self._db.execute(f"{_VISIBLE} AND journal = ?", (self._query.journal,))
        for _ in self.unknown.watch(self._shown(rows)):
            if not self.unknown.names:
                return

    def _open(self, indexes: Sequence[FieldIndex]) -> bool:
        """Use `indexes` and return True, if they all exist."""
        if not (indexes and self._may_use_indexes):
            return False
        stored = KeyStore(self._db, self._query.journal, self._redaction).stored(indexes)
        if len(stored) < len(indexes):
            return False
        self._followed = min(row.followed for row in stored.values())
        for index, (number, _, _) in stored.items():
            self._numbers[index] = number
            sql = "SELECT record FROM journal_record_keys WHERE idx = ? AND key = ?"
            self._outdated.update(record for (record,) in self._db.execute(sql, (number, OUTDATED)))
            sql = "SELECT 1 FROM journal_record_keys WHERE idx = ? AND key > ? LIMIT 1"
            if self._db.value(sql, (number, NULL)):
                self.unknown.names.discard(index.field)
        if self.unknown.names:
            self.unknown.has_records = self.has_records()
        return True

    def _indexed(self, rows: _Rows) -> _Rows:
        """Leave out the records that `_scanned` yields, whose keys may be out of date."""
        for row in rows:
            number, _, _, change, _ = row
            if change <= self._followed and number not in self._outdated:
                yield row

    def _scanned(self, *, with_conflicts: bool = False) -> Iterator[ShownRecord]:
        """Yield the records that the indexes do not cover, and the overlay's records."""
        changed = self._selected("change > ?4", self._followed)
        outdated = (
            self._db.rows(f"{_VISIBLE} AND number = ? AND change <= ?", (number, self._followed))
            for number in self._outdated
        )
        rows = chain(changed, chain.from_iterable(outdated))
        stored = self._shown(rows, with_conflicts=with_conflicts)
        return self.unknown.watch(chain(stored, self._staged()))

    def _checking_ranges(self, scanned: Iterable[ShownRecord]) -> Iterator[ShownRecord]:
        """Yield `scanned`, and count the `uncompared` among all records. Raises JournalError."""
        uncompared = self.uncompared
        if not uncompared.classes:
            yield from scanned
            return
        yield from watch_ranges(uncompared, scanned)
        if self._numbers:
            self._count_indexed_uncompared()
        uncompared.check()

    def _count_indexed_uncompared(self) -> None:
        """Read only the keys outside each range's class, of which a uniform field has none."""
        uncompared = self.uncompared
        selections = selections_of(self._query)
        others = [other for other in selections if other.source.field not in uncompared.classes]
        for name, classes in uncompared.classes.items():
            index = FieldIndex.of(self._query, name, FieldView.VALUE)
            for span in incomparable_spans(classes):
                for record in self._candidates([Selection(index, [span]), *others]):
                    uncompared.add_field(record.fields, name)
            for value_class in (NUMBER, INSTANT) if name in uncompared.partial_dates else ():
                selection = Selection(index, [KeySpan(*class_bounds(value_class))])
                for record in islice(self._candidates([selection]), 1):
                    uncompared.note_class(record.fields, name)

    def _candidates(
        self, selections: list[Selection], *, with_conflicts: bool = False
    ) -> Iterator[ShownRecord]:
        rows = self._indexed(self._in_any_order(selections))
        return self._shown(rows, with_conflicts=with_conflicts)

    def _in_order(self, after: SortPlace | None) -> _Rows:
        """Yield the candidates that follow `after`."""
        order = order_index(self._query)
        selections = selections_of(self._query)
        others = [selection for selection in selections if selection.source != order]
        own = [selection for selection in selections if selection.source == order]
        start = self._narrowest(selections, FEW_KEYS) if others else None
        if start is None or start.source == order:
            spans = own[0].spans if own else [ALL_VALUES]
            for span in reversed(spans) if self._query.is_descending else spans:
                source: _Sql = ("journal_record_keys o", [])
                yield from self._sorted(source, order, span, after, others)
        else:
            selected, parameters = self._records_in(start)
            joined = f"({selected}) s CROSS JOIN journal_record_keys o ON o.record = s.record"
            selections.remove(start)
            yield from self._sorted((joined, parameters), order, None, after, selections)

    def _sorted(
        self,
        source: _Sql,
        order: FieldIndex,
        walked: KeySpan | None,
        after: SortPlace | None,
        filters: Sequence[Selection],
    ) -> _Rows:
        """Yield the candidates among the keys `o` of `source`, in order."""
        span = walked or ALL_VALUES
        low = SortPlace(span.low, "")  # no ID is empty, so both bounds can be exclusive
        high = SortPlace(span.high, "")
        direction = "DESC" if self._query.is_descending else "ASC"
        if after is not None and self._query.is_descending:
            high = min(high, after)
        elif after is not None:
            low = max(low, after)
        key = "o.key" if walked else "+o.key"  # the sign keeps SQLite from walking the order
        tests, parameters = self._tests("o", filters)
        for (number,) in self._db.execute(
            f"SELECT o.record FROM {source[0]} WHERE o.idx = ?"  # noqa: S608 - only constants
            f" AND ({key}, o.id) > (?, ?) AND ({key}, o.id) < (?, ?){tests}"
            f" ORDER BY {key} {direction}, o.id {direction}",
            (*source[1], self._numbers[order], *low, *high, *parameters),
        ):
            sql = f"SELECT {COLUMNS} FROM journal_records r WHERE number = ?"  # noqa: S608
            yield from self._db.rows(sql, (number,))

    def _in_any_order(self, selections: list[Selection]) -> _Rows:
        """Return the rows in all `selections`, in a time that is proportional to the narrowest."""
        start = selections[0] if len(selections) == 1 else None
        limit = FEW_KEYS
        while start is None:
            start = self._narrowest(selections, limit)
            limit *= 8
        others = [selection for selection in selections if selection is not start]
        selected, parameters = self._records_in(start)
        tests, test_parameters = self._tests("s", others)
        return self._db.execute(
            f"SELECT {COLUMNS} FROM ({selected}) s CROSS JOIN journal_records r"  # noqa: S608
            f" WHERE r.number = s.record{tests}",
            (*parameters, *test_parameters),
        )

    def _narrowest(self, selections: Iterable[Selection], limit: int) -> Selection | None:
        """Return the selection with the fewest keys, if it has fewer than `limit`."""
        narrowest = None
        for selection in selections:
            selected, parameters = self._records_in(selection)
            sql = f"SELECT count(*) FROM ({selected} LIMIT ?)"  # noqa: S608 - only constants
            count = self._db.value(sql, (*parameters, limit))
            if count < limit:
                narrowest = selection
                limit = count
        return narrowest

    def _records_in(self, selection: Selection) -> _Sql:
        """Return SQL for the numbers of the selected records, each of which it yields once."""
        if selection.source.view is FieldView.SHOWN:
            part = "SELECT record FROM journal_record_keys WHERE idx = ? AND key >= ? AND key < ?"
            number = self._numbers[selection.source]
            bounds: list[object] = [item for span in selection.spans for item in (number, *span)]
            # Unlike UNION, DISTINCT can stop at a LIMIT before it has read every key.
            parts = " UNION ALL ".join([part] * len(selection.spans))
            return f"SELECT DISTINCT record FROM ({parts})", bounds  # noqa: S608 - only constants
        test, parameters = _key_test("key", selection.spans)
        sql = f"SELECT record FROM journal_record_keys WHERE idx = ? AND {test}"  # noqa: S608
        return sql, [self._numbers[selection.source], *parameters]

    def _tests(self, table: str, selections: Iterable[Selection]) -> _Sql:
        """Return SQL conditions that the `record` of `table` is in all `selections`."""
        sql = ""
        parameters: list[object] = []
        for selection in selections:
            # With the sign, SQLite reads the record's few keys, and does not look up each operand.
            test, keys = _key_test("+k.key", selection.spans)
            sql += (
                " AND EXISTS (SELECT 1 FROM journal_record_keys k"  # noqa: S608 - only constants
                f" WHERE k.record = {table}.record AND k.idx = ? AND {test})"
            )
            parameters += [self._numbers[selection.source], *keys]
        return sql, parameters

    def _shown(self, rows: _Rows, *, with_conflicts: bool = False) -> Iterator[ShownRecord]:
        for row, key_id, fields in shown_rows(self._db, rows, self._redaction):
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


def _key_test(column: str, spans: Sequence[KeySpan]) -> _Sql:
    if len(spans) == 1 or any(span != KeySpan.only(span.low) for span in spans):
        ranges = " OR ".join([f"{column} >= ? AND {column} < ?"] * len(spans))
        return f"({ranges})", [bound for span in spans for bound in span]
    return f"{column} IN ({', '.join('?' * len(spans))})", [span.low for span in spans]
