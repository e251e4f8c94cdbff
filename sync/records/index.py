"""Keep the merged state of each record, as derived data that follows a journal's feed.

Only reads and writes of records advance the index, in two stages. `follow` assigns new patches to
their records and marks those as stale, and a stale record is merged when it is needed.

A writer controls the amount of work, so it is split into `Steps`. Run each step in a transaction.
Between two steps, anything may happen to the database.
"""

import json
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from json.encoder import encode_basestring
from typing import Final, NamedTuple

from sync.errors import RecordRefused
from sync.journal.content import PATCH_MARK
from sync.journal.entry import Entry, EntryPlace, wall_of
from sync.journal.feed import JournalFeed, Position
from sync.records.changes import FieldValues, is_id
from sync.records.merge import RECORD_BYTES_MAX, MergedRecord, PlacedPatch
from sync.records.patch import Patch
from sync.sql import SqlConnection

type Steps[ResultT] = Generator[None, None, ResultT]

ROWS_MAX: Final = 256  # per step
FOLLOWED_BYTES_MAX: Final = 1 << 20  # per step
MERGED_BYTES_MAX: Final = 8 << 10  # per step, plus one patch; a patch can set 2,000 fields
# A merge needs more space than its result, because logs arrive in any order.
MERGING_BYTES_MAX: Final = 16 * RECORD_BYTES_MAX
_PROGRESS: Final = """SELECT (SELECT followed FROM journal_record_feeds WHERE journal = ?1),
    (SELECT max(last) FROM journal_feed_runs
        WHERE journal = (SELECT id FROM journal_names WHERE name = ?1)),
    EXISTS (SELECT 1 FROM journal_patches_hidden)"""


class RecordRow(NamedTuple):
    """The columns of `journal_records` that change whenever a record's patches do."""

    number: int = 0
    stale: bool = False
    merged: int = 0
    removals: int = 0
    floor: int = 0
    malformed: int = 0
    is_oversized: bool = False


class PatchPage(NamedTuple):
    """Consecutive patches of one record, up to the arrival `last`."""

    patches: list[PlacedPatch]
    malformed: int
    last: int
    has_more: bool


class _Merge(NamedTuple):
    last: int
    malformed: int
    state: str | None = None
    has_conflicts: bool = False
    is_oversized: bool = False


