"""The unapproved version of an agent's code that `agents dev` is trying out.

A draft never becomes the agent's code, and is never stored as approved. A task runs it only if the
owner sent that task directly, with a message ID from `draft_message_id`. Every other task runs the
approved code, including the owner's other tasks, schedules, consumers and subtasks.

The message ID names the draft's CID, and is stored with the task. So a task that outlives its draft
fails, instead of replaying its host calls against different code.
"""

import json
from typing import Final

from sandbox.ports import TaskRun
from sandbox.runtimes.base import Image

DRAFT_PREFIX: Final = "akshi-draft:"
DRAFT_GONE: Final = "the draft that `agents dev` sent this task to is no longer loaded"


def draft_message_id(cid: str, nonce: str) -> str:
    return f"{DRAFT_PREFIX}{cid}:{nonce}"


class DraftSlot:
    """Holds one agent's draft, if it has one. `me` is this node's DID."""

    def __init__(self, me: str) -> None:
        self._me = me
        self.image: Image | None = None

    def replace(self, image: Image | None) -> None:
        """Release the current draft, and hold `image` instead. Busy workers keep running."""
        if self.image is not None:
            self.image.close()
        self.image = image

    def is_requested_by(self, task: TaskRun) -> bool:
        return bool(self._requested_cid(task))

    def image_for(self, task: TaskRun) -> Image | None:
        """Return the draft if it is the version that `task` requests."""
        is_match = self.image is not None and self.image.cid == self._requested_cid(task)
        return self.image if is_match else None

    def _requested_cid(self, task: TaskRun) -> str:
        if DRAFT_PREFIX not in task.message_json or task.sender != self._me or task.chain:
            return ""
        message_id = str(json.loads(task.message_json).get("messageId"))
        if not message_id.startswith(DRAFT_PREFIX):
            return ""
        return message_id.removeprefix(DRAFT_PREFIX).rpartition(":")[0]
