"""Serve `find`, `count` and `sum`, as their reader is shown the records."""

import json
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar, cast

import trio

from akshi_mesh.api.notices import with_notices
from akshi_mesh.features.journal.operations import Note
from akshi_mesh.features.records.notes import read_notes
from akshi_mesh.features.records.operations import FoundPage, RecordCount, RecordInfo, RecordSum
from akshi_mesh.features.records.reading import PAGE_BYTES_MAX
from sync.journal.redaction import Redaction
from sync.records.answers import Match, Totals, checked_limit
from sync.records.conditions import Cursor, Place, Query, check_field
from sync.records.merge import MergedRecord
from sync.records.planner import Overlay, Planner
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

AnswerT = TypeVar("AnswerT")


class FoundRecords(NamedTuple):
    """A page, and the stored ID of each of its records, which the page may show redacted."""

    page: FoundPage
    ids: list[str]


class _Loaded(NamedTuple):
    """A match with its stored value. Only conflicts and files need the `merged` state."""

    match: Match
    value: dict[str, Any]
    version: str
    merged: MergedRecord | None


@dataclass(eq=False, repr=False)
class RecordQueries:
    """Serves the queries. One is repeated if an erasure came while it ran.

    An `overlay` has the records that a task has staged. Neither it nor its IDs are redacted.
    """

    records: "RecordService"
    _idle: Database | None = field(default=None, init=False)

    def __post_init__(self) -> None:
        self._journals = self.records.journals
        self._reader = self.records.reader

    async def find(
        self,
        query: Query,
        redaction: Redaction,
        *,
        limit: int,
        after: str | None,
        overlay: Overlay | None = None,
    ) -> FoundRecords:
        """Return a page. No checkpoint follows the test that none of its records was erased."""
        cursor = query.parse_cursor(after) if after else None
        overlay = overlay or {}
        read = partial(_read_page, after=cursor and cursor.place, limit=checked_limit(limit))
        (loaded, has_more), position, notes = await self._answer(query, redaction, overlay, read)
        position = cursor.position if cursor else position
        infos = redaction.data([self._info(query.journal, record, overlay) for record in loaded])
        end = Cursor(position, loaded[-1].match.place) if has_more else None
        page = FoundPage(
            records=infos, after=end and query.cursor_text(end), position=position, notes=notes
        )
        page = with_notices(page, self._journals.read_notices(query.journal))
        return FoundRecords(page, [record.match.id for record in loaded])

    async def count(
        self, query: Query, redaction: Redaction, *, overlay: Overlay | None = None
    ) -> RecordCount:
        totals, notes = await self._totals(query, None, redaction, overlay)
        result = RecordCount(count=totals.count, notes=notes)
        return with_notices(result, self._journals.read_notices(query.journal))

    async def sum(
        self, query: Query, summed: str, redaction: Redaction, *, overlay: Overlay | None = None
    ) -> RecordSum:
        totals, notes = await self._totals(query, check_field(summed), redaction, overlay)
        result = RecordSum(sum=totals.sum, notes=notes)
        return with_notices(result, self._journals.read_notices(query.journal))

    async def _totals(
        self, query: Query, summed: str | None, redaction: Redaction, overlay: Overlay | None
    ) -> tuple[Totals, list[Note]]:
        read = partial(Planner.totals, summed=summed)
        totals, _, notes = await self._answer(query, redaction, overlay or {}, read)
        return totals, notes + cast("list[Note]", totals.notes())

    async def _answer(
        self,
        query: Query,
        redaction: Redaction,
        overlay: Overlay,
        read: Callable[[Planner], AnswerT],
    ) -> tuple[AnswerT, str, list[Note]]:
        """Return the result of `read`, a position that is not after it, and the notes."""
        index = self.records.index(query.journal)
        notes = await self._journals.fetch_from_keepers(query.journal)

        def ask(database: Database) -> tuple[AnswerT, list[Note]]:
            planner = Planner(database, query, redaction, overlay)
            return read(planner), cast("list[Note]", planner.unknown.notes())

        removals = None
        while removals != index.removals():
            position = await self._reader.refresh(index)
            removals = index.removals()
            answer, unknown = await self._in_snapshot(ask)
            await self._reader.flushed()
        return answer, str(position), notes + read_notes(self.records, query.journal) + unknown

    async def _in_snapshot(self, ask: Callable[[Database], AnswerT]) -> AnswerT:
        if self._journals.mesh is None:  # no other connection sees the temporary index
            return ask(self._journals.database)

        def answer() -> AnswerT:
            with closing(self._journals.database.reader()) as database:
                database.execute("BEGIN")
                return ask(database)

        return await trio.to_thread.run_sync(answer)

    def _info(self, journal: str, record: _Loaded, overlay: Overlay) -> RecordInfo:
        record_id = record.match.id
        if record_id in overlay:
            return cast("RecordInfo", overlay[record_id])
        if record.merged is not None:
            return self._reader.info(journal, record_id, record.merged)
        return RecordInfo(
            id=record_id,
            journal=journal,
            value=record.value,
            version=record.version,
            conflicts={},
            files={},
        )


def _read_page(planner: Planner, after: Place | None, limit: int) -> tuple[list[_Loaded], bool]:
    """Return the next matches that fit on a page, and whether more follow."""
    matches = planner.first(after, limit + 1)
    index = planner.records
    loaded = []
    size_bytes = 0
    for match in matches[:limit]:
        if staged := planner.overlay.get(match.id):
            loaded.append(_Loaded(match, staged["value"], staged["version"], None))
            size_bytes += len(json.dumps(staged))
        else:
            ((value, version, is_plain),) = index.database.rows(
                "SELECT value, version, NOT (has_conflicts OR has_files) FROM journal_records"
                " WHERE journal = ? AND id = ?",
                (index.journal, match.id),
            )
            merged = None if is_plain else index.merged(match.id)
            loaded.append(_Loaded(match, json.loads(value), version, merged))
            size_bytes += merged.memory_bytes if merged else len(value)
        if size_bytes >= PAGE_BYTES_MAX:
            break
    return loaded, len(loaded) < len(matches)
