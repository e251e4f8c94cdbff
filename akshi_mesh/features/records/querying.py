"""Serve `find`, `count` and `sum`, as their reader is shown the records.

A query has three stages:

1. On the event loop, in short turns, it merges the patches that have arrived.
2. Likewise, it creates its indexes and brings them up to date (`sync/records/key_store.py`).
3. In a thread, it reads its answer from a snapshot of the database (`sync/records/planner.py`).

The planner scans any records that are not indexed, so stage 2 affects only the speed. Scanning a
record is several times faster than indexing it. So if the indexes are far behind, as after an
import, the query scans, and they catch up in the background afterwards. A second query that needs
them meanwhile waits for them, because repeated scans would cost more than the build.

A snapshot still has the records that are erased while the thread reads it. The journal counts its
removals, and a query starts again if that count has changed, so no answer has an erased value.
"""

import json
import math
import shutil
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from akshi_mesh.api.notices import OF_QUERY, with_notices
from akshi_mesh.features.files.folder import FREE_BYTES_MIN
from akshi_mesh.features.journal.operations import Note
from akshi_mesh.features.records.notes import read_notes
from akshi_mesh.features.records.operations import FoundPage, RecordCount, RecordInfo, RecordSum
from akshi_mesh.features.records.query_upkeep import IndexBuild
from akshi_mesh.features.records.reading import PAGE_BYTES_MAX
from sync.errors import StorageUnavailable
from sync.journal.redaction import Redaction
from sync.records.answers import Match, checked_limit
from sync.records.conditions import FindCursor, Query, SortPlace, check_field
from sync.records.group_pages import ALL_GROUPS, GroupPaging
from sync.records.index import RecordIndex
from sync.records.key_store import KeyStore
from sync.records.keys import FieldIndex, indexes_of
from sync.records.lookups import stored_values
from sync.records.merge import MergedRecord
from sync.records.planner import Overlay, QueryPlanner
from sync.records.shown import with_sets
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

