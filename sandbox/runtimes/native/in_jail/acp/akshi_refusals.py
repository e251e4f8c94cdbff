"""Ask the node why the agent's model requests or downloads failed, and report that as steps.

This runs in the jail; see `akshi_acp.py`. Spec: docs/spec/acp.md.
"""

from __future__ import annotations

import time
from contextlib import suppress

from akshi_agent import RefusedByNode, Task, _request
from akshi_steps import StepReporter

POLL_S = 3.0  # most failures end the turn or clear up sooner than this


class RefusalWatch:
    """Tells the user why a coding agent's model requests or downloads are failing.

    Some agents would otherwise retry silently for an hour.

    Attributes:
        why: why the task's last model request failed, or empty if it succeeded.
        is_invalid: whether the prompt itself was rejected, for example as too long.
    """

    def __init__(self, task: Task) -> None:
        self.why = ""
        self.is_invalid = False
        self._task = task
        self._steps = StepReporter(task)
        self._is_shown = False
        self._shown_hosts: set[str] = set()
        self._due_s = time.monotonic() + POLL_S

    def poll(self) -> None:
        """If a coding agent's model requests keep failing, tell the user why in a progress step.

        Call this periodically while the agent is idle.
        """
        if time.monotonic() < self._due_s:
            return
        was_refused = bool(self.why)
        self.refresh()
        if was_refused and self.why and not self.is_invalid and not self._is_shown:
            self._is_shown = True
            title = f"waits for its model: {self.why}"
            self._steps.take({"sessionUpdate": "tool_call", "title": title})

    def refresh(self) -> None:
        """Fetch the outcome of the last model request, and report newly refused downloads."""
        self._due_s = time.monotonic() + POLL_S
        with suppress(RefusedByNode):  # the task has ended
            last = _request("/task/last-prompt", self._task.id)
            self.why = last["why"]
            self.is_invalid = last["is_invalid"]
            self._report_downloads()
        if self._is_shown and not self.why:
            self._is_shown = False
            self._steps.take({"status": "completed"})

    def _report_downloads(self) -> None:
        for host, why in _request("/task/refused-downloads", self._task.id).items():
            if host not in self._shown_hosts:
                self._shown_hosts.add(host)
                call = {"toolCallId": host, "kind": "fetch", "title": f"download from {host}"}
                self._steps.take({**call, "status": "failed", "rawOutput": why})
