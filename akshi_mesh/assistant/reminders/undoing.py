"""Apply an agent's change to a schedule, confirm it to the owner, and record how to undo it.

Only an agent with the setting `ask_less` has its changes recorded. It may make some changes without
approval, because the owner is shown them in full and can undo the turn (the task) that made them.
"""

import json
from collections.abc import Callable
from dataclasses import asdict, dataclass, replace
from typing import Any, Literal

from akshi_mesh.assistant.undoable_turns import UndoableTurns
from akshi_mesh.features.schedule.moments import Once
from akshi_mesh.features.schedule.rows import COLUMN_NAMES, StoredSchedule, select
from akshi_mesh.features.schedule.stored import StoredSchedules
from akshi_mesh.process.machine_clock import local_zone_name
from sandbox.assistant.rules import undoable
from sandbox.capabilities.confirmations import UndoableChange
from sandbox.errors import MalformedInput
from sandbox.formats.schedule_words import NOUNS
from sandbox.ports import TaskRun
from sync.storage.database import Database

# A copy of a schedule's database rows, by table and column. See `_to_json` for the values.
_Snapshot = dict[str, dict[str, Any]]


@dataclass(frozen=True, slots=True)
class ScheduleChange:
    """A change that an agent asks for. "set" and "snoozed" both add a new schedule."""

    verb: Literal["set", "snoozed", "moved", "canceled"]
    schedule: StoredSchedule  # with its new time, unless it is canceled
    moved_from: StoredSchedule | None = None  # only for "moved"

    def summary(self, usual_zone: str = "") -> str:
        """Say what happened, as in `Reminder r1 set, Monday 2027-…`. `usual_zone` is not named."""
        schedule = self.schedule
        if self.verb == "canceled" and not isinstance(schedule.rule, Once):
            schedule = replace(schedule, due_ms=None)  # it has no next time
        times = schedule.describe_times()
        zone = str(schedule.zone or local_zone_name()).removeprefix("Etc/")
        if schedule.due_ms is not None and zone != usual_zone and not times.endswith(zone):
            times += f" ({zone})"
        action = f"{NOUNS[schedule.kind]} {schedule.name} {self.verb}"
        return f"{action}, {times}" if times else action

    def in_full(self, usual_zone: str = "") -> UndoableChange:
        """Describe the change with the schedule's whole text, and both times of a move."""
        lines = self.schedule.text.split("\n")
        if old := self.moved_from:
            lines += (f"- {old.describe_times()}", f"+ {self.schedule.describe_times()}")
        return UndoableChange.shown_whole(self.summary(usual_zone), self.schedule.text, lines)


@dataclass(frozen=True, slots=True)
class _UndoRecord:
    """What is needed to undo a change. It is stored as JSON, in `turn_changes.schedule`."""

    number: int  # the schedule's primary key
    rows: _Snapshot  # from before the change; empty for a new schedule
    time: list[object] | None  # `_time_of` the schedule after the change, if it still exists

    @property
    def is_creation(self) -> bool:
        return not self.rows

    @property
    def is_move(self) -> bool:
        return not self.is_creation and self.time is not None


