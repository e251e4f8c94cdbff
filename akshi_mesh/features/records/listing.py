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
import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from akshi_mesh.api.errors import BadRequest, Unavailable
from akshi_mesh.api.notices import with_notices
from akshi_mesh.features.journal.operations import Note
from akshi_mesh.features.records.list_notices import list_notices, unknown_fields, unseen_fields
from akshi_mesh.features.records.notes import read_notes
from akshi_mesh.features.records.operations import PAGE_MAX, RecordInfo, RecordPage
from sync.journal.content import canonical_json
from sync.journal.feed import Position
from sync.journal.redaction import Redaction
from sync.records.changes import checked_values
from sync.records.index import RecordIndex
from sync.records.queries import Match, RecordQuery, SortKey, last_change
from sync.sql import SqlConnection

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

AnswerT = TypeVar("AnswerT")
SORTED_MAX: Final = 25_000  # matches that one scan finds, for the pages that follow
SORTS_KEPT: Final = 4
WHERE_MAX: Final = 32  # fields; each is compared in every record


class ListedRecord(NamedTuple):
    """A match. `id` is the stored ID, whereas `key` and `info` are redacted."""

    id: str
    key: SortKey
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

    def info(self) -> RecordPage:
        page: RecordPage = {
            "records": [listed.info for listed in self.records],
            "after": self.after,
            "position": self.position,
            "notes": self.notes,
            "keys": [(listed.key.json_value, listed.key.id) for listed in self.records],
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
    key: SortKey | None
    numbers: range | None = None

    def __str__(self) -> str:
        items = [self.position, *(self.key[1:] if self.key else (None, None))]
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

    records: "RecordService"
    _sorted: dict[object, list[Match]] = field(default_factory=dict, init=False)

    def __post_init__(self) -> None:
        self._journals = self.records.journals
        self._reader = self.records.reader

    def query(
        self,
        journal: str,
        where: Mapping[str, Any],
        order_by: str,
        unsynced: str | None,
        *,
        conflicts: bool,
        redaction: Redaction,
    ) -> RecordQuery:
        if len(where) > WHERE_MAX:
            raise BadRequest(f"could not list records: `where` has more than {WHERE_MAX} fields")
        checked_values(where)
        ranges = None
        if unsynced is not None:
            if self._journals.mesh is None:
                raise Unavailable(
                    "could not list unsynced records: the node is not running",
                    hint="akshi-node run --detach",
                )
            spans: dict[str, list[tuple[int, int]]] = {}
            for log, start, stop in self._journals.delivery.undelivered(journal, unsynced):
                spans.setdefault(log.hex(), []).append((start, stop))
            ranges = json.dumps(spans)
        name = order_by[1:] if order_by.startswith(("-", "+")) else order_by
        is_descending = order_by.startswith("-")
        conditions = canonical_json(where)
        return RecordQuery(journal, name, conflicts, conditions, ranges, is_descending, redaction)

    async def page(self, query: RecordQuery, after: str | None, limit: int) -> ListedPage:
        index = self.records.index(query.journal)
        cursor = _parse_cursor(after) if after else None
        limit = max(1, min(limit, PAGE_MAX))
        notes = await self._journals.fetch_from_keepers(query.journal)
        if query.ranges not in {None, "{}"} and not after:
            await self._reader.refresh(index)
            if count := await self._ask(query.count_deleted):
                text = f"this list omits deletes ({count:,}) that have not reached that peer"
                notes.append({"text": text, "hint": ""})
        removals = None
        misread: list[Note] = []
        while removals != index.removals():
            present = await self._reader.refresh(index)
            cursor = cursor or _Cursor(str(present), None)
            removals = index.removals()
            read = self._ordinary_page if cursor.numbers is None else self._catch_up_page
            page = await read(index, query, cursor, limit)
            if not after:
                misread = await self._misread(query, page)
            await self._reader.flushed()
        page.notes = notes + read_notes(self.records, query.journal)
        page.notices = self._journals.read_notices(query.journal) + misread
        return page

    async def _misread(self, query: RecordQuery, first: ListedPage) -> list[Note]:
        """Return the notices about `query`. Only a field missing from the page costs a scan."""
        names = unseen_fields(query, [listed.info for listed in first.records])
        unknown = await self._ask(partial(unknown_fields, query, names)) if names else []
        return list(list_notices(query, unknown, is_empty=not first.records))

    async def _ordinary_page(
        self, index: RecordIndex, query: RecordQuery, cursor: _Cursor, limit: int
    ) -> ListedPage:
        removals = index.removals()
        looks_ahead = bool(query.order_by or cursor.key)
        matches = self._sorted.pop((query, cursor, removals), [])
        if len(matches) <= limit:
            count = SORTED_MAX if looks_ahead else limit + 1
            matches = await self._ask(lambda database: query.scan(database, cursor.key, count))
        ids = {record_id: key.id for key, record_id in matches[:limit]}
        found, count = self._matching(index, query, ids)
        page = ListedPage(found, cursor.position)
        rest = matches[count:]
        end = cursor._replace(key=matches[count - 1][0] if rest else None)
        if rest:
            page.after = str(end)
            if looks_ahead:
                self._sorted[query, end, removals] = rest
                self._sorted = dict(list(self._sorted.items())[-SORTS_KEPT:])
        if self._journals.mesh is not None and last_change(index) > cursor.change:
            last = index.database.value("SELECT max(number) FROM journal_records")
            page.catch_up = str(end._replace(numbers=range(last + 1)))
        return page

    async def _catch_up_page(
        self, index: RecordIndex, query: RecordQuery, cursor: _Cursor, limit: int
    ) -> ListedPage:
        numbers = cursor.numbers
        assert numbers is not None, "it is a catch-up cursor"
        rows = await self._ask(
            partial(query.changed, since=cursor.change, numbers=numbers, limit=limit + 1)
        )
        ids = {record_id: query.key_id(record_id, number) for number, record_id, _ in rows[:limit]}
        found, count = self._matching(index, query, ids)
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
        self, index: RecordIndex, query: RecordQuery, ids: Mapping[str, str]
    ) -> tuple[list[ListedRecord], int]:
        """Read the first records of `ids`, which has the IDs of their keys, that fit on a page.

        Return those that match now, and the number that were read.
        """
        infos: Sequence[RecordInfo | None] = list(self._reader.stored(index, ids))
        infos = query.redaction.data(infos)
        found = [
            ListedRecord(record_id, key, info)
            for (record_id, key_id), info in zip(ids.items(), infos, strict=False)
            if info is not None and (key := query.key_of(info, key_id))
        ]
        return found, len(infos)

    async def _ask(self, question: Callable[[SqlConnection], AnswerT]) -> AnswerT:
        if self._journals.mesh is None:  # no other connection sees the temporary index
            return question(self._journals.database)
        return await self._journals.ask(lambda reader: question(reader.database))


def _parse_cursor(text: str) -> _Cursor:
    with suppress(ValueError, RecursionError):
        items = json.loads(base64.urlsafe_b64decode(text))
        json.dumps(items, ensure_ascii=False).encode()  # raises ValueError for a lone surrogate
        match items:
            case [str(position), value, key_id]:
                return _Cursor(position, _parse_key(value, key_id))
            case [str(position), value, key_id, int(start), int(stop)] if 0 <= start < stop < 2**63:
                key = None if key_id is None else _parse_key(value, key_id)
                return _Cursor(position, key, range(start, stop))
    raise BadRequest("expected the `after` cursor from an earlier page of records")


def _parse_key(value: object, key_id: object) -> SortKey:
    is_number = isinstance(value, int) or (isinstance(value, float) and not math.isnan(value))
    if not (isinstance(key_id, str) and (is_number or isinstance(value, str))):
        raise ValueError("not a sort key")
    return SortKey.of(value, key_id)
