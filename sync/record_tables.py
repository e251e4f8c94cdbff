"""Discard the record index. A migration needs this, and may not import `sync.records`."""

from typing import Final

from sync.sql import SqlConnection

FORGET: Final = "value = NULL, state = NULL, merged = 0, malformed = 0, is_oversized = 0, stale = 1"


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
