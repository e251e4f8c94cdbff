"""Confirm an agent's change to a schedule, and with `ask_less`, record how to undo it."""

import json
from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Any, Final

from akshi_mesh.context.undoable_turns import UndoableTurns
from akshi_mesh.features.schedule.moments import Once
from akshi_mesh.features.schedule.moving import times_of
from akshi_mesh.features.schedule.rows import COLUMN_NAMES, StoredSchedule, select
from akshi_mesh.features.schedule.stored import StoredSchedules
from sandbox.capabilities.confirmations import UndoableChange
from sandbox.errors import MalformedInput
from sandbox.ports import TaskRun
from sandbox.rules import undoable

# The tables that have a row for a schedule, with their columns and the column that selects the row.
_TABLES: Final = {
    "stored_schedules": (f"number, {COLUMN_NAMES}", "number"),
    "schedule_outcomes": ("schedule, post, failed_ms", "schedule"),
}
SavedRows = dict[str, dict[str, Any]]  # by table and column; see `_to_json` for the values


@dataclass(frozen=True, slots=True)
class _UndoRecord:
    """What is needed to undo a change. It is stored as JSON, in `turn_changes.schedule`."""

    number: int  # the schedule's primary key
    rows: SavedRows  # the rows before the change; empty if the change created the schedule
    time: list[object] | None  # `_time_of` the changed schedule; None if it was canceled


@dataclass(eq=False, repr=False)
class ScheduleUndo:
    """Confirms, records and reverts an agent's changes to schedules.

    A change goes from `old` to `new`. If it creates a schedule, `old` is None, and if it cancels
    one, `new` is None. `sentence` is the node's confirmation of the change.
    """

    stored: StoredSchedules
    turns: Callable[[], UndoableTurns]
    confirm: Callable[[TaskRun, str, str], None]  # takes a sentence and a quote; records nothing

    def __post_init__(self) -> None:
        self._db = self.stored.runs.database

    def covers(
        self, task: TaskRun, sentence: str, old: StoredSchedule, new: StoredSchedule | None
    ) -> bool:
        """Return whether moving `old` to `new`, or canceling it, needs no approval."""
        now_ms = self.stored.clock.now_ms()
        if new is None:
            has_time = undoable.covers_cancel(due_ms=old.due_ms, now_ms=now_ms)
        else:
            has_time = undoable.covers_move(
                is_reminder=old.kind == "remind",
                old_ms=old.due_ms,
                new_ms=new.due_ms,
                now_ms=now_ms,
            )
        return has_time and self.turns().may_skip_approval(
            task, _described(sentence, old, new), is_schedule=True
        )

    def save(self, schedule: StoredSchedule) -> SavedRows:
        """Return a schedule's rows. Call this before changing it."""
        saved = {}
        keys = {"number": schedule.number, "schedule": schedule.id}
        for table, (columns, key) in _TABLES.items():
            row = self._db.row(f"SELECT {columns} FROM {table} WHERE {key} = ?", (keys[key],))  # noqa: S608 - constants
            if row is not None:
                saved[table] = dict(zip(columns.split(", "), map(_to_json, row), strict=True))
        return saved

    def record(
        self,
        task: TaskRun,
        sentence: str,
        old: StoredSchedule | None,
        new: StoredSchedule | None,
        saved: SavedRows,
    ) -> None:
        """Confirm a change, in the transaction that makes it. `saved` is `save(old)`, or empty."""
        schedule = new or old
        assert schedule is not None, "something has changed"
        if not self.turns().is_recorded(task):
            self.confirm(task, sentence, schedule.text)
            return
        turns = self.turns()
        label = turns.ports.labels.current(task.id) if turns.ports.labels else None
        has_read_untrusted = label is None or undoable.has_read_untrusted(label)
        # Adding or moving a task or a watcher always needs approval, whatever the task has read.
        was_approved = new is not None and new.kind != "remind"
        change = _described(sentence, old, new)
        replaces_approval = has_read_untrusted and not was_approved
        if not (replaces_approval and turns.may_skip_approval(task, change, is_schedule=True)):
            # The owner need not see this change in full, so a short quote is enough.
            change = UndoableChange(sentence, schedule.text, is_attended=task.is_attended)
        record = _UndoRecord(schedule.number, saved, _time_of(new) if new else None)
        turns.add_schedule_change(task, change, json.dumps(asdict(record)))

    def revert(self, stored_record: str) -> None:
        """Undo a change, in the caller's transaction.

        Raises:
            MalformedInput: The change can no longer be undone. The caller must roll back.
        """
        record = _UndoRecord(**json.loads(stored_record))
        number = record.number
        pending = next(select(self._db, "number = ?", number), None)
        current = pending or next(
            select(self._db, "number = ?", number, table="delivered_reminders"), None
        )
        if pending and _time_of(pending) != record.time:
            raise MalformedInput(f"the schedule {pending.name} has been moved since")
        was_moved = record.rows and record.time
        if current is None and was_moved:
            raise MalformedInput("a schedule that it moved has ended or been canceled since")
        if current is not None:
            self.stored.remove(current)
        if not record.rows:  # the change created the schedule
            return
        row = record.rows["stored_schedules"]
        if self.stored.is_taken(f"{row['agent']}/{row['name']}"):
            raise MalformedInput(f"another schedule now has the name {row['name']}")
        if current is not None and current.last_ms != row["last_ms"] and row["rule"] != "once":
            # It has run at its new time, so the scheduler must compute the next due time again.
            row |= {"last_ms": current.last_ms, "due_ms": None}
        for table, values in record.rows.items():
            marks = ", ".join("?" * len(values))
            sql = f"REPLACE INTO {table} ({', '.join(values)}) VALUES ({marks})"  # noqa: S608 - from `save`
            self._db.execute(sql, [_from_json(value) for value in values.values()])
        if why := self.stored.obstacle_to(next(select(self._db, "number = ?", number))):
            raise MalformedInput(f"the schedule {row['name']} cannot return, because {why}")
        self.stored.resume_paused()


def _to_json(value: object) -> object:
    """Encode a column's value. JSON has no bytes, so a BLOB becomes a list of one hex string."""
    return [value.hex()] if isinstance(value, bytes) else value


def _from_json(value: object) -> object:
    return bytes.fromhex(*value) if isinstance(value, list) else value


def _time_of(schedule: StoredSchedule) -> list[object]:
    """Return a value that changes when the schedule is moved, but not when it runs."""
    due_ms = schedule.due_ms if isinstance(schedule.rule, Once) else None
    return [str(schedule.rule), schedule.timezone, due_ms]


def _described(
    sentence: str, old: StoredSchedule | None, new: StoredSchedule | None
) -> UndoableChange:
    """Describe a change in full. `sentence` has the new time, or that of a canceled schedule."""
    if old and new:
        text = new.text
        lines = [*text.split("\n"), f"- {times_of(old)}", f"+ {times_of(new)}"]
    else:
        text = next(schedule.text for schedule in (old, new) if schedule)
        lines = text.split("\n")
    action = sentence.removesuffix(":")  # `shown_whole` continues the sentence
    return UndoableChange.shown_whole(action, text, lines)
