"""Serve an assistant's `recall` tool, and decide whose conversations a task may search.

A `Shelf` holds the conversations that the owner started with one agent on one device.
"""

from functools import partial
from typing import TYPE_CHECKING

import trio

from akshi_mesh.assistant.memory.recall_index import FILE_NAME, Shelf
from akshi_mesh.assistant.memory.recall_indexer import BackgroundIndexer, IndexDiscarded
from akshi_mesh.assistant.memory.recall_search import RecallQuery
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.ports import TaskRun
from sandbox.rules.time_zone import LOCAL, zone_named

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext


class RecallService:
    """Searches the owner's conversations. Implements `RecallPort`."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self.indexer = BackgroundIndexer(
            node.home.cache_path / FILE_NAME, node.database, self._shelves
        )

    async def search(
        self, task: TaskRun, text: str, *, facts: list[str], timezone: str
    ) -> dict[str, object]:
        """Return the result of a search: those of `facts` that fit, and the best passages.

        `passages` is None if the task may not search conversations. `is_indexing` means that some
        conversations could not be searched yet.
        """
        query = RecallQuery.parse(text, zone_named(timezone or LOCAL), wall_ms())
        chosen = await trio.to_thread.run_sync(query.select_facts, facts)
        found: dict[str, object] = {"facts": chosen, "facts_left_out": len(facts) - len(chosen)}
        shelves = {Shelf(task.agent, device) for device in self._searchable_devices(task)}
        if not shelves:
            return found | {"passages": None, "is_indexing": False}
        find_passages = partial(query.passages, shelves=shelves, authors=self._devices())
        with refuse_without_storage():
            is_indexing = await self.indexer.catch_up()
            try:
                passages = await self.indexer.read(find_passages)
            except IndexDiscarded:
                return found | {"passages": [], "is_indexing": True}
        return found | {"passages": passages, "is_indexing": is_indexing}

    def _shelves(self) -> set[Shelf]:
        """Return every shelf that some task may search."""
        agents = [spec.name for spec in self._node.config.agents if spec.memory]
        devices = self._devices() if agents else set()
        return {Shelf(agent, device) for agent in agents for device in devices}

    def _devices(self) -> set[bytes]:
        """Return this node and the owner's other devices, including retired but not lost ones."""
        trust = self._node.trust
        current = filter(trust.is_own_device, trust.store.own_devices())
        retired = filter(self._node.devices.is_retired, trust.former_devices())
        return {self._node.me, *current, *retired}

    def _searchable_devices(self, task: TaskRun) -> set[bytes]:
        """Return the devices whose conversations `task` may search.

        Only the owner's own messages may search, and not scheduled runs. A restricted device only
        finds its own conversations.
        """
        node = self._node
        received = node.tasks.received.get(task.id)
        is_owner = node.ports.permissions is not None and node.ports.permissions.is_owner(task)
        if received is None or not is_owner or node.schedule.creator_of(task.id) is not None:
            return set()
        devices = self._devices()
        # If one device continues another's conversation, both can read the answer.
        for reader in {received.peer, received.context.device} - {node.me}:
            if node.trust.is_own_device(reader) and not node.devices.is_unrestricted(reader):
                devices &= {reader}
        return devices
