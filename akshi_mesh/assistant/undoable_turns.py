"""Let a turn's changes skip approval, provided that the owner sees them in full and can undo them.

A *turn* is one task of a conversation. This applies to agents with `ask_less`, and is shared by
notes and schedules, because a turn has one size limit for both. The rules themselves are in
`sandbox.assistant.rules.undoable`. Spec: docs/spec/labels.md, "Changes that can be undone".
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass, replace

from akshi_mesh.assistant.turn_changes import IRREVERSIBLE, TurnLog
from akshi_mesh.presentation.chat_text import (
    LINE_CHARS,
    escape_link_syntax,
    quoted_line,
    utf16_units,
)
from akshi_mesh.presentation.exact import exact_change
from akshi_mesh.presentation.source_kinds import join_kinds, kinds_of
from sandbox.agent_spec import AgentSpec
from sandbox.assistant.rules import undoable
from sandbox.assistant.rules.undoable import ShownSize
from sandbox.capabilities.confirmations import UndoableChange
from sandbox.ports import Ports, TaskRun
from sandbox.rules.labels import SPEECH, LabelRules


class UndoConflict(Exception):
    """A note has changed in a way that prevents an undo. The message says how."""


@dataclass(frozen=True, slots=True)
class UndoableTurns:
    """Applies a turn's size limit, and records and confirms its changes.

    The methods that write use the caller's transaction, and raise PortRefused if they cannot store
    the confirmation. `conversation_of` returns the key of a task's conversation, if it has one.
    """

    log: TurnLog
    ports: Ports
    agents: Callable[[], Collection[AgentSpec]]
    conversation_of: Callable[[TaskRun], bytes | None]

    def rules_of(self, task: TaskRun) -> LabelRules | None:
        return next((spec.labels for spec in self.agents() if spec.name == task.agent), None)

    def zone_of(self, task: TaskRun) -> str:
        return next((spec.timezone for spec in self.agents() if spec.name == task.agent), "")

    def is_recorded(self, task: TaskRun) -> bool:
        """Return whether the task's agent has `ask_less`, so that its changes are recorded."""
        rules = self.rules_of(task)
        return rules is not None and rules.ask_less

    def may_skip_approval(
        self, task: TaskRun, change: UndoableChange, *, is_schedule: bool
    ) -> bool:
        """Return whether the owner attends the task, and `change` fits the turn's size limit."""
        if not undoable.applies(self.rules_of(task), is_attended=task.is_attended):
            return False
        size = shown_size(self._with_sources(task, change), is_schedule=is_schedule)
        return undoable.fits(self.log.shown_size(task.id), size)

    def add_schedule_change(self, task: TaskRun, change: UndoableChange, undo_record: str) -> None:
        """Record and confirm a change to a schedule. `undo_record` says how to revert it."""
        change = self._with_sources(task, change)
        size = shown_size(change, is_schedule=True)
        self.log.add(task, self.conversation_of(task), change, size, schedule=undo_record)
        self._confirm(task.id, change)

    def add_note_change(self, task: TaskRun, change: UndoableChange, change_id: int) -> None:
        """Record a change to a note before its file is written. `settle` confirms it."""
        change = self._with_sources(task, change)
        size = shown_size(change, is_schedule=False)
        self.log.add(task, self.conversation_of(task), change, size, note_change=change_id)

    def add_fact(self, task: TaskRun, sentence: str, fact: str, undo_record: str) -> bool:
        """Record and confirm a stored fact. Return False if the task's changes are not recorded."""
        change = UndoableChange(sentence, fact, is_attended=task.is_attended)
        is_recorded = self._add_other(task, change, undo_record)
        if is_recorded:
            self._confirm(task.id, change)
        return is_recorded

    def add_irreversible(self, task: TaskRun, description: str) -> None:
        """Record a change that an undo can only name. The caller confirms it."""
        self._add_other(task, UndoableChange(description, ""), IRREVERSIBLE)

    def _add_other(self, task: TaskRun, change: UndoableChange, record: str) -> bool:
        if not self.is_recorded(task):
            return False
        if self.ports.permissions is None or not self.ports.permissions.is_owner(task):
            return False  # other senders have facts too, which the owner's undo must not reach
        with self.ports.memory.transaction():
            self.log.add(task, self.conversation_of(task), change, ShownSize(0, 0, 0), other=record)
        return True

    def _with_sources(self, task: TaskRun, change: UndoableChange) -> UndoableChange:
        """Name the sources that may have prompted an unapproved change, each once per turn."""
        if not change.whole:
            return change
        label = self.ports.labels.current(task.id) if self.ports.labels else None
        sources = sorted(label.outside - {SPEECH}) if label else []
        kinds = kinds_of(sources, is_private=False, is_brief=True)
        earlier = self.log.of_task(task.agent, task.id)
        # A pending write may still fail, and is then never confirmed.
        said = " ".join(row.confirmation.sentence for row in earlier if row.state != "pending")
        new = [kind for kind in kinds if kind not in said]
        if not new:
            return change
        reading = "reading" if new == kinds else "also reading"
        action = change.sentence.removesuffix(":")
        return replace(change, sentence=f"{action}, after {reading} {join_kinds(new, 'and')}:")

    def settle(self, change_id: int, *, is_made: bool) -> bool:
        """Record whether a note's file was written. Return whether a confirmation was sent."""
        if not is_made:
            self.log.discard_pending(change_id)
            return False
        made = self.log.mark_made(change_id)
        for task_id, change in made:
            self._confirm(task_id, change)
        return bool(made)

    def _confirm(self, task_id: bytes, change: UndoableChange) -> None:
        assert self.ports.confirmations is not None, "a running node confirms changes"
        self.ports.confirmations.confirm_undoable(task_id, change)


def shown_size(change: UndoableChange, *, is_schedule: bool) -> ShownSize:
    """Return the space that a change takes in Delta Chat, whose messages are the smallest.

    Only a change that is shown in full counts toward the limits on lines and characters.
    """
    schedules = 1 if is_schedule else 0
    if not change.whole:
        return ShownSize(0, 0, schedules)
    lines = [change.sentence, *map(quoted_line, exact_change(change.whole))]
    text = escape_link_syntax("\n".join(lines) + "\n")
    line_count = sum(1 + len(line) // LINE_CHARS for line in text.splitlines())
    return ShownSize(line_count, utf16_units(text), schedules)
