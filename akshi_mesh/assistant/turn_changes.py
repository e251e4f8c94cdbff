"""The table `turn_changes`, which records the changes that the owner can undo.

An agent with `ask_less` may change notes and schedules without approval. Both kinds of change are
recorded here, so that a turn (one task) has a single size limit and is undone as a whole. So are
its facts, and the changes that cannot be reverted, so that an undo never passes over their turn.

    pending ──▶ made ──▶ undoing ──▶ undone
                │  ▲
                ▼  │
               refused

A change to a note is `pending` until its file is written, and is deleted if that fails. Any other
change starts as `made`. A change that an undo could not revert is `refused`, until a retry.

Each row stores the change's confirmation, so that the owner gets it after a crash, even if the task
never runs again. Changes are added through `akshi_mesh.assistant.undoable_turns`.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

import json
from dataclasses import asdict, dataclass
from typing import Final, Literal, NamedTuple

from sandbox.assistant.rules.undoable import ShownSize
from sandbox.capabilities.confirmations import UndoableChange
from sandbox.ports import TaskRun
from sync.storage.database import Database
from sync.tasks.fragments import AFTER_MESSAGE_DELETED, DELETED_MESSAGE_TASK, is_unfinished

TURNS_MAX: Final = 100  # how many of an agent's latest turns can be undone
IRREVERSIBLE: Final = "null"
TABLES: Final = (
    """
CREATE TABLE IF NOT EXISTS turn_changes (
    id INTEGER PRIMARY KEY,
    agent TEXT NOT NULL,
    task_id BLOB NOT NULL,
    conversation BLOB,
    note_change INTEGER,        -- its ID in note_changes, while it is pending
    schedule TEXT,              -- JSON; see `ScheduleUndo`
    confirmation TEXT NOT NULL, -- JSON; see `UndoableChange`
    lines INTEGER NOT NULL,     -- see `ShownSize`
    chars INTEGER NOT NULL,
    state TEXT NOT NULL,
    other TEXT                  -- JSON: a `FactRecord`, or `IRREVERSIBLE`
) STRICT
""",
    f"""
CREATE TRIGGER IF NOT EXISTS turn_changes_purged {AFTER_MESSAGE_DELETED}
BEGIN DELETE FROM turn_changes WHERE task_id = {DELETED_MESSAGE_TASK}; END
""",
    "CREATE INDEX IF NOT EXISTS turn_changes_by ON turn_changes (task_id)",
)
# An unfinished task keeps its rows, because its limit needs them.
_FORGET_OLD: Final = f"""
DELETE FROM turn_changes WHERE task_id IN (
    SELECT task_id FROM turn_changes WHERE agent = ?
    GROUP BY task_id ORDER BY max(id) DESC LIMIT -1 OFFSET ?
) AND NOT {is_unfinished("task_id")}
"""
State = Literal["pending", "made", "refused", "undoing", "undone"]


class TurnChange(NamedTuple):
    id: int
    state: State
    confirmation: UndoableChange
    schedule: str | None  # the JSON for `ScheduleUndo`
    other: str | None  # the JSON for any change that concerns neither a note nor a schedule

    @property
    def is_note(self) -> bool:
        return self.schedule is None and self.other is None


@dataclass(frozen=True, slots=True)
class TurnLog:
    """Reads and writes `turn_changes`. Writes use the caller's transaction."""

    database: Database

    def add(
        self,
        task: TaskRun,
        conversation: bytes | None,
        change: UndoableChange,
        size: ShownSize,
        *,
        note_change: int | None = None,
        schedule: str | None = None,
        other: str | None = None,
    ) -> None:
        """Insert a change, and delete the agent's oldest turns."""
        self.database.execute(
            "INSERT INTO turn_changes (agent, task_id, conversation, note_change, schedule, other,"
            " confirmation, lines, chars, state) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            (
                task.agent,
                task.id,
                conversation,
                note_change,
                schedule,
                other,
                json.dumps(asdict(change)),
                size.lines,
                size.chars,
                "made" if note_change is None else "pending",
            ),
        )
        self.database.execute(_FORGET_OLD, (task.agent, TURNS_MAX))

    def mark_made(self, note_change: int) -> list[tuple[bytes, UndoableChange]]:
        """Mark a pending change as made. Return it with its task's ID, if it was recorded."""
        rows = self.database.rows(
            "UPDATE turn_changes SET state = 'made', note_change = NULL WHERE note_change = ?"
            " RETURNING task_id, confirmation",
            (note_change,),
        )
        return [(task_id, UndoableChange(**json.loads(encoded))) for task_id, encoded in rows]

    def discard_pending(self, note_change: int) -> None:
        self.database.execute("DELETE FROM turn_changes WHERE note_change = ?", (note_change,))

    def shown_size(self, task_id: bytes) -> ShownSize:
        """Return the total size of a task's changes that are shown in full, in any state."""
        ((lines, chars, schedules),) = self.database.rows(
            "SELECT total(lines), total(chars), count(schedule) FROM turn_changes"
            " WHERE task_id = ? AND lines > 0",
            (task_id,),
        )
        return ShownSize(int(lines), int(chars), schedules)

    def latest(self, agent: str, conversation: bytes | None) -> bytes | None:
        """Return the agent's last task with changes to undo, in any conversation if None."""
        task_id: bytes | None = self.database.value(
            "SELECT task_id FROM turn_changes WHERE agent = ?1"
            " AND state IN ('pending', 'made', 'undoing')"
            " AND (?2 IS NULL OR conversation = ?2) ORDER BY id DESC LIMIT 1",
            (agent, conversation),
        )
        return task_id

    def has_note_or_schedule(self, agent: str) -> bool:
        sql = "SELECT 1 FROM turn_changes WHERE agent = ? AND other IS NULL"
        return bool(self.database.value(sql, (agent,)))

    def undone_in(self, conversation: bytes) -> set[bytes]:
        """Return the tasks of a conversation whose changes the owner has undone."""
        sql = "SELECT task_id FROM turn_changes WHERE conversation = ? AND state = 'undone'"
        return {task_id for (task_id,) in self.database.rows(sql, (conversation,))}

    def interrupted(self) -> list[bytes]:
        """Return the tasks whose undo was begun and not finished."""
        sql = "SELECT DISTINCT task_id FROM turn_changes WHERE state = 'undoing'"
        return [task_id for (task_id,) in self.database.rows(sql)]

    def of_task(self, agent: str, task_id: bytes) -> list[TurnChange]:
        """Return a task's changes, oldest first."""
        rows = self.database.rows(
            "SELECT id, state, confirmation, schedule, other FROM turn_changes"
            " WHERE agent = ? AND task_id = ? ORDER BY id",
            (agent, task_id),
        )
        return [
            TurnChange(row_id, state, UndoableChange(**json.loads(confirmation)), schedule, other)
            for row_id, state, confirmation, schedule, other in rows
        ]

    def set_state(self, change: TurnChange, state: State) -> None:
        self.database.execute("UPDATE turn_changes SET state = ? WHERE id = ?", (state, change.id))

    def erase(self, task_id: bytes) -> None:
        self.database.execute("DELETE FROM turn_changes WHERE task_id = ?", (task_id,))
