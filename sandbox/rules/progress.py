"""Decides which host call results show that a task is making progress rather than hanging.

Progress resets the task's default fuel and time limits. The decision depends only on calls and
their results, so the worker and the node agree on it, and a replay gets the same fuel.
"""

from collections.abc import Hashable, Sequence
from typing import Final

from sandbox.errors import Fault

LONG_SLEEP_MS: Final = 5_000  # shorter sleeps may be a polling loop that never ends
# Calls that return a response from another party. `task.take` collects a started call's result.
_EXTERNAL_RESPONSES: Final = frozenset(
    {"inference.prompt", "http-fetch.fetch", "mcp.call-tool", "task.ask", "task.take"}
)


class ProgressTracker:
    """Watches a running task's host calls, to tell useful work from an endless loop.

    Its memory use is bounded by the limit on calls per task.

    >>> progress = ProgressTracker()
    >>> [progress.is_made("filesystem.read-file", (path,), "text") for path in "aab"]
    [True, False, True]
    """

    def __init__(self) -> None:
        self._seen: set[int] = set()

    def is_made(self, function: str, arguments: Sequence[Hashable], answer: str | Fault) -> bool:
        """Return whether a host call and its result show that the task is making progress."""
        if isinstance(answer, Fault) or answer == "null":  # "null" means that no subtask finished
            return False
        if function in _EXTERNAL_RESPONSES:
            return True
        if function == "task.wait":
            return isinstance(arguments[0], int) and arguments[0] >= LONG_SLEEP_MS
        if function.startswith("task."):  # a loop that logs or reads the clock is still a loop
            return False
        key = hash(answer if function == "a2a.wait" else (function, *arguments))
        is_new = key not in self._seen
        self._seen.add(key)
        return is_new
