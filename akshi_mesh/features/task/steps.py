"""Store a coding agent's steps (`StepPort`), and convert them to their API form."""

import json
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass, replace
from typing import Any, cast

from akshi_mesh.features.task.operations import AgentStep
from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.errors import FaultCode, PortRefused
from sandbox.ports import TaskRun
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.errors import MalformedTask
from sync.tasks.steps import RESUME, WorkStep
from sync.tasks.store import TaskStore


@dataclass(eq=False, repr=False)
class StepAdapter:
    """Stores the steps (tool calls) that a coding agent reports for a task.

    Secrets are redacted before truncation, which could otherwise cut one in half and hide it from
    the redactor.
    """

    mesh: SyncEngine
    store: TaskStore
    _: KW_ONLY
    cleaned: Callable[[str], str]  # redacts text that goes to the owner
    cleaned_for_others: Callable[[str], str]
    clock: Callable[[], Moment]

    def record(self, task: TaskRun, step_json: str) -> int:
        try:
            step = WorkStep.read(json.loads(step_json))
        except (MalformedTask, ValueError, RecursionError) as malformed:
            raise PortRefused(
                FaultCode.INVALID, f"invalid progress report: expected a step: {malformed}"
            ) from malformed
        peer, chain = self.mesh.tasks.views.sender_of(task.id)
        cleaned = self.cleaned if peer == self.mesh.me and not chain else self.cleaned_for_others
        kind = "other" if step.kind == RESUME else step.kind  # only the node may report a resume
        step = replace(step, kind=kind, title=cleaned(step.title), output=cleaned(step.output))
        return self._store(task, step)

    def note_resumed(self, task: TaskRun, why: str) -> None:
        self._store(task, WorkStep(0, RESUME, why, "completed"))

    @refuse_without_storage()
    def keep_note(self, task: TaskRun, note: str) -> None:
        stored = self.store.received.get(task.id)
        # A replay finds the same steps again, one by one.
        if stored is not None and not stored.steps_note.startswith(note):
            with self.store.database.transaction():
                self.store.received.set_steps_note(task.id, self.cleaned_for_others(note))

    @refuse_without_storage()
    def _store(self, task: TaskRun, step: WorkStep) -> int:
        try:
            with self.mesh.transaction():
                number, effects = self.mesh.tasks.record_step(task.id, step, self.clock())
                self.mesh.after_commit(effects)
        except MalformedTask as refusal:
            raise PortRefused(FaultCode.INVALID, str(refusal)) from refusal
        return number


def as_shown(steps: Sequence[WorkStep], *, is_ended: bool) -> list[AgentStep]:
    """Convert a task's stored steps (tool calls) to their API form.

    A step that is stored as "running" is reported as "unfinished" if the task has ended
    (`is_ended`), or was interrupted and resumed after that step.
    """
    resumed = max((step.number for step in steps if step.kind == RESUME), default=0)

    def shown(step: WorkStep) -> AgentStep:
        is_cut = step.status == "running" and (is_ended or step.number < resumed)
        status = cast(Any, "unfinished" if is_cut else step.status)
        return AgentStep(step.number, step.kind, step.title, status, step.exit_code, step.output)

    return list(map(shown, steps))
