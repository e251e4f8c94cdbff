"""The tables of the journal feature in node.db."""

from typing import Final

from akshi_mesh.features.journal.declined import DECLINED_OFFERS
from akshi_mesh.features.journal.record_use import (
    RECORD_USE,
)
from akshi_mesh.features.journal.unshared import UNSHARED_JOURNALS
from sync.journal.tables.schema import JOURNALS_SCHEMA

_HANDED_OVER: Final = """CREATE TABLE IF NOT EXISTS journal_handed_over (
    journal TEXT PRIMARY KEY,
    entries INTEGER NOT NULL    -- of this node and its agents that a keeper has (`keepers.py`)
) STRICT, WITHOUT ROWID"""
_REMOVALS: Final = """CREATE TABLE IF NOT EXISTS journal_removals (
    journal TEXT PRIMARY KEY,
    lost INTEGER NOT NULL,      -- entries that `keep` deleted before any peer had confirmed them
    lost_ms INTEGER NOT NULL,   -- when that last happened
    is_dropped INTEGER NOT NULL -- by `journal remove`, and not refetched since
) STRICT, WITHOUT ROWID"""
_LATE: Final = """CREATE TABLE IF NOT EXISTS journal_late (
    journal TEXT PRIMARY KEY,
    entries INTEGER NOT NULL,   -- that `keep` deleted, and that were too old when they arrived
    at_ms INTEGER NOT NULL      -- when that last happened
) STRICT, WITHOUT ROWID"""
# The state of each incomplete log when the owner acknowledged its gaps.
_KNOWN_GAPS: Final = """CREATE TABLE IF NOT EXISTS journal_known_gaps (
    key BLOB PRIMARY KEY, size INTEGER NOT NULL, removed INTEGER NOT NULL
) STRICT, WITHOUT ROWID"""
# An erasure deletes the entry's ID. Its digest lets the owner repeat `journal erase ID`.
_ERASED_IDS: Final = """CREATE TABLE IF NOT EXISTS erased_ids (
    journal TEXT NOT NULL, digest BLOB NOT NULL, place TEXT NOT NULL,
    PRIMARY KEY (journal, digest, place)
) STRICT, WITHOUT ROWID"""
TABLES: Final = (
    *JOURNALS_SCHEMA,
    RECORD_USE,
    _HANDED_OVER,
    _REMOVALS,
    _LATE,
    _KNOWN_GAPS,
    _ERASED_IDS,
    UNSHARED_JOURNALS,
    DECLINED_OFFERS,
)
