"""Count how this node's pool tasks have ended since it started."""

from collections import deque
from dataclasses import dataclass
from typing import Final

from sync.tasks.rows import SentTask
from sync.tasks.states import TaskState

POOLS_MAX: Final = 256  # above this, the least recently used pool is forgotten
RECENT_MAX: Final = 256  # IDs kept, so that retrying a failed transaction counts nothing twice


@dataclass(slots=True)
class PoolTally:
    """One pool's finished tasks. `failed` includes rejected tasks, but not cancelled ones."""

    completed: int = 0
    failed: int = 0
    last_failed: bytes = b""


class PoolOutcomes:
    """A tally for each pool. It is kept in memory, so that a task causes no further write."""

    def __init__(self) -> None:
        self.by_pool: dict[bytes, PoolTally] = {}
        self._recent: deque[bytes] = deque(maxlen=RECENT_MAX)

    def count(self, task: SentTask, state: TaskState) -> None:
        """Count `task`, which is about to end in `state`, unless it has ended before."""
        if task.pool is None or task.ended_ms is not None or task.id in self._recent:
            return
        self._recent.append(task.id)
        tally = self.by_pool[task.pool] = self.by_pool.pop(task.pool, PoolTally())
        if len(self.by_pool) > POOLS_MAX:
            del self.by_pool[next(iter(self.by_pool))]
        if state is TaskState.COMPLETED:
            tally.completed += 1
        elif state is not TaskState.CANCELED:
            tally.failed += 1
            tally.last_failed = task.id
