"""Read the patches that a task on this node has staged."""

from typing import Final

import trio

from akshi_mesh.context.node_context import NodeContext
from sandbox.capabilities.base import CallContext
from sandbox.errors import FaultCode, PortRefused
from sync.journal.tables.agent_records import IS_PATCH
from sync.records.merge import PlacedPatch
from sync.records.patch import BATCH
from sync.records.staged import TaskIndex, staged_patch

PAGE_MAX: Final = 100  # records; each is decoded on the event loop, to find its places
SEAL_PAUSE_S: Final = 0.01  # about the time that one flush takes
_PATCHES: Final = (
    "FROM journal_staged INDEXED BY journal_staged_patches"
    f" WHERE {IS_PATCH} AND journal = ? AND author = ?"
)


class StagedIndex(TaskIndex):
    """The records of a journal as one task on this node sees them."""

    def __init__(self, node: NodeContext, context: CallContext, journal: str) -> None:
        super().__init__(node.database, journal)
        self._key = (journal, node.agent_keys[context.task.agent].public_key, context.task.id)

    def staged(self, record_id: str) -> list[PlacedPatch]:
        sql = f"SELECT nonce, text {_PATCHES} AND task = ? AND tag = ? ORDER BY number, part"
        return [staged_patch(*row) for row in self._db.rows(sql, (*self._key, record_id))]

    def staged_ids(self, after: str) -> list[str]:
        sql = f"SELECT DISTINCT tag {_PATCHES} AND task = ? AND tag > ? ORDER BY tag LIMIT ?"
        return [tag for (tag,) in self._db.rows(sql, (*self._key, after, PAGE_MAX))]

    def has_named_batch(self) -> bool:
        """Return whether one of the task's patches has the ranges of its consumer's batch."""
        journal, _, task_id = self._key
        sql = (
            f"SELECT 1 FROM journal_staged WHERE task = ? AND journal = ? AND {IS_PATCH}"  # noqa: S608
            f" AND text -> '$.seen.{BATCH}' NOT NULL LIMIT 1"
        )
        return bool(self._db.value(sql, (task_id, journal)))

    async def wait_sealed(self) -> None:
        """Wait for the patches of the agent's completed tasks, which each flush signs in part."""
        sql = (
            "SELECT 1 FROM journal_committed c"
            " WHERE (SELECT author FROM journal_staged WHERE task = c.task) = ?"
        )
        while self._db.value(sql, self._key[1:2]):  # noqa: ASYNC110 - sealing has no signal
            await trio.sleep(SEAL_PAUSE_S)

    def check_free(self, record_id: str) -> None:
        """Refuse a record that another task has changed: in one log, they could not conflict."""
        sql = f"SELECT task {_PATCHES} AND task <> ? AND tag = ?"
        if other := self._db.value(sql, (*self._key, record_id)):
            why = f"task {other.hex()[:8]} of this agent is changing record {record_id!r}"
            raise PortRefused(FaultCode.UNAVAILABLE, f"{why}; try again when it has ended")
