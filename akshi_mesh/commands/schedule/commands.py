"""Output formatting for the `schedule` commands."""

import shlex

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.conversations import options_for
from akshi_mesh.cli.derived import Given, derived_command, operation_command
from akshi_mesh.cli.session import Session
from akshi_mesh.cli.shortened import note_shortened, same_command
from akshi_mesh.features.schedule import operations
from akshi_mesh.features.schedule.operations import ScheduleInfo, SetAsideEntry
from akshi_mesh.presentation import human
from sandbox.formats.plain_text import truncate
from sandbox.formats.schedule_words import describe_rule
from sync.tasks.states import FINAL_STATES, TaskState

EMPTY = "no agent on this node has a schedule; create one with `schedule add`"


def register(app: click.Group) -> None:
    derived_command(app, operations.list_, _show_schedules)
    operation_command(app, operations.run, _print_started)
    operation_command(app, operations.approve, _print_approved)
    derived_command(app, operations.add, _show_added)
    operation_command(app, operations.remove, _print_removed)
    operation_command(
        app, operations.change, lambda changed: output.print_lines(f"changed {_id_of(changed)}")
    )
    derived_command(app, operations.aside, _show_aside)
    operation_command(
        app, operations.retry, lambda done: output.print_lines(f"entries to retry: {done.entries}")
    )
    operation_command(
        app, operations.drop, lambda done: output.print_lines(f"entries dropped: {done.entries}")
    )


def _show_aside(session: Session, entries: list[SetAsideEntry], given: Given) -> None:
    if session.as_json:
        output.print_json_lines(entries)
    else:
        output.table_of(_aside_row, empty="no such entries are set aside")(entries)
    if len(entries) == given["limit"]:
        output.note("there may be more entries; raise --limit to see them")


def _aside_row(entry: SetAsideEntry) -> tuple[str, ...]:
    text = truncate(" ".join(entry.text.split()), 40)
    why = f"retrying after: {entry.why}" if entry.is_retrying else entry.why
    return entry.id, entry.writer, human.when(entry.at_ms), text, why


def _show_added(session: Session, schedule: ScheduleInfo, given: Given) -> None:
    first = "" if schedule.next_ms is None else f", next {human.when(schedule.next_ms)}"
    if schedule.rule == "once" and schedule.next_ms is not None:
        from akshi_mesh.features.schedule.moments import describe_moment
        from sandbox.rules.time_zone import LOCAL, zone_named

        first = f", on {describe_moment(schedule.next_ms, zone_named(schedule.timezone or LOCAL))}"
    session.answer(schedule, text=f"added {_id_of(schedule)}: {schedule.rule}{first}")
    if schedule.note:
        output.note(schedule.note)
    if given.get("every") and not schedule.rule.endswith(given["every"]):
        output.note(f"this means {describe_rule(schedule.rule)}")
    if schedule.conversation:
        chat = shlex.join((f"self/{schedule.agent}", *options_for(session, schedule.conversation)))
        output.note(f"it will arrive in this conversation: akshi-node chat {chat}")
    if cron := given.get("cron"):
        from akshi_mesh.features.schedule.times import Cron

        if warning := Cron(cron).warning:
            output.note(warning)
    if schedule.notify != "never":
        from akshi_mesh.features.task import operations as tasks

        agent = schedule.agent if schedule.conversation else None
        if not session.call(tasks.will_tell_owner, agent=agent):
            lost = "when it arrives" if schedule.conversation else "if a run fails"
            output.note(f"no notifications are set up, so you will not be told {lost}")
            output.hint("akshi-node notify set --ntfy URL")


def _print_approved(schedule: ScheduleInfo) -> None:
    first = "" if schedule.next_ms is None else f", next {human.when(schedule.next_ms)}"
    output.print_lines(f"approved {_id_of(schedule)}{first}: {schedule.text}")


def _print_removed(schedule: ScheduleInfo) -> None:
    output.print_lines(f"removed {_id_of(schedule)}")
    if schedule.note:
        output.note(schedule.note)


def _id_of(schedule: ScheduleInfo) -> str:
    return f"{schedule.agent}/{schedule.name}" if schedule.name else schedule.agent


def _show_schedules(session: Session, schedules: list[ScheduleInfo], given: Given) -> None:
    if session.as_json:
        output.print_json_lines(schedules)
    else:
        _print_schedules(schedules)
    shown = len(schedules)
    is_full = shown == given["limit"]
    if is_full and session.call(operations.list_, limit=shown + 1, agent=given["agent"])[shown:]:
        note_shortened(shown, "schedule", same_command(limit=None))


def _print_schedules(schedules: list[ScheduleInfo]) -> None:
    output.table_of(_row, empty=EMPTY)(schedules)
    for schedule in schedules:
        if "\n" in schedule.why.strip():
            output.note(f"the last task of {_id_of(schedule)} failed:\n{schedule.why.strip()}")
        if schedule.problem:
            output.note(schedule.problem)
        elif schedule.why and schedule.state and schedule.state not in FINAL_STATES:
            output.hint(f"akshi-node task resume {schedule.task[:8]}")


def _row(schedule: ScheduleInfo) -> tuple[str, ...]:
    return (
        _id_of(schedule),
        schedule.rule,
        _next(schedule),
        _last(schedule),
        _summary(schedule) if schedule.conversation else "",
    )


def _next(schedule: ScheduleInfo) -> str:
    if schedule.backlog is not None:
        state = "stopped, " if schedule.problem else ""
        if schedule.waits_for:
            state = f"waiting ({schedule.waits_for}), "
        aside = f", {schedule.set_aside:,} set aside" if schedule.set_aside else ""
        return f"{state}backlog {schedule.backlog:,}{aside}"
    return f"next {human.when(schedule.next_ms)}" if schedule.next_ms is not None else ""


def _summary(schedule: ScheduleInfo) -> str:
    kind = {"remind": "reminder", "watch": "watcher"}.get(schedule.kind, "task")
    creator = "you"
    if schedule.creator:
        creator = schedule.agent + (
            "" if schedule.creator == "self" else f" for {schedule.creator}"
        )
    return f"{kind} by {creator}: {truncate(' '.join(schedule.text.split()), 60)}"


def _last(schedule: ScheduleInfo) -> str:
    if schedule.why and not schedule.state:
        return schedule.why
    if schedule.last_ms is None:
        return "has not run yet"
    if schedule.kind == "remind":
        return f"last {human.when(schedule.last_ms)}"
    state = TaskState(schedule.state).word if schedule.state else "ended"
    last_line = schedule.why.strip().rpartition("\n")[2]  # the point of a traceback
    why = f": {last_line}" if last_line else ""
    return f"last {human.when(schedule.last_ms)} task {schedule.task[:8]} {state}{why}"


def _print_started(schedule: ScheduleInfo) -> None:
    if schedule.kind == "remind":
        output.print_lines(f"sent {_id_of(schedule)}")
        return
    for note in filter(None, (schedule.note, schedule.problem)):
        output.note(note)
    if schedule.backlog == 0:
        rest = f", except {schedule.set_aside:,} set aside" if schedule.set_aside else ""
        output.note(f"{_id_of(schedule)} has handled all entries{rest}")
        return
    if schedule.waits_for:
        output.note(f"no task was started: {_next(schedule)}")
        return
    output.print_lines(schedule.task)
    output.hint(f"akshi-node task watch {schedule.task[:8]}")
