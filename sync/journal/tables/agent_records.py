"""The tables behind agents' use of records and files."""

import json
from collections.abc import Sequence
from typing import Final

from sync.sql import SqlConnection

IS_PATCH: Final = "originator GLOB '* +1'"  # see `PATCH_MARK`
AGENT_RECORDS_SCHEMA: Final = (
    "CREATE INDEX IF NOT EXISTS journal_staged_patches ON journal_staged (journal, author, tag)"
    f" WHERE {IS_PATCH}",
    """CREATE TABLE IF NOT EXISTS task_entry_reads (  -- the patches and files that a task has used
        task BLOB NOT NULL, log BLOB NOT NULL, seq INTEGER NOT NULL,
        is_erased INTEGER NOT NULL DEFAULT 0,
        PRIMARY KEY (task, log, seq)
    ) STRICT, WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS task_entry_readers ON task_entry_reads (is_erased, log, seq)",
    "CREATE TRIGGER IF NOT EXISTS task_entry_erased AFTER INSERT ON journal_tombstones BEGIN"
    " UPDATE task_entry_reads SET is_erased = 1 WHERE is_erased = 0 AND seq = new.seq"
    " AND log = (SELECT key FROM journal_logs WHERE id = new.log); END",
    """CREATE TABLE IF NOT EXISTS consumer_file_waits (  -- see `FileWait`
        consumer TEXT NOT NULL, author BLOB NOT NULL, log BLOB NOT NULL, seq INTEGER NOT NULL,
        journal TEXT NOT NULL, place TEXT NOT NULL, number INTEGER NOT NULL,
        since_ms INTEGER NOT NULL,
        PRIMARY KEY (consumer, author)
    ) STRICT, WITHOUT ROWID""",
)
_NOTE: Final = "INSERT OR IGNORE INTO task_entry_reads (task, log, seq) VALUES (?, ?, ?)"


def tasks_with_reads(database: SqlConnection) -> list[tuple[bytes]]:
    sql = "SELECT DISTINCT task FROM task_entry_reads"
    return database.rows(sql)


def mark_read_erased(database: SqlConnection, log: bytes, seq: int) -> None:
    sql = "UPDATE task_entry_reads SET is_erased = 1 WHERE is_erased = 0 AND log = ? AND seq = ?"
    database.execute(sql, (log, seq))


def take_erased_reads(database: SqlConnection) -> list[tuple[bytes]]:
    """Delete the reads of erased entries, and return the task of each."""
    sql = "DELETE FROM task_entry_reads WHERE is_erased = 1 RETURNING task"
    return database.rows(sql)


def delete_reads(database: SqlConnection, task_id: bytes, limit: int) -> None:
    sql = (
        "DELETE FROM task_entry_reads WHERE (task, log, seq) IN"
        " (SELECT task, log, seq FROM task_entry_reads WHERE task = ? LIMIT ?)"
    )
    database.execute(sql, (task_id, limit))


def note_read(database: SqlConnection, task_id: bytes, log: bytes, seq: int) -> None:
    database.execute(_NOTE, (task_id, log, seq))


def note_places(database: SqlConnection, task_id: bytes, places: Sequence[str]) -> None:
    """Like `note_read`, for any number of valid places in the form `LOG:INDEX`."""
    sql = (
        "INSERT OR IGNORE INTO task_entry_reads (task, log, seq)"
        " SELECT ?, unhex(substr(value, 1, 32)), CAST(substr(value, 34) AS INTEGER)"
        " FROM json_each(?)"
    )
    database.execute(sql, (task_id, json.dumps(places)))


def has_reads(database: SqlConnection) -> bool:
    sql = "SELECT 1 FROM task_entry_reads"
    return bool(database.value(sql))


def staged_entry(
    database: SqlConnection, task_id: bytes, journal: str, nonce_hex: str
) -> tuple[bytes, str, str, str] | None:
    """Return the nonce, originator, tag and text of an entry that a task has staged."""
    sql = (
        "SELECT nonce, originator, tag, text FROM journal_staged"
        " WHERE task = ? AND journal = ? AND nonce = unhex(?)"
    )
    return database.row(sql, (task_id, journal, nonce_hex))


def awaits_sealing(database: SqlConnection, author: bytes) -> bool:
    """Return whether entries of the agent's completed tasks have yet to be signed."""
    sql = (
        "SELECT 1 FROM journal_committed c"
        " WHERE (SELECT author FROM journal_staged WHERE task = c.task) = ?"
    )
    return bool(database.value(sql, (author,)))
