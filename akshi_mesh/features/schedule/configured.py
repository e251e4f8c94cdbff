"""Start the tasks of the schedules in runtime.toml, at most once per due time.

    due ──▶ one transaction: store the task and advance the schedule ──▶ the task runs
     └─ the last task is unfinished ──▶ only advance the schedule

A crash therefore leaves both changes or neither. Due times missed while the node was off are merged
into one task.

A journal trigger tracks the number of visible entries in each log. A late entry counts like any
other, regardless of its timestamp.
"""

import json
import math
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, field, replace
from typing import Final, NamedTuple

from akshi_mesh.features.schedule.clock import DuePlan, Jump, ScheduleClock
from akshi_mesh.features.schedule.config import ScheduleConfig, agent_of
from akshi_mesh.features.schedule.due import MODEL_WAIT_MS, occurrence_of
from akshi_mesh.features.schedule.runs import NewRun, RunTracker
from sync.journal.view import OTHERS_LOGS, JournalView
from sync.tasks.device_context import DeviceContext

SCHEMA: Final = (
    """
CREATE TABLE IF NOT EXISTS schedules (
    agent TEXT PRIMARY KEY,   -- the schedule's ID: AGENT or AGENT/NAME
    rule TEXT NOT NULL,       -- as configured; another rule begins anew
    done_ms INTEGER NOT NULL, -- due times up to here are done; see `DuePlan`
    task BLOB,                -- the last one
    last_ms INTEGER,          -- when it was started, by the wall clock
    original_ms INTEGER
) STRICT
""",
    """
CREATE TABLE IF NOT EXISTS schedule_entries (
    agent TEXT NOT NULL,
    log BLOB NOT NULL,        -- journal_logs.key
    entries INTEGER NOT NULL, -- that tasks of the schedule have named
    PRIMARY KEY (agent, log)
) STRICT, WITHOUT ROWID
""",
)
# Without this delay, two agents that trigger each other would run continuously.
JOURNAL_PAUSE_S: Final = 10.0
# The delay per log after a poll that found nothing, about 100 times the cost of reading one. It is
# needed because an author can add any number of hidden entries.
LOG_PAUSE_S: Final = 0.0002
RECENT_TASKS_MAX: Final = 16  # per schedule; more than can start between two notification polls


class ScheduleState(NamedTuple):
    """The stored progress of one schedule: a row of the `schedules` table."""

    rule: str
    done_ms: int
    task: bytes | None = None
    last_ms: int | None = None


