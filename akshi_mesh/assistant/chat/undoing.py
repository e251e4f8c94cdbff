"""Undo the changes of one turn. Spec: docs/spec/labels.md, "Changes that can be undone".

    check the notes ──▶ one transaction: revert the schedules, mark the turn ──▶ revert the notes

A conflict in the first two steps leaves everything as it was. If another program changes a note
after the check, that note stays as it is, and the rest of the turn is still reverted.

The log records each change as "made", "undoing" once its turn is marked, "undone" or "refused".
Files cannot join that transaction, so the node finishes a marked turn when it next starts.
"""

from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from akshi_mesh.assistant.parts import notes_of, reminders_of
from akshi_mesh.assistant.undoable_turns import UndoConflict
from sandbox.errors import MalformedInput, PortRefused
from sync.errors import StorageUnavailable

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext


class UndoImpossible(Exception):
    """A change can no longer be reverted. The message tells the owner why, and what was undone."""


async def undo_turn(node: "NodeContext", agent: str, task_id: bytes) -> list[str]:
    """Revert a task's changes, and return a one-line description of each.

    Raises:
        UndoImpossible: A note or schedule no longer allows it.
        PortRefused: The undo could not be finished for now, and may be tried again.
    """
    turns = notes_of(node).turns.log

    def begin() -> None:
        """Revert the schedules and mark the turn. This runs once the notes have been checked."""
        with node.ports.memory.transaction(durable=True):
            turns.advance(task_id, "refused", "made")  # an earlier attempt may have been refused
            for change in reversed(turns.of_task(agent, task_id)):
                if change.state == "made" and change.schedule is not None:
                    try:
                        reminders_of(node).undo.revert(change.schedule)
                    except MalformedInput as changed:
                        raise UndoConflict(changed.why) from changed
            turns.advance(task_id, "made", "undoing")

    try:
        await notes_of(node).undo_task(task_id, begin)
    except UndoConflict as conflict:
        is_begun = task_id in turns.interrupted()
        outcome = "Only some changes were undone" if is_begun else "Nothing was undone"
        with node.ports.memory.transaction(durable=True):
            # The changes are "undoing" if `begin` has committed, and otherwise still "made".
            # A partial undo is recorded as "undone" because it is final: "undoing" would keep /undo
            # on this turn, and "refused" would let a retry revert its schedules a second time.
            turns.advance(task_id, "undoing", "undone")
            turns.advance(task_id, "made", "refused")
        raise UndoImpossible(f"{outcome}: {conflict}.") from conflict
    with node.ports.memory.transaction(durable=True):
        # Only now is the log free of interrupted writes that turned out not to have happened.
        changes = turns.of_task(agent, task_id)
        turns.advance(task_id, "undoing", "undone")
    return [change.confirmation.quote for change in changes if change.state == "undoing"]


async def finish_interrupted(
    node: "NodeContext", *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Revert the remaining notes of the turns whose undo a crash interrupted.

    The owner got no answer, and may send /undo again. Each turn therefore stays "undoing", so that
    the repeated command reports on this turn instead of reverting an earlier one. That command also
    retries and reports whatever fails here, which is why errors are ignored.
    """
    task_status.started()
    with suppress(StorageUnavailable):
        for task_id in notes_of(node).turns.log.interrupted():
            with suppress(UndoConflict, PortRefused):
                await notes_of(node).undo_task(task_id, lambda: None)
