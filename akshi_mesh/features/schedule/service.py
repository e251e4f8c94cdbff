"""Start agents' scheduled tasks, at most once per due time.

    due ──▶ one transaction: store the task and advance the schedule ──▶ the task runs
     └─ the last task is unfinished ──▶ only advance the schedule

A crash therefore leaves both changes or neither. Due times missed while the node was off are merged
into one task. The `SettledClock` only follows a large wall clock jump after an hour, so a briefly
wrong clock starts nothing.

A journal trigger tracks the number of visible entries in each log. A late entry counts like any
other, regardless of its timestamp.
"""

import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from datetime import tzinfo
from functools import partial
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.api.errors import Denied, NotFound
from akshi_mesh.context.hooks import ScheduledRuns
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.schedule.config import ScheduleConfig, agent_of, schedules_of
from akshi_mesh.features.schedule.editor import ScheduleEditor
from akshi_mesh.features.schedule.operations import ScheduleInfo
from akshi_mesh.features.schedule.times import MACHINE_ZONE, Times, done_until
from akshi_mesh.process.config_change import config_file
from akshi_mesh.process.machine_clock import now, now_with_sleep
from sync.clock import Moment, SettledClock, is_correction
from sync.engine import SyncEngine
from sync.errors import StorageUnavailable, SubmitRefused, UnknownTask
from sync.journal.view import JournalView
from sync.storage.database import Database
from sync.tasks.messages import text_parts
from sync.tasks.sender import NewTask
from sync.tasks.views import TaskView

