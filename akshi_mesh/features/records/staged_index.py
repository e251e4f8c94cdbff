"""Read the patches that a task on this node has staged."""

from collections.abc import Iterable
from typing import Final

import trio

from akshi_mesh.context.node_context import NodeContext
from sandbox.capabilities.base import CallContext
from sandbox.errors import FaultCode, PortRefused
from sync.journal.tables.agent_records import awaits_sealing
from sync.records.merge import PlacedPatch
from sync.records.staged import (
    TaskIndex,
    has_staged_batch,
    other_task_on,
    staged_patch,
    staged_patches,
    staged_record_ids,
)

PAGE_MAX: Final = 100  # records; each is decoded on the event loop, to find its places
SEAL_PAUSE_S: Final = 0.01  # about the time that one flush takes


class StagedIndex(TaskIndex):
    """The records of a journal as one task on this node sees them."""

    def __init__(self, node: NodeContext, context: CallContext, journal: str) -> None:
        super().__init__(node.database, journal)
        self._key = (journal, node.agent_keys[context.task.agent].public_key, context.task.id)

    def staged(self, record_id: str) -> list[PlacedPatch]:
        return [staged_patch(*row) for row in staged_patches(self._db, *self._key, record_id)]

    def staged_ids(self, after: str) -> list[str]:
        return [tag for (tag,) in staged_record_ids(self._db, *self._key, after, limit=PAGE_MAX)]

    def staged_among(self, record_ids: Iterable[str]) -> set[str]:
        return set(filter(self.staged, record_ids)) if self.staged_ids("") else set()

    def has_named_batch(self) -> bool:
        """Return whether one of the task's patches has the ranges of its consumer's batch."""
        journal, _, task_id = self._key
        return has_staged_batch(self._db, task_id, journal)

    async def wait_sealed(self) -> None:
        """Wait for the patches of the agent's completed tasks, which each flush signs in part."""
        while awaits_sealing(self._db, self._key[1]):  # noqa: ASYNC110 - sealing has no signal
            await trio.sleep(SEAL_PAUSE_S)

    def check_free(self, record_id: str) -> None:
        """Refuse a record that another task has changed: in one log, they could not conflict."""
        if other := other_task_on(self._db, *self._key, record_id):
            why = f"task {other.hex()[:8]} of this agent is changing record {record_id!r}"
            raise PortRefused(FaultCode.UNAVAILABLE, f"{why}; try again when it has ended")
