"""Get and watch records, and read their histories."""

import json
from collections.abc import AsyncIterator, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final, cast

import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.notices import with_notices
from akshi_mesh.api.operation import Caller
from akshi_mesh.features.journal.following import FETCH_S, StreamNotices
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
)
from identity.keys import Did
from sync.errors import RecordRefused
from sync.journal.feed import Position
from sync.records.changes import check_id
from sync.records.history import ShownPatch, ShownPatches, shown_patches
from sync.records.index import RecordIndex
from sync.records.info import record_info
from sync.records.lookups import stored_values
from sync.records.merge import MergedRecord
from sync.records.positions import changes_after, check_position, issue_position
from sync.records.shown import with_sets

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

PAGE_BYTES_MAX: Final = 256 << 10  # a page is read and serialized on the event loop


@dataclass(eq=False, repr=False)
class RecordReads:
    """Serves the reads. One that passes a checkpoint is repeated if an erasure came in between."""

    records: RecordService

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
            (record,) = self.stored(index, [record_id])
        else:
            shown = await self.records.shown(journal, record_id, version)
            record = self.info(journal, record_id, shown) if shown.is_visible else None
        notes += read_notes(self.records, journal, record_id)
        found = FoundRecord(record=record, notes=notes)
        return with_notices(found, self._journals.read_notices(journal))

    def info(
        self, journal: str, record_id: str, merged: MergedRecord, names: JournalReader | None = None
    ) -> RecordInfo:
        names = names or self._journals.reader()
        return cast("RecordInfo", record_info(journal, record_id, merged, names.signer))

    def stored(self, index: RecordIndex, ids: Iterable[str]) -> Iterator[RecordInfo | None]:
        """Yield the first of these records that fit on a page, with None for one that is gone."""
        names = self._journals.reader()
        size_bytes = 0
        for record_id in ids:
            rows = stored_values(self._db, index.journal, record_id)
            value, version, is_plain, set_names = rows[0] if rows else (None, "", True, None)
            if value is None:
                yield None
            elif is_plain:
                size_bytes += len(value)
                yield RecordInfo(
                    id=record_id,
                    journal=index.journal,
                    value=with_sets(json.loads(value), set_names),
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
        behind = await self._journals.fetch_from_keepers(journal)
        history = await self.patches(journal, record_id, after)
        history["notes"] = behind + read_notes(self.records, journal, record_id)
        return with_notices(history, self._journals.read_notices(journal))

    async def patches(self, journal: str, record_id: str, after: str) -> HistoryPage:
        """Return a page of the history that this node stores, without notes."""
        index = self.records.index(journal)
        if not (after.isascii() and after.isdecimal() and len(after) < 19):
            raise BadRequest("expected the `after` cursor from an earlier page of this history")
        await self.records.drive(journal, index.refresh([check_id(record_id)]))
        return history_page(self._journals.reader(), shown_patches(index, record_id, int(after)))

    async def refresh(self, index: RecordIndex) -> Position:
        """Merge all records, and return the position. A stopped node only has the beginning."""
        await self.records.drive(index.journal, index.refresh_all())
        if self._journals.mesh is None:
            return Position(b"", 0)
        with self._db.transaction():
            return issue_position(index, self._journals.mesh.journals.store.arrivals.run)

    async def flushed(self) -> None:
        """Wait until no power cut can take back what was read, or its position."""
        if self._journals.followers:
            await self._journals.followers.flushed()

    def watch(
        self, caller: Caller, journal: str, after: str, *, wait: bool
    ) -> AsyncIterator[ChangeBatch]:
        """Return the stream. Raises its errors now, while the response can still report them."""
        index = self.records.index(journal)
        position = None if after == "now" else check_position(index, after)
        return self._batches(caller, index, position, wait=wait)

    async def _batches(
        self, caller: Caller, index: RecordIndex, after: Position | None, *, wait: bool
    ) -> AsyncIterator[ChangeBatch]:
        assert self._journals.followers is not None, "the node runs"
        sent_notes: list[Note] = []
        stream_notices = StreamNotices(partial(self._journals.read_notices, index.journal))
        fetch_at = trio.current_time()
        while True:
            if trio.current_time() >= fetch_at:
                behind = await self._journals.fetch_from_keepers(index.journal)
                fetch_at = trio.current_time() + FETCH_S
            arrived = index.feed.head()
            head = await self.refresh(index)
            if after and after.number:  # `journal remove` voids a position while its reader waits
                check_position(index, str(after))
            removals = index.removals()
            rows = changes_after(index, (after or head).number, PAGE_MAX)
            records = self.stored(index, (record_id for _, record_id in rows))
            changes = [
                RecordChangeInfo(
                    id=record_id, record=record, position=str(Position(head.run, number))
                )
                for (number, record_id), record in zip(rows, records, strict=False)
            ]
            await self.flushed()
            if removals != index.removals():
                continue
            notes = behind + read_notes(self.records, index.journal)
            new_notes = [note for note in notes if note not in sent_notes]
            sent_notes = notes
            notices, has_new_notices = stream_notices.take()
            if after is None or changes or new_notes or has_new_notices:
                after = Position(head.run, rows[len(changes) - 1][0]) if changes else head
                shown = self._journals.redaction_for(caller).data(changes)
                yield ChangeBatch(str(after), shown, new_notes, notices)
            await trio.lowlevel.checkpoint()
            if after.number < head.number:
                continue
            if not wait:
                return
            is_unchanged = (arrived, removals) == (index.feed.head(), index.removals())
            if is_unchanged and not stream_notices.is_due():
                with trio.move_on_at(fetch_at):
                    await self._journals.followers.wait_changed([index.journal])


def history_page(names: JournalReader, found: ShownPatches) -> HistoryPage:
    """Describe part of a history, without notes."""
    patches = [_patch_info(names, patch) for patch in found.patches]
    after = None if found.after is None else str(found.after)
    return HistoryPage(patches=patches, after=after, notes=[])


def _patch_info(names: JournalReader, patch: ShownPatch) -> PatchInfo:
    info: PatchInfo = {
        "place": patch.place,
        "author": str(Did(patch.author)),
        "writer": names.writer_of(patch.author),
        "originator_name": names.originator_name(patch.originator),
        "at_ms": patch.at_ms,
        "values": patch.values,
        "is_file": patch.is_file,
        "is_delete": patch.is_delete,
    }
    if patch.applied:
        info["applied"] = patch.applied
    if patch.by is not None:
        info["by"] = patch.by
    return info
