"""Read logs and entries without an engine, so also on a stopped node."""
# ruff: noqa: S608 - only constants are interpolated into SQL

from collections.abc import Collection, Iterator
from typing import Final

from sync.journal.tables.schema import JOURNAL_ID
from sync.sql import SqlConnection

_STORED: Final = """
SELECT total(size - missing - erased - withheld)
FROM journal_logs l LEFT JOIN journal_attestations a USING (author)
WHERE l.journal = (SELECT id FROM journal_names WHERE name = ?) AND coalesce(a.node, l.author) = ?
"""
_HAS_ENTRIES: Final = f"SELECT 1 FROM journal_entries WHERE journal = {JOURNAL_ID} LIMIT 1"
_ENTRIES_STATE: Final = (
    "SELECT total(visible), total(removed), total(missing), total(withheld),"
    " (SELECT count(*) FROM journal_tombstones) FROM journal_logs"
)
_SIZE_OF_LOGS: Final = (
    f"SELECT total(size) FROM journal_logs WHERE journal = {JOURNAL_ID} AND author IN"
    " (SELECT ?2 UNION ALL SELECT author FROM journal_attestations WHERE node = ?2)"
)


def is_removed_or_erased(database: SqlConnection, log: bytes, seq: int) -> bool:
    sql = (
        "SELECT 1 FROM journal_logs WHERE key = ?1 AND (removed > ?2 OR EXISTS"
        " (SELECT 1 FROM journal_tombstones WHERE log = id AND seq = ?2 AND is_erased))"
    )
    return bool(database.value(sql, (log, seq)))


def entry_data(database: SqlConnection, log: bytes, seq: int) -> bytes | None:
    sql = "SELECT data FROM journal_logs JOIN journal_entries ON log = id WHERE key = ? AND seq = ?"
    found: bytes | None = database.value(sql, (log, seq))
    return found


def fullest_quotas(
    database: SqlConnection, bytes_min: float, limit: int
) -> list[tuple[bytes, int]]:
    """Return sponsors and the bytes of their entries, largest first."""
    sql = "SELECT sponsor, bytes FROM journal_received WHERE bytes >= ? ORDER BY bytes DESC LIMIT ?"
    return database.rows(sql, (bytes_min, limit))


def count_stored_of(database: SqlConnection, journal: str, node: bytes) -> float:
    """Count the stored entries that `node` and its agents wrote."""
    found: float = database.value(_STORED, (journal, node))
    return found


def entries_after(database: SqlConnection, time: int, journal: str) -> tuple[int, int] | None:
    """Count the entries that are dated after `time`, and return the earliest of their times."""
    sql = (
        "SELECT count(*), min(time) FROM journal_entries WHERE time > ?"
        " AND journal = (SELECT id FROM journal_names WHERE name = ?)"
    )
    return database.row(sql, (time, journal))


def unaccepted_forks(database: SqlConnection, journal: str | None) -> list[tuple[str, bytes, int]]:
    """Return the journal, the author and the first index of each fork."""
    sql = (
        "SELECT n.name, l.author, min(f.fork_index) FROM journal_forks f"
        " JOIN journal_logs l ON l.id = f.log JOIN journal_names n ON n.id = l.journal"
        " WHERE n.name = coalesce(?, n.name) AND NOT f.accepted"
        " GROUP BY n.name, l.author ORDER BY n.name, l.author"
    )
    return database.rows(sql, (journal,))


def has_erased_entries(database: SqlConnection) -> bool:
    sql = "SELECT 1 FROM journal_logs WHERE erased"
    return bool(database.value(sql))


def oldest_entry(database: SqlConnection, journal: str) -> bytes | None:
    sql = f"SELECT data FROM journal_entries WHERE journal = {JOURNAL_ID} ORDER BY time LIMIT 1"
    found: bytes | None = database.value(sql, (journal,))
    return found


def first_entries(
    database: SqlConnection, log_row: int, end: int, limit: int
) -> list[tuple[bytes]]:
    sql = "SELECT data FROM journal_entries WHERE log = ? AND seq < ? ORDER BY seq LIMIT ?"
    return database.rows(sql, (log_row, end, limit))


def last_hole_id(database: SqlConnection) -> int:
    sql = "SELECT coalesce(max(id), 0) FROM journal_holes"
    found: int = database.value(sql)
    return found


def logs_with_holes(database: SqlConnection, journal: str) -> list[tuple[bytes]]:
    """Return the keys of the incomplete logs that are not frozen, newest first."""
    sql = (
        "SELECT key FROM journal_logs WHERE missing AND frozen_at IS NULL"
        " AND journal = (SELECT id FROM journal_names WHERE name = ?) ORDER BY last_time DESC"
    )
    return database.rows(sql, (journal,))


def stored_places(
    database: SqlConnection, log_row: int, start: int, stop: int
) -> Iterator[tuple[bytes, int]]:
    sql = (
        "SELECT key, seq FROM journal_logs CROSS JOIN journal_entries ON log = id"
        " WHERE id = ? AND seq >= ? AND seq < ? ORDER BY seq"
    )
    return database.execute(sql, (log_row, start, stop))


