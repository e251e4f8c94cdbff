"""Remember the recent progress of sent tasks, for watchers that have missed some.

The database has only the latest update of a task, and none once the task has ended. The earlier
ones are in memory: a restart loses them, as the link may.
"""

from dataclasses import dataclass
from typing import Final

CHARACTERS_MAX: Final = 4 << 20  # of all tasks together; the oldest updates make room
ENTRY_CHARACTERS: Final = 256  # counted for each update beside its text
MISSED_MAX: Final = 100  # updates that a watcher catches up on: those of 10 s at the highest rate


@dataclass(frozen=True, slots=True)
class ProgressUpdate:
    """One update; `step` is `TaskView.step` after it."""

    step: int
    at_ms: int
    text: str


class RecentProgress:
    """The latest updates of all tasks."""

    def __init__(self) -> None:
        self._updates: dict[tuple[bytes, int], ProgressUpdate] = {}  # the oldest first
        self._characters = 0

    def add(self, task_id: bytes, update: ProgressUpdate) -> None:
        """Remember `update`. It replaces one of the same step, whose transaction has failed."""
        self._drop((task_id, update.step))
        self._updates[task_id, update.step] = update
        self._characters += ENTRY_CHARACTERS + len(update.text)
        while self._characters > CHARACTERS_MAX:
            self._drop(next(iter(self._updates)))

    def between(self, task_id: bytes, after: int, before: int) -> list[ProgressUpdate]:
        """Return the updates of a task between two steps, as far as they are remembered."""
        steps = range(max(after + 1, before - MISSED_MAX), before)
        return [update for step in steps if (update := self._updates.get((task_id, step)))]

    def _drop(self, key: tuple[bytes, int]) -> None:
        if update := self._updates.pop(key, None):
            self._characters -= ENTRY_CHARACTERS + len(update.text)
