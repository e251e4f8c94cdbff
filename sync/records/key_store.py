"""Create, advance and drop the indexes of queries, whose keys are rows of one table.

Indexes are not declared: a query creates those that it needs. Each one *follows* the journal's
changes, which `journal_records.change` numbers, and only a query that uses it advances it. So
building an index and updating it are the same loop, which can stop anywhere. `planner.py` scans the
records that an index has not reached, so an answer never depends on how far that loop came.

Writing the keys together with each merged record would let one reader's indexes slow every writer,
and fail a write on a full disk. The merge would also need to know the secrets: keys come from
redacted values, so an index belongs to one `Redaction`, and the owner's differs from a token's.

Erasure cannot wait for a query, so triggers in `schema.py` delete a record's keys with its value.
"""

import json
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Final, NamedTuple

from sync.journal.redaction import Redaction
from sync.records.index import Steps
from sync.records.keys import OUTDATED, FieldIndex
from sync.records.schema import KEY_COPIES, KEY_OVERHEAD_BYTES
from sync.records.shown import COLUMNS, shown_rows
from sync.sql import SqlConnection

INDEXES_MAX: Final = 32  # per journal
UNUSED_MS: Final = 30 * 86_400_000  # then an index is dropped
# A full journal replaces only an index that was idle for this long, and otherwise the query scans.
# A reader that varies its queries can therefore neither evict indexes in use, nor keep rebuilding.
IDLE_MS: Final = 3_600_000
USE_PRECISION_MS: Final = 600_000  # most queries then write nothing, and wait for no flush
STEP_RECORDS: Final = 128
STEP_CHARS: Final = 64 << 10  # of values, plus one record
STEP_KEYS: Final = 512  # plus one record's keys


class StoredIndex(NamedTuple):
    """A row of `journal_record_indexes`."""

    number: int
    followed: int
    used_ms: int


class _NewKeys(NamedTuple):
    """The keys that some records should have, as (index, key, shown ID, record)."""

    rows: set[tuple[int, bytes, str, int]]
    records: list[int]
    last_change: int


