"""Count the records, conflicts and fields of a journal, for pages that ask every few seconds."""

from collections import Counter
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.api.notices import notes_to_show
from akshi_mesh.api.operation import OWNER
from akshi_mesh.features.journal.record_use import holds_records
from akshi_mesh.features.records.notes import read_notes
from akshi_mesh.features.records.operations import FieldUse, JournalSummary, RecordTally
from sync.records.index import RecordIndex
from sync.records.positions import last_change
from sync.records.survey import FieldCounts, count_records, field_uses
from sync.sql import SqlConnection

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

CACHED_MAX: Final = 256  # journals
FIELDS_MAX: Final = 500  # listed for one journal; a peer chooses the fields
RECOUNT_SHARE: Final = 0.01  # of a journal's changes, after which all its fields are counted again


class _CountedFields(NamedTuple):
    """The rows of `_FIELD_USES` for a whole journal, and the state that they were counted in."""

    change: int
    removals: int
    rows: list[FieldCounts]


@dataclass(eq=False, repr=False)
class RecordSummaries:
    """Counting reads every record, so a journal is counted again only after it has changed."""

    records: RecordService
    _cached: dict[str, tuple[object, RecordTally]] = field(default_factory=dict, init=False)
    _fields: dict[str, _CountedFields] = field(default_factory=dict, init=False)

    async def summary(self, journal: str, wait_s: float) -> JournalSummary:
        journals = self.records.journals
        index = self._index(journal)
        tally = await self._tally(index, wait_s) if index else None
        notes = {
            "notes": read_notes(self.records, journal, what="records" if index else "reads"),
            "notices": journals.read_notices(journal),
        }
        return JournalSummary(
            has_records=bool(index),
            tally=tally,
            gaps=notes_to_show(notes),
            is_read_only=self._is_read_only(journal),
        )

    def _is_read_only(self, journal: str) -> bool:
        try:
            self.records.journals.check_write(journal, is_patch=True)
        except Denied:
            return True
        return self.records.journals.is_read_only(journal)

    async def field_uses(self, journal: str) -> list[FieldUse]:
        """Count the fields of all records.

        That parses every record, which is too slow to repeat for each edit of a large journal. The
        records that have changed since are therefore only added, and so count twice for a while.
        """
        index = self.records.index(journal)
        await self.records.drive(journal, index.refresh_all(), is_use=False)
        in_snapshot = self.records.upkeep.in_snapshot
        while True:
            change = last_change(index)
            removals = index.removals()
            known = self._fields.get(journal)
            is_recent = known is not None and 0 <= change - known.change < change * RECOUNT_SHARE
            if known is None or known.removals != removals or not is_recent:
                rows = await in_snapshot(partial(_count_fields, journal, 0))
                known = self._fields[journal] = _CountedFields(change, removals, rows)
                self._fields = dict(list(self._fields.items())[-CACHED_MAX:])
            newer = await in_snapshot(partial(_count_fields, journal, known.change))
            if removals == index.removals():  # or else a name may have been erased meanwhile
                return self._added_up([*known.rows, *newer])

    def _added_up(self, rows: list[FieldCounts]) -> list[FieldUse]:
        redaction = self.records.journals.redaction_for(OWNER)
        used = Counter[str]()
        texts = Counter[str]()
        decimals = Counter[str]()
        for stored_name, used_count, text_count, decimal_count in rows:
            name = redaction.data(stored_name)
            used[name] += used_count
            texts[name] += text_count
            decimals[name] += decimal_count
        names = sorted(used, key=lambda name: (-used[name], name))[:FIELDS_MAX]
        return [
            FieldUse(name=name, records=used[name], texts=texts[name], decimals=decimals[name])
            for name in names
        ]

    def _index(self, journal: str) -> RecordIndex | None:
        """Return None for a journal of plain entries, and for one that `keep` trims."""
        try:
            index = self.records.index(journal)
        except Denied:
            return None
        return index if holds_records(index.database, journal) or index.has_patches() else None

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


def _count_fields(journal: str, since: int, database: SqlConnection) -> list[FieldCounts]:
    return field_uses(database, journal, since, FIELDS_MAX)


def _count(journal: str, database: SqlConnection) -> RecordTally:
    ((records, conflicts),) = count_records(database, journal)
    return RecordTally(records=records, conflicts=conflicts)
