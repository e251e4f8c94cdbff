"""The table `turn_changes`, which records the changes that the owner can undo.

An agent with `ask_less` may change notes and schedules without approval. Both kinds of change are
recorded here, so that a turn (one task) has a single size limit and is undone as a whole.

    pending ──▶ made ──▶ undoing ──▶ undone
                 └──▶ refused ──┘

A change to a note is `pending` until its file is written. A change is `refused` if an attempt to
undo it has failed. Each row stores the change's confirmation, so that the owner gets it after a
crash, even if the task never runs again. Writes use the caller's transaction.
"""

import json
from collections.abc import Callable, Collection
from dataclasses import asdict, dataclass
from typing import Final, Literal, NamedTuple

from akshi_mesh.presentation.exact import exact_change
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.confirmations import UndoableChange
from sandbox.ports import Ports, TaskRun
from sandbox.rules import undoable
from sandbox.rules.labels import LabelRules
from sandbox.rules.undoable import ShownSize
from sync.storage.database import Database

TURNS_MAX: Final = 100  # how many of an agent's latest turns can be undone
CHAT_LINE_CHARS: Final = 100  # Delta Chat counts a line again after this many characters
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
    state TEXT NOT NULL
) STRICT
""",
    """
CREATE TRIGGER IF NOT EXISTS turn_changes_purged AFTER DELETE ON conversation_messages
BEGIN DELETE FROM turn_changes WHERE task_id = old.task_id; END
""",
    "CREATE INDEX IF NOT EXISTS turn_changes_by ON turn_changes (task_id)",
)
# An unfinished task keeps its rows, because its limit needs them.
_FORGET_OLD: Final = """
DELETE FROM turn_changes WHERE task_id IN (
    SELECT task_id FROM turn_changes WHERE agent = ?
    GROUP BY task_id ORDER BY max(id) DESC LIMIT -1 OFFSET ?
) AND NOT EXISTS (SELECT 1 FROM tasks_received WHERE id = task_id AND finished_ms IS NULL)
"""
State = Literal["made", "refused", "undoing", "undone"]


class TurnChange(NamedTuple):
    state: State
    confirmation: UndoableChange
    schedule: str | None  # the JSON for `ScheduleUndo`, or None for a change to a note


@dataclass(frozen=True, slots=True)
class TurnLog:
    """Reads and writes `turn_changes`. `conversation_of` returns a task's conversation key."""

    database: Database
    ports: Ports
    agents: Callable[[], Collection[AgentSpec]]
    conversation_of: Callable[[TaskRun], bytes | None]

    def rules_of(self, task: TaskRun) -> LabelRules | None:
        return next((spec.labels for spec in self.agents() if spec.name == task.agent), None)

    def is_kept_for(self, task: TaskRun) -> bool:
        """Return whether the task's agent has `ask_less`, so that its changes are recorded."""
        rules = self.rules_of(task)
        return rules is not None and rules.ask_less

    def may_show(self, task: TaskRun, change: UndoableChange, *, is_schedule: bool) -> bool:
        """Return whether the owner attends the task, and `change` fits the turn's limits."""
        if not undoable.applies(self.rules_of(task), is_attended=task.is_attended):
            return False
        ((lines, chars, schedules),) = self.database.rows(
            "SELECT total(lines), total(chars), count(schedule) FROM turn_changes"
            " WHERE task_id = ? AND lines > 0",
            (task.id,),
        )
        size = ShownSize(*_size_of(change), schedules=int(is_schedule))
        return undoable.fits(ShownSize(int(lines), int(chars), schedules), size)

    def add(
        self,
        task: TaskRun,
        change: UndoableChange,
        *,
        note_change: int | None = None,
        schedule: str | None = None,
    ) -> None:
        """Record a change, and confirm it to the owner. Raises PortRefused.

        With `note_change`, the change stays pending, and is only confirmed by `settle`.
        """
        self.database.execute(
            "INSERT INTO turn_changes (agent, task_id, conversation, note_change, schedule,"
            " confirmation, lines, chars, state) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)",
            (
                *(task.agent, task.id, self.conversation_of(task), note_change, schedule),
                json.dumps(asdict(change)),
                *_size_of(change),
                "made" if note_change is None else "pending",
            ),
        )
        self.database.execute(_FORGET_OLD, (task.agent, TURNS_MAX))
        if note_change is None:
            self._confirm(task.id, change)

    def settle(self, note_change: int, *, is_made: bool) -> bool:
        """Record whether a note's file was written. Return whether a confirmation was sent."""
        if not is_made:
            self.database.execute("DELETE FROM turn_changes WHERE note_change = ?", (note_change,))
            return False
        rows = self.database.rows(
            "UPDATE turn_changes SET state = 'made', note_change = NULL WHERE note_change = ?"
            " RETURNING task_id, confirmation",
            (note_change,),
        )
        for task_id, confirmation in rows:
            self._confirm(task_id, UndoableChange(**json.loads(confirmation)))
        return bool(rows)

    def _confirm(self, task_id: bytes, change: UndoableChange) -> None:
        assert self.ports.confirmations is not None, "a running node confirms changes"
        self.ports.confirmations.confirm_undoable(task_id, change)

    def latest(self, agent: str, conversation: bytes | None) -> bytes | None:
        """Return the agent's last task with changes to undo, in one conversation or in any."""
        task_id: bytes | None = self.database.value(
            "SELECT task_id FROM turn_changes WHERE agent = ?1 AND state IN ('made', 'undoing')"
            " AND (?2 IS NULL OR conversation = ?2) ORDER BY id DESC LIMIT 1",
            (agent, conversation),
        )
        return task_id

    def has_any(self, agent: str) -> bool:
        return bool(self.database.value("SELECT 1 FROM turn_changes WHERE agent = ?", (agent,)))

    def undone_in(self, conversation: bytes) -> set[bytes]:
        """Return the tasks of a conversation whose changes the owner has undone."""
        sql = "SELECT task_id FROM turn_changes WHERE conversation = ? AND state = 'undone'"
        return {task_id for (task_id,) in self.database.rows(sql, (conversation,))}

    def interrupted(self) -> list[bytes]:
        """Return the tasks whose undo was begun and not finished."""
        sql = "SELECT DISTINCT task_id FROM turn_changes WHERE state = 'undoing'"
        return [task_id for (task_id,) in self.database.rows(sql)]

    def of_task(self, agent: str, task_id: bytes) -> list[TurnChange]:
        """Return a task's changes, except pending ones, oldest first."""
        rows = self.database.rows(
            "SELECT state, confirmation, schedule FROM turn_changes"
            " WHERE agent = ? AND task_id = ? AND state != 'pending' ORDER BY id",
            (agent, task_id),
        )
        return [
            TurnChange(state, UndoableChange(**json.loads(confirmation)), schedule)
            for state, confirmation, schedule in rows
        ]

    def advance(self, task_id: bytes, old: State, new: State) -> None:
        sql = "UPDATE turn_changes SET state = ? WHERE task_id = ? AND state = ?"
        self.database.execute(sql, (new, task_id, old))

    def erase(self, task_id: bytes) -> None:
        self.database.execute("DELETE FROM turn_changes WHERE task_id = ?", (task_id,))


def _size_of(change: UndoableChange) -> tuple[int, int]:
    """Return the lines and UTF-16 units that a change takes in a chat, if it is shown whole."""
    if not change.whole:
        return 0, 0
    lines = [change.sentence, *(f"│ {line}" for line in exact_change(change.whole))]
    # Measure the text as Delta Chat gets it, with link syntax escaped.
    text = "\n".join([*lines, ""]).replace("](", "]\\x28").replace("<", "\\x3c")
    rows = sum(1 + len(line) // CHAT_LINE_CHARS for line in text.splitlines())
    return rows, len(text.encode("utf-16-le")) // 2
