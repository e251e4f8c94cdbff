"""Erase deleted text from the node's files.

Deleting a row is not enough. Features keep copies of it, and SQLite keeps the old page in its
write-ahead log. So every deletion of an agent's or a user's text ends in a *round* of `Erasure`:

    a command, an expiry or a purge ──▶ the features delete their copies ──▶ the log is emptied

After a deliberate erasure, `page_upkeep.py` also scrubs the pages. Until then, an `ErasureMark`
makes a node that was killed repeat the round.

A feature that stores text under a task adds a callback to `node.task_erased`. A feature that
derives text from something else adds one to `Erasure.steps`. An operation that deletes text
declares `erases=True`. tests/akshi_mesh/storage/test_erasure.py fails for a table that is not
covered.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import Final, NoReturn

import trio

from akshi_mesh.process.containment import contained
from akshi_mesh.storage.erasure_mark import ErasureMark
from akshi_mesh.storage.upgrade_copies import KEPT_S, delete_upgrade_copies
from sandbox.pacing.signal import Signal
from sync.storage.database import Database

ROUND_S: Final = 3_600.0  # covers the deletions that request no round, such as old tasks
PAUSE_S: Final = 5.0  # between background rounds, because peers and agents can request them
WAIT_S: Final = 5.0  # half of an operation's default timeout
ATTEMPTS: Final = 20  # to empty the log, which fails while a search reads the database
ATTEMPT_PAUSE_S: Final = 0.05


class Erasure:
    """Completes deletions in rounds. Start it with ``await nursery.start(erasure.run)``.

    Attributes:
        steps: Each deletes a feature's copies of whatever was deleted since the last round. They
            run in order.
        requested_rounds: How many requested rounds have ended since the node started. Backups watch
            this number to learn that their earlier copies may contain deleted text.
    """

    def __init__(self, database: Database) -> None:
        self.steps: list[Callable[[], Awaitable[None]]] = []
        self.requested_rounds = 0
        self._database = database
        self._requested = Signal()
        self._awaited = Signal()  # a caller of `finish` is waiting, so skip the pause
        self._next_round = trio.Event()
        self._mark = ErasureMark(database)
        self._operations = 0  # those that are running, and may erase something
        # Deliberate erasures: how many there were, and how many of them each stage has covered.
        self._noted = int(self._mark.is_set)
        self._purged = self._scrubbed = 0
        self._has_purged = Signal()

    @contextmanager
    def operation(self) -> Iterator[None]:
        """Run an operation that erases text, unless it fails. Call `finish` afterwards."""
        self._mark.set()
        self._operations += 1
        try:
            yield
            self.note_erasure()
        except trio.Cancelled:  # it may have erased a part
            self.note_erasure()
            self.finish_soon()
            raise
        finally:
            self._operations -= 1
            self._clear_mark()

    @asynccontextmanager
    async def last_step(self) -> AsyncIterator[None]:
        """Wait for a round that follows an erasure. The block then completes that erasure."""
        while self._scrubbed == self._purged:
            await self._has_purged.wait()
            self._has_purged.clear()
        purged = self._purged
        yield
        self._scrubbed = purged
        self._clear_mark()

    def _clear_mark(self) -> None:
        if self._scrubbed == self._noted and not self._operations:
            self._mark.clear()

    def note_erasure(self) -> None:
        """Record that text was erased on purpose, so that no copy from an upgrade may keep it."""
        self._mark.set()
        self._noted += 1

    def finish_soon(self) -> None:
        """Request a round. It is safe to call this in the transaction that deletes something."""
        self._requested.notify()

    async def finish(self, wait_s: float = WAIT_S) -> None:
        """Start a round now, and wait up to `wait_s` for it. A timeout does not stop the round."""
        self.note_erasure()
        self._requested.notify()
        self._awaited.notify()
        with trio.move_on_after(wait_s):
            await self._next_round.wait()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Run rounds until cancelled."""
        if self._noted:
            self.finish_soon()
        task_status.started()
        while True:
            with trio.move_on_after(ROUND_S) as waiting:
                await self._requested.wait()
            self._requested.clear()
            self._awaited.clear()
            this_round = self._next_round
            self._next_round = trio.Event()
            steps: list[Callable[[], Awaitable[None]]] = [*self.steps, self._empty_log]
            steps.append(partial(self._delete_upgrade_copies, self._noted))
            for step in steps:
                with contained("conversation.kept"):
                    await step()
            if not waiting.cancelled_caught:
                self.requested_rounds += 1
            this_round.set()
            with trio.move_on_after(PAUSE_S):
                await self._awaited.wait()

    async def _empty_log(self) -> None:
        for _ in range(ATTEMPTS):
            if await trio.to_thread.run_sync(self._database.empty_log):
                return
            await trio.sleep(ATTEMPT_PAUSE_S)
        self.finish_soon()  # a reader still holds the log, so try again in the next round

    async def _delete_upgrade_copies(self, noted: int) -> None:
        if not self._database.in_memory:
            age_s = None if self._noted else KEPT_S
            delete = partial(delete_upgrade_copies, self._database, older_than_s=age_s)
            await trio.to_thread.run_sync(delete, abandon_on_cancel=True)
        self._purged = noted
        self._has_purged.notify()
