"""Keep the index of conversations up to date, without delaying a turn or the event loop.

A turn only notes the key of its conversation. A thread indexes it later, or before the next search.
Changes that a stopped node missed are found by comparing the index with node.db at startup.
"""

import math
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import trio

from akshi_mesh.assistant.memory.recall_index import ConversationIndex, Shelf
from akshi_mesh.process.containment import contained
from sandbox.pacing.signal import Signal
from sync.errors import DatabaseDamaged
from sync.search import forget_index
from sync.storage.database import Database

DELAY_S: Final = 1.0  # indexing waits until the turn's answer has been delivered
RETRY_S: Final = 10.0
SLICE_S: Final = 0.25  # how long indexing runs before a search gets its turn


class IndexDiscarded(Exception):
    """The index was corrupt and has been deleted. It is rebuilt in the background."""


class BackgroundIndexer:
    """Owns the index at `path`. `wanted` returns the shelves (groups of conversations) to index."""

    def __init__(self, path: Path, database: Database, wanted: Callable[[], set[Shelf]]) -> None:
        self._path = path
        self._database = database
        self._wanted = wanted
        self._work = Signal()
        self._changed: set[bytes] = set()
        self._lock = trio.Lock()  # guards the attributes below
        self._index: ConversationIndex | None = None
        self._shelves: set[Shelf] = set()  # what the index covers
        self._may_have_missed_changes = True  # if so, the index must be compared with node.db
        self._backlog: list[bytes] = []  # the conversations that the comparison found outdated

    def note_change(self, key: bytes) -> None:
        """Schedule the conversation `key` for indexing."""
        if self._shelves or self._may_have_missed_changes:
            self._changed.add(key)
            self._work.notify()

    def wake(self, *_: object) -> None:
        """Check whether the wanted shelves have changed."""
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
                    while await self.catch_up():
                        pass
                with trio.move_on_after(RETRY_S if self._may_have_missed_changes else math.inf):
                    await self._work.wait()
        finally:
            with trio.CancelScope(shield=True):
                async with self._lock:
                    await trio.to_thread.run_sync(self._close)

    async def flush(self) -> None:
        """Apply the latest changes now, so that a deletion is complete when it is confirmed."""
        with contained("recall.behind"):
            await self.catch_up()

    async def read[ResultT](
        self, query: Callable[[ConversationIndex, Database], ResultT]
    ) -> ResultT:
        """Call `query` with the index and node.db, in a thread. Raises IndexDiscarded."""
        async with self._lock:
            return await self._in_thread(query)

    async def catch_up(self) -> bool:
        """Index the latest changes and a slice of the backlog. Return whether any of it remains."""
        async with self._lock:
            shelves = self._wanted()
            must_compare = self._may_have_missed_changes or shelves != self._shelves
            if not (must_compare or self._changed or self._backlog):
                return False
            update = partial(self._update, changed=self._changed, must_compare=must_compare)
            self._shelves = shelves
            self._changed = set()
            self._may_have_missed_changes = True  # until the update has succeeded
            try:
                if shelves:
                    await self._in_thread(update)
                else:
                    await trio.to_thread.run_sync(self._discard)
            except IndexDiscarded:
                return True
            self._may_have_missed_changes = False
            if self._backlog:
                self._work.notify()
            return bool(self._backlog)

    def _update(
        self, index: ConversationIndex, source: Database, *, changed: set[bytes], must_compare: bool
    ) -> None:
        if must_compare:
            self._backlog = index.outdated(source, self._shelves)
        for key in changed:
            index.update(source, key, self._shelves)
        until_s = time.monotonic() + SLICE_S
        while self._backlog and time.monotonic() < until_s:
            index.update(source, self._backlog.pop(), self._shelves)
        index.checkpoint()

    async def _in_thread[ResultT](
        self, work: Callable[[ConversationIndex, Database], ResultT]
    ) -> ResultT:
        def run() -> ResultT:
            self._index = self._index or ConversationIndex(self._path)
            with closing(self._database.reader()) as source:
                return work(self._index, source)

        try:
            return await trio.to_thread.run_sync(run)
        except DatabaseDamaged as damage:
            if Path(damage.path).name != self._path.name:  # node.db itself is damaged
                raise
            self._may_have_missed_changes = True
            self._work.notify()
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(self._discard)
            raise IndexDiscarded from damage

    def _close(self) -> None:
        if self._index is not None:
            self._index.close()
            self._index = None

    def _discard(self) -> None:
        self._close()
        self._backlog = []
        forget_index(self._path)
