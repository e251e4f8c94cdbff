"""The tables of the record index. Triggers purge a value in the transaction that erases it."""

from typing import Final

from sync.record_tables import FORGET
from sync.sql import SqlConnection

_COUNT_REMOVAL: Final = (
    "UPDATE journal_record_feeds SET removals = removals + 1"
    " WHERE journal = (SELECT name FROM journal_names WHERE id = old.journal);"
)
INDEX_TABLES: Final = (
    """CREATE TABLE IF NOT EXISTS journal_record_feeds (
        journal TEXT PRIMARY KEY,
        followed INTEGER NOT NULL,          -- the last arrival that was indexed
        removals INTEGER NOT NULL DEFAULT 0 -- grows when patches are deleted or hidden
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS journal_records (
        number INTEGER PRIMARY KEY, journal TEXT NOT NULL, id TEXT NOT NULL,
        stale INTEGER NOT NULL DEFAULT 1,   -- it must be merged before it is read
        merged INTEGER NOT NULL DEFAULT 0,  -- the last arrival that was merged
        removals INTEGER NOT NULL DEFAULT 0,
        floor INTEGER NOT NULL DEFAULT 0,   -- the highest rank that this node has used
        change INTEGER NOT NULL DEFAULT 0,  -- numbers the journal's changes of `version`
        version TEXT NOT NULL DEFAULT '',
        malformed INTEGER NOT NULL DEFAULT 0,
        is_oversized INTEGER NOT NULL DEFAULT 0,
        has_conflicts INTEGER NOT NULL DEFAULT 0,
        has_files INTEGER NOT NULL DEFAULT 0,
        value TEXT,                         -- a JSON object, or null unless the record is visible
        state TEXT,                         -- `MergedRecord.dump`, or null for a single patch
        UNIQUE (journal, id)
    ) STRICT""",
    "CREATE INDEX IF NOT EXISTS journal_records_change ON journal_records (journal, change)",
    "CREATE INDEX IF NOT EXISTS journal_records_stale ON journal_records (journal) WHERE stale",
    "CREATE INDEX IF NOT EXISTS journal_records_faulty ON journal_records (journal)"
    " WHERE malformed OR is_oversized",
    """CREATE TABLE IF NOT EXISTS journal_patches (
        record INTEGER NOT NULL, arrival INTEGER NOT NULL, log INTEGER NOT NULL,
        seq INTEGER NOT NULL, PRIMARY KEY (record, arrival), UNIQUE (log, seq)
    ) STRICT, WITHOUT ROWID""",
    # A fork hides a log's patches from `start` on. They may be too many to delete at once.
    """CREATE TABLE IF NOT EXISTS journal_patches_hidden (
        log INTEGER NOT NULL, start INTEGER NOT NULL, PRIMARY KEY (log, start)
    ) STRICT, WITHOUT ROWID""",
    # The last change for which each run of the node issued a position.
    """CREATE TABLE IF NOT EXISTS journal_record_runs (
        journal TEXT NOT NULL, run BLOB NOT NULL, last INTEGER NOT NULL, PRIMARY KEY (journal, run)
    ) STRICT, WITHOUT ROWID""",
)
# A key and an ID are stored twice, in pages that are about two thirds full.
KEY_OVERHEAD_BYTES: Final = 40
KEY_COPIES: Final = 3
# The indexes of queries; see `key_store.py`. A stopped node has no use for them.
_QUERY_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS journal_record_indexes (
        number INTEGER PRIMARY KEY,
        journal TEXT,                         -- null once it is dropped, until its keys are gone
        secrets TEXT NOT NULL,                -- the fingerprint of its redaction
        digest BLOB NOT NULL,                 -- of its field, view and default
        used_ms INTEGER NOT NULL,
        followed INTEGER NOT NULL DEFAULT 0,  -- it has the records whose `change` is at most this
        size_bytes INTEGER NOT NULL DEFAULT 0,
        UNIQUE (journal, secrets, digest)
    ) STRICT""",
    """CREATE TABLE IF NOT EXISTS journal_record_keys (
        record INTEGER NOT NULL, idx INTEGER NOT NULL, key BLOB NOT NULL,
        id TEXT NOT NULL,                     -- as it is shown, to sort equal keys
        PRIMARY KEY (record, idx, key)
    ) STRICT, WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS journal_record_keys_sorted ON journal_record_keys (idx, key, id)",
    f"""CREATE TRIGGER IF NOT EXISTS journal_record_key_deleted AFTER DELETE ON journal_record_keys
    WHEN length(old.key) BEGIN
        UPDATE journal_record_indexes SET size_bytes = size_bytes - {KEY_OVERHEAD_BYTES}
            - {KEY_COPIES} * (length(old.key) + length(CAST(old.id AS BLOB)))
        WHERE number = old.idx;
    END""",  # noqa: S608
    """CREATE TRIGGER IF NOT EXISTS journal_record_emptied AFTER UPDATE OF value ON journal_records
    WHEN new.value IS NULL AND old.value NOT NULL BEGIN
        DELETE FROM journal_record_keys WHERE record = old.number;
    END""",
    # After the erasure of a replaced patch, a record returns with the same `change`. The indexes
    # have passed that, so they get the empty key as a reminder.
    """CREATE TRIGGER IF NOT EXISTS journal_record_returned AFTER UPDATE OF value ON journal_records
    WHEN new.change = old.change AND new.value NOT NULL AND new.value IS NOT old.value BEGIN
        INSERT OR IGNORE INTO journal_record_keys SELECT new.number, number, x'', ''
        FROM journal_record_indexes WHERE journal = new.journal AND followed >= new.change;
    END""",
)
RECORDS_SCHEMA: Final = (
    *INDEX_TABLES,
    *_QUERY_SCHEMA,
    f"""CREATE TRIGGER IF NOT EXISTS journal_patch_removed AFTER DELETE ON journal_entries
    WHEN EXISTS (SELECT 1 FROM journal_patches WHERE log = old.log AND seq = old.seq) BEGIN
        DELETE FROM journal_patches WHERE log = old.log AND seq = old.seq; {_COUNT_REMOVAL}
    END""",  # noqa: S608 - a constant
    f"""CREATE TRIGGER IF NOT EXISTS journal_patch_hidden AFTER UPDATE OF visible ON journal_logs
    WHEN new.visible < old.visible BEGIN
        INSERT OR IGNORE INTO journal_patches_hidden VALUES (old.id, new.visible); {_COUNT_REMOVAL}
    END""",  # noqa: S608
    f"""CREATE TRIGGER IF NOT EXISTS journal_record_purged AFTER DELETE ON journal_patches BEGIN
        UPDATE journal_records SET {FORGET}, removals = removals + 1 WHERE number = old.record;
    END""",  # noqa: S608
)


def has_dropped_indexes(database: SqlConnection) -> bool:
    sql = "SELECT 1 FROM journal_record_indexes WHERE journal IS NULL LIMIT 1"
    return bool(database.value(sql))


def has_field_indexes(database: SqlConnection) -> bool:
    sql = "SELECT 1 FROM journal_record_indexes LIMIT 1"
    return bool(database.value(sql))
