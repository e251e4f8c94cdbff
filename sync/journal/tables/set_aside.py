"""Store the entries that consumers have set aside.

Such an entry counts as handled, so retention may remove it. Its row has a copy, from which it is
listed and retried. Whatever erases an entry must also delete that copy. The entry's files stay
for as long as a copy does, so deleting a copy releases them.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from sync.journal.entry import Entry, EntryPlace
from sync.journal.tables.files import FileTable
from sync.journal.tables.handled import EntryRange
from sync.sql import SqlConnection

SET_ASIDE_MAX: Final = 10_000  # per consumer; 160 MiB at the maximum entry size
RETRIED_MAX: Final = 128  # per batch; 2 MiB at the maximum entry size
STEP_ENTRIES: Final = 128  # per transaction; deleting them takes up to about 30 ms
SET_ASIDE_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS consumer_aside (
        consumer TEXT NOT NULL, log BLOB NOT NULL, seq INTEGER NOT NULL, author BLOB NOT NULL,
        id TEXT NOT NULL,
        is_due INTEGER NOT NULL,  -- it is being retried
        code TEXT NOT NULL,       -- identifies the agent's code that failed
        UNIQUE (log, seq, consumer)
    ) STRICT""",
    "CREATE INDEX IF NOT EXISTS consumer_aside_due ON consumer_aside (consumer, is_due)",
    # The copies are kept apart, so that marking all entries as due does not rewrite them.
    """CREATE TABLE IF NOT EXISTS consumer_copies (
        consumer TEXT NOT NULL, log BLOB NOT NULL, seq INTEGER NOT NULL, why TEXT NOT NULL,
        data BLOB NOT NULL, UNIQUE (log, seq, consumer)
    ) STRICT""",
    "CREATE TRIGGER IF NOT EXISTS consumer_aside_deleted AFTER DELETE ON consumer_aside BEGIN"
    " DELETE FROM consumer_copies WHERE (consumer, log, seq) = (old.consumer, old.log, old.seq);"
    " END",
)
_ROW: Final = "WHERE consumer = ? AND log = ? AND seq = ?"
_DUE: Final = (
    "FROM consumer_aside JOIN consumer_copies USING (consumer, log, seq) WHERE consumer = ?"
    " AND is_due AND NOT EXISTS (SELECT 1 FROM journal_logs WHERE key = log AND visible <= seq)"
)


class AsideRow(NamedTuple):
    place: EntryPlace
    author: bytes
    id: str
    is_due: bool


class SetAsideTable:
    """The entries that were set aside, by consumer. Change it in a transaction.

    A running node passes its own `files`, whose observers unlink the files that are released.
    """

    def __init__(self, database: SqlConnection, files: FileTable | None = None) -> None:
        self._db = database
        self._files = files or FileTable(database)

    def add(self, consumer: str, place: EntryPlace, data: bytes, *, code: str, why: str) -> None:
        key = (consumer, *place)
        self._db.execute(
            "REPLACE INTO consumer_aside VALUES (?, ?, ?, ?, ?, false, ?)",
            (*key, self.author_of(place.log), Entry.parse(data).id, code),
        )
        self._db.execute("REPLACE INTO consumer_copies VALUES (?, ?, ?, ?, ?)", (*key, why, data))

    def author_of(self, log: bytes) -> bytes:
        """Return the author of a log, even if a repair has left only copies of its entries."""
        author: bytes = self._db.value(
            "SELECT author FROM journal_logs WHERE key = ?1"
            " UNION ALL SELECT author FROM consumer_aside WHERE log = ?1 LIMIT 1",
            (log,),
        )
        return author

    def count(self, consumer: str) -> int:
        sql = "SELECT count(*) FROM consumer_aside WHERE consumer = ?"
        return int(self._db.value(sql, (consumer,)))

    def file_bytes(self, consumer: str) -> int:
        """Return the size of the files on this node that belong to a consumer's entries."""
        sql = (
            "SELECT total(size_bytes) FROM consumer_aside CROSS JOIN journal_files USING (log, seq)"
            " WHERE consumer = ? AND sponsor IS NOT NULL"
        )
        return int(self._db.value(sql, (consumer,)))

    def rows(self, consumer: str) -> list[AsideRow]:
        sql = "SELECT log, seq, author, id, is_due FROM consumer_aside WHERE consumer = ?"
        return [
            AsideRow(EntryPlace(log, seq), author, entry_id, bool(is_due))
            for log, seq, author, entry_id, is_due in self._db.rows(
                f"{sql} ORDER BY rowid", (consumer,)
            )
        ]

    def copy_of(self, consumer: str, place: EntryPlace) -> tuple[bytes, str] | None:
        """Return an encoded entry, and why its task failed."""
        return self._db.row(f"SELECT data, why FROM consumer_copies {_ROW}", (consumer, *place))

    def due(self, consumer: str, limit: int = RETRIED_MAX) -> list[EntryRange]:
        """Return the next entries to retry, one per range, except those that a fork hides."""
        sql = (
            f"SELECT log, seq, seq + 1 {_DUE} AND author NOT IN"
            " (SELECT author FROM consumer_file_waits WHERE consumer = ?1)"
            " ORDER BY consumer_aside.rowid LIMIT ?2"
        )
        rows = self._db.rows(sql, (consumer, min(limit, RETRIED_MAX)))
        return sorted(map(EntryRange._make, rows))

    def is_due(self, consumer: str, part: EntryRange) -> bool:
        sql = f"SELECT 1 {_DUE} AND log = ? AND seq = ?"
        return bool(self._db.value(sql, (consumer, part.log, part.start)))

    def retry(self, consumer: str, places: Iterable[EntryPlace]) -> None:
        for place in places:
            self._db.execute(f"UPDATE consumer_aside SET is_due = true {_ROW}", (consumer, *place))

    def retry_for(self, consumer: str, code: str) -> None:
        """Retry the entries at which other code than `code` has failed."""
        sql = "UPDATE consumer_aside SET is_due = true WHERE consumer = ? AND code <> ?"
        self._db.execute(sql, (consumer, code))

    def drop(self, consumer: str, places: Iterable[EntryPlace]) -> None:
        for place in places:
            self._delete(_ROW, (consumer, *place))

    def drop_all(self, consumer: str) -> None:
        if self._db.has_table("consumer_aside"):  # only a start creates new tables
            self._delete("WHERE consumer = ?", (consumer,))

    def erase(self, places: Iterable[EntryPlace]) -> None:
        for place in places:
            self._delete("WHERE log = ? AND seq = ?", place)
            # A repair may have kept only the copy.
            self._db.execute("DELETE FROM consumer_copies WHERE log = ? AND seq = ?", place)

    def erase_journal(self, journal: str) -> bool:
        """Delete up to `STEP_ENTRIES` of a journal's entries. Return whether more may remain."""
        count = self._delete(
            "WHERE rowid IN (SELECT a.rowid FROM consumers"
            " CROSS JOIN consumer_aside a ON consumer = name WHERE journal = ? LIMIT ?)",
            (journal, STEP_ENTRIES),
        )
        return count == STEP_ENTRIES

    def _delete(self, where: str, params: Sequence[object]) -> int:
        """Delete rows, release the files that only they kept, and return their number."""
        rows = self._db.rows(f"DELETE FROM consumer_aside {where} RETURNING log, seq", params)
        if rows and self._db.has_table("journal_files"):
            for log, seq in rows:
                self._files.release(EntryPlace(log, seq))
        return len(rows)
