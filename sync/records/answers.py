"""Compute the answers to `find`, `count` and `sum` from records, without I/O.

A node gets the records from `planner.py`. The mock host passes all of its own to `find_in`,
`count_in` and `sum_in`, so both give the same answers.
"""

import heapq
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from operator import itemgetter
from typing import Any, Final, NamedTuple, Self

from sync.errors import JournalError
from sync.records.amounts import Amount, Total
from sync.records.conditions import FindCursor, Query, SortPlace, check_field
from sync.records.group_pages import ALL_GROUPS, GroupPaging
from sync.records.groups import Group, Grouping
from sync.records.order import number_of
from sync.records.uncompared import Uncompared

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


def watch_ranges(uncompared: Uncompared, records: Iterable[ShownRecord]) -> Iterator[ShownRecord]:
    for record in records:
        uncompared.add(record.fields)
        yield record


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


class Totals:
    """Counts the records that match `query`, and sums their field `summed` if there is one.

    With `by`, it does so for each group as well. Raises JournalError.
    """

    def __init__(self, query: Query, summed: str | None = None, by: Sequence[object] = ()) -> None:
        self.query = query
        self.summed = summed
        self.count = 0
        self._grouping = Grouping(query, by)
        self._ungrouped = (Group([]),)
        self._contested = 0
        self._not_numbers = 0
        self._has_field = False
        self._has_changed = False

    def add(self, records: Iterable[ShownRecord]) -> None:
        grouping = self._grouping
        queried = self.query.fields | {self.summed, *grouping.names}
        for record in records:
            if not self.query.matches(record.fields):
                continue
            self.count += 1
            if record.conflicts and not queried.isdisjoint(record.conflicts):
                self._contested += 1
            groups = grouping.groups_of(record.fields) if grouping.names else self._ungrouped
            for group in groups:
                group.count += 1
            if self.summed:
                self._has_field |= self.summed in record.fields
                self._add_term(groups, self.query.value_of(record.fields, self.summed))

    def _add_term(self, groups: Sequence[Group], value: object) -> None:
        # Whatever sorts as a number is a term, even with more digits than a counter accepts.
        if value is not None and not groups[0].own.add(value, parse=number_of):
            self._not_numbers += 1
        for group in groups[1:]:
            group.shared.add(value, parse=number_of)

    def answer(self, paging: GroupPaging = ALL_GROUPS) -> Json:
        """Return the `count` and any `sum`, and with `by` each group's values and total."""
        grouping = self._grouping
        answer: Json = {"count": self.count}
        if self.summed:
            parts = (group.own for group in (*self._ungrouped, *grouping.groups.values()))
            answer["sum"] = _amount_of(sum(parts, Total()))
        if grouping.names:
            totals = [
                (group.values, _amount_of(group.own + group.shared) if self.summed else group.count)
                for group in grouping.in_order(paging.min_count)
            ]
            answer |= paging.page(totals, [self.query.digest, self.summed, grouping.names])
            self._has_changed = answer.get("has_changed", False)
        elif paging != ALL_GROUPS:
            raise JournalError("min_count, limit and after apply only to groups", hint="pass `by`")
        return answer

    def notes(self) -> list[Json]:
        notes = []
        among = f"of the {self.count:,} matching records"
        absent = [name for name, count in self._grouping.missing.items() if count == self.count]
        if self.summed and self.count and not self._has_field:
            absent.append(self.summed)
        for name in absent:
            if name not in self.query.defaults:
                text = f"none {among} has the field {name!r}"
                notes.append({"text": text, "hint": "check its spelling"})
        if self._has_changed:
            text = "the groups of the earlier pages have changed since they were read"
            notes.append({"text": text, "hint": "start again without `after`"})
        if self._grouping.overlaps:
            text = "the groups overlap: a record counts for each member of its list"
            notes.append({"text": text, "hint": ""})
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
    uncompared = Uncompared(query)
    if start is None:
        records = watch_ranges(uncompared, records)
    matches = first_matches(query, matches_after(query, records, start), limit + 1)
    uncompared.check()
    has_more = len(matches) > limit
    return {
        "records": [by_id[match.id] for match in matches[:limit]],
        "after": query.cursor_text(FindCursor("", matches[limit - 1].place)) if has_more else None,
        "position": "",
        "notes": unknown.notes() + uncompared.notes(),
    }


def count_in(
    infos: Iterable[Mapping[str, Any]],
    query: Query,
    by: Sequence[object] = (),
    paging: GroupPaging = ALL_GROUPS,
) -> Json:
    """Answer `records.count` likewise."""
    return _total_in(infos, Totals(query, None, by), paging)


def sum_in(
    infos: Iterable[Mapping[str, Any]],
    query: Query,
    summed: str,
    by: Sequence[object] = (),
    paging: GroupPaging = ALL_GROUPS,
) -> Json:
    """Answer `records.sum` likewise."""
    return _total_in(infos, Totals(query, check_field(summed), by), paging)


def _total_in(infos: Iterable[Mapping[str, Any]], totals: Totals, paging: GroupPaging) -> Json:
    unknown = UnknownFields(totals.query)
    uncompared = Uncompared(totals.query)
    totals.add(watch_ranges(uncompared, unknown.watch(map(ShownRecord.of, infos))))
    uncompared.check()
    answer = totals.answer(paging)
    return answer | {"notes": unknown.notes() + uncompared.notes() + totals.notes()}


def _amount_of(total: Total) -> Amount:
    return f"{total.exact:f}" if total.exact.adjusted() >= _SUM_DIGITS_MAX else total.value