class KeyStore:
    """The indexes of one journal, for the readers with one redaction."""

    def __init__(self, database: SqlConnection, journal: str, redaction: Redaction) -> None:
        self._db = database
        self._journal = journal
        self._redaction = redaction

    def stored(self, indexes: Iterable[FieldIndex]) -> dict[FieldIndex, StoredIndex]:
        """Return the `indexes` that exist."""
        rows = self._db.rows(
            "SELECT digest, number, followed, used_ms FROM journal_record_indexes"
            " WHERE journal = ? AND secrets = ?",
            (self._journal, self._redaction.fingerprint),
        )
        by_digest = {digest: StoredIndex(*columns) for digest, *columns in rows}
        return {index: by_digest[index.digest] for index in indexes if index.digest in by_digest}

    def prepare(
        self, indexes: Sequence[FieldIndex], now_ms: int, room_bytes: Callable[[], float]
    ) -> int:
        """Create `indexes` if the journal may have them, and return how far behind they are.

        `room_bytes` returns the disk's free space beyond its reserve. All indexes of the node grow
        only while they are smaller than that, so they take at most half of the space.
        """
        last_change = self._last_change()
        if not (last_change and indexes):
            return 0
        self._note_use(indexes, now_ms)
        if not self._has_room(room_bytes) or not self._create(indexes, now_ms):
            return 0
        return last_change - min(row.followed for row in self.stored(indexes).values())

    def advance(
        self, indexes: Sequence[FieldIndex], room_bytes: Callable[[], float]
    ) -> Steps[None]:
        """Give `indexes` the present records, for as long as they all exist and have room."""
        target = self._last_change()  # a busy writer must not delay the end
        while indexes and self._has_room(room_bytes):
            stored = self.stored(indexes)
            if len(stored) < len(indexes):
                return
            if not (self._renew_outdated(stored) or self._follow(stored, target)):
                return
            yield

    def _last_change(self) -> int:
        sql = "SELECT max(change) FROM journal_records WHERE journal = ?"
        return self._db.value(sql, (self._journal,)) or 0

    def _has_room(self, room_bytes: Callable[[], float]) -> bool:
        sql = "SELECT total(size_bytes) FROM journal_record_indexes"
        return bool(self._db.value(sql) < room_bytes())

    def _note_use(self, indexes: Sequence[FieldIndex], now_ms: int) -> None:
        for row in self.stored(indexes).values():
            if abs(now_ms - row.used_ms) >= USE_PRECISION_MS:
                sql = "UPDATE journal_record_indexes SET used_ms = ? WHERE number = ?"
                self._db.execute(sql, (now_ms, row.number))

    def _create(self, indexes: Sequence[FieldIndex], now_ms: int) -> bool:
        """Create all missing indexes and return True, or create none."""
        stored = self.stored(indexes)
        missing = [index for index in indexes if index not in stored]
        if not missing:
            return True
        sql = "SELECT number, used_ms FROM journal_record_indexes WHERE journal = ? ORDER BY 2, 1"
        existing = self._db.rows(sql, (self._journal,))
        idle = [number for number, used_ms in existing if abs(now_ms - used_ms) >= IDLE_MS]
        excess = max(0, len(existing) + len(missing) - INDEXES_MAX)
        if excess > len(idle):
            return False
        _drop(self._db, idle[:excess])
        for index in missing:
            self._db.execute(
                "INSERT INTO journal_record_indexes (journal, secrets, digest, used_ms)"
                " VALUES (?, ?, ?, ?)",
                (self._journal, self._redaction.fingerprint, index.digest, now_ms),
            )
        return True

    def _renew_outdated(self, stored: dict[FieldIndex, StoredIndex]) -> bool:
        """Write the keys of a record that a trigger has marked. Return whether there was one."""
        for index, row in stored.items():
            if rows := self._db.rows(
                f"SELECT {COLUMNS} FROM journal_record_keys k"  # noqa: S608 - a constant
                " CROSS JOIN journal_records r ON r.number = k.record"
                " WHERE idx = ? AND key = ? LIMIT 1",
                (row.number, OUTDATED),
            ):
                self._write([row.number], self._keys_of(rows, {index: row}))
                return True
        return False

    def _follow(self, stored: dict[FieldIndex, StoredIndex], target: int) -> bool:
        """Advance the indexes that are furthest behind. Return False if all are at `target`."""
        followed = min(row.followed for row in stored.values())
        if followed >= target:
            return False
        behind = {index: row for index, row in stored.items() if row.followed == followed}
        # Stop where the next index is, so that from there on, both share the parsing.
        stop = min({target, *(row.followed for row in stored.values())} - {followed})
        rows, reached = self._changed(followed, stop)
        numbers = [row.number for row in behind.values()]
        new = self._keys_of(rows, behind)
        self._write(numbers, new)
        for number in numbers:
            self._db.execute(
                "UPDATE journal_record_indexes SET followed = ? WHERE number = ?",
                (new.last_change if len(new.records) < len(rows) else reached, number),
            )
        return True

    def _changed(self, after: int, stop: int) -> tuple[list[tuple[Any, ...]], int]:
        """Return the next visible records with a change up to `stop`, and the last change read."""
        rows = []
        chars = 0
        reached = stop
        for row in self._db.execute(
            f"SELECT {COLUMNS} FROM journal_records r"  # noqa: S608 - a constant
            " WHERE journal = ? AND change > ? AND change <= ? ORDER BY change LIMIT ?",
            (self._journal, after, stop, STEP_RECORDS),
        ):
            _, _, value, reached, _ = row
            if value is not None:
                rows.append(row)
                chars += len(value)
            if chars >= STEP_CHARS:
                break
        return rows, reached

    def _keys_of(
        self, rows: Sequence[tuple[Any, ...]], stored: dict[FieldIndex, StoredIndex]
    ) -> _NewKeys:
        """Return the keys of the first of `rows` that fit into a step."""
        keys = set()
        records = []
        last_change = 0
        for row, key_id, fields in shown_rows(self._db, rows, self._redaction):
            for index, (number, _, _) in stored.items():
                for key in index.keys_of(fields):
                    keys.add((number, key, key_id, row.number))
            records.append(row.number)
            last_change = row.change
            if len(keys) >= STEP_KEYS:
                break
        return _NewKeys(keys, records, last_change)

    def _write(self, indexes: Sequence[int], new: _NewKeys) -> None:
        """Write only the differences, because most updates leave most fields as they are."""
        old = set(
            self._db.rows(
                "SELECT idx, k.key, k.id, record FROM json_each(?) r CROSS JOIN json_each(?) i"
                " CROSS JOIN journal_record_keys k ON record = r.value AND idx = i.value",
                (json.dumps(new.records), json.dumps(indexes)),
            )
        )
        for index, key, _, record in old - new.rows:
            sql = "DELETE FROM journal_record_keys WHERE record = ? AND idx = ? AND key = ?"
            self._db.execute(sql, (record, index, key))
        added_bytes = dict.fromkeys(indexes, 0)
        for row in sorted(new.rows - old):
            sql = "INSERT INTO journal_record_keys (idx, key, id, record) VALUES (?, ?, ?, ?)"
            self._db.execute(sql, row)
            index, key, key_id, _ = row
            added_bytes[index] += KEY_OVERHEAD_BYTES + KEY_COPIES * (
                len(key) + len(key_id.encode())
            )
        for index, size_bytes in added_bytes.items():
            sql = "UPDATE journal_record_indexes SET size_bytes = size_bytes + ? WHERE number = ?"
            self._db.execute(sql, (size_bytes, index))


def drop_obsolete(database: SqlConnection, now_ms: int, fingerprints: Collection[str]) -> None:
    """Drop the indexes that are unused, or whose redaction is not among the current ones."""
    rows = database.rows(
        "SELECT number FROM journal_record_indexes WHERE journal NOT NULL"
        " AND (abs(? - used_ms) >= ? OR secrets NOT IN (SELECT value FROM json_each(?)))",
        (now_ms, UNUSED_MS, json.dumps(list(fingerprints))),
    )
    _drop(database, [number for (number,) in rows])


def _drop(database: SqlConnection, numbers: Iterable[int]) -> None:
    """Take indexes out of use at once. Their keys are too many for one step."""
    for number in numbers:
        sql = "UPDATE journal_record_indexes SET journal = NULL WHERE number = ?"
        database.execute(sql, (number,))


def delete_dropped(database: SqlConnection) -> bool:
    """Delete some rows of a dropped index, as one step. Return False if there are none."""
    number = database.value("SELECT number FROM journal_record_indexes WHERE journal IS NULL")
    if number is None:
        return False
    database.execute(
        "DELETE FROM journal_record_keys WHERE (record, idx, key) IN"
        " (SELECT record, idx, key FROM journal_record_keys WHERE idx = ? LIMIT ?)",
        (number, STEP_KEYS),
    )
    if database.changes() < STEP_KEYS:
        database.execute("DELETE FROM journal_record_indexes WHERE number = ?", (number,))
    return True