@dataclass(eq=False, repr=False)
class ScheduleUndo:
    """Applies, confirms and reverts an agent's changes to schedules."""

    stored: StoredSchedules
    turns: UndoableTurns
    confirm: Callable[[TaskRun, str, str], None]  # takes a sentence and a quote; records nothing

    def __post_init__(self) -> None:
        self._db = self.stored.runs.database

    def may_skip_approval(self, task: TaskRun, change: ScheduleChange) -> bool:
        """Return whether a move or a cancellation needs no approval."""
        now_ms = self.stored.clock.now_ms()
        due_ms = change.schedule.due_ms
        if old := change.moved_from:
            has_time = undoable.covers_move(
                is_reminder=old.kind == "remind", old_ms=old.due_ms, new_ms=due_ms, now_ms=now_ms
            )
        else:
            has_time = undoable.covers_cancel(due_ms=due_ms, now_ms=now_ms)
        return has_time and self.turns.may_skip_approval(task, change.in_full(), is_schedule=True)

    def apply(self, task: TaskRun, change: ScheduleChange) -> StoredSchedule:
        """Make a change in the caller's transaction, and return the schedule as it was stored.

        Raises:
            MalformedInput: The node has too many schedules to add another.
        """
        schedule = change.schedule
        is_new = change.verb in ("set", "snoozed")
        before = {} if is_new else _take_snapshot(self._db, schedule)
        if is_new:
            schedule = self.stored.add(schedule)
        elif change.verb == "moved":
            schedule = self.stored.move(schedule)
        else:
            self.stored.remove(schedule)
        self.record(task, replace(change, schedule=schedule), before)
        return schedule

    def record(self, task: TaskRun, change: ScheduleChange, before: _Snapshot) -> None:
        """Confirm a change that was just made, and store what `revert` needs."""
        schedule = change.schedule
        if not self.turns.is_recorded(task):
            self.confirm(task, f"{change.summary()}:", schedule.text)
            return
        zone = self.turns.zone_of(task)
        if self._replaces_approval(task, change):
            shown = change.in_full(zone)
        else:  # a short quote is enough
            sentence = f"{change.summary(zone)}:"
            shown = UndoableChange(sentence, schedule.text, is_attended=task.is_attended)
        time = None if change.verb == "canceled" else _time_of(schedule)
        record = _UndoRecord(schedule.number, before, time)
        self.turns.add_schedule_change(task, shown, json.dumps(asdict(record)))

    def _replaces_approval(self, task: TaskRun, change: ScheduleChange) -> bool:
        """Return whether showing `change` in full takes the place of an approval request."""
        if change.verb != "canceled" and change.schedule.kind != "remind":
            return False  # adding or moving a task or a watcher always needs approval
        turns = self.turns
        label = turns.ports.labels.current(task.id) if turns.ports.labels else None
        if label is not None and not undoable.has_read_untrusted(label):
            return False
        return turns.may_skip_approval(task, change.in_full(), is_schedule=True)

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
            self._restore(record.rows, current)

    def _restore(self, snapshot: _Snapshot, replaced: StoredSchedule | None) -> None:
        row = snapshot["stored_schedules"]
        refusal = f"the schedule {row['name']} cannot be restored"
        if self.stored.is_taken(f"{row['agent']}/{row['name']}"):
            raise MalformedInput(f"{refusal}, because another schedule now has its name")
        if replaced and replaced.last_ms != row["last_ms"] and row["rule"] != "once":
            # It has run at its new time, so the scheduler must compute the next due time again.
            row.update(last_ms=replaced.last_ms, due_ms=None)
        _write_snapshot(self._db, snapshot)
        (restored,) = select(self._db, "number = ?", row["number"])
        if why := self.stored.obstacle_to(restored):
            raise MalformedInput(f"{refusal}, because {why}")
        self.stored.resume_paused()

    def _find(self, table: str, number: int) -> StoredSchedule | None:
        return next(select(self._db, "number = ?", number, table=table), None)


def _take_snapshot(database: Database, schedule: StoredSchedule) -> _Snapshot:
    snapshot = {}
    for table, columns, key_column, key in (
        ("stored_schedules", f"number, {COLUMN_NAMES}", "number", schedule.number),
        ("schedule_outcomes", "schedule, post, failed_ms", "schedule", schedule.id),
    ):
        sql = f"SELECT {columns} FROM {table} WHERE {key_column} = ?"  # noqa: S608 - constants
        if row := database.row(sql, (key,)):
            snapshot[table] = dict(zip(columns.split(", "), map(_to_json, row), strict=True))
    return snapshot


def _write_snapshot(database: Database, snapshot: _Snapshot) -> None:
    for table, row in snapshot.items():
        marks = ", ".join("?" * len(row))
        sql = f"REPLACE INTO {table} ({', '.join(row)}) VALUES ({marks})"  # noqa: S608 - our own names
        database.execute(sql, [_from_json(value) for value in row.values()])


def _to_json(value: object) -> object:
    """Encode a column's value. JSON has no bytes, so a BLOB becomes a list of one hex string."""
    return [value.hex()] if isinstance(value, bytes) else value


def _from_json(value: object) -> object:
    return bytes.fromhex(*value) if isinstance(value, list) else value


def _time_of(schedule: StoredSchedule) -> list[object]:
    """Return a value that changes when the schedule is moved, but not when it runs."""
    due_ms = schedule.due_ms if isinstance(schedule.rule, Once) else None
    return [str(schedule.rule), schedule.timezone, due_ms]
