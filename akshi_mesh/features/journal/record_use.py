"""Records and `keep` exclude each other: on each node, whichever came first stays in effect."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from akshi_mesh.config.model import JournalConfig
from sync.journal.content import PATCH_MARK
from sync.journal.entry import Entry
from sync.journal.tables.lookups import first_entries, oldest_entry
from sync.journal.tables.rows import Log
from sync.sql import SqlConnection

RECORD_USE: Final = """CREATE TABLE IF NOT EXISTS record_use (
    journal TEXT PRIMARY KEY,
    is_used INTEGER NOT NULL,   -- this node has read or written its records
    trimmed INTEGER NOT NULL    -- patches that `keep` has deleted
) STRICT, WITHOUT ROWID"""


def has_used_records(database: SqlConnection, journal: str) -> bool:
    return bool(database.value("SELECT is_used FROM record_use WHERE journal = ?", (journal,)))


def holds_records(database: SqlConnection, journal: str) -> bool:
    """Return whether the oldest entry is a patch, which needs no record index."""
    data = oldest_entry(database, journal)
    return bool(data and Entry.field_of(data, "originator").endswith(PATCH_MARK))


def note_use(database: SqlConnection, journal: str) -> None:
    if not has_used_records(database, journal):
        database.execute("REPLACE INTO record_use VALUES (?, true, 0)", (journal,))


def in_effect(database: SqlConnection, journals: Sequence[JournalConfig]) -> list[JournalConfig]:
    """Return `journals` without the limits that are ignored."""
    return [
        replace(config, keep=None)
        if config.keep and has_used_records(database, config.name)
        else config
        for config in journals
    ]


def has_limit(database: SqlConnection, journals: Sequence[JournalConfig], journal: str) -> bool:
    """Return whether `keep` is in effect for one journal."""
    configs = [config for config in journals if config.name == journal]
    return any(config.keep for config in in_effect(database, configs))


def count_trimmed(database: SqlConnection, log: Log, end: int, count_max: int) -> None:
    """Count the patches among the first entries of `log`, which are about to be removed."""
    rows = first_entries(database, log.row, end, count_max)
    if count := sum(Entry.field_of(data, "originator").endswith(PATCH_MARK) for (data,) in rows):
        database.execute(
            "INSERT INTO record_use VALUES (?1, false, ?2)"
            " ON CONFLICT DO UPDATE SET trimmed = trimmed + ?2",
            (log.name.journal, count),
        )


def keep_warnings(database: SqlConnection, journals: Sequence[JournalConfig]) -> Iterator[str]:
    sql = "SELECT is_used, trimmed FROM record_use WHERE journal = ?"
    for config in journals:
        if config.keep and (row := database.row(sql, (config.name,))):
            is_used, trimmed = row
            effect = (
                "is ignored, because it has"
                if is_used
                else f"deleted patches ({trimmed:,} so far) of its"
            )
            yield (
                f'keep = "{config.keep}" of {config.name!r} {effect} records; '
                "remove keep from its [[journals]] entry, then: akshi-node reload"
            )
