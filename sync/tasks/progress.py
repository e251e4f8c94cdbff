"""Buffer recent progress updates for sent tasks, so that slow watchers can catch up.

The database holds only an unfinished task's latest update. Earlier updates are kept in memory and
lost on restart, which is acceptable because progress is best-effort.
"""

from dataclasses import dataclass
from typing import Final

CHARACTERS_MAX: Final = 4 << 20  # across all tasks; the oldest updates are evicted
ENTRY_CHARACTERS: Final = 256  # estimated overhead per update
MISSED_MAX: Final = 100  # how far a watcher can catch up: 10 s at the maximum rate


@dataclass(frozen=True, slots=True)
class ProgressUpdate:
    """A task's progress update. `step` is the task's version counter after the update."""

    step: int
    at_ms: int
    text: str


class RecentProgress:
    """A bounded in-memory buffer of progress updates for all tasks."""

    def __init__(self) -> None:
        self._updates: dict[tuple[bytes, int], ProgressUpdate] = {}  # oldest first
        self._characters = 0

    def add(self, task_id: bytes, update: ProgressUpdate) -> None:
        """Buffer a task's progress update, evicting the oldest updates if the buffer is full.

        An update with the same `step` number, left by a rolled-back transaction, is replaced.
        """
        self._drop((task_id, update.step))
        self._updates[task_id, update.step] = update
        self._characters += ENTRY_CHARACTERS + len(update.text)
        while self._characters > CHARACTERS_MAX:
            self._drop(next(iter(self._updates)))

    def between(self, task_id: bytes, after: int, before: int) -> list[ProgressUpdate]:
        """Return a task's buffered updates strictly between two step numbers."""
        steps = range(max(after + 1, before - MISSED_MAX), before)
        return [update for step in steps if (update := self._updates.get((task_id, step)))]

    def _drop(self, key: tuple[bytes, int]) -> None:
        if update := self._updates.pop(key, None):
            self._characters -= ENTRY_CHARACTERS + len(update.text)
