"""Search, sort and page the table of a journal's records.

The query string holds the whole state: `column` and `text` for the search, `sort`, and the cursor
`from` or `before`. The columns are the fields that most records have, so they stay the same on
every page and during a search. Only a field that is in conflict, searched or sorted displaces them.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import urlencode

import trio

from akshi_mesh.features.journal.operations import Note
from akshi_mesh.features.records import operations
from akshi_mesh.features.records.operations import FieldUse, RecordInfo, TablePage
from akshi_mesh.gateways.dashboard.view import Fields, View

PAGE: Final = 50
COLUMNS_MAX: Final = 6  # besides the ID; more do not fit a laptop's window
CHOICES_MAX: Final = 600  # fields in a menu, which leaves room for rare ones on the current page
INDEX_S: Final = 10.0  # per request; indexing a large journal continues with the next refresh


@dataclass(frozen=True, slots=True)
class TableSearch:
    """What the user asked for. An empty `column` is the ID, and `sort` starts with + or -."""

    column: str
    text: str
    sort: str

    @classmethod
    def of(cls, given: Fields) -> TableSearch:
        return cls(given.get("column", ""), given.get("text", "").strip(), given.get("sort", ""))

    @property
    def sorted_field(self) -> str:
        return self.sort[1:] if self.sort.startswith(("+", "-")) else self.sort

    def query(self, **changes: str) -> str:
        """Return the query string of this search, with `changes`."""
        given = {"column": self.column, "text": self.text, "sort": self.sort} | changes
        return urlencode({name: value for name, value in given.items() if value})


@dataclass(frozen=True, slots=True)
class ShownRecords:
    """A page of the table. `records` is None during indexing, and `matches` without a search."""

    search: TableSearch
    records: list[RecordInfo] | None = None
    before: str | None = None
    after: str | None = None
    matches: int | None = None
    columns: list[str] = field(default_factory=list)
    fields: list[str] = field(default_factory=list)
    default_column: str = ""
    notes: list[Note] = field(default_factory=list)


async def record_table(view: View, name: str, *, conflicts: bool) -> ShownRecords:
    """Return the requested page of records. Raises Denied if `keep` trims the journal."""
    search = TableSearch("", "", "") if conflicts else TableSearch.of(view.query)
    with trio.move_on_after(INDEX_S):
        page = await view.call(
            operations.browse,
            name,
            search.column,
            search.text,
            order_by=search.sort,
            conflicts=conflicts,
            after=view.query.get("from"),
            before=view.query.get("before"),
            limit=PAGE,
        )
        matches = len(page["records"]) if search.text else None
        if search.text and (page["before"] or page["after"]):
            total = await view.call(operations.count_browsed, name, search.column, search.text)
            matches = total["count"]
        return _shown(search, await view.call(operations.field_uses, name), page, matches)
    return ShownRecords(search)


def _shown(
    search: TableSearch, uses: Sequence[FieldUse], page: TablePage, matches: int | None
) -> ShownRecords:
    records = page["records"]
    of_text = [use["name"] for use in uses if use["texts"]]
    default_column = max(of_text, key=lambda name: "name" in name.lower(), default="")
    ranked = [
        search.column,
        search.sorted_field,
        *(name for record in records for name in record["conflicts"] if name in record["value"]),
        default_column,
        *(use["name"] for use in uses),
        *(name for record in records for name in record["value"]),
    ]
    fields = list(dict.fromkeys(filter(None, ranked)))[:CHOICES_MAX]
    return ShownRecords(
        search,
        records,
        before=page["before"],
        after=page["after"],
        matches=matches,
        columns=sorted(fields[:COLUMNS_MAX]),
        fields=sorted(fields),
        default_column=default_column,
        notes=page["notes"],
    )
