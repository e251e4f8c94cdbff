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
# A confirmation reuses the fields of `WorkStep`: `title` holds the node's sentence, `output` quotes
# the agent, and `exit_code` is APPROVED if the owner has seen the change in an approval request.
CHANGE: Final = "edit"  # the step kind for a change
APPROVED: Final = 0
PIECE_CHARS: Final = TEXT_BYTES_MAX // 4  # fits in a step, even at 4 bytes of UTF-8 per character
RECENT_READ_MAX: Final = 100  # steps that `recent` reads per device, before filtering them
log = structlog.get_logger()


@dataclass(eq=False, repr=False)
class TaskConfirmations:
    """Records and lists the confirmations of tasks. Implements `ConfirmationPort`.

    Attributes:
        is_owner: Returns whether the owner sent a task directly.
        is_own_device: Returns whether a node is another of the owner's devices.
        own_devices: Returns the keys of the owner's other devices.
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
        self._record(task, self._change_step(sentence, quote))

    def _change_step(self, sentence: str, quote: str) -> WorkStep:
        # Redact first, because shortening could cut a secret in half.
        quote = truncate(self.cleaned(quote), QUOTE_CHARS_MAX)
        # The approval request for deleting a fact shows only the search words, so the owner has
        # not seen the fact itself.
        is_approved = IS_CALL_APPROVED.get() and FACT_DELETED not in sentence
        exit_code = APPROVED if is_approved else None
        return _new_step(CHANGE, self.cleaned(sentence), output=quote, exit_code=exit_code)

    @refuse_without_storage()
    def confirm_undoable(self, task_id: bytes, change: UndoableChange) -> None:
        """Store the full text of a change in UNDOABLE steps, followed by its confirmation.

        With this order, a chat cannot show the confirmation before it has the full text.
        """
        whole = self.cleaned(change.whole)
        # An empty text still needs one step, because that step marks the change as undoable.
        starts = range(0, len(whole) or 1, PIECE_CHARS)
        steps = [_new_step(UNDOABLE, "", output=whole[at : at + PIECE_CHARS]) for at in starts]
        steps.append(self._change_step(change.sentence, change.quote))
        tasks = self.mesh.tasks
        # MalformedTask means that the owner has deleted the task.
        with suppress(MalformedTask), self.mesh.transaction():
            for step in steps:
                effects = tasks.record_confirmation(
                    task_id, step, self.clock(), may_have_ended=True
                )
                self.mesh.after_commit(effects)
            if change.is_attended:
                self.expect_shown(task_id, tasks.views.confirmations.count(task_id))
            self.require_flush()

    def note_takeover(self, task: TaskRun, takeover: ModelTakeover) -> None:
        """Report that a fallback model is answering, once per task and outage."""
        sentence = (
            f"The model {takeover.preferred} {takeover.why}. "
            f"The fallback model {takeover.fallback} is answering instead."
        )
        step = _new_step(NOTICE, sentence, output=takeover.outage_id)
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
        tasks = self.mesh.tasks
        try:
            with self.mesh.transaction():
                self.mesh.after_commit(tasks.record_confirmation(task.id, step, self.clock()))
                if task.is_attended:
                    self.expect_shown(task.id, tasks.views.confirmations.count(task.id))
                self.require_flush()
        except MalformedTask as ended:
            raise PortRefused(FaultCode.CANCELLED, "the task has ended") from ended

    def of(self, task_id: bytes, peer: bytes) -> list[Confirmation]:
        """Return the confirmations of a task that was exchanged with `peer`, ready for display."""
        steps = self.mesh.tasks.views.confirmations.of(task_id)
        shown = list(_confirmations_in(steps))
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

        Confirmations without a quote are left out, because most are advice about another change.
        The text of a fact is omitted, because the owner may have deleted that fact on any device.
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


def _new_step(kind: str, title: str, *, output: str, exit_code: int | None = None) -> WorkStep:
    """Return a completed step. Its number is assigned when it is stored."""
    return WorkStep(0, kind, title, status="completed", exit_code=exit_code, output=output)


def _confirmations_in(steps: Iterable[WorkStep]) -> Iterator[Confirmation]:
    """Yield the confirmations, each with the full text from the UNDOABLE steps that precede it."""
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
