"""Find the files that this node lacks, and store which of them the owner has acknowledged."""

from typing import Final

from sync.journal.tables.files import IS_SHOWN
from sync.sql import SqlConnection

_HOLDERS: Final = "(SELECT group_concat(hex(peer)) FROM journal_file_holders WHERE file = f.id)"
# Whether the file's entry arrived after the time ?3 (see `sync/journal/arrival_times.py`), and the
# file is not among the damaged ones in ?4.
_IS_NEW: Final = """(SELECT a.last + 1 - a.stop + f.seq FROM journal_logs l
    CROSS JOIN journal_arrivals a ON a.log = l.id WHERE l.key = f.log AND a.start <= f.seq
    ORDER BY a.start DESC LIMIT 1)
    > (SELECT min(after) FROM journal_marks WHERE journal = ?1 AND wall_ms > ?3)
    AND stored NOT IN (SELECT value FROM json_each(?4))"""
_MISSING: Final = f"FROM journal_files f WHERE journal = ?1 AND sponsor IS NULL AND {IS_SHOWN}"
_GROUPS: Final = (
    f"SELECT log, {_HOLDERS}, id > ?2, {_IS_NEW}, stored IN acknowledged_files,"
    f" count(*), sum(size_bytes) {_MISSING} GROUP BY 1, 2, 3, 4, 5"
)
_FORGET: Final = (
    "DELETE FROM acknowledged_files WHERE stored IN"
    " (SELECT stored FROM journal_files WHERE journal = ? AND sponsor IS NULL)"
)


def missing_groups(
    database: SqlConnection, journal: str, answered_id: int, since_ms: int, damaged_json: str
) -> list[tuple[bytes, str | None, int, int | None, int, int, int]]:
    """Return rows of (log, holders, is_awaited, is_new, is_acknowledged, count, size_bytes)."""
    return database.rows(_GROUPS, (journal, answered_id, since_ms, damaged_json))


def lacks_files(database: SqlConnection, journal: str) -> bool:
    sql = f"SELECT 1 {_MISSING} LIMIT 1"
    return bool(database.value(sql, (journal,)))


def missing_files(
    database: SqlConnection, journal: str, answered_id: int
) -> list[tuple[str, str | None]]:
    """Return each missing file's name, and its holders in hex, joined by commas."""
    sql = f"SELECT stored, {_HOLDERS} {_MISSING} AND id <= ?2"
    return database.rows(sql, (journal, answered_id))


def acknowledge_file(database: SqlConnection, name: str) -> None:
    sql = "INSERT OR IGNORE INTO acknowledged_files VALUES (?)"
    database.execute(sql, (name,))


def forget_acknowledged_files(database: SqlConnection, journal: str) -> None:
    database.execute(_FORGET, (journal,))
