"""List records in pages, as their reader is shown them.

A cursor holds the last sort key, so a record that does not change is on exactly one page. A record
that changes may move to a page that was already read, or appear twice. So once anything has
changed, a page also has a *catch-up* cursor. Its pages name every record that has changed since the
list began, and contain those that now match and sort no later than the end of that page.

Catch-up pages go through the records by their numbers, and not in the order of their changes. Each
record is then visited once, and a busy writer cannot keep a list from ending.
"""

import base64
import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from akshi_mesh.api.errors import BadRequest, Unavailable
from akshi_mesh.api.notices import OF_QUERY, with_notices
from akshi_mesh.features.journal.operations import Note
from akshi_mesh.features.records.notes import read_notes
from akshi_mesh.features.records.operations import PAGE_MAX, RecordInfo, RecordPage
from sync.journal.feed import Position
from sync.journal.redaction import Redaction
from sync.records.answers import Match
from sync.records.conditions import Query, SortPlace
from sync.records.index import RecordIndex
from sync.records.keys import indexes_of
from sync.records.lists import check_syntax, listed_place
from sync.records.lookups import last_record_number
from sync.records.planner import QueryPlanner
from sync.records.positions import check_position, last_change
from sync.records.shown import shown_id

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

SORTED_MAX: Final = 25_000  # matches that a scan without an index finds, for the next pages
SORTS_KEPT: Final = 4


class ListedRecord(NamedTuple):
    """A match. `id` is the stored ID, whereas `key` and `info` are redacted."""

    id: str
    key: SortPlace
    info: RecordInfo


@dataclass(slots=True)
class ListedPage:
    """A `RecordPage` that still has the stored IDs. `outdated` maps them to the IDs in the keys."""

    records: list[ListedRecord]
    position: str
    after: str | None = None
    catch_up: str | None = None
    outdated: dict[str, str] = field(default_factory=dict)
    notes: list[Note] = field(default_factory=list)
    notices: list[Note] = field(default_factory=list)

    def cursor_at(self, index: int) -> str | None:
        """Return a cursor that continues from one of the records, in either direction."""
        return str(_Cursor(self.position, self.records[index].key)) if self.records else None

    def info(self) -> RecordPage:
        page: RecordPage = {
            "records": [listed.info for listed in self.records],
            "after": self.after,
            "position": self.position,
            "notes": self.notes,
            "keys": [(listed.key.key.hex(), listed.key.id) for listed in self.records],
            "catch_up": self.catch_up,
            "outdated": list(self.outdated.values()),
        }
        return with_notices(page, self.notices)


class _Cursor(NamedTuple):
    """The position at which a list began, and the last key that it has passed.

    A catch-up cursor also has the `numbers` of the records that it has yet to visit. Its `key` is
    None if the list has passed all keys.
    """

    position: str
    key: SortPlace | None
    numbers: range | None = None

    def __str__(self) -> str:
        items: list[object] = [self.position, self.key and (self.key.key.hex(), self.key.id)]
        if self.numbers is not None:
            items += [self.numbers.start, self.numbers.stop]
        return base64.urlsafe_b64encode(json.dumps(items).encode()).decode()

    @property
    def change(self) -> int:
        position = Position.parse(self.position)
        return position.number if position else 0


