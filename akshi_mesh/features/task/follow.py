"""Follow a task on the command line: its text as it is written, its questions, and its answer."""

import shlex
import sys
import time
from collections.abc import Generator
from contextlib import closing
from typing import cast

import click

from akshi_mesh.cli import answers, output
from akshi_mesh.cli.arguments import span_s
from akshi_mesh.cli.conversations import node_names, options_for
from akshi_mesh.cli.preview import PreviewPrinter
from akshi_mesh.cli.session import Session
from akshi_mesh.cli.step_printer import StepPrinter
from akshi_mesh.errors import Unreachable
from akshi_mesh.features.agents import operations as agents_operations
from akshi_mesh.features.approvals import operations as approvals_operations
from akshi_mesh.features.task import operations
from akshi_mesh.features.task.operations import TaskInfo, TaskStep
from sync.tasks.states import TaskState

PROGRESS_S = 6.0  # between two notes while an agent is compiled
POLL_S = 2.0  # after this time, the command says what the task waits for
FIRST_POLL_S = 0.1  # short, since the command learns the id and the first text only after it


class _Preview:
    """The text that an agent writes, behind its first `offset` characters.

    It may differ from the answer. So a pipe gets only the answer, unless `stream` asks for more.
    """

    def __init__(self, session: Session, *, stream: bool | None, offset: int = 0) -> None:
        self.offset = offset
        self.is_watched = sys.stdout.isatty()
        self.is_result = self.is_watched or bool(stream)
        target = sys.stdout if self.is_result else sys.stderr
        self.printer = PreviewPrinter(target, has_marks=self.is_watched or not self.is_result)
        # In a pipe that gets the text, a step must not add a line feed to it.
        is_shared = self.is_watched or not self.is_result
        self.steps = StepPrinter(session, self.printer.end_line if is_shared else lambda: None)

    def show(self, piece: str) -> None:
        self.offset += len(piece)
        self.printer.write(piece)


@output.ignoring_closed_pipes()
def follow(
    session: Session,
    task: TaskInfo,
    timeout: str,
    save: answers.SaveOptions | None,
    *,
    stream: bool | None,
    skipped: int = 0,
    is_reply: bool = False,
) -> None:
    """Print the answer to a task. On a terminal, let the person reply to its questions."""
    # A node of the last release that still runs has no such key, and no pieces.
    has_preview = stream is not False and not session.as_json and "question" in task
    preview = _Preview(session, stream=stream, offset=skipped) if has_preview else None
    if preview is not None and is_reply:
        preview.steps.skip(task)
    is_patient = _is_patient(save)
    has_said = False
    while True:
        task = _wait(session, task, wait_s=span_s(timeout) - FIRST_POLL_S, preview=preview)
        if preview is not None:  # it may have ended before the first poll
            preview.steps.show(task)
        goes_on = is_patient and _is_at_work(session, task)
        if goes_on and has_said:
            continue
        if preview is not None and task["state"] != TaskState.COMPLETED:
            preview.printer.end_line()
        if task["final"]:
            print_result(session, task, save, preview)
            return
        if goes_on:
            has_said = True
            output.note(f"task {task['id'][:8]} is at work; Ctrl-C ends the wait, and not the task")
        elif not task.get("question"):
            raise _unanswered(session, task, timeout)
        else:
            task = _ask_person(session, task, save)


def wait_ended(session: Session, task: TaskInfo, *, wait_s: float) -> TaskInfo:
    """Return a task once it has ended or asks, or after `wait_s`; say what it waits for."""
    return _wait(session, task, wait_s=wait_s, outlasts=False)


def _is_patient(save: answers.SaveOptions | None) -> bool:
    """Return True if the command waits for files, and its user has not typed a time limit."""
    context = click.get_current_context(silent=True)
    source = context and context.get_parameter_source("timeout")
    return save is not None and source is click.core.ParameterSource.DEFAULT


def _is_at_work(session: Session, task: TaskInfo) -> bool:
    """Return True if the agent has reported progress, and nothing holds the task up."""
    if task["state"] != TaskState.WORKING or task["why"]:
        return False
    steps = cast("Generator[TaskStep]", session.call(operations.watch, task["id"]))
    with closing(steps):
        step = next(steps, None)
    return step is not None and bool(step.event["text"] or step.event["final"])  # just now


def _ask_person(session: Session, task: TaskInfo, save: answers.SaveOptions | None) -> TaskInfo:
    """Show the question of a task, and send the reply that a person types."""
    question = task["question"]
    short = task["id"][:8]
    assert question is not None, "the task asks"
    if not session.as_json:
        output.print_quoted(answers.text_of(session, task) or answers.data_of(task), is_alone=True)
    answers.save_and_report(session, task, save)
    hint = f"akshi-node task reply {short} TEXT"
    until = f"until {output.when(task['expires_ms'])} (with --expires, a task waits up to 30d)"
    waits = Unreachable(f"task {answers.shown_id(task)} waits for your reply {until}", hint=hint)
    if session.as_json or not (sys.stdin.isatty() and sys.stdout.isatty()):
        raise waits
    try:
        typed = click.prompt("reply", err=True)
    except click.Abort:
        raise waits from None
    parts = [session.node().upload(typed)]
    replied: TaskInfo = session.call(
        operations.reply, task["id"], parts=parts, question_id=question["id"]
    )
    return replied


