"""Print the steps of a coding agent. They are its words, so they are printed as untrusted text."""

import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from akshi_mesh.api.errors import NotFound
from akshi_mesh.cli import output
from akshi_mesh.cli.preview import PreviewPrinter
from akshi_mesh.cli.session import Session
from akshi_mesh.features.task import operations
from akshi_mesh.features.task.operations import AgentStep, TaskInfo
from akshi_mesh.presentation.escape import lines_for
from sandbox.formats.plain_text import truncate

TITLE_CHARS_MAX: Final = 200  # while a task runs; `task get` prints all that is kept
LINES_MAX: Final = 3  # likewise, of the output of a command or of a step that has failed


def steps_of(session: Session, task: TaskInfo) -> list[AgentStep]:
    """Return the kept steps of a task."""
    return session.call(operations.steps, task["id"]) if task.get("step_count") else []


def print_steps(steps: list[AgentStep]) -> None:
    """Print steps as a part of the result, each with the end of its output."""
    if steps and steps[0].number > 1:
        output.print_lines(f"steps 1 to {steps[0].number - 1} are not kept")
    for step in steps:
        output.print_wrapped(_line(step, step.title))
        if step.output:
            output.print_quoted(step.output)


def _line(step: AgentStep, title: str) -> str:
    # The outcome stands before the agent's words, which could imitate one.
    return f"step {step.number}, {step.verb}{f' ({step.outcome})' * bool(step.outcome)}: {title}"


class StepPrinter:
    """Prints the steps of a running task on standard error: each when it is seen, and at its end.

    `make_room` is called before each line.
    """

    def __init__(self, session: Session, make_room: Callable[[], None] = lambda: None) -> None:
        self.has_steps = False
        self._session = session
        self._make_room = make_room
        self._seen = 0  # the number of the last step
        self._running: dict[int, str] = {}  # the titles that were printed

    def skip(self, task: TaskInfo) -> None:
        """Leave out the steps that `task` has so far."""
        self._seen = task.get("step_count", 0)

    def show(self, task: TaskInfo) -> None:
        """Print what is new, up to the last step of `task`: later ones follow later text."""
        count = task.get("step_count", 0)
        self.has_steps = bool(count)
        if count <= self._seen and not self._running:
            return
        after = min(self._running, default=self._seen + 1) - 1
        with suppress(NotFound):  # it has been deleted meanwhile
            for step in self._session.call(operations.steps, task["id"], after=after):
                if self._seen < step.number <= count or step.number in self._running:
                    self._show(step)
        self._seen = count

    def _show(self, step: AgentStep) -> None:
        printed = self._running.pop(step.number, None)
        if step.status == "running":
            self._running[step.number] = step.title
            if printed == step.title:
                return
        self._make_room()
        for line in lines_for(sys.stderr, _line(step, truncate(step.title, TITLE_CHARS_MAX))):
            print(line, file=sys.stderr, flush=True)
        if step.output and (step.kind == "execute" or step.has_failed):
            end = "\n".join(step.output.split("\n")[-LINES_MAX:])
            PreviewPrinter(sys.stderr, has_marks=True).write(f"{end}\n")
