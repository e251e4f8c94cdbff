"""The table `note_changes`, which records each write so that it is made once and can be undone.

    pending ──▶ made ──▶ confirmed ──▶ closed

A row is `pending` from just before its file is swapped until the outcome is known, and is deleted
if the swap did not happen. It is `confirmed` once the owner has been told, and `closed` once it has
been undone or has turned out to be impossible to undo. An undo has a row only while it is pending.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Final, Literal

from akshi_mesh.assistant import turn_changes
from akshi_mesh.assistant.documents.notes.folder import FolderFile, Swap
from akshi_mesh.assistant.documents.notes.undoing import Reversal
from sandbox.assistant.calls.notes import Kind
from sync.storage.database import Database
from sync.tasks.fragments import AFTER_MESSAGE_DELETED, DELETED_MESSAGE_TASK, latest_task_of

CHANGES_MAX: Final = 100  # per agent, that can be undone
TABLES: Final = (
    """
CREATE TABLE IF NOT EXISTS note_changes (
    id INTEGER PRIMARY KEY,
    agent TEXT NOT NULL,
    task_id BLOB NOT NULL,
    number INTEGER NOT NULL,    -- of the host call; for an undo, the ID of the change
    kind TEXT NOT NULL,         -- append, edit, keep or undo
    exception INTEGER NOT NULL, -- the lines that an exception let through without approval
    quote TEXT NOT NULL,
    root TEXT NOT NULL,
    below TEXT NOT NULL,
    before BLOB NOT NULL,       -- the file's SHA-256, or empty if there was none
    after BLOB NOT NULL,
    reversal TEXT NOT NULL,     -- JSON; see `Reversal`
    state TEXT NOT NULL         -- pending, made, confirmed, or closed to undo
) STRICT
""",
    f"""
CREATE TRIGGER IF NOT EXISTS note_changes_purged {AFTER_MESSAGE_DELETED}
BEGIN DELETE FROM note_changes WHERE task_id = {DELETED_MESSAGE_TASK} AND state != 'pending'; END
""",
    "CREATE INDEX IF NOT EXISTS note_changes_by ON note_changes (task_id)",
    *turn_changes.TABLES,
)
State = Literal["pending", "made", "confirmed", "closed"]
_UNDO: Final = "undo"  # the `kind` of a row that records an undo


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteCause:
    """The host call that makes a change. `quote` describes the change to the owner."""

    agent: str
    task_id: bytes
    call_number: int
    kind: Kind
    exempt_lines: int
    quote: str


@dataclass(frozen=True, slots=True, kw_only=True)
class UndoCause:
    """The owner's request to undo the change `change_id`."""

    agent: str
    change_id: int


@dataclass(frozen=True, slots=True)
class RecordedChange:
    """A change to the file at `path` in the directory `root`."""

    id: int
    agent: str
    kind: str
    quote: str
    state: State
    root: str
    path: str
    swap: Swap
    reversals: Sequence[Reversal]


