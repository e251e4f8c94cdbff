"""Search the journals of a node, and keep their index up to date.

Entries are found by words, by meaning, or by both:

    keyword   BM25 over the words                          `SearchIndex.find_words`
    vector    nearest by the angle between embeddings      `SearchIndex.find_near`
    hybrid    both rankings merged by rank                 sync.search

A thread adds new entries to the index. A search first indexes new entries of its journal for a
short time, then returns the results with the number of entries that are not indexed yet.
"""

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NoReturn, TypeVar

import structlog
import trio

from sandbox.capabilities.journal import FindEntries
from sandbox.pacing.signal import Signal
from sync.errors import DatabaseDamaged, MalformedQuery, StoreError
from sync.search import WHOLE, Part, Ranking, SearchHit, SearchIndex, fused
from sync.storage.database import Database

log = structlog.get_logger()

POOL: Final = 50  # results of each ranking to merge, or more if the caller wants more
SLICE_S: Final = 0.1  # the longest work on the index before searches get a turn
FRESH_S: Final = 0.25  # the time that a search spends on new entries
FIND_S: Final = 5.0  # the time limit of a search
ERROR_PAUSE_S: Final = 10.0
AnswerT = TypeVar("AnswerT")


@dataclass(frozen=True, slots=True)
class SearchResult:
    """The best entries, and the number of new entries that are not indexed yet.

    If only a part of the index was searched, the next part is below `after`.
    """

    hits: list[SearchHit]
    waiting: int
    after: int | None = None


class JournalSearch:
    """The service that updates the search index and answers searches."""

    def __init__(self, database: Database, index: SearchIndex) -> None:
        self._database = database
        self._index = index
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

    def wake(self) -> None:
        """Tell the service that there may be new entries."""
        self._work.notify()

    async def find(
        self, journal: str, wanted: FindEntries, *, now_ms: int, part: Part = WHOLE
    ) -> SearchResult:
        """Return the best entries in the index.

        Raises:
            MalformedQuery: a search by words needs at least one word.
            StoreError: the database failed, sqlite-vec is missing, or the search took too long.
        """
        return await self.ask(
            lambda source: look(source, self._index, journal, wanted, now_ms=now_ms, part=part)
        )

    async def places(self, nonce: bytes) -> list[tuple[int, int]]:
        """Return the entries with this nonce as (row of the log, sequence number)."""

        def ask(source: Database) -> list[tuple[int, int]]:
            self._index.catch_up(source, budget_s=FRESH_S, embeds=False)
            return self._index.places(source, nonce)

        return await self.ask(ask)

    async def ask(self, ask: Callable[[Database], AnswerT]) -> AnswerT:
        """Run `ask` in a thread with its own connection; cancelling interrupts the query.

        Raises:
            StoreStopped: a query ran longer than FIND_S.
        """
        is_abandoned = threading.Event()
        until_s = time.monotonic() + FIND_S

        def answer() -> AnswerT:
            source = self._database.reader()
            source.stop_when(lambda: is_abandoned.is_set() or time.monotonic() >= until_s)
            try:
                return ask(source)
            finally:
                source.close()

        try:
            return await trio.to_thread.run_sync(answer, abandon_on_cancel=True)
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
    """Index new entries for a short time, then search. Blocks."""
    mode = wanted.mode
    embeds = wanted.mode != "keyword"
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
