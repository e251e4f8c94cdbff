"""Ask a node when its agents get tasks by themselves, and start one now."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Operations

if TYPE_CHECKING:
    from akshi_mesh.features.schedule.service import ScheduleService


@dataclass(frozen=True, slots=True)
class ScheduleInfo:
    """The schedule of one agent, with its last task.

    Attributes:
        rule: such as ``every 15m``, ``cron 0 7 * * mon-fri`` or ``on journal notes``.
        text: what the tasks say.
        next_ms: when the next task is due; None if a journal decides, or if it never is.
        last_ms: when the last task was started, or None.
        task: the id of the last task, or empty.
        state: the A2A state of the last task; empty if it is not known any more.
        why: the reason for a failure, or why the last task waits for `task resume`.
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
    """Start the scheduled task of an agent now. The schedule stays as it is.

    Example: akshi-node schedule run digest
    """
    return schedule.start_now(agent)
