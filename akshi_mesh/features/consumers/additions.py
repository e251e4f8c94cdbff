"""Find the additions that a restored consumer has already made. Spec: docs/spec/consumers.md.

In each journal, a task's first patch with an operation names the task's batch in `seen`. Such
patches return from peers after a restore, and so tell which entries must not be added again.

That knowledge is complete only if every peer has returned what it has, and if each task that may
have run after the backup has named its batch. Release 0.11 named none, and a name is lost with an
erased patch. An unnamed task is harmless if it precedes a batch that the backup has as handled.
"""

from collections.abc import AsyncIterator, Callable, Iterable
from dataclasses import dataclass
from typing import Final

import trio

from akshi_mesh.features.journal.record_use import holds_records
from akshi_mesh.features.journal.service import JournalService
from sync.engine import SyncEngine
from sync.journal.consumers import Consumer
from sync.journal.content import PATCH_MARK
from sync.journal.entry import Entry
from sync.journal.messages import LevelAsked
from sync.journal.tables.handled import EntryRange
from sync.journal.view import JournalView
from sync.records.batch_marks import batch_of
from sync.records.patch import Patch

COMPARE_S: Final = 10.0  # for linked peers to return the node's entries
COMPARE_PAUSE_S: Final = 0.5
PAGE_ENTRIES: Final = 256  # parsed in about 10 ms


@dataclass(eq=False, repr=False)
class EarlierAdditions:
    """`writable` returns the journals that the agent of a consumer may write."""

    mesh: SyncEngine
    journals: Callable[[], JournalService]
    writable: Callable[[Consumer], Iterable[str]]

    async def recover(self, consumer: Consumer) -> str:
        """Store what the agent has added. Return why that may be incomplete, or else ""."""
        journals = sorted(filter(self._may_have_records, self.writable(consumer)))
        shared = list(filter(self.journals().is_shared, journals))
        with trio.move_on_after(COMPARE_S):
            for journal in shared:
                await self.journals().fetch_from_keepers(journal)
            while linked := self._linked_but_not_level(shared):
                for peer in linked:
                    self.mesh.handle_journal_event(LevelAsked(peer))
                await trio.sleep(COMPARE_PAUSE_S)
        doubts = [self._missing_peer(journal) for journal in shared]
        doubts += [await self._store_batches(consumer, journal) for journal in journals]
        return next(filter(None, doubts), "")

    def _may_have_records(self, journal: str) -> bool:
        database = self.journals().database
        return (
            holds_records(database, journal) or not JournalView(database).counts(journal)["entries"]
        )

    def _linked_but_not_level(self, journals: Iterable[str]) -> set[bytes]:
        peers = self.mesh.journals.peers
        return {
            peer
            for journal in journals
            for peer in peers.offered(journal)
            if self._is_behind(peer, journal)
        }

    def _is_behind(self, peer: bytes, journal: str) -> bool:
        """Return whether `peer` may have entries of `journal` that this node lacks."""
        peers = self.mesh.journals.peers
        if peer == self.mesh.me or not peers.may_sync(peer, journal):
            return False
        return not (peers.is_level(peer, journal) or peers.declines(peer, journal))

    def _missing_peer(self, journal: str) -> str:
        service = self.journals()
        peers = self.mesh.journals.peers
        linked = peers.offered(journal)
        known = {entry.public_key for entry in service.trusted()} | linked.keys()
        names = sorted(service.name_of(peer) for peer in known if self._is_behind(peer, journal))
        if names:
            return f"{names[0]} has not synced {journal!r} since this node started"
        # The members of a fleet are known only while they are linked.
        is_for_fleet = any(share["kind"] == "tag" for share in service.shares().get(journal, ()))
        if is_for_fleet and not any(peers.is_level(peer, journal) for peer in linked):
            return f"no member of the fleet has synced {journal!r} since this node started"
        return ""

    async def _store_batches(self, consumer: Consumer, journal: str) -> str:
        database = self.journals().database
        handled_time = 0  # of the last patch whose batch the backup has as handled
        unnamed_time = 0
        named_task = None
        async for entry, patch in self._operations(consumer, journal):
            if batch := batch_of(patch):
                named_task = entry.task_id
                if all(self._is_handled(consumer, part) for part in batch):
                    handled_time = max(handled_time, entry.time)
                else:
                    with database.transaction():
                        self.mesh.journals.consumers.added.add(consumer.name, journal, batch)
            elif entry.task_id != named_task:
                unnamed_time = max(unnamed_time, entry.time)
        if unnamed_time > handled_time:
            return f"some additions in {journal!r} do not name the entries that they were made for"
        return ""

    async def _operations(
        self, consumer: Consumer, journal: str
    ) -> AsyncIterator[tuple[Entry, Patch]]:
        """Yield the agent's patches that have an operation, in the order of each log."""
        database = self.journals().database
        logs = database.rows(
            "SELECT l.id FROM journal_logs l CROSS JOIN journal_names n ON n.id = l.journal"
            " WHERE author = ? AND name = ?",
            (consumer.author, journal),
        )
        sql = "SELECT seq, data FROM journal_entries WHERE log = ? AND seq > ? ORDER BY seq LIMIT ?"
        for (log,) in logs:
            last = -1
            while rows := database.rows(sql, (log, last, PAGE_ENTRIES)):
                last = rows[-1][0]
                for _, data in rows:
                    entry = Entry.parse(data)
                    patch = (
                        Patch.parse(entry.text) if entry.originator.endswith(PATCH_MARK) else None
                    )
                    if patch and patch.applied:
                        yield entry, patch
                await trio.lowlevel.checkpoint()

    def _is_handled(self, consumer: Consumer, part: EntryRange) -> bool:
        """Return whether any consumer of the agent has finished with these entries."""
        sql = (
            "SELECT 1 FROM consumers c CROSS JOIN consumer_handled h ON h.consumer = c.name"
            " WHERE author = ?1 AND log = ?2 AND start <= ?3 AND stop >= ?4 AND NOT EXISTS"
            " (SELECT 1 FROM consumer_aside a"
            " WHERE a.log = ?2 AND seq >= ?3 AND seq < ?4 AND a.consumer = c.name)"
        )
        return bool(self.journals().database.value(sql, (consumer.author, *part)))
