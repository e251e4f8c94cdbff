"""Confirm an agent's change to a schedule, and with `ask_less`, record how to undo it."""

import json
from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Any, Self

from akshi_mesh.context.undoable_turns import UndoableTurns
from akshi_mesh.features.schedule.moments import Once
from akshi_mesh.features.schedule.moving import times_of
from akshi_mesh.features.schedule.rows import COLUMN_NAMES, StoredSchedule, select
from akshi_mesh.features.schedule.stored import StoredSchedules
from sandbox.capabilities.confirmations import UndoableChange
from sandbox.errors import MalformedInput
from sandbox.ports import TaskRun
from sandbox.rules import undoable
from sync.storage.database import Database


@dataclass(frozen=True, slots=True)
class ScheduleSnapshot:
    """A copy of a schedule's database rows."""

    rows: dict[str, dict[str, Any]]  # by table and column; see `_to_json` for the values

    @classmethod
    def take(cls, database: Database, schedule: StoredSchedule) -> Self:
        rows = {}
        for table, columns, key_column, key in (
            ("stored_schedules", f"number, {COLUMN_NAMES}", "number", schedule.number),
            ("schedule_outcomes", "schedule, post, failed_ms", "schedule", schedule.id),
        ):
            sql = f"SELECT {columns} FROM {table} WHERE {key_column} = ?"  # noqa: S608 - constants
            if row := database.row(sql, (key,)):
                rows[table] = dict(zip(columns.split(", "), map(_to_json, row), strict=True))
        return cls(rows)

    def write(self, database: Database) -> None:
        for table, values in self.rows.items():
            marks = ", ".join("?" * len(values))
            sql = f"REPLACE INTO {table} ({', '.join(values)}) VALUES ({marks})"  # noqa: S608 - from `take`
            database.execute(sql, [_from_json(value) for value in values.values()])


@dataclass(frozen=True, slots=True)
class _UndoRecord:
    """What is needed to undo a change. It is stored as JSON, in `turn_changes.schedule`."""

    number: int  # the schedule's primary key
    rows: dict[str, dict[str, Any]]  # the `ScheduleSnapshot` from before the change, if any
    time: list[object] | None  # `_time_of` the schedule after the change, if it still exists

    @property
    def is_creation(self) -> bool:
        return not self.rows

    @property
    def is_move(self) -> bool:
        return not self.is_creation and self.time is not None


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

    def may_skip_approval(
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

    def snapshot(self, schedule: StoredSchedule) -> ScheduleSnapshot:
        return ScheduleSnapshot.take(self._db, schedule)

    def record(
        self,
        task: TaskRun,
        sentence: str,
        old: StoredSchedule | None,
        new: StoredSchedule | None,
        before: ScheduleSnapshot | None,
    ) -> None:
        """Confirm a change, in the transaction that makes it. `before` is the snapshot of `old`."""
        schedule = new or old
        assert schedule is not None, "something has changed"
        if not self.turns().is_recorded(task):
            self.confirm(task, sentence, schedule.text)
            return
        change = _described(sentence, old, new)
        if not self._replaces_approval(task, change, new):
            # The owner need not see this change in full, so a short quote is enough.
            change = UndoableChange(sentence, schedule.text, is_attended=task.is_attended)
        rows = before.rows if before else {}
        record = _UndoRecord(schedule.number, rows, _time_of(new) if new else None)
        self.turns().add_schedule_change(task, change, json.dumps(asdict(record)))

    def _replaces_approval(
        self, task: TaskRun, change: UndoableChange, new: StoredSchedule | None
    ) -> bool:
        """Return whether showing `change` in full takes the place of an approval request."""
        if new is not None and new.kind != "remind":
            return False  # adding or moving a task or a watcher always needs approval
        turns = self.turns()
        label = turns.ports.labels.current(task.id) if turns.ports.labels else None
        has_read_untrusted = label is None or undoable.has_read_untrusted(label)
        return has_read_untrusted and turns.may_skip_approval(task, change, is_schedule=True)

    def revert(self, stored_record: str) -> None:
        """Undo a change, in the caller's transaction.

        Raises:
            MalformedInput: The change can no longer be undone. The caller must roll back.
        """
        record = _UndoRecord(**json.loads(stored_record))
        pending = self._find("stored_schedules", record.number)
        if pending and _time_of(pending) != record.time:
            raise MalformedInput(f"the schedule {pending.name} has been moved since that turn")
        current = pending or self._find("delivered_reminders", record.number)
        if current is not None:
            self.stored.remove(current)
        elif record.is_move:
            raise MalformedInput("a moved schedule has ended or been canceled since that turn")
        if not record.is_creation:
            self._restore(ScheduleSnapshot(record.rows), current)

    def _restore(self, snapshot: ScheduleSnapshot, replaced: StoredSchedule | None) -> None:
        row = snapshot.rows["stored_schedules"]
        refusal = f"the schedule {row['name']} cannot be restored"
        if self.stored.is_taken(f"{row['agent']}/{row['name']}"):
            raise MalformedInput(f"{refusal}, because another schedule now has its name")
        if replaced and replaced.last_ms != row["last_ms"] and row["rule"] != "once":
            # It has run at its new time, so the scheduler must compute the next due time again.
            row.update(last_ms=replaced.last_ms, due_ms=None)
        snapshot.write(self._db)
        (restored,) = select(self._db, "number = ?", row["number"])
        if why := self.stored.obstacle_to(restored):
            raise MalformedInput(f"{refusal}, because {why}")
        self.stored.resume_paused()

    def _find(self, table: str, number: int) -> StoredSchedule | None:
        return next(select(self._db, "number = ?", number, table=table), None)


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
