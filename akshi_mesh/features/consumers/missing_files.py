"""Fetch the files for which consumers wait, and end each wait when its file has arrived."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final, NoReturn

import trio

from akshi_mesh.process.containment import contained
from sandbox.pacing.signal import Signal
from sync.journal.consumers import Consumer
from sync.journal.engine import JournalEngine
from sync.journal.entry import EntryPlace
from sync.journal.tables.files import FileRow

REFETCH_S: Final = 30.0  # an on-demand journal fetches a file only while someone asks for it


@dataclass(eq=False, repr=False)
class MissingFiles:
    journals: JournalEngine
    fetch: Callable[[FileRow], Awaitable[None]]
    on_fetched: Callable[[], None]
    _wanted: dict[str, list[FileRow]] = field(default_factory=dict, init=False)  # by consumer
    _changed: Signal = field(default_factory=Signal, init=False)

    def recheck(self, consumer: Consumer) -> bool:
        """End the waits whose file is here, or whose entry is gone. Return whether any remain."""
        consumers = self.journals.consumers
        store = self.journals.store
        wanted = []
        for wait in consumers.file_waits.of(consumer.name):
            row = store.files.find(wait.journal, EntryPlace.parse(wait.place), wait.number)
            if row and not row.is_held and consumers.remaining(consumer, [wait.entry]):
                wanted.append(row)
            else:
                with store.database.transaction():
                    consumers.file_waits.drop(wait)
        if wanted != self._wanted.get(consumer.name, []):
            self._wanted[consumer.name] = wanted
            self._changed.notify()
        return bool(wanted)

    async def run(self) -> NoReturn:
        while True:
            changed = self._changed.watch()
            async with trio.open_nursery() as nursery:
                for name, rows in self._wanted.items():
                    for row in rows:
                        nursery.start_soon(self._keep_fetching, name, row)
                await changed.wait()
                nursery.cancel_scope.cancel()

    async def _keep_fetching(self, consumer: str, row: FileRow) -> None:
        while self.journals.consumers.file_waits.of(consumer):  # it may have been removed
            with contained("schedule.delayed"):
                await self.fetch(row)
            self.on_fetched()
            await trio.sleep(REFETCH_S)
