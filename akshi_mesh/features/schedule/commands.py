"""Output formatting for `schedule list` and `schedule run`."""

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.features.schedule import operations
from akshi_mesh.features.schedule.operations import ScheduleInfo
from sync.tasks.states import FINAL_STATES, TaskState

EMPTY = "no agent has a schedule; add [agents.schedule] to an agent in runtime.toml"


def register(app: click.Group) -> None:
    operation_command(app, operations.list_, _print_schedules)
    operation_command(app, operations.run, _print_started)


def _print_schedules(schedules: list[ScheduleInfo]) -> None:
    output.table_of(_row, empty=EMPTY)(schedules)
    for schedule in schedules:
        if schedule.why and schedule.state and schedule.state not in FINAL_STATES:
            output.hint(f"akshi-node task resume {schedule.task[:8]}")


def _row(schedule: ScheduleInfo) -> tuple[str, ...]:
    return (
        schedule.agent,
        schedule.rule,
        f"next {output.when(schedule.next_ms)}" if schedule.next_ms is not None else "",
        _last(schedule),
    )


def _last(schedule: ScheduleInfo) -> str:
    if schedule.last_ms is None:
        return "has not run yet"
    state = TaskState(schedule.state).word if schedule.state else "ended"
    why = f": {schedule.why}" if schedule.why else ""
    return f"last {output.when(schedule.last_ms)} task {schedule.task[:8]} {state}{why}"


def _print_started(schedule: ScheduleInfo) -> None:
    output.print_lines(schedule.task)
    output.hint(f"akshi-node task watch {schedule.task[:8]}")
