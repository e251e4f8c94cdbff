"""Delete the recordings in which an agent has read something that is now erased.

A task's recording holds the results of its host calls. If the task read the memory, that includes
facts and passages of other conversations, which would otherwise outlive their deletion.
"""

from dataclasses import dataclass, field
from typing import Final

import trio

from sync.storage.database import Database
from sync.tasks.running import RunningTasks

# These match the names of host calls. A false match only costs a recording.
_CALLS_WITH_FACTS: Final = (b"memory.", b"inference.clean-prompt")
_SEARCH: Final = (b"memory.search",)


@dataclass(eq=False, repr=False)
class RecordedCopies:
    """Collects the agents whose recordings may hold erased text, and deletes those recordings."""

    database: Database
    _calls: dict[str, tuple[bytes, ...]] = field(default_factory=dict, init=False)  # by agent

    def fact_erased(self, agent: str) -> None:
        self._calls[agent] = _CALLS_WITH_FACTS

    def conversation_erased(self, agent: str) -> None:
        self._calls.setdefault(agent, _SEARCH)

    async def erase(self) -> None:
        """Delete the recordings for everything that was erased since the last call."""
        if not self.database.has_table("task_traces"):  # the node has never run
            return
        running = RunningTasks(self.database)
        while self._calls:
            agent, calls = self._calls.popitem()
            with self.database.transaction():
                running.prevent_recordings(agent)
            for task_id in running.recorded_tasks(agent):
                with self.database.transaction():
                    for call in calls:
                        running.drop_recording(task_id, containing=call)
                await trio.lowlevel.checkpoint()
