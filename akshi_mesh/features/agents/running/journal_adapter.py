"""Serve an agent's host calls that append to, read and search journals.

New entries are *staged*: only their own task sees them until that task succeeds. The JSON results
are specified in docs/spec/agent-abi.md.
"""

import json
import re
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Protocol

from akshi_mesh.api.errors import Denied
from akshi_mesh.storage.audit_log import refuse_without_storage
from identity.keys import Did, SigningKey
from sandbox.errors import FaultCode, PortRefused
from sandbox.formats.journal_search import FindEntries
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.errors import JournalError, StoreStopped
from sync.journal.content import content_of
from sync.journal.entry import Entry, EntryPlace, wall_of
from sync.journal.redaction import Redaction
from sync.journal.tables.pending import Staged
from sync.journal.view import JournalView, ViewedEntry, ViewedPage
from sync.search import SearchHit
from sync.storage.database import Database

PAGE_BYTES_MAX = 900 << 10  # entry bytes per response; a response is limited to 1 MiB
ENTRIES_PER_BATCH = 64  # batch size for database reads, since entries can be large
# The cursor that an agent gets while it pages through its staged entries.
_STAGED_CURSOR = re.compile(r"staged-(?P<done>[0-9]{1,9})-(?P<total>[0-9]{1,9})")


class FoundEntries(Protocol):
    """The journal entries that a search found."""

    @property
    def hits(self) -> Sequence[SearchHit]: ...

    @property
    def waiting(self) -> int:
        """How many entries were not searched, because they are not indexed yet."""


class EntrySearch(Protocol):
    """The journal search interface that `JournalAdapter` needs."""

    redaction: Callable[[], Redaction]

    async def ask(self, ask: Callable[[Database], str]) -> str:
        """Run `ask` in a thread that has its own database connection."""

    async def find(self, journal: str, wanted: FindEntries, *, now_ms: int) -> FoundEntries: ...

    async def latest(
        self, journal: str, *, tag: str, after: str, limit: int, now_ms: int
    ) -> ViewedPage: ...


@dataclass(eq=False, repr=False)
class JournalAdapter:
    """Lets agents read and write journals. Implements `JournalPort`.

    `keys` contains each agent's key for signing entries. `fetch` pulls a journal from the fleet.
    `on_own_entry` gets the agent, task ID and tag of each entry in an agent's own journal.
    `check_write` raises Denied for a journal that accepts no new entries.
    """

    mesh: SyncEngine
    journal_search: EntrySearch
    keys: Mapping[str, SigningKey]
    clock: Callable[[], Moment]
    fetch: Callable[[str], Awaitable[object]] | None = None
    on_own_entry: Callable[[str, bytes, str], None] = lambda _agent, _task_id, _tag: None
    check_write: Callable[[str], None] = lambda _journal: None

    @refuse_without_storage()
    def stage(
        self,
        *,
        agent: str,
        journal: str,
        task_id: bytes,
        number: int,
        originator: str,
        tag: str,
        text: str,
    ) -> str:
        """Stage an entry, and return its ID as JSON. Raises PortRefused if it is not accepted."""
        try:
            self.check_write(journal)
            entry_id = self.mesh.journals.stage(
                journal,
                self.keys[agent].public_key,
                task_id=task_id,
                number=number,
                tag=tag,
                text=text,
                originator=originator,
                now=self.clock(),
            )
        except JournalError as refusal:
            raise PortRefused(FaultCode.INVALID, str(refusal)) from refusal
        except Denied as refusal:
            raise PortRefused(FaultCode.NOT_ALLOWED, f"{refusal}; {refusal.hint}") from refusal
        if journal == agent:
            self.on_own_entry(agent, task_id, tag)
        return json.dumps({"id": entry_id})

    async def read(
        self,
        *,
        journal: str,
        task_id: bytes,
        after: str,
        limit: int,
        bytes_max: int = PAGE_BYTES_MAX,
    ) -> str:
        """Return a page of a journal's entries as JSON, starting after the cursor `after`.

        The query runs in a thread, because it may have to skip many hidden entries.
        """
        if self.fetch is not None and not after:
            await self.fetch(journal)
        now_ms = self.clock().wall_ms
        redaction = self.journal_search.redaction()

        def query(database: Database) -> str:
            view = JournalView(database)
            page = read_page(
                view, journal, task_id, after=after, limit=limit, now_ms=now_ms, bytes_max=bytes_max
            )
            return _redacted(page, redaction)

        return await _await_query(self.journal_search.ask(query))

    async def latest(self, *, journal: str, tag: str, after: str, bytes_max: int) -> str:
        if self.fetch is not None and not after:
            await self.fetch(journal)
        query = partial(self.journal_search.latest, journal, tag=tag, after=after)
        limit = ENTRIES_PER_BATCH
        while True:
            found = await _await_query(query(limit=limit, now_ms=self.clock().wall_ms))
            page = _page([json.dumps(_fields_of(seen)) for seen in found.entries], found.after)
            if len(page) <= bytes_max or limit == 1:
                return _redacted(page, self.journal_search.redaction())
            limit //= 2

    async def search(self, *, agent: str, query: str, limit: int) -> str:
        return await self.find(journal=agent, search=FindEntries(query, "keyword", limit))

    async def find(self, *, journal: str, search: FindEntries) -> str:
        if self.fetch is not None:
            await self.fetch(journal)
        query = self.journal_search.find(journal, search, now_ms=self.clock().wall_ms)
        found = await _await_query(query)
        if found.waiting:  # an agent gets no notes, and would take these hits for the best
            why = f"{found.waiting:,} entries of {journal!r} are not indexed yet; try again later"
            raise PortRefused(FaultCode.UNAVAILABLE, why)
        entries = [{**_fields_of(hit.seen), "score": round(hit.score, 6)} for hit in found.hits]
        return _redacted(json.dumps({"entries": entries}), self.journal_search.redaction())


