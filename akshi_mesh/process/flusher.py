"""Group commit: fsync the database's WAL in a thread, once for all waiters.

    commit ──▶ page cache ──▶ flush ──▶ side effects start, and responses are sent
                                ▲
                                └── a task is waiting, or the next tick is due

A flush covers the commits made before it started. Tasks that commit during a flush share the next
one, so a slow disk increases latency without reducing throughput (ADR 0040).

A failed flush stops the node, because Linux may have dropped the dirty pages. `Database` remembers
failures that other callers saw, and raises them here by the next tick.
"""

from typing import NoReturn

import trio

from sandbox.pacing.signal import Signal
from sandbox.pacing.ticks import wait_tick
from sync.hook import Hook
from sync.storage.database import Database


class Flusher:
    """Flushes database commits to disk. Start it with ``await nursery.start(flusher.run)``."""

    def __init__(self, database: Database) -> None:
        self.on_flushed: Hook[[], None] = Hook(lambda: None)  # called before the waiters resume
        self._database = database
        self._is_running = False
        self._requested = Signal()
        self._waiting = trio.lowlevel.ParkingLot()  # tasks that need the next flush
        self._covered = trio.lowlevel.ParkingLot()  # tasks that only need the flush in progress
        self._covers = -1  # `Database.written` when that flush started
        self._thread = trio.CapacityLimiter(1)  # other work may have taken all default threads

    def request(self) -> bool:
        """Schedule a flush. Return False if the flusher is not running."""
        self._requested.notify()
        return self._is_running

    async def wait(self) -> None:
        """Wait until all commits so far are on disk."""
        database = self._database
        if database.is_flushed:
            return
        if database.written == self._covers:
            await self._covered.park()
        elif self.request():
            await self._waiting.park()
        else:
            database.flush()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Flush until cancelled. Raises StoreError."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._request_at_ticks)
            self._is_running = True
            task_status.started()
            try:
                while True:
                    await self._requested.wait()
                    await self._flush()
            finally:
                self._is_running = False
                self._covers = -1

    async def _request_at_ticks(self) -> NoReturn:
        while True:
            await wait_tick()
            if not self._database.is_flushed:
                self.request()

    async def _flush(self) -> None:
        database = self._database
        self._waiting.repark_all(self._covered)
        if not database.is_flushed:
            self._covers = database.written
            await trio.to_thread.run_sync(database.flush_log, limiter=self._thread)
            database.note_flushed(self._covers)
        self.on_flushed()
        self._covered.unpark_all()
