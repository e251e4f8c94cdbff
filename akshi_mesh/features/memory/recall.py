"""Decide whose conversations a task may search, and keep their index up to date.

A turn only notes the key of its conversation. A thread indexes it later, or before the next search.
Changes that a stopped node missed are found by comparing the index with node.db at startup.
"""

import math
import time
from collections.abc import Callable
from contextlib import closing
from typing import TYPE_CHECKING, Final, NoReturn, TypeVar

import trio

from akshi_mesh.features.memory.recall_index import FILE_NAME, ConversationIndex, Shelf
from akshi_mesh.features.memory.recall_search import RecallQuery
from akshi_mesh.process.containment import contained
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.pacing.signal import Signal
from sandbox.ports import TaskRun
from sandbox.rules.time_zone import LOCAL, zone_named
from sync.errors import DatabaseDamaged
from sync.search import forget_index
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext

ResultT = TypeVar("ResultT")
DELAY_S: Final = 1.0  # indexing waits until the turn's answer has been delivered
RETRY_S: Final = 10.0
SLICE_S: Final = 0.25  # how long indexing runs before a search gets its turn


class RecallService:
    """Searches the owner's conversations. Implements `RecallPort`."""

    def __init__(self, node: "NodeContext") -> None:
        self._node = node
        self._path = node.home.cache_path / FILE_NAME
        self._work = Signal()
        self._changed: set[bytes] = set()
        self._lock = trio.Lock()  # guards `_index`, `_shelves` and `_backlog`
        self._index: ConversationIndex | None = None
        # What the index covers, or None if it has to be compared with node.db first.
        self._shelves: set[Shelf] | None = None
        self._backlog: list[bytes] = []  # the conversations that the comparison found outdated

    def note_change(self, key: bytes) -> None:
        """Schedule the conversation `key` for indexing."""
        if self._shelves is None or self._shelves:  # an empty set means that nothing is indexed
            self._changed.add(key)
            self._work.notify()

    def wake(self, *_: object) -> None:
        """Check whether the agents with memory or the owner's devices have changed."""
        self._work.notify()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Index changes in the background until cancelled."""
        task_status.started()
        try:
            while True:
                await trio.sleep(DELAY_S)
                with contained("recall.behind"):
                    while await self._catch_up():
                        pass
                with trio.move_on_after(RETRY_S if self._shelves is None else math.inf):
                    await self._work.wait()
        finally:
            with trio.CancelScope(shield=True):
                async with self._lock:
                    await trio.to_thread.run_sync(self._close)

    async def flush(self) -> None:
        """Apply the latest changes now, so that a deletion is complete when it is confirmed."""
        with contained("recall.behind"):
            await self._catch_up()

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
        authors = self._devices()
        with refuse_without_storage():
            is_indexing = await self._catch_up()
            async with self._lock:
                passages = await self._in_thread(
                    lambda index, source: query.passages(index, source, shelves, authors)
                )
        return found | {"passages": passages or [], "is_indexing": is_indexing or passages is None}

    def _devices(self) -> set[bytes]:
        """Return this node and the owner's other devices, including retired but not lost ones."""
        trust = self._node.trust
        current = filter(trust.is_own_device, trust.store.own_devices())
        retired = filter(self._node.hooks.is_retired_device, trust.former_devices())
        return {self._node.me, *current, *retired}

    def _searchable_devices(self, task: TaskRun) -> set[bytes]:
        """Return the devices whose conversations `task` may search.

        Only the owner's own messages may search, and not scheduled runs. A restricted device only
        finds its own conversations.
        """
        node = self._node
        received = node.tasks.received.get(task.id)
        is_owner = node.ports.permissions is not None and node.ports.permissions.is_owner(task)
        if received is None or not is_owner or node.hooks.schedule_creator(task.id) is not None:
            return set()
        devices = self._devices()
        # If one device continues another's conversation, both can read the answer.
        for reader in {received.peer, received.context.device} - {node.me}:
            if node.trust.is_own_device(reader) and not node.hooks.is_unrestricted_device(reader):
                devices &= {reader}
        return devices

    async def _catch_up(self) -> bool:
        """Index the latest changes and a slice of the backlog. Return whether any of it remains."""
        async with self._lock:
            agents = [spec.name for spec in self._node.config.agents if spec.behaviors.memory]
            devices = self._devices() if agents else set()
            shelves = {Shelf(agent, device) for agent in agents for device in devices}
            is_compared = shelves == self._shelves
            if is_compared and not (self._changed or self._backlog):
                return False
            changed = self._changed
            self._changed = set()
            self._shelves = None  # after a failure, the next comparison finds what was missed

            def update(index: ConversationIndex, source: Database) -> bool:
                if not is_compared:
                    self._backlog = index.outdated(source, shelves)
                for key in changed:
                    index.update(source, key, shelves)
                until_s = time.monotonic() + SLICE_S
                while self._backlog and time.monotonic() < until_s:
                    index.update(source, self._backlog.pop(), shelves)
                index.checkpoint()
                return True  # `_in_thread` returns None instead if the index was corrupt

            if not shelves:
                await trio.to_thread.run_sync(self._discard)
            elif not await self._in_thread(update):
                return True
            self._shelves = shelves
            if self._backlog:
                self._work.notify()
            return bool(self._backlog)

    async def _in_thread(
        self, work: Callable[[ConversationIndex, Database], ResultT]
    ) -> ResultT | None:
        """Run `work` on the index and node.db. Delete a corrupt index, and return None."""

        def run() -> ResultT | None:
            try:
                self._index = self._index or ConversationIndex(self._path)
                with closing(self._node.database.reader()) as source:
                    return work(self._index, source)
            except DatabaseDamaged as damage:
                if not str(damage.path).endswith(FILE_NAME):
                    raise
                self._discard()
                return None

        result = await trio.to_thread.run_sync(run)
        if result is None:
            self._shelves = None
            self._work.notify()
        return result

    def _close(self) -> None:
        if self._index is not None:
            self._index.close()
            self._index = None

    def _discard(self) -> None:
        self._close()
        self._backlog = []
        forget_index(self._path)
