"""Flush the log of the node's database to the disk, in a thread, once for all who wait.

    commit ──▶ page cache ──▶ flush ──▶ an act leaves, a peer or a caller gets its answer
                                ▲
                                └── somebody waits, or the next tick has come

A flush covers the commits before its start. Who comes during a flush shares the next one, so a slow
disk makes answers later, but not fewer (ADR 0040).

A flush that fails ends the node: Linux may have dropped the pages, and reports that only once.
"""

from typing import NoReturn

import trio

from sandbox.pacing.signal import Signal
from sandbox.pacing.ticks import wait_tick
from sync.hook import Hook
from sync.storage.database import Database


class Flusher:
    """The service that flushes; start it with ``await nursery.start(flusher.run)``.

    Attributes:
        on_flushed: called after each flush, before those who wait go on.
    """

    def __init__(self, database: Database) -> None:
        self.on_flushed: Hook[[], None] = Hook(lambda: None)
        self._database = database
        self._is_running = False
        self._requested = Signal()
        self._waiting = trio.lowlevel.ParkingLot()  # for the next flush
        self._covered = trio.lowlevel.ParkingLot()  # by the one that is under way
        self._covers = -1  # `Database.written` at its start
        self._thread = trio.CapacityLimiter(1)  # other work may have taken all default threads

    def request(self) -> bool:
        """Flush soon; return False if this service does not run."""
        self._requested.notify()
        return self._is_running

    async def wait(self) -> None:
        """Return when all commits so far are on the disk; at once, if they are."""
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
