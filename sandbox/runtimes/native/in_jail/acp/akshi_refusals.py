"""Learn from the node why the agent's last prompt got no answer, and show that while it waits.

This runs in the jail; see `akshi_acp.py`. Needs Python 3.8. Spec: docs/spec/acp.md.
"""

from __future__ import annotations

import time
from contextlib import suppress

from akshi_agent import RefusedByNode, Task, _request
from akshi_steps import StepReporter

POLL_S = 3.0  # most refusals end the turn, or are overcome, before that


class RefusalWatch:
    """Follows the last prompt of one task. Some agents ask again for an hour, and say nothing.

    Attributes:
        why: the node's reason; empty after an answer.
        is_invalid: the prompt itself was refused, such as one that is too long.
    """

    def __init__(self, task: Task) -> None:
        self.why, self.is_invalid = "", False
        self._task = task
        self._steps = StepReporter(task)
        self._is_shown = False
        self._due_s = time.monotonic() + POLL_S

    def poll(self) -> None:
        """Keep a step running as long as prompts are refused. Call it while the agent is silent."""
        if time.monotonic() < self._due_s:
            return
        was_refused = bool(self.why)
        self.refresh()
        if was_refused and self.why and not self.is_invalid and not self._is_shown:
            self._is_shown = True
            title = f"waits for its model: {self.why}"
            self._steps.take({"sessionUpdate": "tool_call", "title": title})

    def refresh(self) -> None:
        """Ask the node now."""
        self._due_s = time.monotonic() + POLL_S
        with suppress(RefusedByNode):  # the task has ended
            last = _request("/task/last-prompt", self._task.id)
            self.why, self.is_invalid = last["why"], last["is_invalid"]
        if self._is_shown and not self.why:
            self._is_shown = False
            self._steps.take({"status": "completed"})
