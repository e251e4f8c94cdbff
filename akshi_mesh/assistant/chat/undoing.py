"""Undo the changes of one turn. Spec: docs/spec/labels.md, "Changes that can be undone".

    one transaction: revert the schedules and facts, mark the turn ──▶ revert the notes

A change that cannot be reverted stays as it is, and the rest of the turn is still reverted. Files
cannot join the transaction, so the node finishes a marked ("undoing") turn when it next starts.
"""

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

import trio

from akshi_mesh.assistant.parts import memory_of, notes_of, reminders_of
from akshi_mesh.assistant.turn_changes import IRREVERSIBLE, TurnChange
from sandbox.errors import MalformedInput, PortRefused
from sync.errors import StorageUnavailable

if TYPE_CHECKING:
    from akshi_mesh.assistant.documents.notes.changes import RecordedChange
    from akshi_mesh.context.node_context import NodeContext


class TurnUndo(NamedTuple):
    """The outcome of undoing a turn."""

    undone: list[TurnChange]
    remaining: dict[TurnChange, str]  # with the reason
    restored: list[tuple[str, str]]  # a note's path, and a line that it has again


async def undo_turn(node: NodeContext, agent: str, task_id: bytes) -> TurnUndo:
    """Revert what is left of a task's changes. Raises PortRefused if that may work later."""
    log = notes_of(node).turns.log
    changes: list[TurnChange] = []  # newest first
    remaining: dict[TurnChange, str] = {}

    def begin() -> None:
        # Only now is the log free of interrupted writes that turned out not to have happened.
        changes.extend(reversed(log.of_task(agent, task_id)))
        with node.ports.memory.transaction(durable=True):
            for change in changes:
                if change.state in ("made", "refused"):
                    try:
                        with log.database.transaction():  # a conflict rolls back only this change
                            _revert_in_database(node, agent, change)
                            log.set_state(change, "undoing")
                    except MalformedInput as conflict:
                        remaining[change] = conflict.why

    writes = await notes_of(node).undo_task(task_id, begin)
    notes = [change for change in changes if change.is_note]
    reverted = []
    # Both logs have a task's writes in the same order.
    for change, (write, why) in zip(notes, writes, strict=False):
        if why:
            remaining[change] = why
        elif change.state != "undone":
            reverted.append(write)
    tried = [change for change in reversed(changes) if change.state != "undone"]
    with node.ports.memory.transaction(durable=True):
        for change in tried:
            log.set_state(change, "refused" if change in remaining else "undone")
    await node.ports.memory.flushed()
    undone = [change for change in tried if change not in remaining]
    return TurnUndo(undone, remaining, _restored_lines(reverted))


def _revert_in_database(node: NodeContext, agent: str, change: TurnChange) -> None:
    if change.other == IRREVERSIBLE:
        raise MalformedInput("this cannot be undone, so ask the agent to change it back")
    if change.other is not None:
        memory_of(node).revert(agent, change.confirmation.quote, change.other)
    elif change.schedule is not None:
        reminders_of(node).undo.revert(change.schedule)


def _restored_lines(writes: Iterable[RecordedChange]) -> list[tuple[str, str]]:
    """Return the lines that `writes` removed, except for those that they had also added."""
    counts: Counter[tuple[str, str]] = Counter()
    for write in writes:
        for reversal in write.reversals:
            counts.update((write.path, line.strip()) for line in reversal.removed)
            counts.subtract((write.path, line.strip()) for line in reversal.added)
    return [(path, line) for (path, line), count in counts.items() if line and count > 0]


async def finish_interrupted(
    node: NodeContext, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Revert the remaining notes of the turns whose undo a crash interrupted.

    The owner got no answer, and may send /undo again. Each turn therefore stays "undoing", so that
    the repeated command reports on this turn instead of reverting an earlier one. That command also
    retries and reports whatever fails here, which is why errors are ignored.
    """
    task_status.started()
    with suppress(StorageUnavailable):
        for task_id in notes_of(node).turns.log.interrupted():
            with suppress(PortRefused):
                await notes_of(node).undo_task(task_id, lambda: None)
