"""A task's stage: the start of its agent's last progress text, which both nodes store.

Progress itself is replaced by a question, a pause or the reason for a wait. The stage is not. It
needs no field on the wire, because the node's own progress texts are fixed phrases.
"""

from typing import Final

from sync.tasks.messages import RESUMED, state_of, status_text
from sync.tasks.states import TaskState, WaitReason

STAGE_CHARACTERS_MAX: Final = 200  # enough for a list row, and cheap to keep for every task


def stage_of(text: str) -> str:
    """Return the stage that the progress text sets, or "" if it leaves the stage unchanged."""
    return "" if text == RESUMED or WaitReason.of(text) else text[:STAGE_CHARACTERS_MAX]


def stage_in(update: str) -> str:
    """Like `stage_of`, for a validated A2A status update."""
    return stage_of(status_text(update)) if state_of(update) is TaskState.WORKING else ""
