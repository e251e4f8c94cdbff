"""Decide which peers count as a second copy of a file.

Whatever deletes or omits a file because a peer has it asks here: `keep`, backups and `fsck`. That a
peer once listed the file is not enough, because this node must be able to fetch it from there.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cache, partial

from sync.journal.tables.authors import AuthorTable
from sync.journal.tables.files import FileRow, FileTable
from sync.journal.tables.rows import Log
from sync.sql import SqlConnection
from sync.support import Feature, PeerSupport


@dataclass(frozen=True, slots=True)
class FileCopies:
    """Applies this node's policy to the stored lists of what each peer holds.

    Attributes:
        may_sync: Returns whether a peer is trusted with a journal.
        admits: Returns whether a journal accepts the entries of a node.
    """

    database: SqlConnection
    may_sync: Callable[[bytes, str], bool]
    admits: Callable[[str, bytes], bool]

    def holders(self, rows: Iterable[FileRow]) -> Iterator[tuple[FileRow, list[bytes]]]:
        """Yield each file with the trusted peers that hold it, and can be expected to serve it.

        A peer with `journal-tallies` serves the files of every entry that it shows. An older peer
        does not serve those of a former writer. This node cannot see whom such a peer admits, and
        assumes that they agree.
        """
        may_sync = cache(self.may_sync)
        authors = AuthorTable(self.database, set())
        support = PeerSupport(self.database, me=b"")  # this node is never its own holder
        serves_all = cache(partial(support.supports, feature=Feature.JOURNAL_TALLIES))

        @cache
        def is_admitted(journal: str, log: bytes) -> bool:
            author = self.database.value("SELECT author FROM journal_logs WHERE key = ?", (log,))
            return author is not None and self.admits(journal, authors.node_of(author))

        for row in rows:
            is_served = row.is_own or is_admitted(row.journal, row.log)
            sql = "SELECT peer FROM journal_file_holders WHERE file = ?"
            listed = self.database.rows(sql, (row.id,))
            serving = [peer for (peer,) in listed if is_served or serves_all(peer)]
            yield row, [peer for peer in serving if may_sync(peer, row.journal)]

    def first_only_here(self, log: Log, end: int) -> int:
        """Return the first of this node's entries with a file that has no copy, or else `end`."""
        condition = "log = ? AND seq >= ? AND seq < ? ORDER BY seq"
        rows = FileTable(self.database).select(condition, (log.id, log.removed, end))
        own = (row for row in rows if row.is_own)
        return next((row.seq for row, peers in self.holders(own) if not peers), end)
