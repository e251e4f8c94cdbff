"""Look up the records that peers have erased, and the entries that their erasures name."""

from sync.sql import SqlConnection


def erased_record_at(database: SqlConnection, log: bytes, seq: int, journal: str) -> str | None:
    sql = "SELECT record FROM erasures WHERE log = ? AND seq = ? AND journal = ? AND is_granted"
    found: str | None = database.value(sql, (log, seq, journal))
    return found


def surviving_records(database: SqlConnection) -> list[tuple[str, bytes, str]]:
    """Return each journal and eraser with the first erased record that still has a value."""
    sql = (
        "SELECT r.journal, eraser, min(id) FROM retired_records e CROSS JOIN journal_records r"
        " ON r.journal = e.journal AND id = record WHERE value IS NOT NULL AND NOT stale"
        " GROUP BY 1, 2"
    )
    return database.rows(sql)


def places_erased_by(
    database: SqlConnection, journal: str, record_id: str, eraser: bytes
) -> list[tuple[bytes, int]]:
    sql = "SELECT log, seq FROM erasures WHERE journal = ? AND record = ? AND eraser = ?"
    return database.rows(sql, (journal, record_id, eraser))
