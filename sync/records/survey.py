"""Describe the IDs and fields of the indexed records."""

from typing import Final

from sync.sql import SqlConnection

type FieldCounts = tuple[str, int, int, int]

_FIELD_USES: Final = """
    SELECT key, sum(type != 'null') AS used, sum(type = 'text'),
        sum(type = 'text' AND atom GLOB '*[0-9].[0-9]*' AND NOT ltrim(atom, '-') GLOB '*[^0-9.]*'
            AND NOT atom GLOB '*.*.*')
    FROM journal_records r INDEXED BY journal_records_change, json_each(r.value)
    WHERE journal = ? AND change > ? GROUP BY key ORDER BY used DESC, key LIMIT ?"""
_FIELD_TYPES: Final = """
    SELECT DISTINCT key, CASE
        WHEN type IN ('true', 'false') THEN 'boolean'
        WHEN type = 'real' THEN 'number'
        WHEN type = 'text' AND atom GLOB ?3 THEN 'date'
        WHEN type = 'text' AND atom GLOB ?3 || 'T[0-9][0-9]:*' THEN 'datetime'
        WHEN type = 'text' AND atom GLOB '*[0-9]' AND NOT ltrim(atom, '-') GLOB '*[^0-9.]*'
            AND NOT atom GLOB '*.*.*' THEN iif(atom GLOB '*[0-9].*', 'decimal', 'digits')
        ELSE type END
    FROM (SELECT value AS fields FROM journal_records WHERE journal = ?1 AND value IS NOT NULL
        ORDER BY change DESC LIMIT ?2), json_each(fields) LIMIT ?4"""
# This selects every ID that an import would clean, and some others.
_ODD_IDS: Final = """
    SELECT id FROM journal_records WHERE journal = ? AND id > ?
    AND (id GLOB '*[^ -~]*' OR id != trim(id) OR id GLOB '*.0') AND value IS NOT NULL
    ORDER BY id LIMIT ?"""
_PADDED_WIDTHS: Final = """
    SELECT DISTINCT length(id) FROM journal_records WHERE journal = ? AND id > '0' AND id < '1'
    AND length(id) <= 20 AND NOT id GLOB '*[^0-9]*' AND value IS NOT NULL"""
_KNOWN: Final = """
    SELECT wanted.value FROM json_each(?1) wanted
    WHERE EXISTS (SELECT 1 FROM journal_records WHERE journal = ?2 AND id = wanted.value)
    OR EXISTS (SELECT 1 FROM retired_records WHERE journal = ?2 AND record = wanted.value)
    ORDER BY wanted.key"""
# A visible record with a single plain patch has no state, and nobody has edited it.
_PLAIN: Final = """
    SELECT value, version FROM journal_records WHERE journal = ? AND id = ?
    AND value IS NOT NULL AND state IS NULL AND NOT (stale OR has_files)"""
_IS_STORED: Final = (
    "SELECT 1 FROM journal_records WHERE journal = ? AND id = ? AND value IS NOT NULL"
)


def field_uses(
    database: SqlConnection, journal: str, after_change: int, limit: int
) -> list[FieldCounts]:
    """Return each field, and in how many records it has a value, text, and text such as "1.50"."""
    return database.rows(_FIELD_USES, (journal, after_change, limit))


def count_records(database: SqlConnection, journal: str) -> list[tuple[int, int]]:
    """Return one row, with the number of records and of those that have conflicts."""
    # This index is in the order of the last changes, which is close to the order on disk.
    sql = (
        "SELECT count(*), count(*) FILTER (WHERE has_conflicts) FROM journal_records"
        " INDEXED BY journal_records_change WHERE journal = ? AND value NOT NULL"
    )
    return database.rows(sql, (journal,))


def sample_field_types(
    database: SqlConnection, journal: str, records_max: int, date_glob: str, limit: int
) -> list[tuple[str, str]]:
    return database.rows(_FIELD_TYPES, (journal, records_max, date_glob, limit))


def odd_ids_after(
    database: SqlConnection, journal: str, after: str, limit: int
) -> list[tuple[str]]:
    return database.rows(_ODD_IDS, (journal, after, limit))


def padded_id_widths(database: SqlConnection, journal: str) -> list[tuple[int]]:
    return database.rows(_PADDED_WIDTHS, (journal,))


def known_among(database: SqlConnection, ids_json: str, journal: str) -> list[tuple[str]]:
    return database.rows(_KNOWN, (ids_json, journal))


def unedited_record(
    database: SqlConnection, journal: str, record_id: str
) -> tuple[str, str] | None:
    return database.row(_PLAIN, (journal, record_id))


def has_record(database: SqlConnection, journal: str, record_id: str) -> bool:
    return bool(database.value(_IS_STORED, (journal, record_id)))