def _redacted(page: str, redaction: Redaction) -> str:
    """Redact the JSON `page` by its values, so that it stays valid."""
    return json.dumps(redaction.data(json.loads(page))) if redaction.finds_in_text(page) else page


async def _await_query[ResultT](query: Awaitable[ResultT]) -> ResultT:
    """Await a journal query, converting its errors into refusals of the agent's call."""
    try:
        with refuse_without_storage():
            return await query
    except JournalError as refusal:
        raise PortRefused(FaultCode.INVALID, str(refusal)) from refusal
    except StoreStopped as error:
        raise PortRefused(FaultCode.UNAVAILABLE, error.why) from error


def read_page(
    view: JournalView,
    journal: str,
    task_id: bytes,
    *,
    after: str,
    limit: int,
    now_ms: int,
    bytes_max: int = PAGE_BYTES_MAX,
) -> str:
    """Return a JSON page of up to `limit` journal entries that follow the cursor `after`.

    The page ends early if it would exceed the response size limit. Entries that the task has
    written but not yet committed come last.
    """
    entries: list[str] = []
    left_bytes = bytes_max
    next_cursor: str | None = None
    batch_size = min(limit, ENTRIES_PER_BATCH)
    found = _entries(view, journal, task_id, after, batch_size=batch_size, now_ms=now_ms)
    for entry, cursor in islice(found, limit):
        left_bytes -= len(entry) + len(", ")
        if left_bytes < 0 and entries:
            return _page(entries, next_cursor)
        entries.append(entry)
        next_cursor = cursor
    return _page(entries, next_cursor if len(entries) == limit else None)


def _entries(
    view: JournalView, journal: str, task_id: bytes, after: str, *, batch_size: int, now_ms: int
) -> Iterator[tuple[str, str | None]]:
    """Yield each journal entry after the cursor `after` as JSON, with the cursor to resume from.

    Entries that the task `task_id` has written but not committed come last. They are counted once,
    when reading reaches them, and later ones are left out. Otherwise a task that writes while it
    reads would never reach the end. The cursor after the last of them is None.
    """
    if match := _STAGED_CURSOR.fullmatch(after):
        done = int(match["done"])
        total = int(match["total"])
    else:
        while True:
            committed = view.read(journal, after=after, limit=batch_size, now_ms=now_ms)
            for entry in committed:
                after = str(entry.cursor)
                yield json.dumps(_fields_of(entry)), after
            if len(committed) < batch_size:
                break
        done = 0
        total = view.staged_count(journal, task_id)
    while done < total and (batch := view.staged(journal, task_id, skip=done, limit=batch_size)):
        for staged in batch[: total - done]:
            done += 1
            cursor = f"staged-{done}-{total}" if done < total else None
            yield json.dumps(_content_fields(staged)), cursor


def _page(entries: list[str], next_cursor: str | None) -> str:
    """Join entries that are already JSON, which `read_page` had to encode to measure them."""
    return f'{{"entries": [{", ".join(entries)}], "next": {json.dumps(next_cursor)}}}'


def _content_fields(entry: Staged | Entry) -> dict[str, object]:
    content = content_of(entry.originator, entry.tag, entry.text)
    return {
        "id": entry.nonce.hex(),
        "tag": entry.tag,
        "text": content.text,
        "originator": content.originator,
        **content.extras(),
    }


def _fields_of(seen: ViewedEntry) -> dict[str, object]:
    entry = seen.entry
    # Some agents pass this JSON on as it is, so the order of the keys must not change.
    return {
        "id": entry.nonce.hex(),
        "at_ms": wall_of(entry.time),
        "author": str(Did(seen.author)),
        "originator": entry.originator,
        **_content_fields(entry),
        "place": str(EntryPlace(seen.cursor.log, seen.cursor.seq)),
        **({"is_in_future": True} if seen.is_in_future else {}),
    }
