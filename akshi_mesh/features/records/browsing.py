"""Search a table of records, and page through it in both directions."""

from dataclasses import replace
from typing import TYPE_CHECKING

from akshi_mesh.api.notices import notes_to_show
from akshi_mesh.api.operation import OWNER
from akshi_mesh.features.records.listing import ListedPage
from akshi_mesh.features.records.operations import TablePage
from sync.records.conditions import Query

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService


async def search_query(
    records: RecordService, journal: str, field: str, text: str, *, order_by: str = ""
) -> Query:
    """Return the query for the records whose `field` shows `text`. See `sync.records.search`."""
    uses = await records.summaries.field_uses(journal) if text else []
    has_decimals = any(use["name"] == field and use["decimals"] for use in uses)
    return Query.of_search(journal, field, text, order_by=order_by, has_decimals=has_decimals)


async def table_page(
    records: RecordService, query: Query, *, after: str | None, before: str | None, limit: int
) -> TablePage:
    """Return the page that follows the cursor `after`, or else the one that precedes `before`."""
    redaction = records.journals.redaction_for(OWNER)
    if before and not after:
        # Pages hold different numbers of records, so only the reverse order can find this one.
        reverse = replace(query, is_descending=not query.is_descending, digest=f"-{query.digest}")
        page = await records.lister.page(reverse, redaction, before, limit)
        if page.after:
            page.records.reverse()
            return _table(page, before=page.after, after=page.cursor_at(-1))
        # It has reached the start. Reading from there fills the page even if records have gone.
    page = await records.lister.page(query, redaction, after, limit)
    return _table(page, before=after and (page.cursor_at(0) or after), after=page.after)


def _table(page: ListedPage, *, before: str | None, after: str | None) -> TablePage:
    info = page.info()
    return TablePage(records=info["records"], before=before, after=after, notes=notes_to_show(info))