def finish[ResultT](steps: Steps[ResultT]) -> ResultT:
    """Run all `steps` at once, in the caller's transaction."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        result: ResultT = end.value
        return result


class RecordIndex:
    """The records of one journal. All its state is in the database."""

    def __init__(self, database: SqlConnection, journal: str) -> None:
        self.database = self._db = database
        self.journal = journal
        self.feed = JournalFeed(database, journal)

    def row(self, record_id: str) -> RecordRow:
        sql = (
            "SELECT number, stale, merged, removals, floor, malformed, is_oversized"
            " FROM journal_records WHERE journal = ? AND id = ?"
        )
        return RecordRow(*self._db.row(sql, (self.journal, record_id)) or ())

    def merged(self, record_id: str) -> MergedRecord:
        """Return a record that was just refreshed. Raises RecordRefused if it is too large."""
        row = self.row(record_id)
        if row.is_oversized:
            raise RecordRefused(record_id, "oversized")
        if not row.merged:
            return MergedRecord()
        return self._state(row) or MergedRecord.of(self.page(record_id).patches)

    def merge_oversized(self, record_id: str) -> Steps[MergedRecord]:
        """Merge a record that is too large to be stored, for a write that repairs it."""
        record = yield from merge_until(lambda: self._all_pages(record_id), None)
        if record.memory_bytes > MERGING_BYTES_MAX:
            raise RecordRefused(record_id, "oversized")
        return record

    def _all_pages(self, record_id: str) -> Iterator[list[PlacedPatch]]:
        return self.pages(record_id)

    def _state(self, row: RecordRow) -> MergedRecord | None:
        sql = "SELECT state FROM journal_records WHERE number = ?"
        state = row.merged and self._db.value(sql, (row.number,))
        return MergedRecord.load(state) if state else None

    def page(self, record_id: str, after: int = 0) -> PatchPage:
        """Return the next patches of a record in the order of their arrival."""
        patches: list[PlacedPatch] = []
        malformed = size_bytes = 0
        for arrival, log, seq, data in self._db.execute(
            "SELECT arrival, key, p.seq, data FROM journal_patches p"
            " CROSS JOIN journal_entries USING (log, seq) CROSS JOIN journal_logs ON id = p.log"
            " WHERE record = (SELECT number FROM journal_records WHERE journal = ? AND id = ?)"
            " AND arrival > ? ORDER BY arrival",
            (self.journal, record_id, after),
        ):
            if size_bytes >= MERGED_BYTES_MAX:
                return PatchPage(patches, malformed, after, has_more=True)
            size_bytes += len(data)
            after = arrival
            if is_id(record_id) and (patch := Patch.parse(Entry.field_of(data, "text"))):
                at_ms = wall_of(Entry.time_of(data))
                patches.append(PlacedPatch(log.hex(), seq, patch.dated(at_ms)))
            else:
                malformed += 1
        return PatchPage(patches, malformed, after, has_more=False)

    def pages(self, record_id: str) -> Iterator[list[PlacedPatch]]:
        page = PatchPage([], 0, 0, has_more=True)
        while page.has_more:
            page = self.page(record_id, page.last)
            yield page.patches

    def places(self, record_id: str, *, author: bytes | None = None) -> Iterator[list[EntryPlace]]:
        """Yield the places of a record's patches, or only a node's and its agents'."""
        after = 0
        while rows := self._db.rows(
            "SELECT arrival, key, seq, coalesce(node, author) FROM journal_patches"
            " CROSS JOIN journal_logs ON id = log LEFT JOIN journal_attestations USING (author)"
            " WHERE record = ? AND arrival > ? ORDER BY arrival LIMIT ?",
            (self.row(record_id).number, after, ROWS_MAX),
        ):
            after = rows[-1][0]
            yield [EntryPlace(log, seq) for _, log, seq, node in rows if author in {None, node}]

    def removals(self) -> int:
        """Return a number that grows whenever something that was read may have been erased."""
        sql = "SELECT removals FROM journal_record_feeds WHERE journal = ?"
        return int(self._db.value(sql, (self.journal,)) or 0)

    def has_patches(self) -> bool:
        sql = (
            "SELECT 1 FROM journal_logs l CROSS JOIN journal_patches ON log = l.id"
            " WHERE journal = (SELECT id FROM journal_names WHERE name = ?) LIMIT 1"
        )
        return bool(self._db.value(sql, (self.journal,)))

    def note_rank(self, record_id: str, rank: int) -> None:
        """Remember a rank that this node has used, beyond the erasure of its patch."""
        self._db.execute(
            "INSERT INTO journal_records (journal, id, floor) VALUES (?1, ?2, ?3)"
            " ON CONFLICT DO UPDATE SET floor = max(floor, ?3)",
            (self.journal, record_id, rank),
        )

    def refresh(self, record_ids: Sequence[str]) -> Steps[None]:
        """Merge some records. All are current at the end of the last step."""
        while True:
            yield from self.follow()
            stale = self._db.rows(
                "SELECT r.id FROM json_each(?) wanted CROSS JOIN journal_records r"
                " ON journal = ? AND r.id = wanted.value WHERE stale",
                (json.dumps(record_ids), self.journal),
            )
            if not stale:
                return
            for (record_id,) in stale:
                yield
                yield from self._merge(record_id)

    def refresh_all(self) -> Steps[None]:
        """Merge all that had arrived before the first step, or was removed before the last."""
        removals = None
        while removals != self.removals():
            removals = self.removals()
            yield from self.follow()
            after = 0
            last = self._db.value("SELECT max(number) FROM journal_records")
            # No write repairs an abandoned record, so its new patches are not worth a merge.
            while stale := self._db.rows(
                "SELECT number, id FROM journal_records INDEXED BY journal_records_stale"
                " WHERE journal = ? AND stale AND NOT (is_oversized AND state IS NULL)"
                " AND number > ? AND number <= ? ORDER BY number LIMIT ?",
                (self.journal, after, last, ROWS_MAX),
            ):
                after = stale[-1][0]
                for _, record_id in stale:
                    yield from self._merge(record_id)
                    yield

    def follow(self) -> Steps[None]:
        """Assign all visible patches to their records."""
        while True:
            ((followed, head, has_hidden),) = self._db.rows(_PROGRESS, (self.journal,))
            if has_hidden:
                self._drop_hidden()
            elif followed == head or not self._follow_page(followed or 0):
                return
            yield

    def _drop_hidden(self) -> None:
        (hidden,) = self._db.rows("SELECT log, start FROM journal_patches_hidden LIMIT 1")
        self._db.execute(
            "DELETE FROM journal_patches WHERE log = ?1 AND seq IN"
            " (SELECT seq FROM journal_patches WHERE log = ?1 AND seq >= ?2 LIMIT ?3)",
            (*hidden, ROWS_MAX),
        )
        if self._db.changes() < ROWS_MAX:
            sql = "DELETE FROM journal_patches_hidden WHERE log = ? AND start = ?"
            self._db.execute(sql, hidden)

    def _follow_page(self, followed: int) -> bool:
        """Index the next arrivals, and return whether more remain."""
        after = Position(b"", followed)
        page = self.feed.read(after, limit=ROWS_MAX, bytes_max=FOLLOWED_BYTES_MAX)
        patches = [
            (Entry.tag_of(arrival.data), arrival.position.number, arrival.log, arrival.seq)
            for arrival in page.arrivals
            if Entry.field_of(arrival.data, "originator").endswith(PATCH_MARK)
        ]
        params = (self.journal, json.dumps(patches))
        self._db.execute(
            "INSERT INTO journal_records (journal, id) SELECT ?, value ->> 0 FROM json_each(?)"
            " WHERE true ON CONFLICT DO UPDATE SET stale = 1 WHERE NOT stale",
            params,
        )
        self._db.execute(
            "INSERT OR IGNORE INTO journal_patches"
            " SELECT number, p.value ->> 1, p.value ->> 2, p.value ->> 3 FROM json_each(?2) p"
            " CROSS JOIN journal_records r ON journal = ?1 AND r.id = p.value ->> 0",
            params,
        )
        self._db.execute(
            "INSERT INTO journal_record_feeds (journal, followed) VALUES (?1, ?2)"
            " ON CONFLICT DO UPDATE SET followed = ?2",
            (self.journal, page.after.number),
        )
        return page.has_more

    def _merge(self, record_id: str) -> Steps[None]:
        """Add a record's new patches to its state, or else merge all its patches again."""
        row = self.row(record_id)
        record = self._state(row)
        after = row.merged
        malformed = row.malformed
        while row.stale:
            if record is None:
                record = MergedRecord()
                after = malformed = 0
            page = self.page(record_id, after)
            is_single = not (after or page.has_more) and len(page.patches) == 1
            if is_single and not page.patches[0].patch.applied:  # nothing to merge
                (only,) = page.patches
                values = None if only.patch.is_delete else only.patch.values
                self._store(row.number, only.version, values, _Merge(page.last, page.malformed))
                return
            for placed in page.patches:
                record.add(placed)
            malformed += page.malformed
            after = page.last
            is_abandoned = record.memory_bytes > MERGING_BYTES_MAX
            if is_abandoned or (record.is_exact and not page.has_more):
                self._store_merged(row.number, record, after, malformed)
                return
            if not page.has_more:  # a patch was late, and this pass has found the cuts
                record = record.restarted()
                after = malformed = 0
            removals = row.removals
            yield
            row = self.row(record_id)
            if row.removals != removals:
                record = None

    def _store_merged(self, number: int, record: MergedRecord, last: int, malformed: int) -> None:
        is_abandoned = record.memory_bytes > MERGING_BYTES_MAX
        if is_abandoned or record.size_bytes > RECORD_BYTES_MAX:
            state = None if is_abandoned else ""  # `refresh_all` tells the two apart
            self._store(number, "", None, _Merge(last, malformed, state, is_oversized=True))
            return
        values = {name: write.value for name, write in record.winners().items()}
        merge = _Merge(last, malformed, record.dump(), bool(record.conflicts()))
        self._store(number, record.version, values if record.is_visible else None, merge)

    def _store(self, number: int, version: str, values: FieldValues | None, merge: _Merge) -> None:
        fields = sorted(values.items()) if values else []
        members = ",".join(f"{encode_basestring(name)}:{value.text}" for name, value in fields)
        text = None if values is None else f"{{{members}}}"
        has_files = any(value.is_file for _, value in fields)
        self._db.execute(
            "UPDATE journal_records SET stale = 0, change = iif(version = ?1, change,"
            " (SELECT max(change) + 1 FROM journal_records WHERE journal = ?2)), version = ?1,"
            " merged = ?, malformed = ?, state = ?, has_conflicts = ?, is_oversized = ?,"
            " has_files = ?, value = ? WHERE number = ?",
            (version, self.journal, *merge, has_files, text, number),
        )

    def shown(self, record_id: str, version: str) -> Steps[MergedRecord]:
        """Rebuild a record as `version` showed it, and refresh it. Raises RecordRefused."""
        yield from self.refresh([record_id])
        record = self.merged(record_id)
        while record.version != version:
            removals = self.row(record_id).removals
            record = (yield from self.replay(record_id, version)) if version else MergedRecord()
            yield from self.refresh([record_id])
            if record.version != version or record.size_bytes > RECORD_BYTES_MAX:
                raise RecordRefused(record_id, "unknown-version")
            if self.row(record_id).removals != removals:
                record = self.merged(record_id)
        return record

    def after_patch(self, record_id: str, place: str) -> Steps[MergedRecord]:
        """Return a record as it was when the patch at `place` arrived.

        A retried write is usually the newest patch, which saves a replay of a counter's history.
        """
        yield from self.refresh([record_id])
        row = self.row(record_id)
        newest = self._db.value(
            "SELECT lower(hex(key)) || ':' || seq FROM journal_patches"
            " CROSS JOIN journal_logs ON id = log WHERE record = ? AND arrival = ?",
            (row.number, row.merged),
        )
        if newest == place and not row.is_oversized:
            return self.merged(record_id)
        return (yield from self.replay(record_id, place))

    def replay(self, record_id: str, until: str) -> Steps[MergedRecord]:
        """Merge a record's patches up to the version or the place `until`, if that comes."""
        return merge_until(lambda: self.pages(record_id), until)


def merge_until(
    pages: Callable[[], Iterable[list[PlacedPatch]]], until: str | None
) -> Steps[MergedRecord]:
    """Merge patches up to the version or the place `until`, in a second pass if one was late."""
    record = MergedRecord()
    while True:
        yield from _add_until(record, pages(), until)
        if record.is_exact or record.memory_bytes > MERGING_BYTES_MAX:
            return record
        record = record.restarted()


def _add_until(
    record: MergedRecord, pages: Iterable[list[PlacedPatch]], until: str | None
) -> Steps[None]:
    for patches in pages:
        for placed in patches:
            record.add(placed)
            is_reached = until in {record.version, f"{placed.log}:{placed.seq}"}
            if is_reached or record.memory_bytes > MERGING_BYTES_MAX:
                return
        yield