@dataclass(eq=False, repr=False)
class ConfiguredSchedules:
    """Stores the progress of the schedules in runtime.toml, and acts on those that are due."""

    runs: RunTracker
    schedules: Mapping[str, ScheduleConfig]  # by ID
    _: KW_ONLY
    clock: ScheduleClock
    author_of: Callable[[str], bytes]  # returns the key that signs an agent's entries
    _recent: dict[str, deque[bytes]] = field(default_factory=dict, init=False)  # newest first
    _paused_until_s: dict[str, float] = field(default_factory=dict, init=False)

    def __post_init__(self) -> None:
        self.database = self.runs.database
        self.mesh = self.runs.mesh
        self._view = JournalView(self.database)

    def forget_others(self) -> None:
        """Delete the stored state of schedules that are no longer configured."""
        for (schedule_id,) in self.database.rows("SELECT agent FROM schedules"):
            if schedule_id not in self.schedules:
                with self.database.transaction():
                    self._forget(schedule_id)
                    self.runs.disown(schedule_id)

    def recent_tasks(self, schedule_id: str) -> deque[bytes]:
        """Return a schedule's latest tasks, newest first. Only the last one survives a restart."""
        if schedule_id not in self._recent:
            state = self.state(schedule_id)
            stored = [state.task] if state and state.task else []
            self._recent[schedule_id] = deque(stored, RECENT_TASKS_MAX)
        return self._recent[schedule_id]

    def start_now(self, schedule_id: str) -> None:
        """Start a task without changing the next due time. Raises Denied if one is unfinished."""
        state = self.state(schedule_id) or self._reset(schedule_id)
        self.runs.require_ended(state.task)
        entries = self._new_entries(schedule_id)
        self._start(self._run_of(schedule_id, sum(entries.values())), entries)

    def start_batch(self, schedule_id: str, count: int, *, is_erased: bool = False) -> bytes:
        """Start a consumer's task for `count` entries, and return its ID."""
        schedule = self.schedules[schedule_id]
        self._current_state(schedule_id)
        key = "erasures_of" if is_erased else "entries_of"
        run = self._run_of(schedule_id, count, "erased" if is_erased else "new")
        run = replace(run, metadata={key: schedule.on_journal})
        if schedule.wait_for_model:
            run = replace(run, wait_until_ms=self.clock.now_ms() + MODEL_WAIT_MS)
        task_id = self._start(run, entries={})
        if schedule.notify != "always":
            self.runs.delivering.append(task_id)
        return task_id

    def follow(self, jump: Jump, now_ms: int) -> None:
        """Adjust the schedules to a start or a jump of the clock."""
        rows = self.database.rows("SELECT agent, done_ms, original_ms FROM schedules")
        for schedule_id, done_ms, original_ms in rows:
            old = DuePlan(done_ms, original_ms)
            is_cron = schedule_id in self.schedules and self.schedules[schedule_id].cron is not None
            plan = jump.replanned(old, now_ms, is_cron=is_cron, is_task=True)
            if plan != old:
                self._set_plan(schedule_id, plan)

    def poll(self, schedule_id: str, schedule: ScheduleConfig) -> float:
        """Start a schedule's task if it is due. Return the seconds until the next poll."""
        state = self._current_state(schedule_id)
        if schedule.entries:  # see features/consumers
            return math.inf
        if (times := schedule.times) is None:
            return self._poll_journal(schedule_id, state)
        now_ms = self.clock.read().now_for(state.done_ms)
        due_ms = times.after(state.done_ms, schedule.zone)
        if due_ms is None:
            return math.inf
        if due_ms > now_ms:
            return (due_ms - now_ms) / 1_000
        # If the task may only seem due because the clock skipped ahead, this run is skipped.
        is_early = self.clock.may_be_early(state.done_ms, due_ms, is_once=False)
        due = occurrence_of(times, now_ms if is_early else due_ms, now_ms, schedule.zone)
        plan = DuePlan(due.done_ms)
        if self.runs.skips(schedule_id, state.task, is_early=is_early):
            self._set_plan(schedule_id, plan)
            return 0.0
        run = replace(self._run_of(schedule_id, count=0), note=due.note)
        if schedule.wait_for_model:
            run = replace(run, wait_until_ms=due.wait_until_ms)
        self._start(run, entries={}, plan=plan)
        return 0.0

    def _poll_journal(self, schedule_id: str, state: ScheduleState) -> float:
        now_s = self.runs.clock().mono_s
        paused_s = self._paused_until_s.get(schedule_id, now_s) - now_s
        if paused_s > 0:
            return paused_s
        by_log = self._new_entries(schedule_id)
        if not any(by_log.values()):
            logs = self._view.log_count(self.schedules[schedule_id].on_journal or "")
            self._paused_until_s[schedule_id] = now_s + logs * LOG_PAUSE_S
            return math.inf
        if not self.runs.is_open(state.task):
            run = self._run_of(schedule_id, sum(by_log.values()))
            if self.schedules[schedule_id].wait_for_model:
                run = replace(run, wait_until_ms=self.clock.now_ms() + MODEL_WAIT_MS)
            self._start(run, by_log)
        self._paused_until_s[schedule_id] = now_s + JOURNAL_PAUSE_S
        return JOURNAL_PAUSE_S

    def _run_of(self, schedule_id: str, count: int, kind: str = "new") -> NewRun:
        """Return a schedule's task. `count` is the number of new journal entries."""
        schedule = self.schedules[schedule_id]
        text = schedule.text
        if schedule.on_journal is not None:
            news = f"1 {kind} entry" if count == 1 else f"{count} {kind} entries"
            text = f"{text}\n\n{news} in journal {schedule.on_journal}"
        conversation = None
        if name := schedule.conversation:
            conversation = DeviceContext.parse(name) or DeviceContext(self.mesh.me, name)
        return NewRun(
            schedule=schedule_id,
            text=text,
            creator=self.mesh.me,
            conversation=conversation,
            timezone=schedule.timezone or "",
            is_watcher=schedule.watch,
            is_silent=schedule.notify == "never",
        )

    def _start(
        self, run: NewRun, entries: Mapping[bytes, int], plan: DuePlan | None = None
    ) -> bytes:
        """Submit a task, mark `entries` as seen and store any new `plan`, in one transaction."""
        schedule_id = run.schedule
        recent = self.recent_tasks(schedule_id)  # loaded first, or it would have the new task
        # If a power cut loses the start of a consumer's task, the batch simply starts again.
        with self.mesh.transaction(fsync=not self.schedules[schedule_id].entries):
            task_id = self.runs.start(run, rule=str(self.schedules[schedule_id]))
            self.database.execute(
                "UPDATE schedules SET task = ?, last_ms = ? WHERE agent = ?",
                (task_id, self.runs.clock().wall_ms, schedule_id),
            )
            if plan is not None:
                self._set_plan(schedule_id, plan)
            self._mark_seen(schedule_id, entries)
        recent.appendleft(task_id)
        return task_id

    # --- entries of journals ----------------------------------------------------------------------

    def _new_entries(self, schedule_id: str) -> dict[bytes, int]:
        """Return the number of new entries in each log of the journal that triggers a schedule."""
        journal = self.schedules[schedule_id].on_journal
        if journal is None or self.schedules[schedule_id].entries:
            return {}
        # After a fork, a log may show fewer entries than before, and those are not counted again.
        grown = self.database.rows(
            f"SELECT key, ever_shown - coalesce(entries, 0) AS new FROM {OTHERS_LOGS}"  # noqa: S608
            " LEFT JOIN schedule_entries ON agent = ? AND log = key WHERE new > 0",
            (self.author_of(agent_of(schedule_id)), journal, schedule_id),
        )
        return dict(grown)

    def _mark_seen(self, schedule_id: str, new: Mapping[bytes, int]) -> None:
        self.database.execute(
            "INSERT INTO schedule_entries SELECT ?, unhex(key), value FROM json_each(?) WHERE value"
            " ON CONFLICT (agent, log) DO UPDATE SET entries = entries + excluded.entries",
            (schedule_id, json.dumps({key.hex(): count for key, count in new.items()})),
        )

    # --- rows -------------------------------------------------------------------------------------

    def state(self, schedule_id: str) -> ScheduleState | None:
        row = self.database.row(
            "SELECT rule, done_ms, task, last_ms FROM schedules WHERE agent = ?", (schedule_id,)
        )
        return None if row is None else ScheduleState(*row)

    def _current_state(self, schedule_id: str) -> ScheduleState:
        state = self.state(schedule_id)
        if state is None or state.rule != str(self.schedules[schedule_id]):
            return self._reset(schedule_id)
        return state

    def initial_state(self, schedule_id: str) -> ScheduleState:
        return ScheduleState(str(self.schedules[schedule_id]), self.clock.now_ms())

    def _reset(self, schedule_id: str) -> ScheduleState:
        """Store and return the initial state of a new or changed schedule.

        The schedule starts now, so past due times and existing journal entries do not trigger a
        task.
        """
        state = self.initial_state(schedule_id)
        with self.database.transaction():
            self._forget(schedule_id)
            self.database.execute(
                "INSERT INTO schedules (agent, rule, done_ms) VALUES (?, ?, ?)",
                (schedule_id, state.rule, state.done_ms),
            )
            self._mark_seen(schedule_id, self._new_entries(schedule_id))
        return state

    def _forget(self, schedule_id: str) -> None:
        self._recent.pop(schedule_id, None)
        self.runs.forget(schedule_id)
        self.database.execute("DELETE FROM schedules WHERE agent = ?", (schedule_id,))
        self.database.execute("DELETE FROM schedule_entries WHERE agent = ?", (schedule_id,))

    def _set_plan(self, schedule_id: str, plan: DuePlan) -> None:
        with self.database.transaction():
            sql = "UPDATE schedules SET done_ms = ?, original_ms = ? WHERE agent = ?"
            self.database.execute(sql, (*plan, schedule_id))