def node_of_log(database: SqlConnection, log: bytes) -> bytes:
    sql = (
        "SELECT coalesce(node, author) FROM journal_logs"
        " LEFT JOIN journal_attestations USING (author) WHERE key = ?"
    )
    found: bytes = database.value(sql, (log,))
    return found


def is_longer_than(database: SqlConnection, log: bytes, size: int, journal: str) -> bool:
    sql = (
        "SELECT 1 FROM journal_logs WHERE key = ? AND size > ?"
        " AND journal = (SELECT id FROM journal_names WHERE name = ?)"
    )
    return bool(database.value(sql, (log, size, journal)))


def has_entries(database: SqlConnection, journal: str) -> bool:
    return bool(database.value(_HAS_ENTRIES, (journal,)))


def has_journal(database: SqlConnection, journal: str) -> bool:
    sql = "SELECT 1 FROM journal_names WHERE name = ?"
    return bool(database.value(sql, (journal,)))


def log_rows_of(database: SqlConnection, author: bytes, journal: str) -> list[tuple[int]]:
    sql = (
        "SELECT l.id FROM journal_logs l CROSS JOIN journal_names n ON n.id = l.journal"
        " WHERE author = ? AND name = ?"
    )
    return database.rows(sql, (author, journal))


def entries_of_log(
    database: SqlConnection, log_row: int, after: int, limit: int
) -> list[tuple[int, bytes]]:
    sql = "SELECT seq, data FROM journal_entries WHERE log = ? AND seq > ? ORDER BY seq LIMIT ?"
    return database.rows(sql, (log_row, after, limit))


def is_handled_by(
    database: SqlConnection, author: bytes, log: bytes, start: int, stop: int
) -> bool:
    """Return whether any consumer of the agent `author` has finished with these entries."""
    sql = (
        "SELECT 1 FROM consumers c CROSS JOIN consumer_handled h ON h.consumer = c.name"
        " WHERE author = ?1 AND log = ?2 AND start <= ?3 AND stop >= ?4 AND NOT EXISTS"
        " (SELECT 1 FROM consumer_aside a"
        " WHERE a.log = ?2 AND seq >= ?3 AND seq < ?4 AND a.consumer = c.name)"
    )
    return bool(database.value(sql, (author, log, start, stop)))


def entry_totals(database: SqlConnection) -> tuple[float, ...] | None:
    """Return totals that change whenever an entry is added, removed or erased."""
    return database.row(_ENTRIES_STATE)


def size_of_logs(database: SqlConnection, journal: str, node: bytes) -> float:
    """Add up the sizes of the logs of `node` and its agents."""
    found: float = database.value(_SIZE_OF_LOGS, (journal, node))
    return found


def set_aside_places(database: SqlConnection, journal: str) -> Iterator[tuple[str, bytes, int]]:
    """Yield the ID and place of each entry that a consumer has set aside."""
    sql = (
        "SELECT id, log, seq FROM consumer_aside JOIN consumers ON name = consumer"
        " WHERE journal = ?"
    )
    return database.execute(sql, (journal,))


def entry_or_copy(
    database: SqlConnection, log: bytes, seq: int
) -> tuple[bytes, bytes, bytes] | None:
    """Return an entry's author, epoch and data, even if only a consumer still has a copy."""
    sql = (
        "SELECT l.author, l.epoch, e.data FROM journal_logs l"
        " JOIN journal_entries e ON e.log = l.id WHERE l.key = ?1 AND e.seq = ?2"
        " UNION ALL SELECT l.author, l.epoch, c.data FROM journal_logs l"
        " JOIN consumer_copies c ON c.log = l.key WHERE l.key = ?1 AND c.seq = ?2 LIMIT 1"
    )
    return database.row(sql, (log, seq))


def author_and_time(database: SqlConnection, log_hex: str, seq: int) -> tuple[bytes, int] | None:
    sql = (
        "SELECT author, time FROM journal_logs JOIN journal_entries ON log = id"
        " WHERE key = unhex(?) AND seq = ?"
    )
    return database.row(sql, (log_hex, seq))


def proofs_of_forks(database: SqlConnection, journal: str) -> list[tuple[bytes]]:
    sql = (
        "SELECT f.proof FROM journal_forks f JOIN journal_logs l ON l.id = f.log"
        " JOIN journal_names n ON n.id = l.journal WHERE n.name = ? ORDER BY f.log"
    )
    return database.rows(sql, (journal,))


def sponsors_over(database: SqlConnection, bytes_min: float) -> list[tuple[bytes]]:
    sql = "SELECT sponsor FROM journal_received WHERE bytes >= ?"
    return database.rows(sql, (bytes_min,))


def entries_containing(
    database: SqlConnection, journal: str, ids: Collection[str]
) -> Iterator[tuple[bytes, int, bytes]]:
    """Scan for the entries whose data contains one of `ids`, which are in hex."""
    has_id = " OR ".join(["instr(e.data, unhex(?))"] * len(ids))
    return database.execute(
        "SELECT l.key, e.seq, e.data FROM journal_logs l JOIN journal_entries e ON e.log = l.id"
        f" WHERE l.journal = (SELECT id FROM journal_names WHERE name = ?) AND ({has_id})",
        (journal, *ids),
    )


def has_journal_tables(database: SqlConnection) -> bool:
    return database.has_table("journal_names")
