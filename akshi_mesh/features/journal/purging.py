"""Purge the copies of removed and erased entries, in the rounds of `storage/erasure.py`."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NoReturn

import trio

from akshi_mesh.features.journal.search import JournalSearch
from akshi_mesh.storage.erasure import PAUSE_S, ROUND_S, Erasure
from sandbox.pacing.signal import Signal
from sync.journal.tables.lookups import has_erased_entries
from sync.storage.database import Database
from sync.tasks.running import running_task_ids, task_ids_with_calls


@dataclass(eq=False, repr=False)
class JournalPurger:
    """Requests the rounds that journals need, and purges their indexes in each round."""

    database: Database
    erasure: Erasure
    search: JournalSearch
    listeners: Sequence[Callable[[str], None]]  # see `NodeHooks.on_journal_removed`
    _requested_at: float = field(default=-math.inf, init=False)
    _erased: Signal = field(default_factory=Signal, init=False)

    async def purge_indexes(self) -> None:
        if not await self.search.erase():
            self.erasure.finish_soon()

    def note_erasure(self, journal: str) -> None:
        """Request a round. Call this in the transaction that erases entries of `journal`."""
        for listener in self.listeners:
            listener(journal)
        self.erasure.note_erasure()
        self._erased.notify()

    def note_expiry(self) -> None:
        """Request a round, at most once an hour. The hourly round covers the expiries in between.

        A busy journal expires entries every few seconds, and each round rewrites its keyword index.
        """
        self.search.wake()
        if trio.current_time() - self._requested_at >= ROUND_S:
            self._requested_at = trio.current_time()
            self.erasure.finish_soon()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Request a round after each erasure, and again as the tasks of that moment end.

        A task's stored calls are deleted when it ends, but stay in the WAL until the next round.
        """
        if has_erased_entries(self.database):
            self._erased.notify()  # the node may have been killed before its last round
        task_status.started()
        tasks: set[bytes] = set()
        while True:
            with trio.move_on_after(PAUSE_S if tasks else math.inf) as pause:
                await self._erased.wait()
            if not pause.cancelled_caught:
                self._erased.clear()
                tasks = self._started_tasks()
                self.erasure.finish_soon()
            elif ended := tasks - self._started_tasks():
                tasks -= ended
                self.erasure.finish_soon()

    def _started_tasks(self) -> set[bytes]:
        running = running_task_ids(self.database)
        stored = task_ids_with_calls(self.database)
        return {task_id for (task_id,) in running + stored}
