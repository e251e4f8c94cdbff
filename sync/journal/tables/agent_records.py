"""The tables behind agents' use of records and files."""

from typing import Final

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
