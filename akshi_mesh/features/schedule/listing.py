"""Describe the schedules in the database and in runtime.toml, for `schedule list` and `status`."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from akshi_mesh.features.schedule.configured import ConfiguredSchedules
from akshi_mesh.features.schedule.operations import ScheduleInfo
from akshi_mesh.features.schedule.rows import COPIED, HELD_BECAUSE, PAUSED, StoredSchedule, select
from akshi_mesh.features.schedule.stored import StoredSchedules
from akshi_mesh.features.schedule.times import MACHINE_ZONE
from sync.storage.database import Database

HELD_SHOWN_MAX: Final = 20


@dataclass(frozen=True, slots=True)
class ScheduleListing:
    """Turns either kind of schedule into a `ScheduleInfo`."""

    configured: ConfiguredSchedules
    stored: StoredSchedules
    name_of: Callable[[bytes], str]
    why_held: Callable[[bytes], str]  # returns why a task waits for `task resume`, or ""

    def of_stored(self, schedule: StoredSchedule) -> ScheduleInfo:
        rule = str(schedule.rule)
        last = self._last_run(schedule.task, schedule.last_ms)
        if schedule.held:
            word = "paused" if schedule.held == PAUSED else "held"
            last.update(state="", why=f"{word}: {HELD_BECAUSE[schedule.held]}")
        elif schedule.due_ms is None:
            why = f"paused: {self.stored.obstacle_to(schedule) or 'about to resume'}"
            last.update(state="", why=why)
        return ScheduleInfo(
            schedule.agent,
            f"{rule} ({schedule.timezone})" if schedule.timezone and rule != "once" else rule,
            schedule.text,
            next_ms=None if schedule.held else schedule.due_ms,
            **last,
            name=schedule.name,
            notify="never" if schedule.is_silent else "",
            kind=schedule.kind,
            conversation=schedule.conversation.at(self.stored.runs.mesh.me),
            creator=self.name_of(schedule.creator) if schedule.is_by_agent else "",
            timezone=schedule.timezone,
        )

    def of_configured(self, schedule_id: str) -> ScheduleInfo:
        schedule = self.configured.schedules[schedule_id]
        state = self.configured.state(schedule_id) or self.configured.initial_state(schedule_id)
        times = schedule.times
        agent, _, name = schedule_id.partition("/")
        return ScheduleInfo(
            agent,
            str(schedule),
            schedule.text,
            next_ms=times.after(state.done_ms, schedule.zone or MACHINE_ZONE) if times else None,
            **self._last_run(state.task, state.last_ms),
            name=name,
            notify=schedule.notify or "",
            kind="watch" if schedule.watch else "run",
            conversation=schedule.conversation or "",
            timezone=schedule.timezone or "",
        )

    def _last_run(self, task_id: bytes | None, last_ms: int | None) -> dict[str, Any]:
        """Return the fields of `ScheduleInfo` that describe the last run."""
        task = self.stored.runs.task(task_id)
        return {
            "last_ms": last_ms,
            "task": task_id.hex() if task_id else "",
            "state": task.state.value if task else "",
            "why": (task.reason or self.why_held(task.id)) if task else "",
        }


def describe_held(database: Database) -> Iterator[str]:
    """Yield a line for each task that waits for the owner."""
    held = list(select(database, "held NOT IN ('', ?)", PAUSED, limit=HELD_SHOWN_MAX + 1))
    for schedule in held[:HELD_SHOWN_MAX]:
        release = f"to run it: akshi-node schedule run {schedule.id}"
        if schedule.held == COPIED:
            release = f"to approve it: akshi-node schedule approve {schedule.id}"
        yield (
            f"schedule {schedule.id} is held: {HELD_BECAUSE[schedule.held]}; {release}; "
            f"to drop it: akshi-node schedule remove {schedule.id}"
        )
    if len(held) > HELD_SHOWN_MAX:
        yield "more schedules are held: akshi-node schedule list"
