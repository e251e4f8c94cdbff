"""Track uploads from their arrival until they have their entry's name on disk."""

from sync.sql import SqlConnection


def count_uploads(database: SqlConnection, sponsor: bytes) -> int:
    sql = "SELECT count(*) FROM file_uploads WHERE sponsor = ?"
    found: int = database.value(sql, (sponsor,))
    return found


def add_upload(
    database: SqlConnection,
    name: str,
    size_bytes: int,
    sha256: str,
    *,
    sponsor: bytes,
    journal: str,
    at_ms: int,
) -> None:
    sql = (
        "INSERT INTO file_uploads (id, size_bytes, sha256, sponsor, journal, at_ms)"
        " VALUES (?, ?, ?, ?, ?, ?)"
    )
    database.execute(sql, (name, size_bytes, sha256, sponsor, journal, at_ms))


def find_upload(
    database: SqlConnection, name: str, sponsor: bytes, journal: str
) -> tuple[int, str] | None:
    """Return the size and hash of an upload, or of the file that it has become."""
    sql = (
        "SELECT size_bytes, sha256 FROM file_uploads WHERE (id, sponsor, journal) = (?, ?, ?)"
        " UNION ALL SELECT size_bytes, sha256 FROM journal_files"
        " WHERE (source, sponsor, journal) = (?1, ?2, ?3)"
    )
    return database.row(sql, (name, sponsor, journal))


def attach_upload(database: SqlConnection, nonce: bytes, number: int, name: str) -> None:
    """Attach an upload to an entry. This changes no row if it is unknown or attached elsewhere."""
    sql = (
        "UPDATE file_uploads SET nonce = ?1, number = ?2"
        " WHERE id = ?3 AND (nonce IS NULL OR (nonce, number) = (?1, ?2))"
    )
    database.execute(sql, (nonce, number, name))


def is_unattached(database: SqlConnection, name: str) -> bool:
    sql = "SELECT 1 FROM file_uploads WHERE id = ? AND nonce IS NULL"
    return bool(database.value(sql, (name,)))


def attached_upload(database: SqlConnection, nonce: bytes, number: int, sha256: str) -> str | None:
    sql = "SELECT id FROM file_uploads WHERE nonce = ? AND number = ? AND sha256 = ?"
    found: str | None = database.value(sql, (nonce, number, sha256))
    return found


def unsigned_uploads(database: SqlConnection) -> list[tuple[str, bytes, bytes | None]]:
    """Return the name, sponsor and nonce of each upload that no signed entry has taken."""
    sql = "SELECT id, sponsor, nonce FROM file_uploads WHERE stored IS NULL"
    return database.rows(sql)


def has_upload(database: SqlConnection, name: str) -> bool:
    sql = "SELECT 1 FROM file_uploads WHERE id = ?"
    return bool(database.value(sql, (name,)))


def has_uploads(database: SqlConnection) -> bool:
    sql = "SELECT 1 FROM file_uploads"
    return bool(database.value(sql))


def abandoned_uploads(
    database: SqlConnection, now_ms: int, kept_ms: int, limit: int
) -> list[tuple[str]]:
    """Return the uploads that have expired, or whose entry will never be signed."""
    sql = (
        "SELECT id FROM file_uploads WHERE stored IS NULL AND iif(nonce IS NULL,"
        " abs(at_ms - ?) > ?, nonce NOT IN (SELECT nonce FROM journal_staged)"
        " AND NOT EXISTS (SELECT 1 FROM journal_unsealed)) LIMIT ?"
    )
    return database.rows(sql, (now_ms, kept_ms, limit))


def uploads_to_move(database: SqlConnection, limit: int) -> list[tuple[str, str]]:
    """Return the present and the final name of uploads whose entries are signed."""
    sql = "SELECT id, stored FROM file_uploads WHERE stored IS NOT NULL LIMIT ?"
    return database.rows(sql, (limit,))


def forget_upload(database: SqlConnection, name: str) -> None:
    sql = "DELETE FROM file_uploads WHERE id = ?"
    database.execute(sql, (name,))


def staged_uploads(database: SqlConnection) -> list[tuple[str, int, str]]:
    """Return the path, size and hash of each upload that is attached to an unsigned entry."""
    sql = (
        "SELECT 'incoming/' || id, size_bytes, sha256 FROM file_uploads"
        " WHERE nonce IS NOT NULL AND stored IS NULL"
    )
    return database.rows(sql)
