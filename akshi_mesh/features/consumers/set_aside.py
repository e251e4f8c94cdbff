"""Let the owner list, retry and drop the entries that a consumer has set aside."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import cache

import trio

from akshi_mesh.api.errors import NotFound
from akshi_mesh.features.schedule.operations import SetAsideEntry
from identity.keys import Did
from sync.engine import SyncEngine
from sync.journal.consumers import Consumer
from sync.journal.content import content_of
from sync.journal.entry import Entry, wall_of
from sync.journal.tables.set_aside import STEP_ENTRIES, AsideRow


@dataclass(eq=False, repr=False)
class SetAsideEntries:
    mesh: SyncEngine
    name_of: Callable[[bytes], str]
    wake: Callable[[], None]

    def __post_init__(self) -> None:
        self._table = self.mesh.journals.consumers.aside
        self._node_of = self.mesh.journals.store.authors.node_of

    def _rows(self, consumer: Consumer, writer: str | None, entry: str | None) -> list[AsideRow]:
        """Select entries. A writer need not be trusted."""

        @cache
        def is_by_writer(author: bytes) -> bool:
            node = self._node_of(author)
            return writer in (None, self.name_of(node), str(Did(node)), str(Did(author)))

        return [
            row
            for row in self._table.rows(consumer.name)
            if is_by_writer(row.author) and (entry is None or entry in (row.id, str(row.place)))
        ]

    async def describe(
        self, consumer: Consumer, writer: str | None, limit: int
    ) -> list[SetAsideEntry]:
        entries = []
        for row in self._rows(consumer, writer, None)[:limit]:
            await trio.lowlevel.checkpoint()
            if copy := self._table.copy_of(consumer.name, row.place):
                data, why = copy
                entry = Entry.parse(data)
                name = self.name_of(self._node_of(row.author))
                text = content_of(entry.originator, entry.tag, entry.text).text
                fields = (wall_of(entry.time), entry.tag, text)
                entries.append(
                    SetAsideEntry(row.id, str(row.place), name, *fields, why, row.is_due)
                )
        return entries

    async def settle(
        self, consumer: Consumer, writer: str | None, entry: str | None, *, drops: bool
    ) -> int:
        """Retry or drop entries, and return their number. Raises NotFound."""
        places = [row.place for row in self._rows(consumer, writer, entry)]
        if not places and (writer, entry) != (None, None):
            hint = f"akshi-node schedule aside {consumer.schedule}"
            why = f"{consumer.schedule} has set no such entry aside"
            raise NotFound(f"{why}; give the whole ID or writer, as listed", hint=hint)
        change = self._table.drop if drops else self._table.retry
        for start in range(0, len(places), STEP_ENTRIES):
            with self.mesh.transaction(fsync=True):
                change(consumer.name, places[start : start + STEP_ENTRIES])
            self.wake()
            await trio.lowlevel.checkpoint()
        return len(places)
