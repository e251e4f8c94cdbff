"""The journal engine's tables that a migration also creates, in order to fill them."""

from typing import Final

RETIRED_SCHEMA: Final = """CREATE TABLE IF NOT EXISTS retired_records (  -- see `patch_erasures.py`
    journal TEXT NOT NULL, record TEXT NOT NULL, eraser BLOB NOT NULL,
    sweep_at INTEGER,           -- log row ID * SIZE_MAX + index; null once the sweep has ended
    by_owner INTEGER NOT NULL,  -- false if this node only learned of it from an erasure log
    PRIMARY KEY (journal, record, eraser)
) STRICT, WITHOUT ROWID"""
# Retention never deletes these rows. A restored node reuses numbers, but not the random tokens.
REPORTS_SCHEMA: Final = """CREATE TABLE IF NOT EXISTS erasure_reports (
    journal TEXT NOT NULL, number INTEGER NOT NULL, token TEXT NOT NULL UNIQUE,
    log BLOB NOT NULL, seq INTEGER NOT NULL, PRIMARY KEY (journal, number), UNIQUE (log, seq)
) STRICT, WITHOUT ROWID"""
