"""Delete the recordings in which an agent has read something that is now erased.

A task's recording holds the results of its host calls. If the task read the memory, that includes
facts and passages of other conversations, which would otherwise outlive their deletion. The same
goes for journal entries that are removed or erased.

Searching the recordings takes too long for the transaction that erases the text. So the erasure
only stores a request, which survives a crash. A request is a row of `agent_records`, whose value
counts the erasures that it covers.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

import trio

from sync.storage.database import Database, Row
from sync.tasks.running import RunningTasks, has_trace_table

_FACT_ERASED: Final = "fact-erased"
_CONVERSATION_ERASED: Final = "conversation-erased"
_JOURNAL_ERASED: Final = "journal-erased"
# A recording has the names of its host calls, so it is searched for these names and prefixes.
# A false match only costs a recording.
_CALLS_BY_KIND: Final = {
    _FACT_ERASED: (b"memory.", b"inference.clean-prompt"),
    _CONVERSATION_ERASED: (b"memory.search",),
    _JOURNAL_ERASED: (b"journal.",),
}


@dataclass(eq=False, repr=False)
class RecordedCopies:
    """Collects the agents whose recordings may hold erased text, and deletes those recordings."""

    database: Database
    on_fact_erased: Sequence[Callable[[str], None]] = ()  # see `NodeHooks`
    _erasing: trio.Lock = field(default_factory=trio.Lock, init=False)

    def fact_erased(self, agent: str) -> None:
        """Call this in the transaction that deletes the fact."""
        self._request(agent, _FACT_ERASED)

    def conversation_erased(self, agent: str) -> None:
        self._request(agent, _CONVERSATION_ERASED)

    def journal_erased(self, agent: str) -> None:
        """Call this in the transaction that deletes entries of a journal that `agent` reads."""
        self._request(agent, _JOURNAL_ERASED)

    def is_pending(self) -> bool:
        return self._next_request() is not None

    async def erase(self) -> None:
        """Carry out all requests. If this fails or is cancelled, the next call does the rest."""
        async with self._erasing:
            while request := self._next_request():
                agent, kind, count = request
                await self._drop_recordings(agent, _CALLS_BY_KIND[kind])
                if kind == _FACT_ERASED:
                    for listener in self.on_fact_erased:
                        listener(agent)
                # If more was erased in the meantime, the count has changed and the request stays.
                with self.database.transaction():
                    sql = "DELETE FROM agent_records WHERE agent = ? AND kind = ? AND json = ?"
                    self.database.execute(sql, (agent, kind, count))

    def _request(self, agent: str, kind: str) -> None:
        if self._has_node_run():
            with self.database.joined():
                self.database.execute(
                    "INSERT INTO agent_records (agent, kind, json) VALUES (?, ?, 1)"
                    " ON CONFLICT DO UPDATE SET json = json + 1",
                    (agent, kind),
                )

    def _next_request(self) -> Row | None:
        # The lowest count is first, so that an agent that keeps erasing cannot hold up the others.
        sql = (
            "SELECT agent, kind, json FROM agent_records WHERE kind IN (?, ?, ?)"
            " ORDER BY CAST(json AS INTEGER) LIMIT 1"
        )
        return self.database.row(sql, tuple(_CALLS_BY_KIND)) if self._has_node_run() else None

    def _has_node_run(self) -> bool:
        return has_trace_table(self.database)  # the first start creates all tables

    async def _drop_recordings(self, agent: str, calls: tuple[bytes, ...]) -> None:
        running = RunningTasks(self.database)
        with self.database.transaction():
            running.prevent_recordings(agent)
        for task_id in running.recorded_tasks(agent):
            with self.database.transaction():
                for call in calls:
                    running.drop_recording(task_id, containing=call)
            await trio.lowlevel.checkpoint()
