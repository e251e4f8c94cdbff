"""Remember which of the entries that this node wrote no peer has confirmed yet.

`journal_logs.unsynced_from` is the index of a log's first such entry, or null if there is none.
Only the logs with a value are indexed, so the cost follows the backlog and not the journal's age.

In a tree, the entries that came from below are unsynced too, until the upstream has them.
"""

import json
from collections.abc import Callable, Collection
from typing import Final

from sync.journal.tables.rows import Log
from sync.sql import SqlConnection

UNKNOWN: Final = -1  # for a log from a release that did not record confirmations
CHECKED_MAX: Final = 64  # logs per call of `confirm`, which a peer can cause
_UNSYNCED: Final = (
    "journal_logs INDEXED BY journal_logs_unsynced WHERE unsynced_from IS NOT NULL"
    " AND journal IN (SELECT id FROM journal_names WHERE name IN (SELECT value FROM json_each(?)))"
)
_IS_RELAYED: Final = "run IS NULL AND EXISTS (SELECT 1 FROM arrival_marks WHERE log = key)"

_LOGS_AT_PEER: Final = (
    "journal_logs l INDEXED BY journal_logs_author"
    " LEFT JOIN delivered_logs d ON peer = ?1 AND d.log = key"
)
_OF_AUTHOR: Final = "author = ?3 AND l.journal = (SELECT id FROM journal_names WHERE name = ?2)"


class UnsyncedEntries:
    """The entries of which this node may have the only copy. Change them in a transaction."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database

    def written(self, log: Log, start: int) -> None:
        """Record that this node has appended entries to `log`, from the index `start`."""
        sql = "UPDATE journal_logs SET unsynced_from = ? WHERE id = ? AND unsynced_from IS NULL"
        self._db.execute(sql, (start, log.row))

    def confirm(
        self,
        journals: Collection[str],
        size_at_peer: Callable[[bytes], int],
        *,
        after: int = 0,
        is_relayed: bool = False,
    ) -> int | None:
        """Store what a peer has of one batch of logs. Return the next `after`, or None if done.

        This covers either own logs, or with `is_relayed` those from below, for the upstream.
        """
        rows = self._db.rows(
            f"SELECT id, key, size, unsynced_from FROM {_UNSYNCED} AND id > ?"  # noqa: S608
            f" AND ({_IS_RELAYED}) = ? LIMIT ?",
            (json.dumps(list(journals)), after, is_relayed, CHECKED_MAX),
        )
        for row, key, size, first in rows:
            confirmed = size_at_peer(key)
            if confirmed > max(first, 0):
                sql = "UPDATE journal_logs SET unsynced_from = ? WHERE id = ?"
                self._db.execute(sql, (confirmed if confirmed < size else None, row))
        return rows[-1][0] if len(rows) == CHECKED_MAX else None

    def release_relayed(self, journal: str) -> None:
        """Stop holding the entries from below, because `journal` no longer has an upstream."""
        held = f"SELECT id FROM {_UNSYNCED} AND {_IS_RELAYED}"  # noqa: S608
        sql = f"UPDATE journal_logs SET unsynced_from = NULL WHERE id IN ({held})"  # noqa: S608
        self._db.execute(sql, (json.dumps([journal]),))

    def first_of(self, log: Log) -> int:
        """Return the index of the first unsynced entry, the size of `log` if none, or UNKNOWN."""
        sql = "SELECT coalesce(unsynced_from, size) FROM journal_logs WHERE id = ?"
        return int(self._db.value(sql, (log.row,)))

    def count(self, journal: str) -> int:
        """Return how many stored entries of `journal` are unsynced."""
        sql = f"SELECT total(max(0, size - max(unsynced_from, whole_from))) FROM {_UNSYNCED}"  # noqa: S608
        return int(self._db.value(sql, (json.dumps([journal]),)))

    def log_bytes(self, journal: str, *, overhead_bytes: int) -> int:
        """Return the stored size of the logs that have an unsynced entry."""
        sql = f"SELECT total(total_bytes - removed_bytes + (size - missing) * ?) FROM {_UNSYNCED}"  # noqa: S608
        return int(self._db.value(sql, (overhead_bytes, json.dumps([journal]))))

    def note_removal(self, log: Log) -> int:
        """Return how many unsynced entries were removed since `log` was read."""
        first = self.first_of(log)
        if first >= log.size:
            return 0
        removed: int = self._db.value("SELECT removed FROM journal_logs WHERE id = ?", (log.row,))
        if removed >= log.size:
            sql = "UPDATE journal_logs SET unsynced_from = NULL WHERE id = ?"
            self._db.execute(sql, (log.row,))
        return 0 if first == UNKNOWN else max(0, removed - max(first, log.whole_from))

    def erased_unsent(self, peer: bytes, journal: str, author: bytes) -> int:
        """Count an own author's erased entries after the last one that `peer` has confirmed."""
        sql = (
            f"SELECT count(*) FROM {_LOGS_AT_PEER} CROSS JOIN journal_tombstones t"  # noqa: S608
            f" WHERE {_OF_AUTHOR} AND erased AND t.log = l.id AND seq >= coalesce(d.size, 0)"
            " AND is_erased"
        )
        return int(self._db.value(sql, (peer, journal, author)))

    def is_withdrawn(self, peer: bytes, journal: str, author: bytes) -> bool:
        """Return whether `peer` lacks entries of an own author, but all of them were erased."""
        sql = (
            f"SELECT 1 FROM {_LOGS_AT_PEER} CROSS JOIN journal_entries e"  # noqa: S608
            f" WHERE {_OF_AUTHOR} AND e.log = l.id AND seq >= coalesce(d.size, 0) LIMIT 1"
        )
        has_unsent = self._db.value(sql, (peer, journal, author))
        return not has_unsent and self.erased_unsent(peer, journal, author) > 0
