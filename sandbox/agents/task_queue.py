"""The tasks that an agent has accepted, and their waits for a slot."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum, auto

import trio

from sandbox.agents.worker_lease import Slots
from sandbox.ports import TaskRun


class TaskIntent(Enum):
    """What should become of an accepted task."""

    RUN = auto()
    CANCEL = auto()
    PUT_BACK = auto()  # into the node's queue; until then, it is treated as cancelled


class TaskQueue:
    """The state that an agent's trials and attempts share.

    Attributes:
        intents: All accepted tasks.
        overlapping: Those that have released their slot to wait for something slow.
        ahead: Those that the node has dispatched, and that have yet to run, oldest first.
        on_room: Called when a task begins to overlap, so that the node may dispatch another.
    """

    def __init__(self, slots: int, on_room: Callable[[], None]) -> None:
        self.on_room = on_room
        self.slots = Slots(slots)
        self.intents: dict[bytes, TaskIntent] = {}
        self.overlapping: set[bytes] = set()
        self.ahead: dict[bytes, TaskRun] = {}
        self._waits: dict[bytes, trio.CancelScope] = {}

    @property
    def active(self) -> int:
        """The number of tasks that have a slot or need one."""
        return len(self.intents) - len(self.overlapping)

    def is_cancelled(self, task_id: bytes) -> bool:
        return self.intents[task_id] is not TaskIntent.RUN

    def overlap(self, task_id: bytes) -> None:
        if task_id not in self.overlapping:
            self.overlapping.add(task_id)
            self.on_room()

    def leave(self, task_id: bytes) -> None:
        del self.intents[task_id]
        self.overlapping.discard(task_id)
        self.ahead.pop(task_id, None)
        self.slots.give_back(task_id)

    @contextmanager
    def waiting(self, task_id: bytes) -> Iterator[trio.CancelScope]:
        """Let `wake` end the block."""
        with trio.CancelScope() as scope:
            self._waits[task_id] = scope
            try:
                yield scope
            finally:
                del self._waits[task_id]

    def wake(self, task_id: bytes) -> None:
        if wait := self._waits.get(task_id):
            wait.cancel()

    async def take_slot(self, task_id: bytes) -> bool:
        """Wait for a concurrency slot. Return False if the task is cancelled first."""
        given = self.slots.ask(task_id, is_urgent=task_id in self.overlapping)
        if not (given.is_set() or self.is_cancelled(task_id)):
            with self.waiting(task_id):
                await given.wait()
        return not self.is_cancelled(task_id)

    def put_back(self, *, keep: int, is_new: Callable[[TaskRun], bool]) -> None:
        """Return the new tasks in `ahead` to the node's queue, except for the first `keep`."""
        for task in list(self.ahead.values())[keep:]:
            if not self.is_cancelled(task.id) and is_new(task):
                self.intents[task.id] = TaskIntent.PUT_BACK
                self.slots.give_back(task.id)
                self.wake(task.id)
