"""The schedules in the database: reminders, one-time tasks, and those that agents create.

    due ──▶ one transaction: post the reminder or start the run, and advance or delete the row

Only an index on the due time is consulted while nothing is due, so pending schedules need neither
timers nor memory. Spec: docs/spec/schedules.md.
"""

import math
import secrets
from collections.abc import Callable, Iterator
from dataclasses import KW_ONLY, dataclass, field, replace
from itertools import chain, count
from typing import Final

import structlog

from akshi_mesh.context.hooks import DeviceChange, RemovedDevice
from akshi_mesh.context.posts import NewPost
from akshi_mesh.features.schedule.clock import DuePlan, Jump, ScheduleClock
from akshi_mesh.features.schedule.delivered import DeliveredReminders
from akshi_mesh.features.schedule.due import occurrence_of
from akshi_mesh.features.schedule.moments import Once
from akshi_mesh.features.schedule.rows import (
    CLOCK_SKIPPED,
    StoredSchedule,
    encode_label,
    insert,
    select,
)
from akshi_mesh.features.schedule.runs import NewRun, RunTracker
from akshi_mesh.features.schedule.times import Cron, EndingRule, Recurrence
from sandbox.errors import MalformedInput
from sync.clock import DAY_MS
from sync.errors import SubmitRefused

STORED_MAX: Final = 20_000  # a reminder for every day of 50 years
DUE_AT_ONCE: Final = 8  # per event loop step
REFUSED_PAUSE_MS: Final = 5_000
REVIEWED_MAX: Final = 50  # the report travels in one link message
log = structlog.get_logger()


