"""Detect a wait for subtasks that could never end."""

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import NamedTuple


class _Wait(NamedTuple):
    task_id: bytes
    agent: str  # the waiting task's agent
    targets: frozenset[str]  # the agents that run its subtasks


class DeadlockCheck:
    """Detects waits that would deadlock this node's agents.

    A waiting task may hold a worker slot or its agent's lock. If all of A's slots wait for B and
    all of B's wait for A, no task can finish, so the wait that would close the cycle is refused.

    Args:
        slots: returns how many tasks an agent can run at once.
        blocks_others: returns whether a task keeps its agent's other tasks from running while it
            waits. Only such a task can be part of a deadlock.
        holds_turn: returns whether a task has its agent's lock, which can block all of its slots.
    """

    def __init__(
        self,
        slots: Callable[[str], int],
        blocks_others: Callable[[bytes], bool] = lambda _: True,
        holds_turn: Callable[[bytes], bool] = lambda _: False,
    ) -> None:
        self._holds_turn = holds_turn
        self._blocks_others = blocks_others
        self._slots = slots
        # Keyed by a unique token, because one task can have several waits in progress.
        self._waiting: dict[object, _Wait] = {}

    @contextmanager
    def waiting(self, task_id: bytes, agent: str, targets: Collection[str]) -> Iterator[None]:
        """Record that a task of `agent` waits for the agents `targets` during the block."""
        token = object()
        if self._blocks_others(task_id):
            self._waiting[token] = _Wait(task_id, agent, frozenset(targets))
        try:
            yield
        finally:
            self._waiting.pop(token, None)

    def would_deadlock(self, task_id: bytes, agent: str, targets: Collection[str]) -> bool:
        """Return whether it would deadlock for a task of `agent` to wait for a subtask to finish.

        `targets` names the agents that run the subtasks. The wait ends when any one subtask
        finishes, so it only deadlocks if all of these agents are blocked on `agent`. Beyond them,
        the check is conservative: one path back to `agent` counts, even if a wait has others.
        """
        waiting = self._waiting_tasks(agent) | {task_id}
        if not self._blocks_others(task_id) or not self._is_blocked(agent, waiting):
            return False
        return bool(targets) and all(self._reaches(target, agent) for target in targets)

    def _reaches(self, start: str, agent: str) -> bool:
        """Return whether `start` waits for `agent`, through agents whose slots are all waiting."""
        seen: set[str] = set()
        to_visit = [start]
        while to_visit:
            name = to_visit.pop()
            if name == agent:
                return True
            if name not in seen and self._is_blocked(name, self._waiting_tasks(name)):
                seen.add(name)
                for wait in self._waiting.values():
                    if wait.agent == name:
                        to_visit += wait.targets
        return False

    def _is_blocked(self, agent: str, waiting: set[bytes]) -> bool:
        return len(waiting) >= self._slots(agent) or any(map(self._holds_turn, waiting))

    def _waiting_tasks(self, agent: str) -> set[bytes]:
        return {wait.task_id for wait in self._waiting.values() if wait.agent == agent}
