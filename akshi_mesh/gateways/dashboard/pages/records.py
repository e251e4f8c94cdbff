"""The table of a journal's records, and the page of one record."""

from collections import Counter
from dataclasses import dataclass
from typing import Final

import trio
from starlette.responses import Response

from akshi_mesh.api.errors import NotFound
from akshi_mesh.api.notices import notes_to_show
from akshi_mesh.features.journal.operations import Note
from akshi_mesh.features.records import operations
from akshi_mesh.gateways.dashboard.view import Get, View
from sandbox.formats.record_updates import describe_operation

PAGE: Final = 50
COLUMNS_MAX: Final = 6  # besides the ID; more do not fit a laptop's window
INDEX_S: Final = 10.0  # per request; indexing a large journal continues with the next refresh


@dataclass(frozen=True, slots=True)
class ShownRecords:
    """A page of records, which is None during indexing, and its most common fields."""

    page: operations.RecordPage | None
    columns: list[str]
    omitted_fields: int

    @property
    def notes(self) -> list[Note]:
        return notes_to_show(self.page) if self.page else []


async def record_table(view: View, name: str, *, conflicts: bool) -> ShownRecords:
    """Return the requested page of records. Raises Denied if `keep` trims the journal."""
    after = view.query.get("from")
    with trio.move_on_after(INDEX_S):
        page = await view.call(operations.list_, name, conflicts=conflicts, after=after, limit=PAGE)
        counts = Counter(field for record in page["records"] for field in record["value"])
        columns = sorted(field for field, _ in counts.most_common(COLUMNS_MAX))
        return ShownRecords(page, columns, len(counts) - len(columns))
    return ShownRecords(None, [], 0)


async def record(view: View) -> Response:
    """Show a record. Its ID is in the query, because a path segment cannot be `..` or `a/b`."""
    name = view.path["name"]
    record_id = view.query.get("id", "")
    found = (await view.call(operations.get, name, record_id))["record"]
    history = await view.call(operations.history, name, record_id, after=view.query.get("after"))
    if found is None and not history["patches"]:
        raise NotFound(f"journal {name!r} has no record {record_id!r}")
    notes = notes_to_show(history)
    return view.page(
        "record.j2",
        name=name,
        record_id=record_id,
        record=found,
        history=history,
        notes=notes,
        describe_operation=describe_operation,
    )


ROUTES = (Get("/journals/{name}/record", record),)
