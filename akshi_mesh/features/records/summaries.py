"""Count the records and conflicts of a journal, for pages that ask every few seconds."""

from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.api.notices import notes_to_show
from akshi_mesh.features.journal.record_use import holds_records
from akshi_mesh.features.records.notes import read_notes
from akshi_mesh.features.records.operations import JournalSummary, RecordTally
from sync.records.index import RecordIndex
from sync.records.positions import last_change
from sync.sql import SqlConnection

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

CACHED_MAX: Final = 256  # journals


@dataclass(eq=False, repr=False)
class RecordSummaries:
    """Counting reads every record, so a journal is counted again only after it has changed."""

    records: "RecordService"
    _cached: dict[str, tuple[object, RecordTally]] = field(default_factory=dict, init=False)

    async def summary(self, journal: str, wait_s: float) -> JournalSummary:
        journals = self.records.journals
        index = self._index(journal)
        tally = await self._tally(index, wait_s) if index else None
        notes = {
            "notes": read_notes(self.records, journal, what="records" if index else "reads"),
            "notices": journals.read_notices(journal),
        }
        return JournalSummary(has_records=bool(index), tally=tally, gaps=notes_to_show(notes))

    def _index(self, journal: str) -> RecordIndex | None:
        """Return None for a journal of plain entries, and for one that `keep` trims."""
        try:
            index = self.records.index(journal)
        except Denied:
            return None
        return index if holds_records(index.database, journal) else None

    async def _tally(self, index: RecordIndex, wait_s: float) -> RecordTally | None:
        journal = index.journal
        with trio.move_on_after(wait_s) as limit:  # the next call continues the indexing
            await self.records.drive(journal, index.refresh_all(), is_use=False)
        if limit.cancelled_caught:
            return None
        state = (index.feed.head(), last_change(index), index.removals())
        cached = self._cached.pop(journal, None)
        if cached is not None and cached[0] == state:
            tally = cached[1]
        else:
            tally = await self.records.upkeep.in_snapshot(partial(_count, journal))
        self._cached[journal] = (state, tally)
        self._cached = dict(list(self._cached.items())[-CACHED_MAX:])
        return tally


def _count(journal: str, database: SqlConnection) -> RecordTally:
    # This index is in the order of the last changes, which is close to the order on disk.
    ((records, conflicts),) = database.rows(
        "SELECT count(*), count(*) FILTER (WHERE has_conflicts) FROM journal_records"
        " INDEXED BY journal_records_change WHERE journal = ? AND value NOT NULL",
        (journal,),
    )
    return RecordTally(records=records, conflicts=conflicts)
