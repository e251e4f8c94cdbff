"""Delete the recordings in which an agent has read something that is now erased.

A task's recording holds the results of its host calls. If the task read the memory, that includes
facts and passages of other conversations, which would otherwise outlive their deletion.
"""

from dataclasses import dataclass, field
from typing import Final

import trio

from sync.storage.database import Database
from sync.tasks.running import RunningTasks

# A recording has the names of its host calls, so it is searched for these names and prefixes.
# A false match only costs a recording.
_CALLS_WITH_FACTS: Final = frozenset({b"memory.", b"inference.clean-prompt"})
_CALLS_WITH_PASSAGES: Final = frozenset({b"memory.search"})


@dataclass(eq=False, repr=False)
class RecordedCopies:
    """Collects the agents whose recordings may hold erased text, and deletes those recordings."""

    database: Database
    _pending: dict[str, frozenset[bytes]] = field(default_factory=dict, init=False)  # by agent

    def fact_erased(self, agent: str) -> None:
        self._add(agent, _CALLS_WITH_FACTS)

    def conversation_erased(self, agent: str) -> None:
        self._add(agent, _CALLS_WITH_PASSAGES)

    async def erase(self) -> None:
        """Delete the recordings for everything that was erased since the last call.

        If this fails or is cancelled, the next call deletes the rest.
        """
        if not self.database.has_table("task_traces"):  # the node has never run
            return
        while self._pending:
            agent, calls = self._pending.popitem()
            try:
                await self._drop_recordings(agent, calls)
            except BaseException:
                self._add(agent, calls)
                raise

    def _add(self, agent: str, calls: frozenset[bytes]) -> None:
        self._pending[agent] = self._pending.get(agent, frozenset()) | calls

    async def _drop_recordings(self, agent: str, calls: frozenset[bytes]) -> None:
        running = RunningTasks(self.database)
        with self.database.transaction():
            running.prevent_recordings(agent)
        for task_id in running.recorded_tasks(agent):
            with self.database.transaction():
                for call in calls:
                    running.drop_recording(task_id, containing=call)
            await trio.lowlevel.checkpoint()
