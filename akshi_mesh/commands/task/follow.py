"""Follow a task on the command line: stream its text, relay its questions and print its result."""

import shlex
import sys
import time
from collections.abc import Generator
from contextlib import closing
from typing import cast

import click

from akshi_mesh.cli import answers, output
from akshi_mesh.cli.conversations import hint_delegated, node_names, options_for
from akshi_mesh.cli.preview import PreviewPrinter, answer_printer
from akshi_mesh.cli.session import Session
from akshi_mesh.cli.step_printer import StepPrinter
from akshi_mesh.config.time_text import span_s
from akshi_mesh.errors import Unreachable
from akshi_mesh.features.agents import operations as agents_operations
from akshi_mesh.features.approvals import operations as approvals_operations
from akshi_mesh.features.task import operations
from akshi_mesh.features.task.operations import TaskInfo, TaskStep
from akshi_mesh.presentation import human
from akshi_mesh.presentation.questions import reply_command
from sync.tasks.states import TaskState

PROGRESS_S = 6.0  # interval between progress notes while an agent compiles
POLL_S = 2.0  # after this long, the command reports why the task is waiting
FIRST_POLL_S = 0.1  # short, because the task id and first text only arrive after this poll


class _Preview:
    """Prints an agent's text as it is streamed, skipping the first `offset` characters.

    Streamed text may differ from the final result. So if stdout is a pipe, the text goes to stderr
    unless `stream` is set.
    """

    def __init__(self, session: Session, *, stream: bool | None, offset: int = 0) -> None:
        self.offset = offset
        self.is_watched = sys.stdout.isatty()
        self.is_result = self.is_watched or bool(stream)
        target = sys.stdout if self.is_result else sys.stderr
        plain = PreviewPrinter(target, has_marks=not self.is_result)
        self.printer = answer_printer() if self.is_watched else plain
        # When the text is streamed to a pipe, printing a step must not add a newline to it.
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
    """Wait for a task and print its result. On a terminal, prompt for replies to its questions."""
    has_preview = stream is not False and not session.as_json
    preview = _Preview(session, stream=stream, offset=skipped) if has_preview else None
    if preview is not None and is_reply:
        preview.steps.skip(task)
    is_patient = _is_patient(save)
    has_noted = False
    while True:
        task = _wait(session, task, wait_s=span_s(timeout) - FIRST_POLL_S, preview=preview)
        if preview is not None:  # the task may have ended before the first poll
            preview.steps.show(task)
        keeps_waiting = is_patient and _is_making_progress(session, task)
        if keeps_waiting and has_noted:
            continue
        if preview is not None and task["state"] != TaskState.COMPLETED:
            preview.printer.end_line()
        if task["final"]:
            print_result(session, task, save, preview)
            return
        if keeps_waiting:
            has_noted = True
            output.note(
                f"task {task['id'][:8]} is still running; Ctrl-C stops waiting but does not "
                "cancel it"
            )
        elif not task.get("question"):
            raise _unanswered(session, task, timeout)
        else:
            task = _prompt_for_reply(session, task, save)


def wait_ended(session: Session, task: TaskInfo, *, wait_s: float) -> TaskInfo:
    """Wait up to `wait_s` for a task to end or ask a question. Print the reason for any delay."""
    return _wait(session, task, wait_s=wait_s, outlasts=False)


def _is_patient(save: answers.SaveOptions | None) -> bool:
    """Return whether --save was given without an explicit --timeout."""
    context = click.get_current_context(silent=True)
    source = context and context.get_parameter_source("timeout")
    return save is not None and source is click.core.ParameterSource.DEFAULT


def _is_making_progress(session: Session, task: TaskInfo) -> bool:
    """Return whether the agent has reported progress and the task is not blocked."""
    if task["state"] != TaskState.WORKING or task["why"]:
        return False
    steps = cast("Generator[TaskStep]", session.call(operations.watch, task["id"]))
    with closing(steps):
        step = next(steps, None)
    # It may have just ended.
    return step is not None and bool(step.event["text"] or step.event["final"])


