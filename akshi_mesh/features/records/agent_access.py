"""Give agents the port for records and files, which is loaded when the first one uses it."""

from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING

import trio

from sync.journal.tables.agent_records import has_reads

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext
    from akshi_mesh.features.records.port import RecordAdapter
    from akshi_mesh.features.records.service import RecordService


@dataclass(eq=False, repr=False)
class AgentAccess:
    node: NodeContext
    records: RecordService
    _nursery: trio.Nursery = field(init=False)

    @cached_property
    def port(self) -> RecordAdapter:
        from akshi_mesh.features.records.port import RecordAdapter
        from akshi_mesh.features.records.task_reads import TaskReads

        reads = TaskReads(self.node)
        port = RecordAdapter(self.node, self.records, reads, self._nursery)
        self.node.hooks.on_journal_removed.append(reads.cancel_readers)
        self._nursery.start_soon(reads.run, port.files.forget)
        return port

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        async with trio.open_nursery() as self._nursery:
            self.node.ports.records = lambda: self.port
            if has_reads(self.node.database):
                self.node.ports.records()  # an erasure must reach the parked tasks
            task_status.started()
            await trio.sleep_forever()
