"""Search, sort and page the table of a journal's records.

The query string holds the whole state: `column` and `text` for the search, `sort`, and the cursor
`from`. The columns come from the journal's first records, so that they stay the same during a
search, even if nothing matches.
"""

import json
import math
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import urlencode

import trio

from akshi_mesh.api.notices import notes_to_show
from akshi_mesh.features.journal.operations import Note
from akshi_mesh.features.records import operations
from akshi_mesh.features.records.operations import RecordInfo
from akshi_mesh.gateways.dashboard.view import Fields, View

PAGE: Final = 50
COLUMNS_MAX: Final = 6  # besides the ID; more do not fit a laptop's window
CHOICES_MAX: Final = 200  # fields in a menu
INDEX_S: Final = 10.0  # per request; indexing a large journal continues with the next refresh


@dataclass(frozen=True, slots=True)
class TableSearch:
    """What the user asked for. An empty `column` is the ID, and `sort` starts with + or -."""

    column: str
    text: str
    sort: str

    @classmethod
    def of(cls, given: Fields) -> "TableSearch":
        return cls(given.get("column", ""), given.get("text", "").strip(), given.get("sort", ""))

    @property
    def sorted_field(self) -> str:
        return self.sort[1:] if self.sort.startswith(("+", "-")) else self.sort

    def query(self, **changes: str) -> str:
        """Return the query string of this search, with `changes`."""
        given = {"column": self.column, "text": self.text, "sort": self.sort} | changes
        return urlencode({name: value for name, value in given.items() if value})

    def conditions(self, sample: Sequence[RecordInfo]) -> list[list[Any]]:
        """Search by `prefix`, unless the column has no text in `sample`, and it could not match."""
        if not (self.column and self.text):
            return []
        kinds = {type(record["value"].get(self.column)) for record in sample} - {type(None)}
        if kinds == {list}:
            return [[self.column, "has", self.text]]
        if kinds and kinds <= {int, float, bool}:
            with suppress(ValueError, OverflowError, RecursionError):
                value = json.loads(self.text.lower())
                if isinstance(value, int | float) and math.isfinite(value):
                    return [[self.column, "==", value]]
        return [[self.column, "prefix", self.text]]


@dataclass(frozen=True, slots=True)
class ShownRecords:
    """A page of the table. `records` is None during indexing, and `matches` without a search."""

    search: TableSearch
    records: list[RecordInfo] | None = None
    after: str | None = None
    matches: int | None = None
    columns: list[str] = field(default_factory=list)
    fields: list[str] = field(default_factory=list)
    default_column: str = ""
    notes: list[Note] = field(default_factory=list)


async def first_records(view: View, name: str) -> operations.RecordPage:
    return await view.call(operations.list_, name, limit=PAGE)


async def record_table(view: View, name: str, *, conflicts: bool) -> ShownRecords:
    """Return the requested page of records. Raises Denied if `keep` trims the journal."""
    search = TableSearch("", "", "") if conflicts else TableSearch.of(view.query)
    after = view.query.get("from")
    with trio.move_on_after(INDEX_S):
        first = await first_records(view, name)
        page: Mapping[str, Any] = first
        matches = None
        if conditions := search.conditions(first["records"]):
            page = await view.call(
                operations.find, name, conditions, order_by=search.sort, after=after, limit=PAGE
            )
            matches = len(page["records"])
            if after or page["after"]:
                matches = (await view.call(operations.count, name, conditions))["count"]
        elif search.text:
            found = await view.call(operations.get, name, search.text)
            page = {**found, "records": [found["record"]] if found["record"] else [], "after": None}
            matches = len(page["records"])
        elif search.sort:
            page = await view.call(
                operations.find, name, order_by=search.sort, after=after, limit=PAGE
            )
        elif conflicts or after:
            page = await view.call(
                operations.list_, name, conflicts=conflicts, after=after, limit=PAGE
            )
        return _shown(search, first["records"], page, matches)
    return ShownRecords(search)


def _shown(
    search: TableSearch, sample: Sequence[RecordInfo], page: Mapping[str, Any], matches: int | None
) -> ShownRecords:
    counts = Counter(name for record in (*sample, *page["records"]) for name in record["value"])
    common = [name for name, _ in counts.most_common(CHOICES_MAX)]
    default_column = _default_column(common, sample)
    chosen = filter(None, (search.column, search.sorted_field, default_column))
    fields = list(dict.fromkeys([*chosen, *common]))
    return ShownRecords(
        search,
        page["records"],
        page["after"],
        matches,
        columns=sorted(fields[:COLUMNS_MAX]),
        fields=sorted(fields),
        default_column=default_column,
        notes=notes_to_show(page),
    )


def _default_column(fields: Sequence[str], sample: Sequence[RecordInfo]) -> str:
    """Return the column that a search starts with: one of text, and preferably a name."""
    of_text = [
        name
        for name in fields
        if any(isinstance(record["value"].get(name), str) for record in sample)
    ]
    return max(of_text, key=lambda name: "name" in name.lower(), default="")