def _prompt_for_reply(
    session: Session, task: TaskInfo, save: answers.SaveOptions | None
) -> TaskInfo:
    """Print a task's question, and send the user's reply. Raises Unreachable if not interactive."""
    question = task["question"]
    assert question is not None, "the task asks"
    if not session.as_json:
        answers.print_text_or_data(session, task)
    answers.save_and_report(session, task, save)
    hint = reply_command(task["id"], question["id"])
    until = f"until {human.when(task['expires_ms'])}"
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
    """Wait up to `wait_s` for a task to end or ask a question, and return its latest state.

    Each new reason for a delay is printed, except at the timeout, which the caller reports. Time
    spent compiling the agent or streaming text to a terminal does not count against `wait_s`. With
    `outlasts`, Ctrl-C prints a note that the task is still running.
    """
    last_reason = ""
    compiled_s = 0.0
    try:
        while not task["final"] and wait_s > 0 and (preview or not task.get("question")):
            step_s = min(wait_s, POLL_S)
            began_s = time.monotonic()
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
                so_far = f"agent {task['agent']} is being compiled: {compiled_s:.0f} s so far"
                output.note(f"task {task['id'][:8]} waits: {so_far}")
            if task["final"] or wait_s <= 0 or task["why"] in ("", last_reason):
                continue
            last_reason = task["why"]
            if preview is not None:
                preview.printer.end_line()
            output.note(f"task {task['id'][:8]} waits: {last_reason}")
            # An own device can approve the remote request from here.
            is_remote = task["direction"] == "sent"
            if hint := (is_remote and _approval_hint(session, task)) or task["hint"]:
                output.hint(hint)
    except KeyboardInterrupt:
        if preview is not None:
            preview.printer.end_line()
        if outlasts:
            output.note(f"task {task['id'][:8]} is still running")
            output.hint(f"to cancel it: akshi-node task cancel {task['id'][:8]}")
        raise
    return task


def _is_compiled_for(session: Session, task: TaskInfo) -> bool:
    """Return whether the task is waiting for a local agent's first compilation."""
    if task["final"] or task["direction"] != "local" or not task["why"]:
        return False
    agents = session.call(agents_operations.list_)
    return any(
        agent["name"] == task["agent"] and agent["state"] == "starting" and not agent["wasm_cid"]
        for agent in agents
    )


def _approval_hint(session: Session, task: TaskInfo) -> str:
    """Return the command that shows the approval request blocking a task, or an empty string."""
    waiting = session.call(approvals_operations.list_)
    is_about = approvals_operations.is_about
    ours = [task["id"]]
    ids = (
        info["id"]
        for info in waiting
        if is_about(info, ours, wait_reason=task["wait_reason"])
        or approvals_operations.is_delegated_by(info, task)
    )
    return next((f"akshi-node approvals show {question}" for question in ids), "")


def _unanswered(session: Session, task: TaskInfo, timeout: str) -> Unreachable:
    """Return the timeout error for a task, including the reason for the delay."""
    question = _approval_hint(session, task)
    why = task["why"] or ("waiting for approval" if question else "")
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
        is_printed = session.as_json
        if preview is not None and preview.printer.shown:
            if preview.is_result:
                text = answers.text_of(session, task) or answers.data_of(session, task)
                preview.show(operations.rest_of(text, shown=preview.printer.shown))
                is_printed = True
            preview.printer.end_line()
        if not is_printed:
            answers.print_text_or_data(session, task)
        answers.save_and_report(session, task, save)
        if save is None:
            hint_checkout(session, task)
        return
    if session.as_json:
        output.print_json(task)
    raise answers.failure_of(task)


def hint_checkout(session: Session, task: TaskInfo) -> None:
    """Suggest `task checkout` if a coding agent's result has a patch."""
    if session.as_json or not task.get("step_count"):
        return
    from akshi_mesh.client import parts_of
    from akshi_mesh.presentation.delegated import is_delegated
    from akshi_mesh.presentation.diff import is_patch

    is_own = task["direction"] != "received" and not task["client"]
    patches = list(filter(is_patch, parts_of(task))) if is_own else []
    if any(map(is_delegated, patches)):
        hint_delegated(session, patches)
    elif patches and task["context_id"] != task["id"]:
        target = f"{task['pool'] or node_names(session)(task['peer'])}/{task['agent']}"
        name = shlex.join(options_for(session, task["context_id"])[1:])
        command = f"akshi-node task checkout {shlex.quote(target)} --conversation {name}"
        output.hint(f"to get a branch, run in your repository: {command}")
