"""Operations to add, list and remove schedules, and to trigger one immediately."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Literal

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.options import Argument, Option

if TYPE_CHECKING:
    from akshi_mesh.features.schedule.service import ScheduleService


@dataclass(frozen=True, slots=True)
class ScheduleInfo:
    """A schedule, and its last task.

    Attributes:
        rule: such as ``every 15m``, ``cron 0 7 * * mon-fri`` or ``on journal notes``.
        text: the text of each task.
        next_ms: when the next task is due; None for a journal trigger, or if it never is.
        last_ms: when the last task was started, or None.
        task: the last task's ID, or empty.
        state: the last task's A2A state; empty if the task is no longer stored.
        why: why the last task failed, or is waiting for `task resume`.
        name: the name in [[agents.schedules]]; empty for an [agents.schedule].
        notify: which runs notify the owner; empty if [notify] decides.
    """

    agent: str
    rule: str
    text: str
    next_ms: int | None
    last_ms: int | None
    task: str
    state: str
    why: str
    name: str = ""
    notify: str = ""


ScheduleName = Annotated[str, Argument("AGENT", help="AGENT/NAME if it has several schedules.")]
RELOAD_S = 120.0  # a reload also applies other pending edits, which may start agents

operations = Operations("schedule")


@operations.reads()
async def list_(schedule: "ScheduleService") -> list[ScheduleInfo]:
    """List each schedule, its next task, and how its last one ended.

    Example: akshi-node schedule list
    """
    return schedule.all()


@operations.changes()
async def run(schedule: "ScheduleService", agent: ScheduleName) -> ScheduleInfo:
    """Start an agent's scheduled task now, without changing the schedule.

    Example: akshi-node schedule run digest
    """
    return schedule.start_now(agent)


@operations.changes(timeout_s=RELOAD_S)
async def add(
    schedule: "ScheduleService",
    agent: str,
    text: Annotated[str, Argument("TEXT", help="The prompt; - reads it from stdin.", form="text")],
    *,
    cron: Annotated[
        str | None, Option(metavar="FIELDS", help="Minute, hour, day, month and weekday.")
    ] = None,
    every: Annotated[
        str | None, Option(metavar="DURATION", help="An interval, such as 15m.")
    ] = None,
    on_journal: Annotated[
        str | None, Option(metavar="JOURNAL", help="Run when this journal gets new entries.")
    ] = None,
    timezone: Annotated[
        str | None, Option(metavar="ZONE", help="The zone for --cron. Defaults to the machine's.")
    ] = None,
    name: Annotated[str | None, "The schedule's name. Defaults to a number."] = None,
    notify: Annotated[
        Literal["failure", "always", "never"], "Which runs send you a notification."
    ] = "failure",
) -> ScheduleInfo:
    """Send an agent a prompt on a schedule.

    An agent can have several schedules. By default, you are notified once when a schedule starts to
    fail, and once when it recovers.

    Example: akshi-node schedule add assistant "Plan my day" --cron "0 7 * * *"
    """
    trigger = {"cron": cron, "every": every, "on_journal": on_journal, "timezone": timezone}
    return await schedule.add(agent, {"name": name, **trigger, "text": text, "notify": notify})


@operations.changes(timeout_s=RELOAD_S)
async def remove(schedule: "ScheduleService", agent: ScheduleName) -> ScheduleInfo:
    """Remove a schedule. A task that it has started continues.

    Example: akshi-node schedule remove assistant/morning
    """
    return await schedule.remove(agent)
