"""Store and list confirmations: the node's own reports of what the owner's tasks have changed.

A model can claim an action that it never took, so the node reports each change itself. It also
reports when a fallback model answers. Confirmations are stored as `WorkStep` records of their task.

To confirm a new kind of change, call `node.hooks.confirm` or `Ports.confirmations` in the
transaction that makes it. The gate stores the call's result in that transaction too, so a replay
repeats neither the change nor its confirmation. Spec: docs/spec/tasks.md, "Confirmations".
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, replace
from typing import Final

import structlog

from akshi_mesh.features.task.operations import Confirmation, ConfirmedChange
from akshi_mesh.presentation.exact import exact, exact_change, revealed
from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.capabilities.confirmations import (
    FACT_DELETED,
    FACT_MADE_ORDINARY,
    FACT_NOT_DELETED,
    FACT_NOT_STORED,
    FACT_STORED,
    IS_CALL_APPROVED,
    ModelTakeover,
    UndoableChange,
)
from sandbox.errors import FaultCode, PortRefused
from sandbox.formats.plain_text import truncate
from sandbox.ports import TaskRun
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.errors import MalformedTask
from sync.tasks.steps import NOTICE, TEXT_BYTES_MAX, UNDOABLE, WorkStep

QUOTE_CHARS_MAX: Final = 120  # about three lines on a phone
CHANGE: Final = "edit"  # the step kind for a change; the step's output quotes the agent
APPROVED: Final = 0  # the exit code of a change whose text an approval request has shown
PIECE_CHARS: Final = TEXT_BYTES_MAX // 4  # so that storing a step never cuts it
RECENT_READ_MAX: Final = 100  # steps read per device, before those without a change are dropped
log = structlog.get_logger()


@dataclass(eq=False, repr=False)
class TaskConfirmations:
    """Records and lists the confirmations of tasks. Implements `ConfirmationPort`.

    Attributes:
        is_owner: Returns whether the owner sent a task directly.
        is_own_device: Returns whether a node is another of the owner's devices.
        own_devices: Returns those devices.
        cleaned: Redacts secrets.
        require_flush: Holds back messages to peers until the open transaction is on disk.
        expect_shown: Takes the task ID and the number of a confirmation that a chat should show.
    """

    mesh: SyncEngine
    _: KW_ONLY
    is_owner: Callable[[TaskRun], bool]
    is_own_device: Callable[[bytes], bool]
    own_devices: Callable[[], Iterable[bytes]]
    name_of: Callable[[bytes], str]
    cleaned: Callable[[str], str]
    require_flush: Callable[[], None]
    clock: Callable[[], Moment]
    expect_shown: Callable[[bytes, int], None]

    def confirm(self, task: TaskRun, sentence: str, quote: str) -> None:
        self._record(task, self._step_of(sentence, quote))

    def _step_of(self, sentence: str, quote: str) -> WorkStep:
        # Redact first, because shortening could cut a secret in half.
        quote = truncate(self.cleaned(quote), QUOTE_CHARS_MAX)
        # A request to forget shows the words to search for, and not the fact that they match.
        code = APPROVED if IS_CALL_APPROVED.get() and FACT_DELETED not in sentence else None
        return WorkStep(0, CHANGE, self.cleaned(sentence), "completed", code, quote)

    @refuse_without_storage()
    def confirm_undoable(self, task_id: bytes, change: UndoableChange) -> None:
        whole = self.cleaned(change.whole)
        # The pieces come first, so that no chat shows the confirmation before it has all of them.
        steps = [
            WorkStep(0, UNDOABLE, "", "completed", output=whole[start : start + PIECE_CHARS])
            for start in range(0, len(whole) or 1, PIECE_CHARS)
        ]
        steps.append(self._step_of(change.sentence, change.quote))
        tasks = self.mesh.tasks
        with suppress(MalformedTask), self.mesh.transaction():  # the owner has deleted the task
            for step in steps:
                effects = tasks.record_confirmation(
                    task_id, step, self.clock(), may_have_ended=True
                )
                self.mesh.after_commit(effects)
            if change.is_attended:
                self.expect_shown(task_id, tasks.views.confirmations.count(task_id))
            self.require_flush()

    def note_takeover(self, task: TaskRun, takeover: ModelTakeover) -> None:
        sentence = (
            f"The model {takeover.preferred} {takeover.why}. "
            f"The fallback model {takeover.fallback} is answering instead."
        )
        step = WorkStep(0, NOTICE, sentence, "completed", output=takeover.outage_id)
        try:
            with refuse_without_storage():
                earlier = self.mesh.tasks.views.confirmations.of(task.id)
            if not any(old.kind == NOTICE and old.output == step.output for old in earlier):
                self._record(task, step)
        except PortRefused as refused:
            # Do not fail a model call that is already paid for. The next turn reports the outage.
            log.info("task.unconfirmed", task=task.id.hex(), why=refused.why)

    @refuse_without_storage()
    def _record(self, task: TaskRun, step: WorkStep) -> None:
        if not self.is_owner(task):
            return
        try:
            with self.mesh.transaction():
                self.mesh.after_commit(
                    self.mesh.tasks.record_confirmation(task.id, step, self.clock())
                )
                if task.is_attended:
                    self.expect_shown(task.id, self.mesh.tasks.views.confirmations.count(task.id))
                self.require_flush()
        except MalformedTask as ended:
            raise PortRefused(FaultCode.CANCELLED, "the task has ended") from ended

    def of(self, task_id: bytes, peer: bytes) -> list[Confirmation]:
        """Return the confirmations of a task that was exchanged with `peer`, ready for display."""
        steps = self.mesh.tasks.views.confirmations.of(task_id)
        shown = list(_joined(steps))
        # Numbers start at 1, and only the latest confirmations are kept.
        lost = steps[0].number - 1 if steps else 0
        if lost:
            shown.insert(0, Confirmation(lost, f"{lost} earlier changes are not listed."))
        if peer == self.mesh.me or self.is_own_device(peer):
            return shown
        # Only the owner's devices may speak in the node's own voice.
        return [replace(item, text=f"{self.name_of(peer)} reports: {item.text}") for item in shown]

    def recent(self, limit: int) -> list[ConfirmedChange]:
        """Return the latest changes that this node or an own device has confirmed, newest first.

        A confirmation without a quote is left out. Most of those are advice about another change.
        Facts are not quoted, because one may have been forgotten since, here or on another device.
        """
        views = self.mesh.tasks.views
        peers = {self.mesh.me, *self.own_devices()}
        rows = [
            (position, task_id, step)
            for peer in peers
            for position, task_id, step in views.confirmations.latest(
                peer, CHANGE, limit=RECENT_READ_MAX
            )
            if not step.title.startswith((FACT_NOT_STORED, FACT_NOT_DELETED))
        ]
        changes = []
        for _, task_id, step in sorted(rows, reverse=True)[:limit]:
            task = views.get(task_id)
            shown = _as_shown(step)
            if step.title.startswith((FACT_STORED, FACT_DELETED, FACT_MADE_ORDINARY)):
                shown = replace(shown, text=shown.text.removesuffix(":"), quote="")
            at_ms = task.ended_ms or task.created_ms
            changes.append(
                ConfirmedChange(task_id.hex(), task.agent, at_ms, shown.text, shown.quote)
            )
        return changes


def _joined(steps: Iterable[WorkStep]) -> Iterator[Confirmation]:
    """Yield the confirmations, each with the pieces of text that precede it."""
    pieces: list[str] = []
    for step in steps:
        if step.kind == UNDOABLE:
            pieces.append(step.output)
            continue
        lines = tuple(exact_change("".join(pieces))) if any(pieces) else ()
        yield replace(_as_shown(step), lines=lines, can_undo=bool(pieces))
        pieces = []


def _as_shown(step: WorkStep) -> Confirmation:
    text = revealed(step.title)
    if step.kind == NOTICE:
        return Confirmation(step.number, text, condition=step.output)
    lines = truncate(step.output, QUOTE_CHARS_MAX).split("\n")
    quote = "↵".join(map(exact, lines))
    return Confirmation(step.number, text, quote, is_approved=step.exit_code == APPROVED)
