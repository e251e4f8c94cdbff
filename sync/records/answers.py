"""Compute the answers to `find`, `count` and `sum` from records, without I/O.

A node gets the records from `planner.py`. The mock host passes all of its own to `find_in`,
`count_in` and `sum_in`, so both give the same answers.
"""

import heapq
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from operator import itemgetter
from typing import Any, Final, NamedTuple, Self

from sync.errors import JournalError
from sync.records.amounts import Amount, Total
from sync.records.conditions import FindCursor, Query, SortPlace, check_field
from sync.records.order import number_of

FOUND_MAX: Final = 1_000  # records on a page
_SUM_DIGITS_MAX: Final = 4_300  # Python neither writes nor parses a longer integer in JSON
Json = dict[str, Any]


class ShownRecord(NamedTuple):
    """A record as its reader is shown it.

    Attributes:
        id: The stored ID, which alone is not redacted.
        key_id: The ID as it is shown, made unique if that is redacted.
        conflicts: The names of the fields in conflict.
    """

    id: str
    key_id: str
    fields: Mapping[str, Any]
    conflicts: Collection[str] = ()

    @classmethod
    def of(cls, info: Mapping[str, Any]) -> Self:
        """Convert a redacted `RecordInfo`."""
        return cls(info["id"], info["id"], info["value"], info["conflicts"])


class Match(NamedTuple):
    """A record that matches: where it sorts, and its stored ID."""

    place: SortPlace
    id: str


def checked_limit(limit: int) -> int:
    if limit < 1:
        raise JournalError(f"invalid limit {limit}: expected 1 to {FOUND_MAX:,} records")
    return min(limit, FOUND_MAX)


def matches_after(
    query: Query, records: Iterable[ShownRecord], after: SortPlace | None
) -> Iterator[Match]:
    for record in records:
        if query.matches(record.fields):
            place = query.place_of(record.fields, record.key_id)
            if after is None or query.follows(place, after):
                yield Match(place, record.id)


def first_matches(query: Query, matches: Iterable[Match], count: int) -> list[Match]:
    choose = heapq.nlargest if query.is_descending else heapq.nsmallest
    return choose(count, matches, key=itemgetter(0))


class UnknownFields:
    """Tracks which fields of a query no record has. A default shows that a field is known."""

    def __init__(self, query: Query) -> None:
        self.names = query.fields - query.defaults.keys()
        self.has_records = False

    def watch(self, records: Iterable[ShownRecord]) -> Iterator[ShownRecord]:
        for record in records:
            self.has_records = True
            if self.names:
                self.names -= record.fields.keys()
            yield record

    def found(self) -> list[str]:
        """Return the unknown fields. A journal without records has none."""
        return sorted(self.names) if self.has_records else []

    def notes(self) -> list[Json]:
        return [
            {"text": f"no record has the field {name!r}", "hint": "check its spelling"}
            for name in self.found()
        ]


@dataclass(slots=True)
class Totals:
    """Counts the records that match `query`, and sums their field `summed` if there is one."""

    query: Query
    summed: str | None = None
    count: int = field(default=0, init=False)
    _total: Total = field(default_factory=Total, init=False)
    _contested: int = field(default=0, init=False)
    _not_numbers: int = field(default=0, init=False)
    _has_field: bool = field(default=False, init=False)

    def add(self, records: Iterable[ShownRecord]) -> None:
        queried = self.query.fields | {self.summed}
        for record in records:
            if not self.query.matches(record.fields):
                continue
            self.count += 1
            if record.conflicts and not queried.isdisjoint(record.conflicts):
                self._contested += 1
            if self.summed:
                self._has_field |= self.summed in record.fields
                self._add_term(self.query.value_of(record.fields, self.summed))

    def _add_term(self, value: object) -> None:
        # Whatever sorts as a number is a term, even with more digits than a counter accepts.
        if value is not None and not self._total.add(value, parse=number_of):
            self._not_numbers += 1

    @property
    def sum(self) -> Amount:
        if self._total.exact.adjusted() >= _SUM_DIGITS_MAX:
            return f"{self._total.exact:f}"
        return self._total.value

    def notes(self) -> list[Json]:
        notes = []
        among = f"of the {self.count:,} matching records"
        is_known = self._has_field or self.summed in self.query.defaults
        if self.summed and self.count and not is_known:
            text = f"none {among} has the field {self.summed!r}"
            notes.append({"text": text, "hint": "check its spelling"})
        if self._not_numbers:
            text = f"the sum omits {self._not_numbers:,} {among}: {self.summed!r} is not a number"
            notes.append({"text": text, "hint": ""})
        if self._contested:
            text = f"a queried field is in conflict in {self._contested:,} {among}"
            hint = f"akshi-node records list {self.query.journal} --conflicts"
            notes.append({"text": text, "hint": hint})
        return notes


def find_in(
    infos: Iterable[Mapping[str, Any]], query: Query, *, limit: int = 50, after: str | None = None
) -> Json:
    """Answer `records.find` from the redacted `RecordInfo`s of all visible records."""
    limit = checked_limit(limit)
    start = query.parse_cursor(after).place if after else None
    by_id = {info["id"]: info for info in infos}
    unknown = UnknownFields(query)
    records = unknown.watch(map(ShownRecord.of, by_id.values()))
    matches = first_matches(query, matches_after(query, records, start), limit + 1)
    has_more = len(matches) > limit
    return {
        "records": [by_id[match.id] for match in matches[:limit]],
        "after": query.cursor_text(FindCursor("", matches[limit - 1].place)) if has_more else None,
        "position": "",
        "notes": unknown.notes(),
    }


def count_in(infos: Iterable[Mapping[str, Any]], query: Query) -> Json:
    """Answer `records.count` likewise."""
    totals = Totals(query)
    unknown = UnknownFields(query)
    totals.add(unknown.watch(map(ShownRecord.of, infos)))
    return {"count": totals.count, "notes": unknown.notes() + totals.notes()}


def sum_in(infos: Iterable[Mapping[str, Any]], query: Query, summed: str) -> Json:
    """Answer `records.sum` likewise."""
    totals = Totals(query, check_field(summed))
    unknown = UnknownFields(query)
    totals.add(unknown.watch(map(ShownRecord.of, infos)))
    return {"sum": totals.sum, "notes": unknown.notes() + totals.notes()}
