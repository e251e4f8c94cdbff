"""Page through the histories of all records of a journal, including the deleted ones."""

import json
import re
from functools import partial
from typing import TYPE_CHECKING, Final

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.notices import with_notices
from akshi_mesh.api.operation import Caller
from akshi_mesh.features.journal.reader import JournalReader
from akshi_mesh.features.records.notes import read_notes
from akshi_mesh.features.records.operations import HistoriesPage, HistoryPage, RecordHistory
from akshi_mesh.features.records.reading import PAGE_BYTES_MAX, history_page
from akshi_mesh.features.records.undone import undone_patches
from sync.journal.redaction import Redaction
from sync.journal.tree.view import TreeView
from sync.records.changes import is_id
from sync.records.history import shown_patches
from sync.records.index import ROWS_MAX, RecordIndex, Steps
from sync.records.lookups import add_record_ids, record_numbered, records_from

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

RECORDS_MAX: Final = 200  # on a page
# A record's number, and the cursor within its history. An ID could contain a secret.
_CURSOR: Final = re.compile(r"([0-9]{1,18}):([0-9]{0,18})")


async def histories_page(
    records: RecordService, caller: Caller, journal: str, after: str | None
) -> HistoriesPage:
    """Return the next page, redacted for `caller`."""
    behind = await records.journals.fetch_from_keepers(journal) if after is None else []
    rows, within = await _next_records(records, journal, after)
    page = await records.full_disk.read(partial(_read, caller, journal, rows, within))
    redaction = records.journals.redaction_for(caller)
    if redaction.finds(page["histories"]):
        for item in page["histories"]:
            redacted_history(redaction, item["history"])
    page["notes"] = behind + read_notes(records, journal) + page["notes"]
    return with_notices(page, records.journals.read_notices(journal))


def add_undone(
    names: JournalReader, caller: Caller, journal: str, record_id: str, page: HistoryPage
) -> None:
    """Add the undone patches to `page`, if it is the last one of its record."""
    if page["after"] is None:
        lines = undone_patches(names, journal, record_id, with_values=caller.client is None)
        if lines:
            page["undone"] = lines


def redacted_history(redaction: Redaction, page: HistoryPage) -> HistoryPage:
    """Redact `page` in place, and return it."""
    page["patches"] = redaction.data(page["patches"])
    if "undone" in page:
        page["undone"] = redaction.data(page["undone"])
    return page


async def _next_records(
    records: RecordService, journal: str, after: str | None
) -> tuple[list[tuple[int, str]], int]:
    """Return the numbers and IDs of the next records, and the cursor within the first history."""
    index = records.index(journal)
    await records.drive(journal, index.follow())
    first_id = ""
    within = 0
    if after is None:
        await records.drive(journal, _add_undone_records(index))
    else:
        cursor = _CURSOR.fullmatch(after)
        row = record_numbered(index.database, journal, int(cursor[1])) if cursor else None
        if cursor is None or row is None:
            raise BadRequest("expected the `after` cursor from an earlier page of these histories")
        (first_id,) = row
        within = int(cursor[2] or 0)
    return records_from(index.database, journal, first_id, RECORDS_MAX + 1), within


async def _read(
    caller: Caller, journal: str, rows: list[tuple[int, str]], within: int, source: RecordService
) -> HistoriesPage:
    """Read the histories that fit on a page. No erasure can run between two of them."""
    index = source.index(journal)
    valid_ids = [record_id for _, record_id in rows[:RECORDS_MAX] if is_id(record_id)]
    await source.drive(journal, index.refresh(valid_ids))
    names = source.journals.reader()
    has_undone = bool(TreeView(index.database).records_with_history(journal, "", 1))
    histories: list[RecordHistory] = []
    size_bytes = 0
    for count, (number, record_id) in enumerate(rows):
        while True:
            if count == RECORDS_MAX or size_bytes >= PAGE_BYTES_MAX:
                cursor = f"{number}:{within or ''}"
                return HistoriesPage(histories=histories, after=cursor, notes=[])
            if not is_id(record_id):  # a peer can sign a patch with any tag
                break
            found = shown_patches(index, record_id, within)
            history = history_page(names, found)
            size_bytes += found.size_bytes
            if has_undone:
                add_undone(names, caller, journal, record_id, history)
            if "undone" in history:
                size_bytes += len(json.dumps(history["undone"]))
            histories.append({"id": record_id, "history": history})
            within = found.after or 0
            if found.after is None:
                break
    return HistoriesPage(histories=histories, after=None, notes=[])


def _add_undone_records(index: RecordIndex) -> Steps[None]:
    """Number the records whose patches were all hidden before the index had seen any."""
    view = TreeView(index.database)
    after = ""
    while record_ids := view.records_with_history(index.journal, after, ROWS_MAX):
        add_record_ids(index.database, index.journal, json.dumps(record_ids))
        after = record_ids[-1]
        yield
