"""Find the additions that a restored consumer has already made. Spec: docs/spec/consumers.md.

In each journal, a task's first patch with an operation names the task's batch in `seen`. Such
patches return from peers after a restore, and so tell which entries must not be added again.

That knowledge is complete only if every peer has returned what it has, and if each task that may
have run after the backup has named its batch. Release 0.11 named none, and a name is lost with an
erased patch. An unnamed task is harmless if it precedes a batch that the backup has as handled.
"""

from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Final

import trio

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.schedule.config import agent_of
from sync.journal.consumers import Consumer
from sync.journal.content import PATCH_MARK
from sync.journal.entry import Entry
from sync.journal.tables.handled import EntryRange
from sync.journal.tables.lookups import entries_of_log, is_handled_by, log_rows_of
from sync.records.batch_marks import batch_of
from sync.records.patch import Patch

PAGE_ENTRIES: Final = 256  # parsed in about 10 ms


@dataclass(eq=False, repr=False)
class EarlierAdditions:
    """Reads an agent's own patches, in all journals that it may write."""

    node: NodeContext

    async def recover(self, consumer: Consumer) -> str:
        """Store what the agent has added. Return why that may be incomplete, or else ""."""
        journals = sorted(filter(self.node.journal.may_have_records, self._writable(consumer)))
        doubts = [await self.node.journal.wait_returned(journals)]
        doubts += [await self._store_batches(consumer, journal) for journal in journals]
        return next(filter(None, doubts), "")

    def _writable(self, consumer: Consumer) -> set[str]:
        if (spec := self.node.agents.get(agent_of(consumer.schedule))) is None:
            return set()
        own = {spec.name} if spec.owns_journal(spec.name) else set()
        return own.union(spec.journals_writable)

    async def _store_batches(self, consumer: Consumer, journal: str) -> str:
        database = self.node.database
        handled_time = 0  # of the last patch whose batch the backup has as handled
        unnamed_time = 0
        named_task = None
        async for entry, patch in self._operations(consumer, journal):
            if batch := batch_of(patch):
                named_task = entry.task_id
                if all(self._is_handled(consumer, part) for part in batch):
                    handled_time = max(handled_time, entry.time)
                else:
                    with database.transaction():
                        self.node.mesh.journals.consumers.added.add(consumer.name, journal, batch)
            elif entry.task_id != named_task:
                unnamed_time = max(unnamed_time, entry.time)
        if unnamed_time > handled_time:
            return f"some additions in {journal!r} do not name the entries that they were made for"
        return ""

    async def _operations(
        self, consumer: Consumer, journal: str
    ) -> AsyncIterator[tuple[Entry, Patch]]:
        """Yield the agent's patches that have an operation, in the order of each log."""
        database = self.node.database
        logs = log_rows_of(database, consumer.author, journal)
        for (log,) in logs:
            last = -1
            while rows := entries_of_log(database, log, last, PAGE_ENTRIES):
                last = rows[-1][0]
                for _, data in rows:
                    entry = Entry.parse(data)
                    patch = (
                        Patch.parse(entry.text) if entry.originator.endswith(PATCH_MARK) else None
                    )
                    if patch and patch.applied:
                        yield entry, patch
                await trio.lowlevel.checkpoint()

    def _is_handled(self, consumer: Consumer, part: EntryRange) -> bool:
        """Return whether any consumer of the agent has finished with these entries."""
        return is_handled_by(self.node.database, consumer.author, *part)
