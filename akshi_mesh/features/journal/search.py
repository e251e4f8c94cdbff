"""Search a node's journals, and keep their index up to date.

    keyword   BM25                                `SearchIndex.find_words`
    vector    cosine similarity of embeddings     `SearchIndex.find_near`
    hybrid    rank fusion of both                 sync.rank_fusion

A background thread indexes new entries. A search first indexes its own journal, for up to `WAIT_S`.
It then returns the results, and the number of entries that they do not cover. A caller must either
pass that number on, or fail.
"""

import threading
import time
from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager, closing, nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Final, NoReturn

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
FRESH_S: Final = 0.25  # how long a search indexes new entries at a time
WAIT_S: Final = 20.0  # how long it does so in all; less than an agent's default time limit
FIND_S: Final = 5.0  # the time limit of a search
ERROR_PAUSE_S: Final = 10.0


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
        self._index_turn = trio.Lock()  # the same for searches that wait for the index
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
        self,
        journal: str,
        wanted: FindEntries,
        *,
        now_ms: int,
        part: Part = WHOLE,
        turn: AbstractAsyncContextManager[None] | None = None,
    ) -> SearchResult:
        """Return the entries that best match `wanted`, after waiting for the journal's index.

        `turn` is held while a thread works for this search, and released in between.

        Raises:
            MalformedQuery: a keyword query has no words.
            NotIndexed: the journal's index is off.
            StoreError: the database failed, sqlite-vec is missing, or the search timed out.
        """
        if journal in self._index.skipped:
            raise NotIndexed(journal)

        async def attempt(*, is_last: bool) -> SearchResult | None:
            def answer(source: Database) -> SearchResult | None:
                waiting, is_behind = _prepare(source, self._index, journal, wanted)
                if is_behind and not is_last:
                    return None
                hits, after = _rank(source, self._index, journal, wanted, now_ms=now_ms, part=part)
                return SearchResult(hits, waiting, after)

            async with turn or nullcontext():
                return await self.ask(answer)

        if found := await attempt(is_last=False):
            return found
        self.wake()  # the indexer continues after this search has ended
        with trio.move_on_after(WAIT_S):
            while found is None:
                async with self._index_turn:
                    found = await attempt(is_last=False)
        found = found or await attempt(is_last=True)
        assert found is not None, "the last attempt always has a result"
        return found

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

    async def ask[AnswerT](self, ask: Callable[[Database], AnswerT]) -> AnswerT:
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


def _prepare(
    source: Database, index: SearchIndex, journal: str, wanted: FindEntries
) -> tuple[int, bool]:
    """Briefly index the new entries of `journal`. This is a blocking call.

    Return how many remain, and whether another call would index more of them.
    """
    embeds = wanted.mode != "keyword"
    index.screen(source, journal)
    if embeds:
        index.want_embeddings(source, journal)
    if not index.waiting(source, journal, embeds=embeds):
        return 0, False
    is_done = index.catch_up(source, budget_s=FRESH_S, only=journal, embeds=embeds)
    if is_done and (index.embeds or not embeds):
        return 0, False  # entries that arrived meanwhile are newer than the search
    waiting = index.waiting(source, journal, embeds=embeds)
    return waiting, bool(waiting) and not is_done


def _rank(
    source: Database,
    index: SearchIndex,
    journal: str,
    wanted: FindEntries,
    *,
    now_ms: int,
    part: Part,
) -> tuple[list[SearchHit], int | None]:
    """Return the best indexed entries, and the cursor for older ones. This is a blocking call."""
    mode = wanted.mode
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
        return by_words.hits, by_words.after
    near = index.find_near(source, journal, wanted.query, limit=count, now_ms=now_ms, part=part)
    if mode == "vector":
        return near.hits, near.after
    rankings = (by_words, near)
    seen = {hit.seen.cursor: hit.seen for ranking in rankings for hit in ranking.hits}
    joined = fused([[hit.seen.cursor for hit in ranking.hits] for ranking in rankings])
    ends = [ranking.after for ranking in rankings if ranking.after is not None]
    best = [SearchHit(score, seen[cursor]) for cursor, score in joined[: wanted.limit]]
    return best, max(ends, default=None)