@dataclass(frozen=True, slots=True)
class ChangeLog:
    """Reads and writes `note_changes`. Writes use the caller's transaction."""

    database: Database

    def begin(
        self,
        cause: WriteCause | UndoCause,
        file: FolderFile,
        swap: Swap,
        reversals: Sequence[Reversal],
    ) -> int:
        """Record a pending change, and return its ID."""
        change_id = self.database.value(
            "INSERT INTO note_changes (agent, task_id, number, kind, exception, quote,"
            " root, below, before, after, reversal, state)"
            " VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, 'pending') RETURNING id",
            (
                *_cause_columns(cause),
                file.root,
                file.path,
                swap.before,
                swap.after,
                json.dumps(list(map(asdict, reversals))),
            ),
        )
        return int(change_id)

    def settle(self, change_id: int, *, is_made: bool) -> None:
        """Record the outcome of a pending change."""
        sql = "SELECT agent, task_id, number, kind FROM note_changes WHERE id = ?"
        row = self.database.row(sql, (change_id,))
        if row is None:  # its agent was purged meanwhile
            return
        agent, task_id, number, kind = row
        if is_made and kind != _UNDO:
            self.set_state(change_id, "made")
            self._prune(agent, running_task=task_id)
            return
        self.database.execute("DELETE FROM note_changes WHERE id = ?", (change_id,))
        if is_made:
            self.set_state(number, "closed")  # the undone change; see `_cause_columns`

    def _prune(self, agent: str, *, running_task: bytes) -> None:
        """Delete all but the agent's latest `CHANGES_MAX` changes.

        The running task keeps all of its rows, because its replay and its limits need them. So
        does a turn that can be undone as a whole. A pending row stays until it is settled.
        """
        self.database.execute(
            "DELETE FROM note_changes WHERE task_id != ? AND id IN (SELECT id FROM"
            " note_changes WHERE agent = ? ORDER BY id DESC LIMIT -1 OFFSET ?)"
            " AND state != 'pending' AND task_id NOT IN (SELECT task_id FROM turn_changes)",
            (running_task, agent, CHANGES_MAX),
        )

    def move_root(self, old: str, new: str) -> None:
        """Replace the directory `old` with `new` in all changes, so they can still be undone."""
        self.database.execute(
            "UPDATE note_changes SET root = ?2 || substr(root, length(?1) + 1)"
            " WHERE substr(root || '/', 1, length(?1) + 1) = ?1 || '/'",
            (old, new),
        )

    def set_state(self, change_id: int, state: State) -> None:
        self.database.execute("UPDATE note_changes SET state = ? WHERE id = ?", (state, change_id))

    def erase(self, task_id: bytes) -> None:
        """Delete a task's changes, except for those that still have to be settled."""
        sql = "DELETE FROM note_changes WHERE task_id = ? AND state != 'pending'"
        self.database.execute(sql, (task_id,))

    def pending(self) -> list[RecordedChange]:
        return self._where("state = 'pending'")

    def of_call(self, task_id: bytes, call_number: int) -> RecordedChange | None:
        return next(iter(self._where("task_id = ? AND number = ?", task_id, call_number)), None)

    def of_task(self, task_id: bytes) -> list[RecordedChange]:
        """Return a task's changes, newest first."""
        return self._where("task_id = ? ORDER BY id DESC", task_id)

    def count(self, task_id: bytes) -> int:
        sql = "SELECT count(*) FROM note_changes WHERE task_id = ?"
        return int(self.database.value(sql, (task_id,)))

    def latest_to_undo(self, agent: str) -> RecordedChange | None:
        """Return the agent's latest change that is not closed. It may still be pending."""
        condition = "agent = ? AND state != 'closed' AND kind != ? ORDER BY id DESC LIMIT 1"
        return next(iter(self._where(condition, agent, _UNDO)), None)

    def quote_if_older(self, agent: str) -> str:
        """Return the quote of the agent's latest change that is not closed.

        Return "" if there is no such change, or if the agent's latest task made it.
        """
        row = self.database.row(
            f"SELECT quote, task_id = {latest_task_of('?1')} FROM note_changes WHERE agent = ?1"
            " AND state != 'closed' AND kind != ?2 ORDER BY id DESC LIMIT 1",
            (agent, _UNDO),
        )
        if row is None:
            return ""
        quote, is_of_latest_task = row
        return "" if is_of_latest_task else str(quote)

    def exempt_lines(self, task_id: bytes, kind: str) -> int:
        """Return how many lines a task's calls of one kind have changed under an exception."""
        sql = "SELECT total(exception) FROM note_changes WHERE task_id = ? AND kind = ?"
        return int(self.database.value(sql, (task_id, kind)))

    def has_written(self, agent: str, digest: bytes) -> bool:
        """Return whether `agent` wrote a file with this digest, in a change that is not closed."""
        sql = "SELECT 1 FROM note_changes WHERE agent = ? AND after = ? AND state != 'closed'"
        return bool(self.database.value(sql, (agent, digest)))

    def _where(self, condition: str, *values: str | bytes | int) -> list[RecordedChange]:
        columns = "id, agent, kind, quote, state, root, below, before, after, reversal"
        rows = self.database.rows(f"SELECT {columns} FROM note_changes WHERE {condition}", values)
        return [
            RecordedChange(
                change_id,
                agent,
                kind,
                quote,
                state,
                root,
                path,
                Swap(before, after),
                _reversals(reversal),
            )
            for change_id, agent, kind, quote, state, root, path, before, after, reversal in rows
        ]


def _cause_columns(cause: WriteCause | UndoCause) -> tuple[str, bytes, int, str, int, str]:
    """Return the values of `agent`, `task_id`, `number`, `kind`, `exception` and `quote`.

    The released table has no column for the change that an undo reverses. An undo has no task or
    host call, so that ID is stored in `number`, where only `ChangeLog.settle` reads it.
    """
    if isinstance(cause, UndoCause):
        return cause.agent, b"", cause.change_id, _UNDO, 0, ""
    return (
        cause.agent,
        cause.task_id,
        cause.call_number,
        cause.kind,
        cause.exempt_lines,
        cause.quote,
    )


def _reversals(stored: str) -> list[Reversal]:
    """Parse the column `reversal`, in which release 0.7 stored one object or nothing."""
    value = json.loads(stored or "[]")
    return [Reversal(**fields) for fields in (value if isinstance(value, list) else [value])]
