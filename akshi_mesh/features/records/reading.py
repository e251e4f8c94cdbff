"""Get, list and watch records."""

import base64
import json
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, cast

import trio

from akshi_mesh.api.errors import BadRequest, Unavailable
from akshi_mesh.features.journal.following import FETCH_S
from akshi_mesh.features.journal.operations import Note
from akshi_mesh.features.journal.reader import JournalReader
from akshi_mesh.features.records.notes import read_notes
from akshi_mesh.features.records.operations import (
    PAGE_MAX,
    ChangeBatch,
    FoundRecord,
    HistoryPage,
    PatchInfo,
    RecordChangeInfo,
    RecordInfo,
    RecordPage,
)
from sync.errors import RecordRefused
from sync.journal.content import canonical_json
from sync.journal.entry import EntryPlace
from sync.journal.feed import Position
from sync.records.changes import check_id, checked_values
from sync.records.index import RecordIndex
from sync.records.info import record_info
from sync.records.merge import MergedRecord
from sync.records.queries import RecordQuery, SortKey, changes_after, check_position, issue_position

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

PAGE_BYTES_MAX: Final = 256 << 10  # a page is read and serialized on the event loop
SORTED_MAX: Final = 25_000  # matches that one scan finds, for the pages that follow
SORTS_KEPT: Final = 4
WHERE_MAX: Final = 32  # fields; each costs a pass over every record


