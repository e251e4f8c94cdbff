"""Search a node's journals, and keep their index up to date.

    keyword   BM25                                `SearchIndex.find_words`
    vector    cosine similarity of embeddings     `SearchIndex.find_near`
    hybrid    rank fusion of both                 sync.rank_fusion

A background thread indexes new entries. A search first spends a short time indexing its own
journal, then returns the results along with the number of entries that are still unindexed.
"""

import threading
import time
from collections.abc import Callable, Iterable
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Final, NoReturn, TypeVar

import structlog
import trio

from akshi_mesh.config.model import JournalConfig
from sandbox.formats.journal_search import FindEntries
from sandbox.pacing.signal import Signal
from sync.errors import DatabaseDamaged, MalformedQuery, NotIndexed, StoreError, StoreStopped
from sync.journal.redaction import NO_REDACTION, Redaction
from sync.journal.view import ViewedEntry, ViewedPage
from sync.rank_fusion import fused
from sync.search import WHOLE, Part, Ranking, SearchHit, SearchIndex
from sync.storage.database import Database
from sync.tag_index import TagIndex

log = structlog.get_logger()

POOL: Final = 50  # results of each ranking to merge, or more if the caller wants more
SLICE_S: Final = 0.1  # how long indexing runs before it lets searches in
FRESH_S: Final = 0.25  # the time that a search spends on new entries
FIND_S: Final = 5.0  # the time limit of a search
ERROR_PAUSE_S: Final = 10.0
AnswerT = TypeVar("AnswerT")


@dataclass(frozen=True, slots=True)
class SearchResult:
    """The best-matching journal entries, and how many new entries are not indexed yet.

    If only part of the index was searched, `after` is the cursor for continuing with older entries.
    """

    hits: list[SearchHit]
    waiting: int
    after: int | None = None


