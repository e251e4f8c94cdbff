"""Stream a journal's entries to a follower as they arrive."""

import math
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import trio

from akshi_mesh.features.journal.operations import FeedBatch, FeedEntry, Note
from akshi_mesh.features.journal.reader import JournalReader
from akshi_mesh.transport.demand import IDLE_S
from sync.journal.entry import check_name
from sync.journal.feed import JournalFeed, Position
from sync.journal.tables.reports import ErasureReports
from sync.journal.view import JournalView

# A batch is read on the event loop, which these limit to about 5 ms.
ENTRIES_MAX: Final = 100
BYTES_MAX: Final = 128 << 10
FETCH_S: Final = IDLE_S / 2  # a fleet's member receives a journal for IDLE_S after each read
_WITH_REPORT: Final = re.compile(r"([0-9a-f-]{0,40})\.([0-9a-f]{16})")
_BLANK: Final[Any] = {
    **dict.fromkeys(("id", "author", "node", "writer", "epoch", "tag", "text"), ""),
    **dict.fromkeys(("originator", "originator_name"), ""),
    **dict.fromkeys(("task_id", "score", "record")),
    "at_ms": 0,
    "files": [],
    "is_erased": True,
}


@dataclass(slots=True)
class _ReportCursor:
    """The last erasure that a follower was told of. Its token becomes a suffix of each position."""

    reports: ErasureReports
    journal: str
    token: str
    is_wanted: bool

    def position(self, after: Position | str) -> str:
        return f"{after}.{self.token}" if self.token and self.is_wanted else str(after)

    def skip_all(self) -> None:
        self.token = self.reports.last_token(self.journal)

    def read(self, after: Position) -> list[FeedEntry]:
        if not self.is_wanted:
            return []
        start = self.reports.after(self.journal, self.token)
        found = []
        for token, place in self.reports.read(self.journal, start, ENTRIES_MAX).items():
            self.token = token
            known = {"journal": self.journal, "place": str(place), "seq": place.seq}
            found.append(_BLANK | known | {"position": self.position(after)})
        return found


class StreamNotices:
    """Tells a stream when its notices need a batch: when their subjects change, but not a count."""

    def __init__(self, current: Callable[[], list[Note]]) -> None:
        self._current = current
        self._sent: set[str] = set()

    def is_due(self) -> bool:
        return {notice["subject"] for notice in self._current()} != self._sent

    def take(self) -> tuple[list[Note], bool]:
        """Return the current notices, and whether they have changed since the last call."""
        notices = self._current()
        subjects = {notice["subject"] for notice in notices}
        has_changed = subjects != self._sent
        self._sent = subjects
        return notices, has_changed


@dataclass(eq=False, repr=False)
class JournalFollowers:
    """Serves `journal.follow` on a running node."""

    reader: Callable[[], JournalReader]
    fetch: Callable[[str], Awaitable[list[Note]]]  # syncs a journal from its keepers, if any
    wait_changed: Callable[[Iterable[str]], Awaitable[None]]
    flushed: Callable[[], Awaitable[None]]  # waits until all commits are on disk
    notices: Callable[[str], list[Note]] = lambda _journal: []  # see `unshown.py`

    def follow(
        self, journal: str, *, after: str, tag: str, wait: bool, erasures: bool = False
    ) -> AsyncIterator[FeedBatch]:
        """Return the stream. Raises JournalError now, while the response can still report it."""
        feed = JournalFeed(self.reader().database, check_name(journal))
        suffixed = _WITH_REPORT.fullmatch(after)
        after, token = suffixed.groups() if suffixed else (after, "")
        position = None if after == "now" else feed.position(after)
        reports = _ReportCursor(ErasureReports(self.reader().database), journal, token, erasures)
        return self._batches(feed, journal, position, reports, tag=tag, wait=wait)

    async def _batches(
        self,
        feed: JournalFeed,
        journal: str,
        after: Position | None,
        reports: _ReportCursor,
        *,
        tag: str,
        wait: bool,
    ) -> AsyncIterator[FeedBatch]:
        notes = await self.fetch(journal)
        if after is None:
            # Report the present position at once, so that a client reconnects with that position.
            after = feed.head()
            reports.skip_all()
            await self.flushed()
            yield FeedBatch(reports.position(after), [], 0, [], notices=self.notices(journal))
        fetch_at = trio.current_time() + FETCH_S
        end = math.inf if wait else feed.head().number
        sent_notes: list[Note] = []
        stream_notices = StreamNotices(partial(self.notices, journal))
        erased = 0 if after.number else JournalView(self.reader().database).erased(journal)
        while True:
            while reported := reports.read(after):
                await self.flushed()
                yield FeedBatch(
                    reports.position(after), reported, 0, [], notices=self.notices(journal)
                )
                await trio.lowlevel.checkpoint()
            page = feed.read(after, limit=ENTRIES_MAX, bytes_max=BYTES_MAX)
            new_notes = [note for note in notes if note not in sent_notes]
            sent_notes = notes
            notices, has_new_notices = stream_notices.take()
            if page.after != after or new_notes or has_new_notices:
                after = page.after
                entries = self.reader().arrived(journal, page.arrivals, tag=tag)
                for entry in entries if reports.is_wanted else ():
                    entry["position"] = reports.position(entry["position"])
                    entry["is_erased"] = False
                await self.flushed()  # a power cut must not take back a position
                cursor = reports.position(after)
                yield FeedBatch(cursor, entries, page.removed, new_notes, erased, notices)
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
