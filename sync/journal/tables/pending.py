"""Store local entries until they are signed. `../writer.py` shows their states."""

from collections.abc import Iterable
from dataclasses import dataclass

from sync.journal.entry import Entry
from sync.sql import SqlConnection

_STAGED = "SELECT journal, author, nonce, originator, tag, text FROM journal_staged WHERE task = ?"


@dataclass(frozen=True, slots=True)
class Staged:
    """An unpublished journal entry, visible only to the task that wrote it until that task ends."""

    journal: str
    author: bytes
    nonce: bytes
    originator: str
    tag: str
    text: str


@dataclass(frozen=True, slots=True)
class Released:
    """A batch of journal entries from finished tasks, ready to be published.

    `is_all` is false if more are waiting.
    """

    entries: list[tuple[bytes, Staged]]
    is_all: bool


class PendingEntries:
    """The staged, committed and unsealed entries, which are not in a log yet."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database

    def append(self, journal: str, author: bytes, entry: Entry) -> None:
        """Store an entry of this node until the next flush signs it."""
        self._db.execute(
            "INSERT INTO journal_unsealed (journal, author, time, data) VALUES (?, ?, ?, ?)",
            (journal, author, entry.time, entry.encode()),
        )

    def unsealed(self) -> list[tuple[str, bytes, int, bytes]]:
        """Return (journal, author, time, data) for each unsigned entry, in order."""
        return self._db.rows("SELECT journal, author, time, data FROM journal_unsealed ORDER BY id")

    def forget_unsealed(self) -> None:
        self._db.execute("DELETE FROM journal_unsealed")

    def stage(self, task_id: bytes, number: int, staged: Staged, part: int = 0) -> Staged:
        """Store and return the unpublished journal entry written by a task's host call `number`.

        If that call has already stored its entry `part`, return the earlier one instead.
        """
        self._db.execute(
            "INSERT OR IGNORE INTO journal_staged VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)",
            (
                *(task_id, number, staged.journal, staged.author),
                *(staged.nonce, staged.originator, staged.tag, staged.text, part),
            ),
        )
        row = self._db.row(f"{_STAGED} AND number = ? AND part = ?", (task_id, number, part))
        assert row is not None
        return Staged(*row)

    def staged(self, task_id: bytes) -> list[Staged]:
        rows = self._db.rows(f"{_STAGED} ORDER BY number, part", (task_id,))
        return [Staged(*row) for row in rows]

    def staging_tasks(self) -> set[bytes]:
        """Return the tasks that have unpublished (staged) journal entries."""
        return {row[0] for row in self._db.rows("SELECT DISTINCT task FROM journal_staged")}

    def staged_bytes(self, task_id: bytes) -> int:
        sql = "SELECT coalesce(sum(length(text)), 0) FROM journal_staged WHERE task = ?"
        return int(self._db.value(sql, (task_id,)))

    def drop_staged(self, task_id: bytes, *, after: int = -1) -> None:
        """Delete a task's unpublished journal entries, unless `commit` was called for the task."""
        self._db.execute(
            "DELETE FROM journal_staged WHERE task = ?1 AND number > ?2"
            " AND NOT EXISTS (SELECT 1 FROM journal_committed WHERE task = ?1)",
            (task_id, after),
        )

    def drop_staged_by(self, task_id: bytes, numbers: Iterable[int]) -> None:
        """Delete the entries that a running task has staged with its host calls `numbers`."""
        sql = "DELETE FROM journal_staged WHERE task = ? AND number = ?"
        for number in numbers:
            self._db.execute(sql, (task_id, number))

    def commit(self, task_id: bytes) -> list[bytes]:
        """Mark a task's staged journal entries as committed, so that `release` returns them.

        Return the entries' nonces, or [] if they were already marked.
        """
        rows = self._db.rows(
            "SELECT nonce FROM journal_staged WHERE task = ? ORDER BY number, part", (task_id,)
        )
        if rows:
            self._db.execute(
                "INSERT OR IGNORE INTO journal_committed (task) VALUES (?)", (task_id,)
            )
        return [nonce for (nonce,) in rows] if rows and self._db.changes() else []

    def release(self, *, entries_max: int, bytes_max: int) -> Released:
        """Remove and return the oldest entries that `commit` marked for publishing.

        At least one is returned if any exists, even if it exceeds the limits.
        """
        entries: list[tuple[bytes, Staged]] = []
        size = 0
        for (task_id,) in self._db.rows("SELECT task FROM journal_committed ORDER BY number"):
            rows = self._db.rows(
                "SELECT number, part, journal, author, nonce, originator, tag, text"
                " FROM journal_staged WHERE task = ? ORDER BY number, part LIMIT ?",
                (task_id, entries_max + 1),
            )
            for number, part, *staged in rows:
                size += len(staged[-1])
                if entries and (len(entries) == entries_max or size > bytes_max):
                    self._db.execute(
                        "DELETE FROM journal_staged WHERE task = ? AND (number, part) < (?, ?)",
                        (task_id, number, part),
                    )
                    return Released(entries, is_all=False)
                entries.append((task_id, Staged(*staged)))
            self._db.execute("DELETE FROM journal_staged WHERE task = ?", (task_id,))
            self._db.execute("DELETE FROM journal_committed WHERE task = ?", (task_id,))
        return Released(entries, is_all=True)


def has_pending_tables(database: SqlConnection) -> bool:
    return database.has_table("journal_unsealed")