TABLES: Final = (
    """
CREATE TABLE IF NOT EXISTS schedules (
    agent TEXT PRIMARY KEY,   -- the schedule's ID: AGENT or AGENT/NAME
    rule TEXT NOT NULL,       -- as configured; another rule begins anew
    done_ms INTEGER NOT NULL, -- due times up to here are done, by the settled clock
    task BLOB,                -- the last one
    last_ms INTEGER           -- when it was started, by the wall clock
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
POLL_S_MAX: Final = 30.0  # to notice clock jumps, and entries that become visible over time
BURST_S: Final = 0.2  # entries that arrive together start one task
# Without this delay, two agents that trigger each other would run continuously.
JOURNAL_PAUSE_S: Final = 10.0
# The delay per log after a poll that found nothing, about 100 times the cost of reading one. It is
# needed because an author can add any number of hidden entries.
LOG_PAUSE_S: Final = 0.001
ERROR_PAUSE_S: Final = 5.0
RECENT_TASKS_MAX: Final = 16  # per schedule; more than can start between two notification polls

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class ScheduleState:
    """The stored progress of one schedule: a row of the `schedules` table."""

    rule: str
    done_ms: int
    task: bytes | None
    last_ms: int | None


@dataclass(eq=False, repr=False)
class ScheduleService:
    """Starts scheduled tasks. Start it with ``await nursery.start(service.run)``."""

    database: Database
    mesh: SyncEngine
    schedules: Mapping[str, ScheduleConfig]  # by ID
    _: KW_ONLY
    author_of: Callable[[str], bytes]  # returns the key that signs an agent's entries
    clock: Callable[[], Moment]
    settled_ms: Callable[[], int]
    why_held: Callable[[bytes], str]  # returns why a task waits for `task resume`, or ""
    wait_grown: Callable[[Iterable[str]], Awaitable[None]]  # until a journal has new entries
    zone: tzinfo = MACHINE_ZONE  # for schedules without a time zone
    editor: ScheduleEditor | None = None
    _recent: dict[str, deque[bytes]] = field(default_factory=dict, init=False)  # newest first
    _pause: trio.CancelScope = field(default_factory=trio.CancelScope, init=False)
    _paused_until_s: dict[str, float] = field(default_factory=dict, init=False)
    _skipped: dict[str, bytes | None] = field(default_factory=dict, init=False)  # logged already
    _logs: int = field(default=0, init=False)  # log count of the last journal checked

    def __post_init__(self) -> None:
        self._view = JournalView(self.database)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Start tasks when they are due, until cancelled."""
        with suppress(StorageUnavailable):  # retried at the next start
            self.forget_others()
        task_status.started()
        while True:
            wait_s = self.poll()
            journals = [rule.on_journal for rule in self.schedules.values() if rule.on_journal]
            with trio.move_on_after(wait_s) as self._pause:
                await self.wait_grown(journals)
                await trio.sleep(BURST_S)

    def change(self, schedules: Mapping[str, ScheduleConfig]) -> None:
        """Apply the schedules of a reloaded configuration."""
        self.schedules = schedules
        with suppress(StorageUnavailable):  # retried at the next start
            self.forget_others()
        self._pause.cancel()

    def forget_others(self) -> None:
        """Delete the stored state of schedules that are no longer configured."""
        stored = [
            schedule_id for (schedule_id,) in self.database.rows("SELECT agent FROM schedules")
        ]
        for schedule_id in stored:
            if schedule_id not in self.schedules:
                with self.database.transaction():
                    self._forget(schedule_id)

    def poll(self) -> float:
        """Start the tasks that are due. Return the seconds until the next poll."""
        if not self.schedules:
            return math.inf
        wait_s = POLL_S_MAX
        for schedule_id, schedule in self.schedules.items():
            try:
                wait_s = min(wait_s, self._poll_schedule(schedule_id, schedule))
            except (SubmitRefused, StorageUnavailable) as error:
                log.warning("schedule.delayed", agent=agent_of(schedule_id), why=str(error))
                wait_s = min(wait_s, ERROR_PAUSE_S)
        return wait_s

    # --- for the owner ----------------------------------------------------------------------------

    def all(self) -> list[ScheduleInfo]:
        """Return all schedules, ordered by agent."""
        return [self._info(schedule_id) for schedule_id in sorted(self.schedules)]

    def rules_by_agent(self) -> dict[str, str]:
        """Return a one-line description of each agent's schedules."""
        rules: dict[str, list[str]] = {}
        for schedule_id, schedule in self.schedules.items():
            rules.setdefault(agent_of(schedule_id), []).append(str(schedule))
        return {agent: " and ".join(texts) for agent, texts in rules.items()}

    def runs(self) -> list[ScheduledRuns]:
        """Return each schedule's most recent tasks, for notifications."""
        return [
            ScheduledRuns(schedule_id, schedule.notify, tuple(self._recent_tasks(schedule_id)))
            for schedule_id, schedule in self.schedules.items()
        ]

    def _recent_tasks(self, schedule_id: str) -> deque[bytes]:
        if schedule_id not in self._recent:
            state = self._state(schedule_id)
            stored = [state.task] if state and state.task else []
            self._recent[schedule_id] = deque(stored, RECENT_TASKS_MAX)
        return self._recent[schedule_id]

    async def add(self, agent: str, settings: Mapping[str, str | None]) -> ScheduleInfo:
        """Save a new schedule to runtime.toml, and apply it. Raises UsageError."""
        assert self.editor is not None, "a running node can edit its configuration"
        return self._info(self._find(await self.editor.add(agent, settings)))

    async def remove(self, name: str) -> ScheduleInfo:
        """Remove a schedule from runtime.toml, and return it. Raises NotFound or UsageError."""
        assert self.editor is not None, "a running node can edit its configuration"
        schedule_id = self._find(name)
        removed = self._info(schedule_id)
        await self.editor.remove(schedule_id)
        return removed

    def _find(self, name: str) -> str:
        """Return the schedule ID for `name`: an ID, or an agent that has only one schedule."""
        if name in self.schedules:
            return name
        agent = agent_of(name)
        candidates = [known for known in self.schedules if agent_of(known) == agent]
        if len(candidates) == 1 and name == agent:
            return candidates[0]
        if not candidates:  # the user may have omitted the agent
            candidates = [known for known in self.schedules if known.endswith(f"/{name}")]
        why = f"agent {agent!r} has no schedule"
        if candidates:
            why = f"{name!r} does not identify a schedule; choose from: {', '.join(candidates)}"
        raise NotFound(why, hint="akshi-node schedule list")

    def start_now(self, name: str) -> ScheduleInfo:
        """Start a schedule's task now, and return the schedule.

        Raises:
            NotFound: there is no such schedule.
            Denied: the last task has not ended.
            SubmitRefused: too many tasks wait.
        """
        schedule_id = self._find(name)
        state = self._state(schedule_id) or self._begin(schedule_id)
        if self._is_open(state.task):
            assert state.task is not None
            task = state.task.hex()[:8]
            raise Denied(
                f"the previous scheduled task has not finished: {task}",
                hint=f"akshi-node task get {task}",
            )
        new = self._new_entries(schedule_id)
        with self.mesh.transaction(fsync=True):
            self._start(schedule_id, new, done_ms=state.done_ms)
        return self._info(schedule_id)

    def _info(self, schedule_id: str) -> ScheduleInfo:
        schedule = self.schedules[schedule_id]
        state = self._state(schedule_id)
        task = self._task(state.task) if state else None
        times = schedule.times
        done_ms = state.done_ms if state else self.settled_ms()
        zone = schedule.zone or self.zone
        agent, _, name = schedule_id.partition("/")
        return ScheduleInfo(
            agent,
            str(schedule),
            schedule.text,
            next_ms=times.after(done_ms, zone) if times else None,
            last_ms=state.last_ms if state else None,
            task=state.task.hex() if state and state.task else "",
            state=task.state.value if task else "",
            why=(task.reason or self.why_held(task.id)) if task else "",
            name=name,
            notify=schedule.notify or "",
        )

    # --- what is due ------------------------------------------------------------------------------

    def _poll_schedule(self, schedule_id: str, schedule: ScheduleConfig) -> float:
        """Start a schedule's task if it is due. Return the seconds until the next poll."""
        state = self._state(schedule_id)
        if state is None or state.rule != str(schedule):
            state = self._begin(schedule_id)
        if schedule.times is not None:
            return self._poll_clock(schedule_id, schedule.times, state)
        return self._poll_journal(schedule_id, state)

    def _poll_clock(self, schedule_id: str, times: Times, state: ScheduleState) -> float:
        zone = self.schedules[schedule_id].zone or self.zone
        now_ms = self.settled_ms()
        done_ms = state.done_ms
        if is_correction(now_ms, done_ms):  # the clock was ahead
            done_ms = now_ms
            self._set_done(schedule_id, done_ms)
        due_ms = times.after(done_ms, zone)
        if due_ms is None:
            return math.inf
        if due_ms > now_ms:
            return (due_ms - now_ms) / 1_000
        done_ms = done_until(times, due_ms, now_ms, zone)
        if self._is_open(state.task):
            if self._skipped.get(schedule_id) != state.task:
                self._skipped[schedule_id] = state.task
                log.info(
                    "schedule.skipped",
                    agent=agent_of(schedule_id),
                    why="the last task has not finished",
                )
            self._set_done(schedule_id, done_ms)
        else:
            with self.mesh.transaction(fsync=True):
                self._start(schedule_id, {}, done_ms=done_ms)
        return 0.0

    def _poll_journal(self, schedule_id: str, state: ScheduleState) -> float:
        now_s = self.clock().mono_s
        paused_s = self._paused_until_s.get(schedule_id, now_s) - now_s
        if paused_s > 0:
            return paused_s
        new = self._new_entries(schedule_id)
        if not new:
            self._paused_until_s[schedule_id] = now_s + self._logs * LOG_PAUSE_S
            return math.inf
        if not self._is_open(state.task):
            with self.mesh.transaction(fsync=True):
                self._start(schedule_id, new, done_ms=state.done_ms)
        self._paused_until_s[schedule_id] = now_s + JOURNAL_PAUSE_S
        return JOURNAL_PAUSE_S

    def _start(self, schedule_id: str, new: Mapping[bytes, int], *, done_ms: int) -> None:
        """Submit a schedule's task and store the schedule's progress, in the caller's transaction.

        `new` counts the journal entries that triggered the task, per log. `done_ms` is the time
        from which the next run is computed.
        """
        schedule = self.schedules[schedule_id]
        now = self.clock()
        text = schedule.text
        if schedule.on_journal is not None:
            count = sum(new.values())
            entries = "1 new entry" if count == 1 else f"{count} new entries"
            text = f"{text}\n\n{entries} in journal {schedule.on_journal}"
        task = NewTask(peer=self.mesh.me, agent=agent_of(schedule_id), parts=text_parts(text))
        task_id, effects = self.mesh.tasks.submit(task, now)
        self.mesh.after_commit(effects)
        self._recent_tasks(schedule_id).appendleft(task_id)
        self.database.execute(
            "UPDATE schedules SET done_ms = ?, task = ?, last_ms = ? WHERE agent = ?",
            (done_ms, task_id, now.wall_ms, schedule_id),
        )
        self._count(schedule_id, new)
        log.info(
            "schedule.started", agent=agent_of(schedule_id), task=task_id.hex(), rule=str(schedule)
        )

    # --- entries of journals ----------------------------------------------------------------------

    def _new_entries(self, schedule_id: str) -> dict[bytes, int]:
        """Return the number of new entries in each log of the journal that triggers a schedule."""
        journal = self.schedules[schedule_id].on_journal
        if journal is None:
            return {}
        shown = self._view.shown(
            journal, besides=self.author_of(agent_of(schedule_id)), now_ms=self.clock().wall_ms
        )
        seen: dict[bytes, int] = dict(
            self.database.rows(
                "SELECT log, entries FROM schedule_entries WHERE agent = ?", (schedule_id,)
            )
        )
        self._logs = len(shown)
        # A log may show fewer entries than before, after a fork; those are not counted again.
        new = {key: entries - seen.get(key, 0) for key, entries in shown.items()}
        return {key: count for key, count in new.items() if count > 0}

    def _count(self, schedule_id: str, new: Mapping[bytes, int]) -> None:
        for key, count in new.items():
            self.database.execute(
                "INSERT INTO schedule_entries VALUES (?1, ?2, ?3)"
                " ON CONFLICT (agent, log) DO UPDATE SET entries = entries + ?3",
                (schedule_id, key, count),
            )

    # --- rows -------------------------------------------------------------------------------------

    def _state(self, schedule_id: str) -> ScheduleState | None:
        row = self.database.row(
            "SELECT rule, done_ms, task, last_ms FROM schedules WHERE agent = ?", (schedule_id,)
        )
        return None if row is None else ScheduleState(*row)

    def _begin(self, schedule_id: str) -> ScheduleState:
        """Store and return the initial state of a new or changed schedule.

        The schedule starts now, so past due times and existing journal entries do not trigger a
        task.
        """
        state = ScheduleState(str(self.schedules[schedule_id]), self.settled_ms(), None, None)
        with self.database.transaction():
            self._forget(schedule_id)
            self.database.execute(
                "INSERT INTO schedules (agent, rule, done_ms) VALUES (?, ?, ?)",
                (schedule_id, state.rule, state.done_ms),
            )
            self._count(schedule_id, self._new_entries(schedule_id))
        return state

    def _forget(self, schedule_id: str) -> None:
        self._recent.pop(schedule_id, None)
        self.database.execute("DELETE FROM schedules WHERE agent = ?", (schedule_id,))
        self.database.execute("DELETE FROM schedule_entries WHERE agent = ?", (schedule_id,))

    def _set_done(self, schedule_id: str, done_ms: int) -> None:
        with self.database.transaction():
            self.database.execute(
                "UPDATE schedules SET done_ms = ? WHERE agent = ?", (done_ms, schedule_id)
            )

    def _task(self, task_id: bytes | None) -> TaskView | None:
        """Return the task, or None if there is none or it has been deleted."""
        if task_id is None:
            return None
        try:
            return self.mesh.tasks.views.get(task_id)
        except UnknownTask:
            return None

    def _is_open(self, task_id: bytes | None) -> bool:
        task = self._task(task_id)
        return task is not None and not task.is_ended


def clock_of_schedules(
    database: Database, schedules: Mapping[str, ScheduleConfig], clock: Callable[[], Moment]
) -> SettledClock:
    """Return the clock that decides when scheduled tasks are due.

    It starts at the current time or at the schedules' latest stored time, whichever is later, so it
    does not go backward across restarts. The node's other stored timestamps are not used, because
    they may have been written while the system clock was briefly ahead.
    """
    database.create(TABLES)
    done: dict[str, int] = dict(database.rows("SELECT agent, done_ms FROM schedules"))
    # Only time-based schedules correct `done_ms` after the clock was ahead.
    done_ms = [
        done.get(schedule_id, 0)
        for schedule_id, rule in schedules.items()
        if rule.times is not None
    ]
    return SettledClock(clock, start_ms=max([clock().wall_ms, *done_ms]))


def build(node: NodeContext) -> ScheduleService:
    """Create the schedule service, and register its hooks and background task with `node`."""
    schedules = schedules_of(node.config)
    service = ScheduleService(
        node.database,
        node.mesh,
        schedules,
        author_of=lambda name: node.agent_keys[name].public_key,
        clock=now,
        settled_ms=clock_of_schedules(node.database, schedules, now_with_sleep).ms,
        why_held=node.tasks.running.why_held,
        wait_grown=node.router.wait_changed,
        editor=ScheduleEditor(
            config_file(node.config, node.home), partial(node.call, node_operations.reload)
        ),
    )
    node.hooks.schedules.fill(service.rules_by_agent)
    node.hooks.scheduled_runs.fill(service.runs)
    node.runs.append(service.run)
    node.follow(lambda config: service.change(schedules_of(config)), after_agents=True)
    return service
