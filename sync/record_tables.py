"""Discard the record index, or a removed journal's part of it.

Migrations and the journal feature need this, and may not import `sync.records`.
"""

from typing import Final

from sync.sql import SqlConnection

FORGET: Final = "value = NULL, state = NULL, merged = 0, malformed = 0, is_oversized = 0, stale = 1"
FORGOTTEN_MAX: Final = 4_096  # records per step
# The `last` of the row of `journal_record_runs` that holds a salt, and that no position matches.
SALT_ROW: Final = -1


def discard_index(database: SqlConnection, *, keep_ranks: bool = False) -> None:
    """Have the next reads rebuild the index of a stopped node. Positions stay valid.

    `keep_ranks` keeps the ranks that this node has used, if they can be trusted.
    """
    for table in ("journal_record_indexes", "journal_record_keys"):
        if database.has_table(table):
            database.execute(f"DELETE FROM {table}")  # noqa: S608
    if database.has_table("journal_records"):
        database.execute("DELETE FROM journal_patches")
        database.execute("DELETE FROM journal_record_feeds")
        sql = f"UPDATE journal_records SET {FORGET}, floor = iif(?, floor, 0)"  # noqa: S608
        database.execute(sql, (keep_ranks,))


def forget_removed(database: SqlConnection, journal: str, now_ms: int) -> bool:
    """Delete some of the records that have no patch left, and return whether more may remain.

    Without their IDs, a reader cannot be told which records went, and the numbers of their changes
    are used again. So this also voids the journal's positions and the indexes of its queries.

    A record stays if this node has used a rank for it that is ahead of the clock. Peers still have
    that patch, and it would beat this node's next one.
    """
    if not database.has_table("journal_records"):
        return False
    database.execute(
        "DELETE FROM journal_records WHERE number IN (SELECT number FROM journal_records"
        " WHERE journal = ? AND floor <= ?"
        " AND NOT EXISTS (SELECT 1 FROM journal_patches WHERE record = number) LIMIT ?)",
        (journal, now_ms, FORGOTTEN_MAX),
    )
    count = database.changes()
    if count:
        for sql in (
            "DELETE FROM journal_record_runs WHERE journal = ?",
            f"INSERT INTO journal_record_runs VALUES (?, randomblob(8), {SALT_ROW})",  # noqa: S608
            "UPDATE journal_record_indexes SET journal = NULL WHERE journal = ?",
            "UPDATE journal_record_feeds SET removals = removals + 1 WHERE journal = ?",
        ):
            database.execute(sql, (journal,))
    return count == FORGOTTEN_MAX
