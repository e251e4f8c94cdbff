"""Store which files each peer holds, and how it treats each journal's files.

A file is delivered to a peer if the peer holds it, or held it before its `keep` removed the entry.
`files.py` has the tables. The public SQL conditions expect `journal_files` under the alias `f`.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

from typing import Final

from sync.journal.tables.files import IS_SHOWN
from sync.sql import SqlConnection

_IS_LISTED: Final = (
    "SELECT 1 FROM journal_files JOIN journal_file_holders ON file = id AND peer = ?"
    " WHERE log = ? LIMIT 1"
)
# A file's number in its log. An entry has at most 16 files.
_NUMBER: Final = "seq * 16 + number"
# Parameters 1 to 3 are the log, and the first and last number. The test of `seq` uses the index.
_IN_RANGE: Final = f"log = ?1 AND seq BETWEEN ?2 / 16 AND ?3 / 16 AND {_NUMBER} BETWEEN ?2 AND ?3"
PAGE_FILES: Final = 256  # that one digest covers
_PAGE: Final = (
    f"SELECT {_NUMBER}, id, sponsor IS NOT NULL, peer IS NOT NULL FROM journal_files"
    f" LEFT JOIN journal_file_holders ON file = id AND peer = ?4 WHERE {_IN_RANGE}"
    f" ORDER BY seq, number LIMIT {PAGE_FILES}"
)
OWN_LOGS: Final = "SELECT key FROM journal_logs WHERE run IS NOT NULL"
_REMOVED_TOO_EARLY: Final = (
    "SELECT peer, journal, count(*) FROM journal_file_removals CROSS JOIN journal_files f"
    f" ON id = file WHERE is_current AND NOT was_held AND log IN ({OWN_LOGS}) AND {IS_SHOWN}"
    " GROUP BY peer, journal"
)
HELD_BY: Final = "EXISTS (SELECT 1 FROM journal_file_holders WHERE file = f.id AND peer = ?)"
_REMOVAL: Final = "SELECT 1 FROM journal_file_removals WHERE file = f.id AND is_current"
REMOVED_BY: Final = f"EXISTS ({_REMOVAL} AND peer = ?)"
WAS_DELIVERED: Final = f"EXISTS ({_REMOVAL} AND was_held)"
# This takes the peer twice.
DELIVERED_TO: Final = f"({HELD_BY} OR EXISTS ({_REMOVAL} AND was_held AND peer = ?))"
# Parameter 4 is the peer, and 5 the number of entries that it has removed from the log's start.
_NOTE_REMOVED: Final = (
    "INSERT INTO journal_file_removals SELECT id, ?4, peer IS NOT NULL, true FROM journal_files"
    f" LEFT JOIN journal_file_holders ON file = id AND peer = ?4 WHERE {_IN_RANGE} AND seq < ?5"
    " ON CONFLICT DO UPDATE SET was_held = was_held OR excluded.was_held, is_current = true"
    " WHERE NOT is_current"
)
_NOTE_NOT_REMOVED: Final = (
    "UPDATE journal_file_removals SET is_current = false WHERE peer = ?4 AND is_current"
    f" AND file IN (SELECT id FROM journal_files WHERE {_IN_RANGE} AND seq >= ?5)"
)
_TOTALS: Final = f"count(*), coalesce(sum(size_bytes), 0) FROM journal_files f WHERE {IS_SHOWN}"


def lasting_holders(database: SqlConnection) -> list[tuple[bytes, str]]:
    """Return each peer and journal for which the peer fetches all files, and keeps them."""
    sql = "SELECT peer, journal FROM journal_file_peers WHERE mode & 3 = 3"
    return database.rows(sql)


def has_holders(database: SqlConnection) -> bool:
    sql = "SELECT 1 FROM journal_file_holders LIMIT 1"
    return bool(database.value(sql))


def holds_file_of(database: SqlConnection, peer: bytes, log: bytes) -> bool:
    return bool(database.value(_IS_LISTED, (peer, log)))


def remove_holder(database: SqlConnection, file_id: int, peer: bytes) -> None:
    sql = "DELETE FROM journal_file_holders WHERE file = ? AND peer = ?"
    database.execute(sql, (file_id, peer))


def add_holder(database: SqlConnection, file_id: int, peer: bytes) -> None:
    sql = "INSERT INTO journal_file_holders VALUES (?, ?)"
    database.execute(sql, (file_id, peer))


def peer_mode(database: SqlConnection, peer: bytes, journal: str) -> int | None:
    sql = "SELECT mode FROM journal_file_peers WHERE peer = ? AND journal = ?"
    found: int | None = database.value(sql, (peer, journal))
    return found


def set_peer_mode(database: SqlConnection, peer: bytes, journal: str, mode: int) -> None:
    sql = "INSERT OR REPLACE INTO journal_file_peers VALUES (?, ?, ?)"
    database.execute(sql, (peer, journal, mode))


def peer_modes(database: SqlConnection, peer: bytes) -> list[tuple[str, int]]:
    sql = "SELECT journal, mode FROM journal_file_peers WHERE peer = ?"
    return database.rows(sql, (peer,))


def page_of_files(
    database: SqlConnection, log: bytes, first: int, last: int, peer: bytes
) -> list[tuple[int, int, int, int]]:
    """Return each file's number and ID, and whether this node and `peer` hold it."""
    return database.rows(_PAGE, (log, first, last, peer))