class JournalSearch:
    """The service that updates the search index and answers searches.

    Attributes:
        redaction: Returns what tokens and agents are shown. All readers share the indexes, so
            these use it too. The owner's would let others test guesses of a weak secret.
    """

    def __init__(
        self, database: Database, index: SearchIndex, tags: TagIndex | None = None
    ) -> None:
        self.redaction: Callable[[], Redaction] = lambda: NO_REDACTION
        self._database = database
        self._index = index
        self._tags = tags or TagIndex()
        self._tags_turn = trio.Lock()  # callers wait here, so that they occupy no threads
        self._work = Signal()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Add new entries to the index until cancelled.

        Raises:
            DatabaseDamaged: the node's database is damaged, and the node must end.
        """
        task_status.started()
        while True:
            self._work.clear()
            try:
                is_done = await self.ask(
                    lambda source: self._index.catch_up(source, budget_s=SLICE_S)
                )
            except DatabaseDamaged:
                raise
            except StoreError as error:
                log.warning("search.behind", why=str(error), hint=error.hint)
                await trio.sleep(ERROR_PAUSE_S)
                continue
            if is_done:
                await self._work.wait()

    async def erase(self) -> bool:
        """Erase removed entries from the index's files. Return False if that must be repeated."""

        def erase(index: SearchIndex | TagIndex) -> bool:
            with closing(self._database.reader()) as source:
                return index.erase(source)

        try:
            is_erased = await trio.to_thread.run_sync(erase, self._index, abandon_on_cancel=True)
            async with self._tags_turn:
                return is_erased and await trio.to_thread.run_sync(
                    erase, self._tags, abandon_on_cancel=True
                )
        finally:
            self.wake()  # an old table is rebuilt instead of merged

    def configure(self, journals: Iterable[JournalConfig]) -> None:
        """Apply the `index` setting of each of `journals`. Other journals are indexed."""
        self._index.skipped = frozenset(journal.name for journal in journals if not journal.index)
        self.wake()

    def wake(self) -> None:
        """Wake the indexer, because there may be new entries."""
        self._work.notify()

    async def find(
        self, journal: str, wanted: FindEntries, *, now_ms: int, part: Part = WHOLE
    ) -> SearchResult:
        """Return the indexed entries that best match `wanted`.

        Raises:
            MalformedQuery: a keyword query has no words.
            NotIndexed: the journal's index is off.
            StoreError: the database failed, sqlite-vec is missing, or the search timed out.
        """
        if journal in self._index.skipped:
            raise NotIndexed(journal)
        return await self.ask(
            lambda source: look(source, self._index, journal, wanted, now_ms=now_ms, part=part)
        )

    async def latest(
        self, journal: str, *, tag: str = "*", after: str = "", limit: int = 100, now_ms: int
    ) -> ViewedPage:
        """Return the last entry of each tag that matches the pattern `tag`, sorted by tag.

        The first call indexes the whole journal. If it is cancelled, the next one continues.

        Raises:
            JournalError: `after` is neither empty nor the cursor of such a page.
        """
        latest = partial(self._tags.latest, journal=journal, tag=tag, now_ms=now_ms)
        entries: list[ViewedEntry] = []
        while True:
            async with self._tags_turn:
                left = limit - len(entries)
                page = await self.ask(
                    partial(latest, after=after, limit=left, redaction=self.redaction())
                )
            entries += page.entries
            if page.after is None or len(entries) >= limit:
                return ViewedPage(entries, page.after)
            after = page.after

    async def places(self, nonce: bytes) -> list[tuple[int, int]]:
        """Return (log row ID, sequence number) for each journal entry whose ID is `nonce`."""

        def ask(source: Database) -> list[tuple[int, int]]:
            self._index.catch_up(source, budget_s=FRESH_S, embeds=False)
            return self._index.places(source, nonce)

        return await self.ask(ask)

    async def ask(self, ask: Callable[[Database], AnswerT]) -> AnswerT:
        """Run `ask` in a thread with its own connection; cancelling interrupts the query.

        Raises:
            StoreStopped: a query ran longer than FIND_S.
        """
        self._index.redaction = self.redaction()
        is_abandoned = threading.Event()
        until_s = time.monotonic() + FIND_S

        def answer() -> AnswerT:
            with closing(self._database.reader()) as source:
                source.stop_when(lambda: is_abandoned.is_set() or time.monotonic() >= until_s)
                return ask(source)

        try:
            return await trio.to_thread.run_sync(answer, abandon_on_cancel=True)
        except StoreStopped:
            self.wake()  # the index may have been discarded
            raise
        finally:
            is_abandoned.set()


def look(
    source: Database,
    index: SearchIndex,
    journal: str,
    wanted: FindEntries,
    *,
    now_ms: int,
    part: Part = WHOLE,
) -> SearchResult:
    """Search `journal`, after briefly indexing any new entries. This is a blocking call."""
    mode = wanted.mode
    embeds = wanted.mode != "keyword"
    index.screen(source, journal)
    waiting = index.waiting(source, journal, embeds=embeds)
    if waiting:
        index.catch_up(source, budget_s=FRESH_S, first=journal, embeds=embeds)
        waiting = index.waiting(source, journal, embeds=embeds)
    count = wanted.limit if mode != "hybrid" else max(POOL, wanted.limit)
    by_words = Ranking([])
    if mode != "vector":
        try:
            by_words = index.find_words(
                source, journal, wanted.query, limit=count, now_ms=now_ms, part=part
            )
        except MalformedQuery:
            if mode == "keyword":
                raise
    if mode == "keyword":
        return SearchResult(by_words.hits, waiting, by_words.after)
    near = index.find_near(source, journal, wanted.query, limit=count, now_ms=now_ms, part=part)
    if mode == "vector":
        return SearchResult(near.hits, waiting, near.after)
    rankings = (by_words, near)
    seen = {hit.seen.cursor: hit.seen for ranking in rankings for hit in ranking.hits}
    joined = fused([[hit.seen.cursor for hit in ranking.hits] for ranking in rankings])
    ends = [ranking.after for ranking in rankings if ranking.after is not None]
    best = [SearchHit(score, seen[cursor]) for cursor, score in joined[: wanted.limit]]
    return SearchResult(best, waiting, max(ends, default=None))
