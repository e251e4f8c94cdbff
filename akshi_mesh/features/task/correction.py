"""Decide what a correction cancels, and what its message contains.

A conversation's history omits cancelled tasks, and a queued task has never reached the agent. So a
correction repeats the messages that it interrupts. That works with every agent and release.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from akshi_mesh.features.task.operations import TaskState, Turn
from akshi_mesh.presentation.git_turns import is_git_request

SEPARATOR: Final = "\n(I interrupted this request, so it may be partly done. My correction:)\n"


@dataclass(frozen=True, slots=True)
class Correction:
    """The plan for a message that interrupts and corrects a conversation's unfinished tasks."""

    parts: Sequence[Mapping[str, Any]]  # the A2A message parts to send
    interrupted: list[str]  # the IDs of the tasks to cancel, oldest first


def plan_correction(
    turns: Sequence[Turn], parts: Sequence[Mapping[str, Any]], message_id: str | None
) -> Correction:
    """Plan a message that interrupts a conversation's unfinished tasks, found in `turns`.

    The message repeats the messages of those tasks, followed by the new `parts`. If `message_id`
    was already sent, the same message is built again, so that a retry is idempotent.
    """
    repeated: Sequence[Mapping[str, Any]] = []
    interrupted: list[str] = []
    for turn in turns:
        if turn["kind"] != "task" or is_git_request(turn):
            continue
        earlier = turn["message"]["parts"]
        if turn["message"]["messageId"] == message_id:
            return Correction([*earlier[: -len(parts)], *parts], interrupted)
        if turn["state"] and not TaskState(turn["state"]).is_final:
            interrupted.append(turn["task_id"])
            # An earlier correction already repeats tasks whose cancellation is still on its way.
            has_repeated = earlier[: len(repeated)] == repeated
            repeated = earlier if has_repeated else [*repeated, *earlier]
    if not interrupted:
        return Correction(parts, [])
    return Correction([*repeated, {"text": SEPARATOR}, *parts], interrupted)
