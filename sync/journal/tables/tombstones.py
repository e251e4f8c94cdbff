"""Store the hashes that stand in for entries, and the erasures that account for them.

A *tombstone* takes an entry's place in its log, so the log still verifies. It is *erased* if the
author's node, this node's owner or a permitted peer has erased the entry, and *withheld* otherwise.
Tombstones have their own table, so no query of `journal_entries` can mistake one for an entry.

An erasure and its entry travel in different logs, so either can arrive first, and the eraser's
permission can arrive later still. The table `erasures` therefore has a row for each erasure that
names an entry, whether or not it is valid. Two columns hold its state:

- `is_granted` is for the erasure of a record's patch (`patch_erasures.py`). It is null until the
  eraser is known to have `eraser:NAME`. It then becomes true, or false if the entry is not a patch
  of the record that the erasure names.
- `unapplied` is null unless the entry is still stored. Then it is 'valid' if the erasure only waits
  to be applied, for example for the owner's approval, and 'void' if the eraser may not erase it.
  It is 'hidden' while the bin has a copy (`tree/hiding.py`).

`applied_ms` is set once this node has obeyed an author's erasure, and is 0 if that did not count
toward the daily limit. Such an erasure stays in force even if its signer is revoked later.

Whenever either side changes, `refresh` derives `unapplied` again, and marks the withheld tombstones
that an erasure now accounts for as erased.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from sync.erasure_tables import REPORTS_SCHEMA, RETIRED_SCHEMA
from sync.errors import JournalError
from sync.journal.content import erasable_record
from sync.journal.entry import (
    TOMBSTONE_BYTES,
    Entry,
    EntryPlace,
    LogName,
    base_journal,
    is_tombstone,
    tombstone_of,
)
from sync.journal.tables.reports import ErasureReports
from sync.journal.tables.rows import Batch, Log
from sync.sql import SqlConnection

OWNER: Final = b""  # the eraser of an entry that is erased only on this node
RETIRED: Final = "*"  # an erasure log entry with this text retires the record ID in its tag
REPEATS_MAX: Final = 8  # indexed records per entry and eraser; a restored node may repeat one
_COUNT: Final = (
    "UPDATE journal_logs SET erased = erased {0} {1}.is_erased,"
    " withheld = withheld {0} (NOT {1}.is_erased) WHERE id = {1}.log;"
)
_ADD: Final = _COUNT.format("+", "new")
_SUBTRACT: Final = _COUNT.format("-", "old")
ERASURES_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS journal_tombstones (
        log INTEGER NOT NULL, seq INTEGER NOT NULL, data BLOB NOT NULL, is_erased INTEGER NOT NULL,
        PRIMARY KEY (log, seq)
    ) STRICT, WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS journal_withheld ON journal_tombstones (log) WHERE NOT is_erased",
    *(
        f"CREATE TRIGGER IF NOT EXISTS journal_tombstone_{event} AFTER {event}"
        f" ON journal_tombstones BEGIN {body} END"
        for event, body in (("insert", _ADD), ("delete", _SUBTRACT), ("update", _SUBTRACT + _ADD))
    ),
    """CREATE TABLE IF NOT EXISTS erasures (
        log BLOB NOT NULL, journal TEXT NOT NULL, seq INTEGER NOT NULL, eraser BLOB NOT NULL,
        source BLOB NOT NULL DEFAULT x'', source_seq INTEGER,  -- its place in an erasure log
        unapplied TEXT,     -- if the entry is stored: 'valid' if the eraser may erase, else 'void'
        applied_ms INTEGER, -- set once obeyed; 0 if it does not count toward the daily limit
        record TEXT,        -- the ID of the record, if it erases a patch
        is_granted INTEGER, -- null until the eraser has `eraser:NAME`; false for the wrong entry
        PRIMARY KEY (log, journal, seq, eraser, source)
    ) STRICT, WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS erasures_unapplied ON erasures (source, source_seq)"
    " WHERE unapplied IS NOT NULL",
    "CREATE INDEX IF NOT EXISTS erasures_waiting ON erasures (journal, eraser)"
    " WHERE unapplied = 'valid'",
    "CREATE INDEX IF NOT EXISTS erasures_applied ON erasures (eraser, applied_ms)"
    " WHERE applied_ms IS NOT NULL",
    "CREATE INDEX IF NOT EXISTS erasures_record ON erasures (journal, record)"
    " WHERE record IS NOT NULL",
    "CREATE INDEX IF NOT EXISTS erasures_undecided ON erasures (journal, eraser)"
    " WHERE record IS NOT NULL AND is_granted IS NULL",
    "CREATE INDEX IF NOT EXISTS erasures_ungranted ON erasures (source, source_seq)"
    " WHERE record IS NOT NULL AND is_granted IS NULL",
    RETIRED_SCHEMA,
    "CREATE INDEX IF NOT EXISTS retired_unswept ON retired_records (eraser, sweep_at)"
    " WHERE sweep_at IS NOT NULL",
    REPORTS_SCHEMA,
    """CREATE TABLE IF NOT EXISTS journal_confirmations (  -- see `ErasuresApplied`
        log BLOB NOT NULL, peer BLOB NOT NULL, size INTEGER NOT NULL, applied INTEGER NOT NULL,
        PRIMARY KEY (log, peer)
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS journal_peers (  -- whoever has synced a journal may keep a copy
        journal TEXT NOT NULL, peer BLOB NOT NULL, PRIMARY KEY (journal, peer)
    ) STRICT, WITHOUT ROWID""",
)
_IN_RANGE: Final = "WHERE log = ?1 AND seq >= ?2 AND seq < ?3"
ENTRIES_AND_TOMBSTONES: Final = (
    f"SELECT seq, data FROM journal_entries {_IN_RANGE}"
    f" UNION ALL SELECT seq, data FROM journal_tombstones {_IN_RANGE} ORDER BY seq"
)
_NODE: Final = "coalesce((SELECT node FROM journal_attestations WHERE author = ?6), ?6)"


