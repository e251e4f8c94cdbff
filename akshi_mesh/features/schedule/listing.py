"""Describe the schedules in the database and in runtime.toml, for `schedule list` and `status`."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any, Final

from akshi_mesh.features.schedule.configured import ConfiguredSchedules
from akshi_mesh.features.schedule.moments import Once
from akshi_mesh.features.schedule.operations import ScheduleInfo, why_suspended
from akshi_mesh.features.schedule.rows import COPIED, HELD_BECAUSE, PAUSED, StoredSchedule, select
from akshi_mesh.features.schedule.stored import StoredSchedules
from sync.storage.database import Database

HELD_SHOWN_MAX: Final = 20


@dataclass(frozen=True, slots=True)
class ScheduleListing:
    """Turns either kind of schedule into a `ScheduleInfo`."""

    configured: ConfiguredSchedules
    stored: StoredSchedules
    name_of: Callable[[bytes], str]
    why_held: Callable[[bytes], str]  # returns why a task waits for `task resume`, or ""
    awaits_approval: Callable[[bytes], bool] = lambda _task_id: False

    def of_stored(self, schedule: StoredSchedule) -> ScheduleInfo:
        rule = str(schedule.rule)
        has_zone = schedule.timezone and not isinstance(schedule.rule, Once)
        why = self._why_suspended(schedule)
        info = ScheduleInfo(
            schedule.agent,
            f"{rule} ({schedule.timezone})" if has_zone else rule,
            schedule.text,
            next_ms=None if why else schedule.due_ms,
            last_ms=schedule.last_ms,
            **self._last_task(schedule.task),
            name=schedule.name,
            notify="never" if schedule.is_silent else "",
            kind=schedule.kind,
            conversation=schedule.conversation.at(self.stored.runs.mesh.me),
            creator=self.name_of(schedule.creator) if schedule.is_by_agent else "",
            timezone=schedule.timezone,
        )
        # The reason why a schedule is not running replaces the outcome of its last task.
        return replace(info, state="", why=why) if why else info

    def _why_suspended(self, schedule: StoredSchedule) -> str:
        if schedule.held:
            reason = HELD_BECAUSE[schedule.held]
            return why_suspended("paused" if schedule.held == PAUSED else "held", reason)
        obstacle = self.stored.obstacle_to(schedule)
        if obstacle or schedule.due_ms is None:
            return why_suspended("paused", obstacle or "about to resume")
        return ""

    def of_configured(self, schedule_id: str) -> ScheduleInfo:
        schedule = self.configured.schedules[schedule_id]
        state = self.configured.state(schedule_id) or self.configured.initial_state(schedule_id)
        times = schedule.times
        agent, _, name = schedule_id.partition("/")
        return ScheduleInfo(
            agent,
            str(schedule),
            schedule.text,
            next_ms=times.after(state.done_ms, schedule.zone) if times else None,
            last_ms=state.last_ms,
            **self._last_task(state.task),
            name=name,
            notify=schedule.notify or "",
            kind="watch" if schedule.watch else "run",
            conversation=schedule.conversation or "",
            timezone=schedule.timezone or "",
        )

    def _last_task(self, task_id: bytes | None) -> dict[str, Any]:
        """Return the fields of `ScheduleInfo` that describe the last task."""
        task = self.stored.runs.task(task_id)
        return {
            "task": task_id.hex() if task_id else "",
            "state": task.state.value if task else "",
            "why": (task.reason or self.why_held(task.id)) if task else "",
        }


def describe_held(database: Database) -> Iterator[str]:
    """Yield a warning for each held schedule, except for watchers that paused themselves."""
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