@dataclass(eq=False, repr=False)
class RecordReads:
    """Serves the reads. One that passes a checkpoint is repeated if an erasure came in between."""

    records: "RecordService"
    _sorted: dict[object, list[SortKey]] = field(default_factory=dict, init=False)

    def __post_init__(self) -> None:
        self._journals = self.records.journals
        self._db = self._journals.database

    async def get(self, journal: str, record_id: str, version: str | None) -> FoundRecord:
        index = self.records.index(journal)
        check_id(record_id)
        notes = await self._journals.fetch_from_keepers(journal)
        if version is None:
            await self.records.drive(journal, index.refresh([record_id]))
            if index.row(record_id).is_oversized:
                raise RecordRefused(record_id, "oversized")
            (record,) = self._stored(index, [record_id])
        else:
            shown = await self.records.shown(journal, record_id, version)
            record = self.info(journal, record_id, shown) if shown.is_visible else None
        return {"record": record, "notes": notes + read_notes(self.records, journal, record_id)}

    def info(
        self, journal: str, record_id: str, merged: MergedRecord, names: JournalReader | None = None
    ) -> RecordInfo:
        names = names or self._journals.reader()
        return cast("RecordInfo", record_info(journal, record_id, merged, names.signer))

    def _stored(self, index: RecordIndex, ids: Iterable[str]) -> Iterator[RecordInfo | None]:
        """Yield the first of these records that fit on a page, with None for one that is gone."""
        names = self._journals.reader()
        size_bytes = 0
        for record_id in ids:
            value, version, is_plain = self._db.row(
                "SELECT value, version, NOT (has_conflicts OR has_files) FROM journal_records"
                " WHERE journal = ? AND id = ?",
                (index.journal, record_id),
            ) or (None, "", True)
            if value is None:
                yield None
            elif is_plain:
                size_bytes += len(value)
                yield RecordInfo(
                    id=record_id,
                    journal=index.journal,
                    value=json.loads(value),
                    version=version,
                    conflicts={},
                    files={},
                )
            else:
                merged = index.merged(record_id)
                size_bytes += merged.memory_bytes
                yield (
                    self.info(index.journal, record_id, merged, names)
                    if merged.is_visible
                    else None
                )
            if size_bytes >= PAGE_BYTES_MAX:
                return

    async def history(self, journal: str, record_id: str, after: str) -> HistoryPage:
        index = self.records.index(journal)
        if not (after.isascii() and after.isdecimal() and len(after) < 19):
            raise BadRequest("expected the `after` cursor from an earlier page of this history")
        notes = await self._journals.fetch_from_keepers(journal)
        await self.records.drive(journal, index.refresh([check_id(record_id)]))
        page = index.page(record_id, int(after))
        names = self._journals.reader()
        patches = [
            PatchInfo(
                place=entry["place"],
                author=entry["author"],
                writer=entry["writer"],
                originator_name=entry["originator_name"],
                at_ms=entry["at_ms"],
                values={} if patch.is_delete else json.loads(entry["text"])["set"],
                is_file=bool(entry["files"]),
                is_delete=patch.is_delete,
            )
            for log, seq, patch in page.patches
            if (entry := names.stored(journal, EntryPlace(bytes.fromhex(log), seq)))
        ]
        notes += read_notes(self.records, journal, record_id)
        return {
            "patches": patches,
            "after": str(page.last) if page.has_more else None,
            "notes": notes,
        }

    def query(
        self,
        journal: str,
        where: Mapping[str, Any],
        order_by: str,
        unsynced: str | None,
        *,
        conflicts: bool,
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
        return RecordQuery(journal, name, conflicts, canonical_json(where), ranges, is_descending)

    async def page(self, query: RecordQuery, after: str | None, limit: int) -> RecordPage:
        index = self.records.index(query.journal)
        position, start = _parse_cursor(after) if after else (None, None)
        limit = max(1, min(limit, PAGE_MAX))
        notes = await self._journals.fetch_from_keepers(query.journal)
        if query.ranges not in {None, "{}"} and not after:
            await self._refresh(index)
            if count := await self._journals.ask(lambda view: query.count_deleted(view.database)):
                text = f"this list omits deletes ({count:,}) that have not reached that peer"
                notes.append({"text": text, "hint": ""})
        looks_ahead = bool(query.order_by or after)
        removals = None
        while removals != index.removals():
            present = await self._refresh(index)
            position = str(present) if position is None else position
            removals = index.removals()
            keys = self._sorted.pop((query, after, removals), [])
            if len(keys) <= limit:
                keys = await self._scan(query, start, SORTED_MAX if looks_ahead else limit + 1)
            found = list(self._stored(index, (record_id for _, record_id in keys[:limit])))
            records = list(filter(None, found))
            if query.conflicts or query.where != "{}":
                records = [record for record in records if query.matches(self._db, record["id"])]
            await self._flushed()
        after = None
        if rest := keys[len(found) :]:
            cursor = json.dumps([position, *keys[len(found) - 1]])
            after = base64.urlsafe_b64encode(cursor.encode()).decode()
            if looks_ahead:
                self._sorted[query, after, removals] = rest
                self._sorted = dict(list(self._sorted.items())[-SORTS_KEPT:])
        notes += read_notes(self.records, query.journal)
        return {"records": records, "after": after, "position": position or "", "notes": notes}

    async def _scan(self, query: RecordQuery, after: SortKey | None, limit: int) -> list[SortKey]:
        if self._journals.mesh is None:  # no other connection sees the temporary index
            return query.scan(self._db, after, limit)
        return await self._journals.ask(lambda reader: query.scan(reader.database, after, limit))

    async def _refresh(self, index: RecordIndex) -> Position:
        """Merge all records, and return the position. A stopped node only has the beginning."""
        await self.records.drive(index.journal, index.refresh_all())
        if self._journals.mesh is None:
            return Position(b"", 0)
        with self._db.transaction():
            return issue_position(index, self._journals.mesh.journals.store.arrivals.run)

    async def _flushed(self) -> None:
        """Wait until no power cut can take back what was read, or its position."""
        if self._journals.followers:
            await self._journals.followers.flushed()

    def watch(self, journal: str, after: str, *, wait: bool) -> AsyncIterator[ChangeBatch]:
        """Return the stream. Raises its errors now, while the response can still report them."""
        index = self.records.index(journal)
        position = None if after == "now" else check_position(index, after)
        return self._batches(index, position, wait=wait)

    async def _batches(
        self, index: RecordIndex, after: Position | None, *, wait: bool
    ) -> AsyncIterator[ChangeBatch]:
        assert self._journals.followers is not None, "the node runs"
        sent_notes: list[Note] = []
        fetch_at = trio.current_time()
        while True:
            if trio.current_time() >= fetch_at:
                behind = await self._journals.fetch_from_keepers(index.journal)
                fetch_at = trio.current_time() + FETCH_S
            arrived = index.feed.head()
            head = await self._refresh(index)
            removals = index.removals()
            rows = changes_after(index, (after or head).number, PAGE_MAX)
            records = self._stored(index, (record_id for _, record_id in rows))
            changes = [
                RecordChangeInfo(
                    id=record_id, record=record, position=str(Position(head.run, number))
                )
                for (number, record_id), record in zip(rows, records, strict=False)
            ]
            await self._flushed()
            if removals != index.removals():
                continue
            notes = behind + read_notes(self.records, index.journal)
            new_notes = [note for note in notes if note not in sent_notes]
            sent_notes = notes
            if after is None or changes or new_notes:
                after = Position(head.run, rows[len(changes) - 1][0]) if changes else head
                yield ChangeBatch(str(after), changes, new_notes)
            await trio.lowlevel.checkpoint()
            if after.number < head.number:
                continue
            if not wait:
                return
            if (arrived, removals) == (index.feed.head(), index.removals()):
                with trio.move_on_at(fetch_at):
                    await self._journals.followers.wait_changed([index.journal])


def _parse_cursor(cursor: str) -> tuple[str, SortKey]:
    with suppress(ValueError, RecursionError):
        match json.loads(base64.urlsafe_b64decode(cursor)):
            case [str(position), str() | int() | float() as value, str(record_id)]:
                f"{position}{value}{record_id}".encode()  # raises ValueError for a lone surrogate
                if not isinstance(value, int) or -(2**63) <= value < 2**63:
                    return position, (value, record_id)
    raise BadRequest("expected the `after` cursor from an earlier page of records")