class TombstoneTable:
    """Replaces entries with tombstones, and indexes erasures by the entries that they name.

    It adds the IDs of the logs that it changes to `changed`.
    """

    def __init__(self, database: SqlConnection, changed: set[bytes]) -> None:
        self._db = database
        self._changed = changed
        self.reports = ErasureReports(database)

    def stored(self, log: Log, seq: int) -> bytes | None:
        """Return an entry, or else a consumer's copy of it."""
        data: bytes | None = self._db.value(
            "SELECT data FROM journal_entries WHERE log = ?1 AND seq = ?3"
            " UNION ALL SELECT data FROM consumer_copies WHERE log = ?2 AND seq = ?3",
            (log.row, log.id, seq),
        )
        return data

    def add_for_owner(self, journal: str, place: EntryPlace) -> None:
        sql = "INSERT OR IGNORE INTO erasures (log, seq, journal, eraser) VALUES (?, ?, ?, ?)"
        self._db.execute(sql, (*place, journal, OWNER))

    def is_granted(self, journal: str, place: EntryPlace) -> bool:
        """Return whether a node with `eraser:NAME` has erased `place`, or waits to do so."""
        sql = "SELECT 1 FROM erasures WHERE log = ? AND seq = ? AND journal = ? AND is_granted"
        return bool(self._db.value(sql, (*place, journal)))

    def check_granted(self, name: LogName, batch: Batch) -> list[tuple[int, bytes]]:
        """Return (index, eraser) for granted erasures in `batch`, and void those that are wrong."""
        granted = f"{_IN_RANGE} AND journal = ?4 AND is_granted"
        sql = f"SELECT seq, eraser, record FROM erasures {granted}"
        rows = self._db.rows(sql, (name.id, batch.start, batch.frontier.size, name.journal))
        found = []
        for seq, eraser, record_id in rows:
            data = batch.entries[seq - batch.start]
            if is_tombstone(data) or erasable_record(data) == record_id:
                found.append((seq, eraser))
            else:
                sql = f"UPDATE erasures SET is_granted = false {granted} AND record = ?5"
                self._db.execute(sql, (name.id, seq, seq + 1, name.journal, record_id))
        return found

    def replace_entry(self, log: Log, seq: int) -> bytes | None:
        """Erase an entry and return it, or return None if it was not stored."""
        key = (log.row, seq)
        sql = "DELETE FROM journal_entries WHERE log = ? AND seq = ? RETURNING data"
        deleted = self._db.rows(sql, key)
        if not deleted:
            return None
        data: bytes = deleted[0][0]
        self._changed.add(log.id)
        sql = "INSERT INTO journal_tombstones VALUES (?, ?, ?, true)"
        self._db.execute(sql, (*key, tombstone_of(data)))
        freed_bytes = len(data) - TOMBSTONE_BYTES
        sql = "UPDATE journal_logs SET removed_bytes = removed_bytes + ? WHERE id = ?"
        self._db.execute(sql, (freed_bytes, log.row))
        return data

    def unerase(self, log: Log, seq: int) -> bytes | None:
        """Mark an erased entry as withheld, and return its tombstone if it has one."""
        self._changed.add(log.id)
        sql = "UPDATE journal_tombstones SET is_erased = false WHERE log = ? AND seq = ?"
        rows = self._db.rows(f"{sql} RETURNING data", (log.row, seq))
        return rows[0][0] if rows else None

    def with_entries(
        self, log: Log, start: int, end: int, limit: int
    ) -> list[tuple[int, bytes | None]]:
        """Return the first `limit` indexes in a range, with the entry or None for a tombstone."""
        rows = self._db.rows(f"{ENTRIES_AND_TOMBSTONES} LIMIT ?4", (log.row, start, end, limit))
        return [(seq, None if is_tombstone(data) else data) for seq, data in rows]

    def any_between(self, log: Log, start: int, end: int) -> bool:
        sql = f"SELECT 1 FROM journal_tombstones {_IN_RANGE} LIMIT 1"
        return bool(self._db.value(sql, (log.row, start, end)))

    def withheld(self, log: Log, start: int, end: int) -> list[tuple[int, bytes]]:
        """Return (index, tombstone) for the withheld entries in a range."""
        sql = f"SELECT seq, data FROM journal_tombstones {_IN_RANGE} AND NOT is_erased"
        return self._db.rows(sql, (log.row, start, end))

    def first_places(self, log: Log, end: int, limit: int) -> list[int]:
        """Return the indexes of the first `limit` tombstones before index `end`."""
        sql = f"SELECT seq FROM journal_tombstones {_IN_RANGE} ORDER BY seq LIMIT ?4"
        return [seq for (seq,) in self._db.rows(sql, (log.row, 0, end, limit))]

    def count_before(self, log: Log, end: int) -> tuple[int, int]:
        """Count the erased and the withheld entries before index `end`."""
        if not end:
            return 0, 0
        # Only a fork leaves tombstones from `end` on, so this rarely reads any.
        ((erased, withheld),) = self._db.rows(
            "SELECT erased - total(is_erased), withheld - total(NOT is_erased) FROM journal_logs"
            " LEFT JOIN journal_tombstones ON log = id AND seq >= ?2 WHERE id = ?1",
            (log.row, end),
        )
        return int(erased), int(withheld)

    def count_withheld(self, log: Log) -> int:
        return int(self._db.value("SELECT withheld FROM journal_logs WHERE id = ?", (log.row,)))

    def next_withheld(self, after: tuple[int, int]) -> EntryPlace | None:
        """Return the first withheld entry after a (log row ID, index)."""
        row = self._db.row(
            "SELECT key, seq FROM journal_tombstones INDEXED BY journal_withheld"
            " CROSS JOIN journal_logs ON id = log"
            " WHERE NOT is_erased AND (log, seq) > (?, ?) ORDER BY log, seq LIMIT 1",
            after,
        )
        return None if row is None else EntryPlace(*row)

    def erasers(self, journal: str, log_id: bytes, start: int, end: int) -> list[tuple[int, bytes]]:
        """Return (index, eraser) for the erasures, valid or not, that name entries in a range."""
        sql = f"SELECT DISTINCT seq, eraser FROM erasures {_IN_RANGE} AND journal = ?4"
        return self._db.rows(sql, (log_id, start, end, journal))

    def note_applied(self, journal: str, log_id: bytes, seqs: Iterable[int], eraser: bytes) -> None:
        for seq in seqs:
            self._db.execute(
                "UPDATE erasures SET applied_ms = 0"
                " WHERE (log, journal, seq, eraser) = (?, ?, ?, ?) AND applied_ms IS NULL",
                (log_id, journal, seq, eraser),
            )

    def applied(self, name: LogName, start: int, end: int, eraser: bytes) -> set[int]:
        """Return the indexes in a range whose erasure by `eraser` this node has once obeyed."""
        sql = f"SELECT seq FROM erasures {_IN_RANGE} AND journal = ?4 AND eraser = ?5"
        params = (name.id, start, end, name.journal, eraser)
        return {seq for (seq,) in self._db.rows(f"{sql} AND applied_ms NOT NULL", params)}

    def index(self, source: Log, start: int, records: Sequence[bytes]) -> list[EntryPlace]:
        """Index the `records` of an erasure log from `start` on, and return what they name.

        This skips the log of another node of a tree, because `tree/adoption.py` reads that.
        """
        sql = "SELECT 1 FROM tree_logs WHERE log = ? AND role NOT IN ('self', 'equal')"
        if self._db.value(sql, (source.id,)):
            return []
        journal = base_journal(source.name.journal)
        named = dict(named_places(records, start))
        for seq, place in named.items():
            self._db.execute(
                "INSERT OR IGNORE INTO erasures (log, seq, journal, eraser, source, source_seq)"
                " SELECT ?, ?, ?, ?, ?, ? WHERE ? > (SELECT count(*) FROM erasures"
                " WHERE log = ?1 AND seq = ?2 AND journal = ?3 AND eraser = ?4)",
                (*place, journal, source.name.author, source.id, seq, REPEATS_MAX),
            )
        for seq, data in enumerate(records, start):
            with suppress(JournalError):
                entry = Entry.parse(data)
                if entry.tag and entry.text == RETIRED:
                    sql = "INSERT OR IGNORE INTO retired_records VALUES (?, ?, ?, 0, false)"
                    self._db.execute(sql, (journal, entry.tag, source.name.author))
                elif entry.tag:
                    self._db.execute(
                        "UPDATE erasures SET record = ?"
                        " WHERE (log, seq, journal, source, source_seq) = (?, ?, ?, ?, ?)",
                        (entry.tag, *EntryPlace.parse(entry.text), journal, source.id, seq),
                    )
        return list(named.values())

    def source_of(self, journal: str, place: EntryPlace, eraser: bytes) -> EntryPlace | None:
        """Return where `eraser` has signed the erasure of `place`, if that record is stored."""
        row = self._db.row(
            "SELECT source, source_seq FROM erasures e CROSS JOIN journal_logs ON key = source"
            " WHERE log = ? AND seq = ? AND e.journal = ? AND eraser = ? AND source_seq < size",
            (*place, journal, eraser),
        )
        return None if row is None else EntryPlace(*row)

    def refresh(self, log: Log, start: int, end: int) -> None:
        """Recompute `unapplied` and `is_erased`, after entries or erasures in a range changed."""
        self._changed.add(log.id)
        rest = (log.name.journal, log.name.author)
        self._db.execute(
            "UPDATE erasures SET unapplied = coalesce("
            "(SELECT 'hidden' FROM tree_bin b WHERE b.log = ?1 AND b.seq = erasures.seq),"
            f" (SELECT iif(eraser = {_NODE} OR is_granted, 'valid', 'void')"
            " WHERE EXISTS (SELECT 1 FROM journal_entries WHERE log = ?4 AND seq = erasures.seq)"
            " OR EXISTS (SELECT 1 FROM consumer_copies WHERE log = ?1 AND seq = erasures.seq)))"
            f" {_IN_RANGE} AND journal = ?5",
            (log.id, start, end, log.row, *rest),
        )
        if self._db.changes():
            erased = self._db.rows(
                f"UPDATE journal_tombstones AS t SET is_erased = true {_IN_RANGE} AND NOT is_erased"
                " AND EXISTS (SELECT 1 FROM erasures e WHERE e.log = ?4 AND e.journal = ?5"
                f" AND e.seq = t.seq AND (eraser IN (x'', {_NODE}) OR is_granted)) RETURNING seq",
                (log.row, start, end, log.id, *rest),
            )
            # An application may have read such an entry before this node was restored.
            self.reports.add(log.name.journal, (EntryPlace(log.id, seq) for (seq,) in erased))


def named_places(records: Sequence[bytes], start: int = 0) -> Iterator[tuple[int, EntryPlace]]:
    """Yield the index of each record of an erasure log, and the entry that it names."""
    for seq, data in enumerate(records, start):
        try:
            yield seq, EntryPlace.parse(Entry.parse(data).text)
        except JournalError:
            continue  # the peer that forwarded the record is not at fault


def copy_owner_erasures(source: SqlConnection, target: SqlConnection) -> None:
    """Copy the erasures that this node's owner made locally, which no log holds."""
    select = "SELECT log, seq, journal, eraser FROM erasures WHERE eraser = ? AND source = x''"
    insert = "INSERT OR IGNORE INTO erasures (log, seq, journal, eraser) VALUES (?, ?, ?, ?)"
    for row in source.rows(select, (OWNER,)):
        target.execute(insert, row)
