"""Undo all changes of one turn, or none. Spec: docs/spec/labels.md, "Changes that can be undone".

    check the notes ──▶ one transaction: revert the schedules, mark the turn ──▶ revert the notes

Files cannot join that transaction, so the node finishes a marked turn when it next starts.
"""

from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from sandbox.errors import MalformedInput, PortRefused
from sync.errors import StorageUnavailable

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext


async def undo_turn(node: "NodeContext", agent: str, task_id: bytes) -> str:
    """Revert a task's changes. Return "", or a sentence on why not. Raises PortRefused."""
    turns = node.hooks.turn_log()

    def begin() -> None:
        """Revert the schedules and mark the turn. This runs once the notes have been checked."""
        with node.ports.memory.transaction(durable=True):
            turns.advance(task_id, "refused", "made")  # an earlier attempt may have been refused
            for change in reversed(turns.of_task(agent, task_id)):
                if change.state == "made" and change.schedule is not None:
                    node.hooks.undo_schedule(change.schedule)
            turns.advance(task_id, "made", "undoing")

    why_not = ""
    try:
        await node.hooks.undo_notes_of(task_id, begin)
    except MalformedInput as impossible:
        is_begun = task_id in turns.interrupted()
        outcome = "Only some changes were undone" if is_begun else "Nothing was undone"
        why_not = f"{outcome}: {impossible.why}."
    with node.ports.memory.transaction(durable=True):
        turns.advance(task_id, "undoing", "undone")
        if why_not:
            turns.advance(task_id, "made", "refused")
    return why_not


async def finish_interrupted(
    node: "NodeContext", *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Revert the remaining notes of the turns whose undo a crash interrupted.

    The owner got no answer, and may ask again. So each turn stays marked, and that /undo
    reports on it instead of reverting an earlier turn.
    """
    task_status.started()
    with suppress(StorageUnavailable):
        for task_id in node.hooks.turn_log().interrupted():
            with suppress(MalformedInput, PortRefused):
                await node.hooks.undo_notes_of(task_id, lambda: None)