def _wait(
    session: Session,
    task: TaskInfo,
    *,
    wait_s: float,
    preview: _Preview | None = None,
    outlasts: bool = True,
) -> TaskInfo:
    """Wait until the task ends or asks, and say once what it waits for.

    Compiling an agent takes no time, nor does text that a person sees arrive. The last word is not
    said here: who called gives it as the reason.
    """
    last_reason = ""
    compiled_s = 0.0
    try:
        while not task["final"] and wait_s > 0 and (preview or not task.get("question")):
            step_s, began_s = min(wait_s, POLL_S), time.monotonic()
            passed = {} if preview is None else {"shown": preview.offset}
            task = session.call(operations.wait, task["id"], wait_s=step_s, **passed)
            if preview is not None:
                preview.steps.show(task)
            if preview is not None and (piece := task.pop("piece", "")):
                preview.show(piece)
                step_s = 0.0 if preview.is_watched else time.monotonic() - began_s
            if task.get("question"):
                break
            if not _is_compiled_for(session, task):
                wait_s -= step_s
            elif (compiled_s := compiled_s + step_s) % PROGRESS_S < step_s:
                so_far = f"{task['why'].partition(' (')[0]}: {compiled_s:.0f} s so far"
                output.note(f"task {task['id'][:8]} waits: {so_far}")
            if task["final"] or wait_s <= 0 or task["why"] in ("", last_reason):
                continue
            last_reason = task["why"]
            if preview is not None:
                preview.printer.end_line()
            output.note(f"task {task['id'][:8]} waits: {last_reason}")
            is_there = task["direction"] == "sent"  # an own device can answer it here
            if hint := (is_there and _question(session, task)) or task["hint"]:
                output.hint(hint)
    except KeyboardInterrupt:
        if preview is not None:
            preview.printer.end_line()
        if outlasts:
            output.note(f"task {task['id'][:8]} goes on")
            output.hint(f"to cancel it: akshi-node task cancel {task['id'][:8]}")
        raise
    return task


def _is_compiled_for(session: Session, task: TaskInfo) -> bool:
    """Return whether the task waits for the first compilation of an agent here."""
    if task["final"] or task["direction"] != "local" or not task["why"]:
        return False
    agents = session.call(agents_operations.list_)
    return any(
        agent["name"] == task["agent"] and agent["state"] == "starting" and not agent["wasm_cid"]
        for agent in agents
    )


def _question(session: Session, task: TaskInfo) -> str:
    """Return the command that shows the question a task waits for, or an empty string."""
    waiting = session.call(approvals_operations.list_)
    is_about = approvals_operations.is_about
    ours = [task["id"]]
    why = task["why"]
    wait = task.get("wait_reason")
    ids = (info["id"] for info in waiting if is_about(info, ours, why=why, wait_reason=wait))
    return next((f"akshi-node approvals show {question}" for question in ids), "")


def _unanswered(session: Session, task: TaskInfo, timeout: str) -> Unreachable:
    """Return the error for a task that has not ended in time, with what it waits for."""
    question = _question(session, task)
    why = task["why"] or ("a person is asked" if question else "")
    state = TaskState(task["state"]).word
    return Unreachable(
        f"no answer within {timeout}; task {answers.shown_id(task)} is {state}"
        + (f": {why}" if why else ""),
        hint=question or task["hint"] or f"akshi-node task watch {task['id'][:8]}",
    )


@output.ignoring_closed_pipes()
def print_result(
    session: Session,
    task: TaskInfo,
    save: answers.SaveOptions | None = None,
    preview: _Preview | None = None,
) -> None:
    """Print the answer of a finished task, or raise an error if it was not completed."""
    if task["state"] == TaskState.COMPLETED:
        text = "" if session.as_json else answers.text_of(session, task) or answers.data_of(task)
        if preview is not None and preview.printer.shown:
            if preview.is_result:
                preview.show(operations.rest_of(text, shown=preview.printer.shown))
                text = ""
            preview.printer.end_line()
        if text:
            output.print_quoted(text, is_alone=True)
        answers.save_and_report(session, task, save)
        if save is None:
            hint_checkout(session, task)
        return
    if session.as_json:
        output.print_json(task)
    raise answers.failure_of(task)


def hint_checkout(session: Session, task: TaskInfo) -> None:
    """Tell a person the command that makes a branch of a coding agent's answer."""
    if session.as_json or not sys.stdout.isatty() or not task.get("step_count"):
        return
    from akshi_mesh.client import parts_of
    from akshi_mesh.presentation.diff import is_patch

    is_own = task["direction"] != "received" and not task["client"]
    if is_own and task["context_id"] != task["id"] and any(map(is_patch, parts_of(task))):
        target = f"{task['pool'] or node_names(session)(task['peer'])}/{task['agent']}"
        name = shlex.join(options_for(session, task["context_id"])[1:])
        command = f"akshi-node task checkout {shlex.quote(target)} --conversation {name}"
        output.hint(f"for a branch, in your repository: {command}")