def removed_too_early(database: SqlConnection) -> list[tuple[bytes, str, int]]:
    """Count, by peer and journal, this node's files that a peer removed before it had them."""
    return database.rows(_REMOVED_TOO_EARLY)


def held_numbers(
    database: SqlConnection, log: bytes, first: int, last: int, limit: int
) -> list[int]:
    """Return the numbers of the shown files in a range that this node holds."""
    sql = (
        f"SELECT {_NUMBER} FROM journal_files f WHERE {_IN_RANGE} AND sponsor IS NOT NULL"
        f" AND {IS_SHOWN} ORDER BY seq, number LIMIT {limit}"
    )
    return [number for (number,) in database.rows(sql, (log, first, last))]


def note_removed(
    database: SqlConnection, peer: bytes, log: bytes, span: tuple[int, int], removed: int
) -> bool:
    """Note which files in `span` are in the `removed` entries of `peer`. Return True for news."""
    has_news = False
    for sql in (_NOTE_REMOVED, _NOTE_NOT_REMOVED):
        database.execute(sql, (log, *span, peer, removed))
        has_news |= database.changes() > 0
    return has_news


def undelivered_files(
    database: SqlConnection, journal: str, peer: bytes, *, own_only: bool
) -> list[tuple[bytes, int, int]]:
    """Return each log with the count and size of its held files that `peer` has not confirmed."""
    # Only a file's author has to know whether the peer had the file before it removed it.
    sql = (
        f"SELECT log, {_TOTALS} AND journal = ? AND sponsor IS NOT NULL AND NOT {DELIVERED_TO}"
        f" AND (NOT {REMOVED_BY} OR log IN ({OWN_LOGS}))"
    )
    sql += f" AND log IN ({OWN_LOGS})" if own_only else ""
    return database.rows(f"{sql} GROUP BY log", (journal, peer, peer, peer))


def files_not_held_by(database: SqlConnection, journal: str, peer: bytes) -> tuple[int, int]:
    """Return how many of the files that `peer` lacks are stored here, and how many are not.

    The second number leaves out the files whose loss the owner has acknowledged.
    """
    sql = (
        "SELECT count(sponsor), count(*) - count(sponsor) FROM journal_files f WHERE journal = ?"
        f" AND {IS_SHOWN} AND NOT {HELD_BY}"
        " AND (sponsor NOT NULL OR stored NOT IN acknowledged_files)"
    )
    ((here, elsewhere),) = database.rows(sql, (journal, peer))
    return here, elsewhere


def files_to_relay(database: SqlConnection, log: bytes, end: int) -> list[tuple[int, bytes]]:
    """Return, with each peer that fetches all files, the first entry whose held file it lacks."""
    sql = (
        "SELECT min(seq), p.peer FROM journal_files f CROSS JOIN journal_file_peers p"
        " ON p.journal = f.journal AND mode & 1 WHERE log = ? AND seq < ? AND sponsor IS NOT NULL"
        f" AND {IS_SHOWN} AND NOT EXISTS ({_REMOVAL} AND peer = p.peer) AND NOT EXISTS"
        " (SELECT 1 FROM journal_file_holders WHERE file = f.id AND peer = p.peer) GROUP BY p.peer"
    )
    return database.rows(sql, (log, end))


def files_to_fetch(database: SqlConnection, journal: str, peer: bytes) -> tuple[int, int]:
    """Return the count and size of the missing files that `peer` holds."""
    sql = f"SELECT {_TOTALS} AND sponsor IS NULL AND journal = ? AND {HELD_BY}"
    ((count, size_bytes),) = database.rows(sql, (journal, peer))
    return count, size_bytes
