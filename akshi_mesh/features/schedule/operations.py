"""Operations to list agent schedules and to trigger one immediately."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Operations

if TYPE_CHECKING:
    from akshi_mesh.features.schedule.service import ScheduleService


@dataclass(frozen=True, slots=True)
class ScheduleInfo:
    """One agent's schedule, and its last task.

    Attributes:
        rule: such as ``every 15m``, ``cron 0 7 * * mon-fri`` or ``on journal notes``.
        text: the text of each task.
        next_ms: when the next task is due; None for a journal trigger, or if it never is.
        last_ms: when the last task was started, or None.
        task: the last task's ID, or empty.
        state: the last task's A2A state; empty if the task is no longer stored.
        why: why the last task failed, or is waiting for `task resume`.
    """

    agent: str
    rule: str
    text: str
    next_ms: int | None
    last_ms: int | None
    task: str
    state: str
    why: str


operations = Operations("schedule")


@operations.reads()
async def list_(schedule: "ScheduleService") -> list[ScheduleInfo]:
    """List each schedule, its next task, and how its last one ended.

    Example: akshi-node schedule list
    """
    return schedule.all()


@operations.changes()
async def run(schedule: "ScheduleService", agent: str) -> ScheduleInfo:
    """Start an agent's scheduled task now, without changing the schedule.

    Example: akshi-node schedule run digest
    """
    return schedule.start_now(agent)
