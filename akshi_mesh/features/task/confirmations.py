"""Store and list confirmations: the node's own reports of what the owner's tasks have changed.

A model can claim an action that it never took, so the node reports each change itself. It also
reports when a fallback model answers. `confirmation_steps.py` defines how they are stored.

To confirm a new kind of change, call `node.task.confirm` or `Ports.confirmations` in the
transaction that makes it. The gate stores the call's result in that transaction too, so a replay
repeats neither the change nor its confirmation. Spec: docs/spec/tasks.md, "Confirmations".
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, replace
from typing import Final

import structlog

from akshi_mesh.features.task.confirmation_steps import (
    CHANGE,
    ChangeRecord,
    ChangeSubject,
    FallbackRecord,
    FullTextChunk,
    Record,
    chunks_of,
    decode,
    encode,
)
from akshi_mesh.features.task.operations import Confirmation, ConfirmedChange
from akshi_mesh.presentation.exact import exact, exact_change, revealed
from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.capabilities.confirmations import (
    IS_CALL_APPROVED,
    QUOTE_CHARS_MAX,
    ModelTakeover,
    UndoableChange,
)
from sandbox.errors import FaultCode, PortRefused
from sandbox.formats.plain_text import truncate
from sandbox.ports import TaskRun
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.errors import MalformedTask
from sync.tasks.steps import WorkStep

RECENT_READ_MAX: Final = 100  # steps that `recent` reads per device, before filtering them
log = structlog.get_logger()


@dataclass(eq=False, repr=False)
class TaskConfirmations:
    """Records and lists the confirmations of tasks. Implements `ConfirmationPort`.

    Attributes:
        is_owner: Returns whether the owner sent a task directly.
        is_own_device: Returns whether a node is another of the owner's devices.
        own_devices: Returns the keys of the owner's other devices.
        name_of: Returns the name under which a node is shown.
        redact: Removes secrets from a text.
        require_flush: Holds back messages to peers until the open transaction is on disk.
        on_attended: Each takes the task ID and number of a confirmation that a chat should show.
    """

    mesh: SyncEngine
    _: KW_ONLY
    is_owner: Callable[[TaskRun], bool]
    is_own_device: Callable[[bytes], bool]
    own_devices: Callable[[], Iterable[bytes]]
    name_of: Callable[[bytes], str]
    redact: Callable[[str], str]
    require_flush: Callable[[], None]
    clock: Callable[[], Moment]
    on_attended: Sequence[Callable[[bytes, int], None]]

    def confirm(self, task: TaskRun, sentence: str, quote: str) -> None:
        """Record a change, in the transaction that makes it, if the task is the owner's.

        Raises:
            PortRefused: The task has ended, or storage is unavailable.
        """
        self._store(task, self._change_record(sentence, quote))

    def _change_record(self, sentence: str, quote: str) -> ChangeRecord:
        # Redact first, because shortening could cut a secret in half.
        change = ChangeRecord(self.redact(sentence), truncate(self.redact(quote), QUOTE_CHARS_MAX))
        # The approval request for deleting a fact shows only the search words, so the owner has
        # not seen the fact itself.
        is_approved = IS_CALL_APPROVED.get() and change.subject is not ChangeSubject.FACT_DELETED
        return replace(change, is_approved=is_approved)

    @refuse_without_storage()
    def confirm_undoable(self, task_id: bytes, change: UndoableChange) -> None:
        """Like `confirm`, for a change that can be undone. The task may have ended."""
        # The full text comes first, so that a chat cannot show the confirmation without it.
        records: list[Record] = [
            *chunks_of(self.redact(change.whole)),
            self._change_record(change.sentence, change.quote),
        ]
        with suppress(MalformedTask):  # the owner has deleted the task
            self._append(task_id, records, is_attended=change.is_attended, may_have_ended=True)

    def note_takeover(self, task: TaskRun, takeover: ModelTakeover) -> None:
        """Report that a fallback model is answering, once per task and outage."""
        sentence = (
            f"The model {takeover.preferred} {takeover.why}. "
            f"The fallback model {takeover.fallback} is answering instead."
        )
        try:
            with refuse_without_storage():
                earlier = map(decode, self.mesh.tasks.views.confirmations.of(task.id))
            reported = {old.outage_id for old in earlier if isinstance(old, FallbackRecord)}
            if takeover.outage_id not in reported:
                self._store(task, FallbackRecord(sentence, takeover.outage_id))
        except PortRefused as refused:
            # Do not fail a model call that is already paid for. The next turn reports the outage.
            log.info("task.unconfirmed", task=task.id.hex(), why=refused.why)

    @refuse_without_storage()
    def _store(self, task: TaskRun, record: Record) -> None:
        if not self.is_owner(task):
            return
        try:
            self._append(task.id, [record], is_attended=task.is_attended, may_have_ended=False)
        except MalformedTask as ended:
            raise PortRefused(FaultCode.CANCELLED, "the task has ended") from ended

    def _append(
        self, task_id: bytes, records: Iterable[Record], *, is_attended: bool, may_have_ended: bool
    ) -> None:
        """Store `records` atomically. `is_attended` means that a chat is expected to show them."""
        tasks = self.mesh.tasks
        with self.mesh.transaction():
            for record in records:
                effects = tasks.record_confirmation(
                    task_id, encode(record), self.clock(), may_have_ended=may_have_ended
                )
                self.mesh.after_commit(effects)
            if is_attended:
                for listener in self.on_attended:
                    listener(task_id, tasks.views.confirmations.count(task_id))
            self.require_flush()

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
            row
            for peer in peers
            for row in views.confirmations.latest(peer, CHANGE, limit=RECENT_READ_MAX)
        ]
        changes: list[ConfirmedChange] = []
        for _position, task_id, step in sorted(rows, reverse=True):
            if len(changes) >= limit:
                break
            change = decode(step)
            assert isinstance(change, ChangeRecord), "the query selects only this kind"
            if change.subject is ChangeSubject.FACT_UNCHANGED:
                continue
            if change.subject in (ChangeSubject.FACT_STORED, ChangeSubject.FACT_DELETED):
                change = change.without_quote()
            shown = _escaped(step.number, change)
            task = views.get(task_id)
            at_ms = task.ended_ms or task.created_ms
            changes.append(
                ConfirmedChange(task_id.hex(), task.agent, at_ms, shown.text, shown.quote)
            )
        return changes


def _confirmations_in(steps: Iterable[WorkStep]) -> Iterator[Confirmation]:
    """Yield the confirmations in `steps`, escaped for display."""
    chunks: list[str] = []  # the full text of the next change
    for step in steps:
        match decode(step):
            case FullTextChunk(text):
                chunks.append(text)
                continue
            case FallbackRecord(sentence, outage_id):
                shown = Confirmation(step.number, revealed(sentence), condition=outage_id)
            case ChangeRecord() as change:
                shown = _escaped(step.number, change)
        full_text = "".join(chunks)
        lines = tuple(exact_change(full_text)) if full_text else ()
        yield replace(shown, lines=lines, can_undo=bool(chunks))
        chunks = []


def _escaped(number: int, change: ChangeRecord) -> Confirmation:
    # Truncate again, because the record may come from another node.
    lines = truncate(change.quote, QUOTE_CHARS_MAX).split("\n")
    quote = "↵".join(map(exact, lines))
    return Confirmation(number, revealed(change.sentence), quote, is_approved=change.is_approved)
