"""Let a turn's changes skip approval, provided that the owner sees them in full and can undo them.

A *turn* is one task of a conversation. This applies to agents with `ask_less`, and is shared by
notes and schedules, because a turn has one size limit for both. The rules themselves are in
`sandbox.assistant.rules.undoable`. Spec: docs/spec/labels.md, "Changes that can be undone".
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass

from akshi_mesh.assistant.turn_changes import TurnLog
from akshi_mesh.presentation.chat_text import (
    LINE_CHARS,
    escape_link_syntax,
    quoted_line,
    utf16_units,
)
from akshi_mesh.presentation.exact import exact_change
from sandbox.agent_spec import AgentSpec
from sandbox.assistant.rules import undoable
from sandbox.assistant.rules.undoable import ShownSize
from sandbox.capabilities.confirmations import UndoableChange
from sandbox.ports import Ports, TaskRun
from sandbox.rules.labels import LabelRules


class UndoConflict(Exception):
    """A note or schedule has changed in a way that prevents an undo. The message says how."""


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
        size = shown_size(change, is_schedule=is_schedule)
        return undoable.fits(self.log.shown_size(task.id), size)

    def add_schedule_change(self, task: TaskRun, change: UndoableChange, undo_record: str) -> None:
        """Record and confirm a change to a schedule. `undo_record` says how to revert it."""
        size = shown_size(change, is_schedule=True)
        self.log.add(task, self.conversation_of(task), change, size, schedule=undo_record)
        self._confirm(task.id, change)

    def add_note_change(self, task: TaskRun, change: UndoableChange, change_id: int) -> None:
        """Record a change to a note before its file is written. `settle` confirms it."""
        size = shown_size(change, is_schedule=False)
        self.log.add(task, self.conversation_of(task), change, size, note_change=change_id)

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
