"""Stream a journal's entries to a follower as they arrive."""

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Final

import trio

from akshi_mesh.features.journal.operations import FeedBatch, Note
from akshi_mesh.features.journal.reader import JournalReader
from akshi_mesh.transport.demand import IDLE_S
from sync.journal.entry import check_name
from sync.journal.feed import JournalFeed, Position
from sync.journal.view import JournalView

# A batch is read on the event loop, which these limit to about 5 ms.
ENTRIES_MAX: Final = 100
BYTES_MAX: Final = 128 << 10
FETCH_S: Final = IDLE_S / 2  # a fleet's member receives a journal for IDLE_S after each read


@dataclass(eq=False, repr=False)
class JournalFollowers:
    """Serves `journal.follow` on a running node."""

    reader: Callable[[], JournalReader]
    fetch: Callable[[str], Awaitable[list[Note]]]  # syncs a journal from its keepers, if any
    wait_changed: Callable[[Iterable[str]], Awaitable[None]]
    flushed: Callable[[], Awaitable[None]]  # waits until all commits are on disk

    def follow(self, journal: str, *, after: str, tag: str, wait: bool) -> AsyncIterator[FeedBatch]:
        """Return the stream. Raises JournalError now, while the response can still report it."""
        feed = JournalFeed(self.reader().database, check_name(journal))
        position = None if after == "now" else feed.position(after)
        return self._batches(feed, journal, position, tag=tag, wait=wait)

    async def _batches(
        self, feed: JournalFeed, journal: str, after: Position | None, *, tag: str, wait: bool
    ) -> AsyncIterator[FeedBatch]:
        notes = await self.fetch(journal)
        if after is None:
            # Report the present position at once, so that a client reconnects with that position.
            after = feed.head()
            await self.flushed()
            yield FeedBatch(str(after), [], 0, [])
        fetch_at = trio.current_time() + FETCH_S
        end = math.inf if wait else feed.head().number
        sent_notes: list[Note] = []
        erased = 0 if after.number else JournalView(self.reader().database).erased(journal)
        while True:
            page = feed.read(after, limit=ENTRIES_MAX, bytes_max=BYTES_MAX)
            new_notes = [note for note in notes if note not in sent_notes]
            sent_notes = notes
            if page.after != after or new_notes:
                after = page.after
                entries = self.reader().arrived(journal, page.arrivals, tag=tag)
                await self.flushed()  # a power cut must not take back a position
                yield FeedBatch(str(after), entries, page.removed, new_notes, erased)
                erased = 0
                await trio.lowlevel.checkpoint()
            elif wait:
                with trio.move_on_at(fetch_at):
                    await self.wait_changed([journal])
            if after.number >= end:
                return
            if trio.current_time() >= fetch_at:
                notes = await self.fetch(journal)
                fetch_at = trio.current_time() + FETCH_S