BACKLOG_MAX: Final = (
    1_000  # changes that a query indexes before it answers, about 30 ms for a field
)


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

    records: RecordService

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
        (loaded, has_more), position, notes = await self._answer(
            query, redaction, overlay, read, is_ordered=True
        )
        position = cursor.position if cursor else position
        infos = redaction.data([self._info(query.journal, record, overlay) for record in loaded])
        end = FindCursor(position, loaded[-1].match.place) if has_more else None
        page = FoundPage(
            records=infos, after=end and query.cursor_text(end), position=position, notes=notes
        )
        page = with_notices(page, self._journals.read_notices(query.journal))
        return FoundRecords(page, [record.match.id for record in loaded])

    async def count(
        self,
        query: Query,
        redaction: Redaction,
        *,
        by: Sequence[str] = (),
        paging: GroupPaging = ALL_GROUPS,
        overlay: Overlay | None = None,
    ) -> RecordCount:
        return cast(
            "RecordCount", await self._total(query, None, by, redaction, overlay, paging=paging)
        )

    async def sum(
        self,
        query: Query,
        summed: str,
        redaction: Redaction,
        *,
        by: Sequence[str] = (),
        paging: GroupPaging = ALL_GROUPS,
        overlay: Overlay | None = None,
    ) -> RecordSum:
        total = await self._total(query, check_field(summed), by, redaction, overlay, paging=paging)
        return cast("RecordSum", total)

    async def _total(
        self,
        query: Query,
        summed: str | None,
        by: Sequence[str],
        redaction: Redaction,
        overlay: Overlay | None,
        *,
        paging: GroupPaging,
    ) -> dict[str, Any]:
        def read(planner: QueryPlanner) -> tuple[dict[str, Any], list[Any], bool]:
            totals = planner.totals(summed, by)
            return (
                totals.answer(paging),
                totals.notes(),
                bool(totals.count) or planner.has_records(),
            )

        (answer, own_notes, has_records), _, notes = await self._answer(
            query, redaction, overlay or {}, read, is_ordered=False
        )
        notices = self._journals.read_notices(query.journal)
        if not has_records:  # the total of a mistyped journal would look like an answer
            text = f"journal {query.journal!r} has no records here"
            notices = [*notices, Note(text=text, hint="", subject=f"{OF_QUERY}empty")]
        return with_notices(answer | {"notes": notes + own_notes}, notices)

    async def _answer[AnswerT](
        self,
        query: Query,
        redaction: Redaction,
        overlay: Overlay,
        read: Callable[[QueryPlanner], AnswerT],
        *,
        is_ordered: bool,
    ) -> tuple[AnswerT, str, list[Note]]:
        """Return the result of `read`, a position that is not after it, and the notes."""
        index = self.records.index(query.journal)
        notes = await self._journals.fetch_from_keepers(query.journal)
        indexes = indexes_of(query, is_ordered=is_ordered)

        def read_with_notes(planner: QueryPlanner) -> tuple[AnswerT, list[Note]]:
            answer = read(planner)
            return answer, cast("list[Note]", planner.unknown.notes() + planner.uncompared.notes())

        removals = None
        while removals != index.removals():
            position = await self._reader.refresh(index)
            removals = index.removals()
            answer, of_fields = await self.ask(query, redaction, read_with_notes, indexes, overlay)
            await self._reader.flushed()
        return answer, str(position), notes + read_notes(self.records, query.journal) + of_fields

    async def ask[AnswerT](
        self,
        query: Query,
        redaction: Redaction,
        read: Callable[[QueryPlanner], AnswerT],
        indexes: Sequence[FieldIndex] = (),
        overlay: Overlay | None = None,
    ) -> AnswerT:
        """Run stages 2 and 3. The caller merges the patches first, and checks for erasures."""
        is_running = self._journals.mesh is not None
        uses_indexes = is_running and bool(indexes)

        def answer(database: Database) -> AnswerT:
            return read(
                QueryPlanner(
                    database, query, redaction, overlay or {}, may_use_indexes=uses_indexes
                )
            )

        if not is_running:  # no other connection sees a stopped node's temporary tables
            return answer(self._journals.database)
        with await self._update_indexes(query, redaction, indexes) if indexes else nullcontext():
            return await self.records.upkeep.in_snapshot(answer)

    async def _update_indexes(
        self, query: Query, redaction: Redaction, indexes: Sequence[FieldIndex]
    ) -> AbstractContextManager[None]:
        """Create `indexes`, and advance them now or after the returned context has ended."""
        database = self._journals.database
        upkeep = self.records.upkeep
        store = KeyStore(database, query.journal, redaction)
        room_bytes = partial(_room_bytes, database)
        build = IndexBuild(
            frozenset((query.journal, redaction, index.digest) for index in indexes),
            lambda: self.records.drive(query.journal, store.advance(indexes, room_bytes)),
        )
        with suppress(StorageUnavailable):  # the planner scans the unindexed records
            if len(store.stored(indexes)) < len(indexes):  # as it is after the secrets changed
                upkeep.drop_obsolete()
            with database.transaction():
                backlog = store.prepare(indexes, self._journals.clock().wall_ms, room_bytes)
            upkeep.wake_if_dropped()
            if backlog > BACKLOG_MAX and upkeep.may_postpone(build):
                return upkeep.postponing(build)
            await build.advance()
        return nullcontext()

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


def _read_page(
    planner: QueryPlanner, after: SortPlace | None, limit: int
) -> tuple[list[_Loaded], bool]:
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
            ((value, version, is_plain, set_names),) = stored_values(
                index.database, index.journal, match.id
            )
            merged = None if is_plain else _merged(index, match.id, version)
            loaded.append(_Loaded(match, with_sets(json.loads(value), set_names), version, merged))
            size_bytes += merged.memory_bytes if merged else len(value)
        if size_bytes >= PAGE_BYTES_MAX:
            break
    return loaded, len(loaded) < len(matches)


def _merged(index: RecordIndex, record_id: str, version: str) -> MergedRecord:
    """Return the state that the stored `version` was computed from, even if it is stale."""
    merged = index.merged(record_id)
    if merged.version != version:  # a single patch has no stored state, and another has arrived
        return MergedRecord.of(index.page(record_id).patches[:1])
    return merged


def _room_bytes(database: Database) -> float:
    """Return the free space of the database's disk, beyond what the node keeps for its writes."""
    if database.in_memory:
        return math.inf
    try:
        usage = shutil.disk_usage(database.path)
    except OSError:
        return 0
    if not usage.total:  # some network file systems report no size
        return math.inf
    return usage.free - min(FREE_BYTES_MIN, usage.total // 10)
