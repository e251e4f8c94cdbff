"""Page through the histories of all records of a journal, including the deleted ones."""

import json
import re
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.notices import with_notices
from akshi_mesh.features.records.notes import read_notes
from akshi_mesh.features.records.operations import HistoriesPage, HistoryPage, RecordHistory
from akshi_mesh.features.records.reading import PAGE_BYTES_MAX
from sync.journal.tree.view import TreeView
from sync.records.changes import is_id
from sync.records.index import ROWS_MAX, RecordIndex, Steps
from sync.records.lookups import add_record_ids, record_numbered, records_from

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

RECORDS_MAX: Final = 200  # on a page
# A record's number, and the cursor within its history. An ID could contain a secret.
_CURSOR: Final = re.compile(r"([0-9]{1,18}):([0-9]{0,18})")


async def histories_page(
    records: RecordService,
    journal: str,
    after: str | None,
    history: Callable[[str, str | None], Awaitable[HistoryPage]],
) -> HistoriesPage:
    """Return the next page. `history` takes an ID and a cursor, and returns part of a history."""
    behind = await records.journals.fetch_from_keepers(journal) if after is None else []
    histories, cursor = await _next_histories(records, journal, after, history)
    notes = behind + read_notes(records, journal)
    page = HistoriesPage(histories=histories, after=cursor, notes=notes)
    return with_notices(page, records.journals.read_notices(journal))


async def _next_histories(
    records: RecordService,
    journal: str,
    after: str | None,
    history: Callable[[str, str | None], Awaitable[HistoryPage]],
) -> tuple[list[RecordHistory], str | None]:
    index = records.index(journal)
    await records.drive(journal, index.follow())
    first_id = ""
    within = None
    if after is None:
        await records.drive(journal, _add_undone_records(index))
    else:
        cursor = _CURSOR.fullmatch(after)
        row = record_numbered(index.database, journal, int(cursor[1])) if cursor else None
        if cursor is None or row is None:
            raise BadRequest("expected the `after` cursor from an earlier page of these histories")
        (first_id,) = row
        within = cursor[2] or None
    rows = records_from(index.database, journal, first_id, RECORDS_MAX + 1)
    histories: list[RecordHistory] = []
    size_bytes = 0
    for count, (number, record_id) in enumerate(rows):
        while True:
            if count == RECORDS_MAX or size_bytes >= PAGE_BYTES_MAX:
                return histories, f"{number}:{within or ''}"
            if not is_id(record_id):  # a peer can sign a patch with any tag
                break
            page = await history(record_id, within)
            histories.append({"id": record_id, "history": page})
            size_bytes += len(json.dumps(page))
            within = page["after"]
            if within is None:
                break
    return histories, None


def _add_undone_records(index: RecordIndex) -> Steps[None]:
    """Number the records whose patches were all hidden before the index had seen any."""
    view = TreeView(index.database)
    after = ""
    while record_ids := view.records_with_history(index.journal, after, ROWS_MAX):
        add_record_ids(index.database, index.journal, json.dumps(record_ids))
        after = record_ids[-1]
        yield