@dataclass(eq=False, repr=False)
class StoredSchedules:
    """Stores schedules, and acts on those that are due."""

    runs: RunTracker
    _: KW_ONLY
    clock: ScheduleClock
    is_own_device: Callable[[bytes], bool]
    has_agent: Callable[[str], bool]
    is_configured: Callable[[str], bool]
    # Called when the next due time may have become earlier.
    on_added: Callable[[], None] = field(default=lambda: None, init=False)
    _may_resume: bool = field(default=True, init=False)

    def __post_init__(self) -> None:
        self._db = self.runs.database
        self._mesh = self.runs.mesh
        self.delivered = DeliveredReminders(self._db)

    def add(self, schedule: StoredSchedule) -> StoredSchedule:
        """Store a schedule, and return it with its name and due time. Raises MalformedInput."""
        if self.count() >= STORED_MAX:
            raise MalformedInput(f"this node already has {STORED_MAX} schedules; remove some")
        now_ms = self.clock.now_ms()
        due_ms = schedule.after(-1 if isinstance(schedule.rule, Once) else now_ms)
        return self.keep(replace(schedule, due_ms=due_ms, plan=DuePlan(now_ms)))

    def keep(self, schedule: StoredSchedule) -> StoredSchedule:
        """Store a schedule with the due time that it has, and return it with an unused name."""
        with self._db.transaction(fsync=True):
            schedule = replace(schedule, number=insert(self._db, replace(schedule, name="")))
            name = self._unused_name(schedule.agent, schedule.name or f"r{schedule.number}")
            self._update(schedule, name=name)
        self.on_added()
        return replace(schedule, name=name)

    def move(self, schedule: StoredSchedule) -> StoredSchedule:
        """Store a schedule's new rule, zone and label, and return it with its new due time."""
        now_ms = self.clock.now_ms()
        rule = schedule.rule
        due_ms = schedule.after(-1 if isinstance(rule, Once) else now_ms)
        with self._db.transaction(fsync=True):
            self._update(
                schedule, rule=str(rule), is_delay=isinstance(rule, Once) and rule.is_delay
            )
            self._update(schedule, timezone=schedule.timezone, label=encode_label(schedule.label))
            self._update(schedule, due_ms=due_ms, planned_ms=now_ms, original_ms=None, held="")
        self.resume_paused()  # which also removes a schedule whose end has passed
        return replace(schedule, due_ms=due_ms)

    def hold(self, schedule: StoredSchedule, why: str) -> None:
        """Stop a repeating schedule until it is moved, in the caller's transaction."""
        self._update(schedule, held=why, due_ms=None)

    def watcher_of(self, task_id: bytes) -> StoredSchedule | None:
        """Return the watcher that started an unfinished task."""
        schedule_id = self.runs.schedule_of(task_id)
        watcher = self.find(schedule_id) if schedule_id else None
        # A schedule in runtime.toml can have an ID that `find` takes for a name.
        return watcher if watcher and watcher.kind == "watch" and watcher.task == task_id else None

    def _unused_name(self, agent: str, wanted: str) -> str:
        """Return `wanted`, with a suffix if the owner has given that name to another schedule."""
        names = chain([wanted], (f"{wanted}-{suffix}" for suffix in count(2)))
        return next(name for name in names if not self.is_taken(f"{agent}/{name}"))

    def is_taken(self, schedule_id: str) -> bool:
        """Return whether a schedule in the database or in runtime.toml has this ID."""
        return self.is_configured(schedule_id) or self.find(schedule_id) is not None

    def remove(self, schedule: StoredSchedule) -> None:
        with self._db.transaction(fsync=True):
            self._db.execute("DELETE FROM stored_schedules WHERE number = ?", (schedule.number,))
            self.delivered.forget(schedule)
            if schedule.kind != "remind":
                self.runs.forget(schedule.id)
                self.runs.disown(schedule.id)

    def _drop(self, schedule: StoredSchedule) -> None:
        """Remove a schedule that is over. A watcher's open run still needs its last result."""
        with self._db.transaction():
            self._db.execute("DELETE FROM stored_schedules WHERE number = ?", (schedule.number,))
            if not self.runs.has_undelivered(schedule.id):
                self.runs.forget(schedule.id)

    def find(self, name: str) -> StoredSchedule | None:
        """Return the schedule with the ID `name`, or the only one with that name."""
        agent, slash, short = name.partition("/")
        if slash:
            return next(self._where("agent = ? AND name = ?", agent, short), None)
        found = list(self._where("name = ?", name, limit=2))
        return found[0] if len(found) == 1 else None

    def all(self, limit: int | None = None) -> Iterator[StoredSchedule]:
        """Yield the schedules, the next one first."""
        return self._where("true", limit=limit or -1)

    def next_reminders(self, limit: int) -> Iterator[StoredSchedule]:
        return self._where("kind = 'remind' AND held = '' AND due_ms NOT NULL", limit=limit)

    def count(self) -> int:
        return int(self._db.value("SELECT count(*) FROM stored_schedules"))

    def of_agent(self, agent: str, *, limit: int) -> list[StoredSchedule]:
        return list(self._where("agent = ?", agent, limit=limit))

    def names_of(self, agent: str) -> set[str]:
        sql = "SELECT name FROM stored_schedules WHERE agent = ?"
        return {name for (name,) in self._db.rows(sql, (agent,))}

    def count_by_agent(self, agent: str) -> tuple[int, int]:
        """Return how many schedules an agent has created, and how many of them repeat."""
        ((total, repeating),) = self._db.rows(
            "SELECT count(*), count(*) FILTER (WHERE rule != 'once') FROM stored_schedules"
            " WHERE agent = ? AND is_by_agent",
            (agent,),
        )
        return total, repeating

    def device_removed(self, device: RemovedDevice) -> None:
        """Remove a lost device's schedules, or pass a retired device's on to this node."""
        with self._mesh.transaction(fsync=True):
            if device.is_lost:
                self.runs.cancel_of(device.key)
                self.delivered.forget_created_by(device.key)
            else:
                self.delivered.pass_on(device.key, self._mesh.me)
            for schedule in list(self._where("creator = ?", device.key)):
                if device.is_lost:
                    self.remove(schedule)
                    log.info("schedule.removed", id=schedule.id, why="its creator was lost")
                else:
                    self._update(schedule, creator=self._mesh.me)
        self.resume_paused()

    def changes_by(self, device: bytes) -> list[DeviceChange]:
        """Describe the schedules that a device has asked for, for `devices review`."""
        return [
            DeviceChange(f"added the schedule {item.id}", f"akshi-node schedule remove {item.id}")
            for item in self._where("creator = ? AND is_by_agent", device, limit=REVIEWED_MAX)
        ]

    # --- what is due ------------------------------------------------------------------------------

    def poll(self) -> float:
        """Act on some of the schedules that are due. Return the seconds until the next one."""
        reading = self.clock.read()
        if self._may_resume:
            self._resume(reading.wall_ms)
        due = "held = '' AND due_ms <= ?1 AND (due_ms <= ?2 OR planned_ms >= ?3)"
        for schedule in list(self._where(due, *reading, limit=DUE_AT_ONCE)):
            now_ms = reading.now_for(schedule.plan.at_ms)
            try:
                with self._mesh.transaction(fsync=True):
                    self._fire(schedule, now_ms)
            except SubmitRefused as refusal:  # must not hold up the reminders behind it
                log.warning("schedule.delayed", agent=schedule.agent, why=str(refusal))
                with self._db.transaction():
                    self._update(schedule, due_ms=now_ms + REFUSED_PAUSE_MS)
        wait_ms = self._next_due_ms(0) - reading.settled_ms
        if reading.settled_ms < reading.wall_ms:
            wait_ms = min(wait_ms, self._next_due_ms(reading.new_since_ms) - reading.wall_ms)
        if wait_ms == math.inf and (self.count() or not self.delivered.is_empty()):
            wait_ms = DAY_MS  # a jump of the clock could still make one of these due
        return max(0, wait_ms) / 1_000

    def _next_due_ms(self, planned_since_ms: int) -> float:
        sql = "SELECT min(due_ms) FROM stored_schedules WHERE held = '' AND planned_ms >= ?"
        due_ms = self._db.value(sql, (planned_since_ms,))
        return math.inf if due_ms is None else int(due_ms)

    def resume_paused(self) -> None:
        """Resume the paused schedules that can run again, after trust or the agents changed."""
        self._may_resume = True
        self.on_added()

    def _resume(self, now_ms: int) -> None:
        for schedule in list(self._where("due_ms IS NULL AND held = ''")):
            if not self.obstacle_to(schedule):
                due_ms = now_ms if isinstance(schedule.rule, Once) else schedule.after(now_ms)
                if due_ms is None:  # its end has passed
                    self._drop(schedule)
                    continue
                with self._db.transaction():
                    self._update(schedule, due_ms=due_ms, planned_ms=now_ms, original_ms=None)
        self._may_resume = False

    def follow(self, jump: Jump, now_ms: int) -> None:
        """Adjust the schedules to a start or a jump of the clock, in the caller's transaction."""
        self.delivered.follow_clock(now_ms, self._unused_name)
        sql = "UPDATE stored_schedules SET held = '' WHERE held = ? AND due_ms > ?"
        self._db.execute(sql, (CLOCK_SKIPPED, now_ms))
        affected = """due_ms NOT NULL AND (planned_ms > ? OR original_ms NOT NULL
            OR planned_ms >= ? AND planned_ms < ? OR planned_ms = 0 AND rule != 'once')"""
        for schedule in list(self._where(affected, now_ms, jump.undone.start, jump.undone.stop)):
            rule = schedule.rule.rule if isinstance(schedule.rule, EndingRule) else schedule.rule
            is_cron = isinstance(rule, Cron | Recurrence)
            is_task = schedule.kind != "remind"
            plan = jump.replanned(schedule.plan, now_ms, is_cron=is_cron, is_task=is_task)
            due_ms = _due_under(plan, schedule, now_ms)
            self._may_resume |= due_ms is None
            self._update(
                schedule, due_ms=due_ms, planned_ms=plan.at_ms, original_ms=plan.original_ms
            )

    def obstacle_to(self, schedule: StoredSchedule) -> str:
        """Return why a schedule cannot run, or an empty string."""
        if schedule.creator != self._mesh.me and not self.is_own_device(schedule.creator):
            return "its creator is no longer one of your devices"
        return "" if self.has_agent(schedule.agent) else "its agent was removed"

    def _fire(self, schedule: StoredSchedule, now_ms: int) -> None:
        assert schedule.due_ms is not None, "it is due"
        is_once = isinstance(schedule.rule, Once)
        is_early = schedule.kind != "remind" and self.clock.may_be_early(
            schedule.plan.at_ms, schedule.due_ms, is_once=is_once
        )
        if is_early and (is_once or schedule.after(now_ms) is None):
            self._update(schedule, held=CLOCK_SKIPPED)
            self.runs.report_early(schedule.id)
            return
        if why := self.obstacle_to(schedule):
            log.warning("schedule.paused", id=schedule.id, why=why)
            self._update(schedule, due_ms=None)
            return
        done_ms, next_ms, until_ms, note = occurrence_of(
            schedule.rule, now_ms if is_early else schedule.due_ms, now_ms, schedule.zone
        )
        if not self.runs.skips(schedule.id, schedule.task, is_early=is_early):
            self.start(schedule, note=note, wait_until_ms=until_ms)
        if next_ms is not None:
            self._update(schedule, due_ms=next_ms, planned_ms=done_ms, original_ms=None)
        elif schedule.kind == "remind":
            chat = self._mesh.tasks.receiver.devices.copy_of(schedule.agent, schedule.conversation)
            self.delivered.keep(schedule, chat.key)
        else:
            self._drop(schedule)

    def start(self, schedule: StoredSchedule, *, note: str = "", wait_until_ms: int = 0) -> None:
        """Post a reminder or start a run, in the caller's transaction."""
        self._update(schedule, last_ms=self.clock.now_ms())
        if schedule.kind == "remind":
            post = NewPost(
                key=secrets.token_bytes(32),  # the caller's transaction prevents a repetition
                agent=schedule.agent,
                context=schedule.conversation,
                text=f"Reminder: {schedule.text}{note}",
                label=schedule.label,
                reason="reminder",
                is_silent=schedule.is_silent,
            )
            self.runs.posts().add(post)
            log.info("schedule.reminded", id=schedule.id)
            return
        run = NewRun(
            schedule=schedule.id,
            text=schedule.text,
            creator=schedule.creator,
            scope=schedule.scope,
            is_typed=not schedule.is_by_agent,
            conversation=schedule.conversation,
            timezone=schedule.timezone,
            wait_until_ms=wait_until_ms,
            is_watcher=schedule.kind == "watch",
            is_silent=schedule.is_silent,
            note=note,
            typed_urls=schedule.typed_urls,
            has_baseline=schedule.has_baseline,
            last_task=schedule.task,
        )
        self._update(schedule, task=self.runs.start(run, rule=str(schedule.rule)))

    # --- rows -------------------------------------------------------------------------------------

    def _update(self, schedule: StoredSchedule, **values: object) -> None:
        columns = ", ".join(f"{column} = ?" for column in values)
        sql = f"UPDATE stored_schedules SET {columns} WHERE number = ?"  # noqa: S608
        self._db.execute(sql, (*values.values(), schedule.number))

    def _where(self, condition: str, *params: object, limit: int = -1) -> Iterator[StoredSchedule]:
        return select(self._db, condition, *params, limit=limit)


def _due_under(plan: DuePlan, schedule: StoredSchedule, now_ms: int) -> int | None:
    """Return when a schedule is due, once `plan` has replaced its own."""
    assert schedule.due_ms is not None, "it is not paused"
    if not plan.at_ms:  # release 0.6 stored no plan, and its clock may have been ahead
        return min(schedule.due_ms, schedule.after(now_ms) or schedule.due_ms)
    if not isinstance(schedule.rule, Once):
        return schedule.after(plan.at_ms)
    return schedule.due_ms + (plan.at_ms - schedule.plan.at_ms if schedule.rule.is_delay else 0)
