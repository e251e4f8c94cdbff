"""Store the missing files for which consumers wait. Each holds back one writer's entries."""

from typing import NamedTuple

from sync.journal.tables.handled import EntryRange
from sync.sql import SqlConnection


class FileWait(NamedTuple):
    """For the entry `seq` of `log`, the agent opened the file `number` at `place` in `journal`."""

    consumer: str
    author: bytes
    log: bytes
    seq: int
    journal: str
    place: str
    number: int
    since_ms: int

    @property
    def entry(self) -> EntryRange:
        return EntryRange(self.log, self.seq, self.seq + 1)


class FileWaitTable:
    def __init__(self, database: SqlConnection) -> None:
        self._db = database

    def add(self, wait: FileWait) -> None:
        self._db.execute("REPLACE INTO consumer_file_waits VALUES (?, ?, ?, ?, ?, ?, ?, ?)", wait)

    def of(self, consumer: str) -> list[FileWait]:
        """Return a consumer's waits, oldest first."""
        sql = "SELECT * FROM consumer_file_waits WHERE consumer = ? ORDER BY since_ms"
        return list(map(FileWait._make, self._db.rows(sql, (consumer,))))

    def drop(self, wait: FileWait) -> None:
        sql = "DELETE FROM consumer_file_waits WHERE consumer = ? AND author = ?"
        self._db.execute(sql, (wait.consumer, wait.author))
