"""Decide which peers count as a second copy of a file.

`keep` and `fsck` ask here. That a peer once listed the file is not enough, because this node must
be able to fetch it from there.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cache

from sync.journal.tables.files import FileRow, FileTable
from sync.journal.tables.rows import Log
from sync.sql import SqlConnection
from sync.support import PeerSupport


@dataclass(frozen=True, slots=True)
class FileCopies:
    """Applies this node's policy to the stored lists of what each peer holds.

    Attributes:
        may_sync: Returns whether a peer is trusted with a journal.
    """

    database: SqlConnection
    may_sync: Callable[[bytes, str], bool]

    def holders(self, rows: Iterable[FileRow]) -> Iterator[tuple[FileRow, list[bytes]]]:
        """Yield each file with the trusted peers that hold it, and can be expected to serve it.

        A peer whose release is too old for a link can serve nothing.
        """
        may_sync = cache(self.may_sync)
        support = PeerSupport(self.database, me=b"")  # this node is never its own holder
        is_too_old = cache(support.is_too_old)
        for row in rows:
            sql = "SELECT peer FROM journal_file_holders WHERE file = ?"
            listed = self.database.rows(sql, (row.id,))
            serving = [peer for (peer,) in listed if not is_too_old(peer)]
            yield row, [peer for peer in serving if may_sync(peer, row.journal)]

    def first_only_here(self, log: Log, end: int) -> int:
        """Return the first of this node's entries with a file that no peer got, or else `end`.

        A peer that had the file and has removed it counts. Otherwise, a peer with a shorter `keep`
        would stop this node's `keep` for good.
        """
        condition = "log = ? AND seq >= ? AND seq < ? ORDER BY seq"
        rows = FileTable(self.database).select(condition, (log.id, log.removed, end))
        own = (row for row in rows if row.is_own)
        without_copy = (row for row, peers in self.holders(own) if not peers)
        return next((row.seq for row in without_copy if not self._was_delivered(row)), end)

    def _was_delivered(self, row: FileRow) -> bool:
        sql = "SELECT peer FROM journal_file_removals WHERE file = ? AND was_held AND is_current"
        peers = self.database.rows(sql, (row.id,))
        return any(self.may_sync(peer, row.journal) for (peer,) in peers)