@dataclass(eq=False, repr=False)
class RecordLists:
    """Serves the pages. One that passes a checkpoint is repeated if an erasure came in between."""

    records: RecordService
    _sorted: dict[object, list[Match]] = field(default_factory=dict, init=False)

    def __post_init__(self) -> None:
        self._journals = self.records.journals
        self._reader = self.records.reader
        self._queries = self.records.queries

    def only_unsynced(self, query: Query, peer: str) -> Query:
        """Narrow `query` to the records with a change of this node that has not reached `peer`."""
        if self._journals.mesh is None:
            raise Unavailable(
                "could not list unsynced records: the node is not running",
                hint="akshi-node run --detach",
            )
        spans: dict[str, list[tuple[int, int]]] = {}
        for log, start, stop in self._journals.delivery.undelivered(query.journal, peer):
            spans.setdefault(log.hex(), []).append((start, stop))
        return replace(query, ranges=json.dumps(spans))

    async def page(
        self, query: Query, redaction: Redaction, after: str | None, limit: int
    ) -> ListedPage:
        index = self.records.index(query.journal)
        cursor = _parse_cursor(after) if after else None
        limit = max(1, min(limit, PAGE_MAX))
        notes = await self._journals.fetch_from_keepers(query.journal)
        if query.ranges not in {None, "{}"} and not after:
            await self._reader.refresh(index)
            if count := await self._queries.ask(query, redaction, QueryPlanner.count_deleted):
                text = f"this list omits deletes ({count:,}) that have not reached that peer"
                notes.append({"text": text, "hint": ""})
        removals = None
        while removals != index.removals():
            present = await self._reader.refresh(index)
            cursor = cursor or _Cursor(str(present), None)
            removals = index.removals()
            read = self._ordinary_page if cursor.numbers is None else self._catch_up_page
            page = await read(index, query, redaction, cursor, limit)
            await self._reader.flushed()
        page.notes = notes + read_notes(self.records, query.journal)
        page.notices = self._journals.read_notices(query.journal) + page.notices
        return page

    async def _ordinary_page(
        self, index: RecordIndex, query: Query, redaction: Redaction, cursor: _Cursor, limit: int
    ) -> ListedPage:
        sort = (query.digest, query.conflicts, query.ranges, redaction, index.removals())
        matches = self._sorted.pop((sort, cursor), [])
        notices = []
        if len(matches) <= limit:
            matches, unknown = await self._next_matches(query, redaction, cursor.key, limit + 1)
            if cursor.key is None:
                check_syntax(query, unknown, is_empty=not matches)
                notices = _unknown_field_notices(query, unknown)
        ids = {record_id: key.id for key, record_id in matches[:limit]}
        found, count = self._matching(index, query, redaction, ids)
        page = ListedPage(found, cursor.position, notices=notices)
        rest = matches[count:]
        end = cursor._replace(key=matches[count - 1].place if rest else None)
        if rest:
            page.after = str(end)
        if len(rest) > limit:
            self._sorted[sort, end] = rest
            self._sorted = dict(list(self._sorted.items())[-SORTS_KEPT:])
        if self._journals.mesh is not None and last_change(index) > cursor.change:
            last = last_record_number(index.database)
            page.catch_up = str(end._replace(numbers=range(last + 1)))
        return page

    async def _next_matches(
        self, query: Query, redaction: Redaction, after: SortPlace | None, count: int
    ) -> tuple[list[Match], list[str]]:
        """Return at least `count` matches if there are that many, and the unknown fields."""

        def read(planner: QueryPlanner) -> tuple[list[Match], list[str]]:
            return planner.first(after, count, ahead=SORTED_MAX), planner.unknown.found()

        # A list of all records, such as an export, should not leave an index behind.
        is_indexed = bool(query.fields) and not query.selects_rows
        indexes = indexes_of(query, is_ordered=True) if is_indexed else []
        return await self._queries.ask(query, redaction, read, indexes)

    async def _catch_up_page(
        self, index: RecordIndex, query: Query, redaction: Redaction, cursor: _Cursor, limit: int
    ) -> ListedPage:
        numbers = cursor.numbers
        assert numbers is not None, "it is a catch-up cursor"
        if cursor.change:
            check_position(index, cursor.position)
        read = partial(QueryPlanner.changed, since=cursor.change, numbers=numbers, limit=limit + 1)
        rows = await self._queries.ask(query, redaction, read)
        ids = {name: shown_id(redaction, name, number) for number, name, _ in rows[:limit]}
        found, count = self._matching(index, query, redaction, ids)
        in_ranges = {record_id for _, record_id, is_in_ranges in rows if is_in_ranges}
        found = [
            listed
            for listed in found
            if listed.id in in_ranges and not (cursor.key and query.follows(listed.key, cursor.key))
        ]
        page = ListedPage(found, cursor.position, outdated=dict(list(ids.items())[:count]))
        if rest := rows[count:]:
            page.after = str(cursor._replace(numbers=range(rest[0][0], numbers.stop)))
        return page

    def _matching(
        self, index: RecordIndex, query: Query, redaction: Redaction, ids: Mapping[str, str]
    ) -> tuple[list[ListedRecord], int]:
        """Read the first records of `ids`, which has the IDs of their keys, that fit on a page.

        Return those that match now, and the number that were read.
        """
        infos: Sequence[RecordInfo | None] = list(self._reader.stored(index, ids))
        infos = redaction.data(infos)
        found = [
            ListedRecord(record_id, key, info)
            for (record_id, key_id), info in zip(ids.items(), infos, strict=False)
            if info is not None and (key := listed_place(query, info, key_id))
        ]
        return found, len(infos)


def _unknown_field_notices(query: Query, unknown: Sequence[str]) -> list[Note]:
    """Point out the fields that are probably misspelled. A test for null may expect that."""
    wanted = {condition.field for condition in query.conditions if condition.operand is not None}
    by_id = "the ID is not a field; a list without an order is sorted by ID"
    return [
        {
            "text": f"no record of {query.journal!r} has the field {name!r}",
            "hint": by_id if name == "id" else "check its spelling",
            "subject": f"{OF_QUERY}field:{name}",
        }
        for name in unknown
        if name in wanted or name == query.order_by
    ]


def _parse_cursor(text: str) -> _Cursor:
    with suppress(ValueError, RecursionError):
        items = json.loads(base64.urlsafe_b64decode(text))
        json.dumps(items, ensure_ascii=False).encode()  # raises ValueError for a lone surrogate
        match items:
            case [str(position), key]:
                return _Cursor(position, _parse_key(key))
            case [str(position), key, int(start), int(stop)] if 0 <= start < stop < 2**63:
                return _Cursor(
                    position, None if key is None else _parse_key(key), range(start, stop)
                )
    raise BadRequest("expected the `after` cursor from an earlier page of records")


def _parse_key(given: object) -> SortPlace:
    match given:
        case [str(key), str(key_id)]:
            return SortPlace(bytes.fromhex(key), key_id)
    raise ValueError("not a sort key")
