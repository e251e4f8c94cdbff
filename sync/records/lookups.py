"""Look up records in the index as it is, without bringing it up to date."""

from typing import Final

from sync.records.shown import SET_NAMES
from sync.sql import SqlConnection

_RETIRED: Final = (
    "SELECT record FROM retired_records WHERE journal = ? AND record > ? AND eraser = ?"
    " ORDER BY record LIMIT ?"
)
# The signer's own patches are left out. Only a restore can lose one, and sync returns it.
_UNNAMED_PATCHES: Final = """
SELECT e.data FROM journal_records r CROSS JOIN journal_patches p ON p.record = number
CROSS JOIN journal_logs l ON l.id = p.log LEFT JOIN journal_attestations USING (author)
CROSS JOIN journal_entries e ON (e.log, e.seq) = (p.log, p.seq)
WHERE r.journal = ?1 AND r.id = ?2 AND coalesce(node, author) <> ?3 AND NOT EXISTS (SELECT 1
    FROM erasures WHERE (log, journal, seq, eraser) = (key, ?1, p.seq, ?3)) LIMIT ?4
"""


def record_numbered(database: SqlConnection, journal: str, number: int) -> tuple[str] | None:
    sql = "SELECT id FROM journal_records WHERE journal = ? AND number = ?"
    return database.row(sql, (journal, number))


def records_from(
    database: SqlConnection, journal: str, first_id: str, limit: int
) -> list[tuple[int, str]]:
    """Return the numbers and IDs of records, in the order of their IDs."""
    sql = "SELECT number, id FROM journal_records WHERE journal = ? AND id >= ? ORDER BY id LIMIT ?"
    return database.rows(sql, (journal, first_id, limit))


def add_record_ids(database: SqlConnection, journal: str, ids_json: str) -> None:
    sql = "INSERT OR IGNORE INTO journal_records (journal, id) SELECT ?, value FROM json_each(?)"
    database.execute(sql, (journal, ids_json))


def retired_by(
    database: SqlConnection, journal: str, after: str, eraser: bytes, limit: int
) -> list[tuple[str]]:
    return database.rows(_RETIRED, (journal, after, eraser, limit))


def unnamed_patches(
    database: SqlConnection, journal: str, record_id: str, signer: bytes, limit: int
) -> list[tuple[bytes]]:
    """Return a record's patches that no erasure of `signer` names."""
    return database.rows(_UNNAMED_PATCHES, (journal, record_id, signer, limit))


def last_record_number(database: SqlConnection) -> int:
    sql = "SELECT max(number) FROM journal_records"
    found: int = database.value(sql)
    return found


def stored_values(
    database: SqlConnection, journal: str, record_id: str
) -> list[tuple[str, str, int, str | None]]:
    """Return a record's value and version, whether it is plain, and the names of its sets."""
    sql = (
        f"SELECT value, version, NOT (has_conflicts OR has_files), {SET_NAMES}"  # noqa: S608
        " FROM journal_records WHERE journal = ? AND id = ?"
    )
    return database.rows(sql, (journal, record_id))


def faulty_records(
    database: SqlConnection, journal: str, record_id: str | None, limit: int
) -> list[tuple[str, int, int]]:
    """Return the ID, `malformed` and `is_oversized` of the faulty records, or of just one."""
    sql = (
        "SELECT id, malformed, is_oversized FROM journal_records"  # noqa: S608 - only constants
        f" {'WHERE id = ?2 AND' if record_id else 'INDEXED BY journal_records_faulty WHERE'}"
        " journal = ?1 AND (malformed OR is_oversized) LIMIT ?3"
    )
    return database.rows(sql, (journal, record_id, limit))
