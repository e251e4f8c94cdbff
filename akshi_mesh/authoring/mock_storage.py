"""The database and journals of `akshi_testing.host`, which use the node's parsers and SQL rules.

Projects keep their own copies of `akshi_testing`, so the public methods of `MockStorage` cannot
change. This module must import without wasmtime, the command line or the node's services.
"""

import json
import re
import secrets
import tempfile
import threading
import time
import weakref
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from typing import Any, Final

from akshi_mesh.authoring.mock_entry import MockEntry
from akshi_mesh.authoring.mock_records import MockRecords
from identity.permissions import matches
from sandbox.capabilities import entries, named_journals, records
from sandbox.capabilities.database import ChangeDatabase, QueryDatabase
from sandbox.capabilities.journal import AppendEntry, ReadEntries, SearchEntries, read_find
from sandbox.errors import ActFailed, ChangesLost, FaultCode, MalformedInput
from sandbox.rules.sql import SqlLimits
from sandbox.worker.guest_sql import GuestSql, too_much
from sync.errors import JournalError
from sync.journal.content import content_of
from sync.journal.entry import NONCE_BYTES, TIME_MAX, Entry
from sync.records.staged import STAGED

_AGENT: Final = "did:key:zAgent"  # the author of the entries that the agent appends
_OWN: Final = ""  # the name of the agent's own journal
_LIMITS: Final = SqlLimits()
_BY_URL: Final = named_journals.FUNCTIONS | {entries.URL: entries.ReadBatch}
_Json = dict[str, Any]


class MockStorage:
    """Answers an agent's database and journal calls, and commits them if its task succeeds.

    `refusal` makes the exception to raise from a fault's code and reason.
    """

    def __init__(self, refusal: Callable[[str, str], Exception]) -> None:
        self._refusal = refusal
        self._lock = threading.RLock()  # the SDK runs async calls in threads
        self._journals: defaultdict[str, list[MockEntry]] = defaultdict(list)
        self._batch: list[MockEntry] = []
        self._is_batch_read = False
        self._sender: str | None = None  # None between tasks
        self._author = _AGENT
        self._is_offline = False
        self._seqs = count()
        self._records = MockRecords(self._visible, self._stage)
        stack = ExitStack()
        weakref.finalize(self, stack.close)
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="akshi-"))
        self._sql = GuestSql(f"{folder}/agent.db", limits=_LIMITS)
        stack.callback(self._sql.close)

    def append(self, journal: str, tag: str, text: str, author: str, at_ms: int | None) -> str:
        """Add a committed entry by another writer, and return its ID."""
        entry = self._stage(journal, AppendEntry.read(tag, text))
        entry.originator = author
        entry.commit(author, _now_ms() if at_ms is None else at_ms, next(self._seqs))
        return entry.id

    def reports(self, places: Iterable[str]) -> list[MockEntry]:
        """Return a batch for `task.erasures`."""
        return [MockEntry("", "", "", None, place=place) for place in places]

    @contextmanager
    def as_peer(self, author: str, *, is_offline: bool) -> Iterator[None]:
        """Attribute the writes of the `with` block to another node."""
        self._author = author
        self._is_offline = is_offline
        try:
            yield
        finally:
            self._author = _AGENT
            self._is_offline = False

    def _visible(self, journal: str) -> list[MockEntry]:
        stored = self._journals[journal]
        return [
            entry for entry in stored if not self._is_offline or entry.author in ("", self._author)
        ]

    def unhandled(self, journal: str) -> list[MockEntry]:
        """Return the entries that a consumer of `journal` would get next."""
        return [entry for entry in self._journals[journal] if not entry.is_handled]

    @contextmanager
    def task(self, sender: str, batch: list[MockEntry]) -> Iterator[None]:
        """Commit the writes of the `with` block, or roll them back if it raises an exception."""
        self._sender = sender
        self._batch = batch
        self._is_batch_read = False
        self._sql.is_lost = False
        try:
            with self._as_refusals():
                yield
                self._commit()
        finally:
            self._sender = None
            self._sql.roll_back()
            for journal in self._journals.values():
                journal[:] = [entry for entry in journal if entry.is_committed]

    def call(self, function: str, arguments: tuple[Any, ...]) -> str:
        """Return the result of a host call. One that the test itself makes commits at once."""
        with self._lock, self._as_refusals():
            if self._sender is None:
                with self.task(self._author, []):
                    return self.call(function, arguments)
            if function.startswith("database."):
                return self._run_sql(function, arguments[0], json.loads(arguments[1]))
            if function.startswith("journal."):
                return json.dumps(self._call_own_journal(function, arguments))
            return self._call_named_journal(json.loads(arguments[0]))

    @contextmanager
    def _as_refusals(self) -> Iterator[None]:
        try:
            yield
        except (MalformedInput, JournalError) as failure:
            raise self._refusal("invalid", str(failure)) from None
        except ActFailed as failure:
            raise self._refusal(str(failure.code), failure.why) from None

    def _commit(self) -> None:
        if self._batch and not self._is_batch_read:
            raise ActFailed(FaultCode.INVALID, "the agent ended without reading `task.entries`")
        self._check_not_lost()
        if self._sql.in_transaction:
            self._sql.commit(b"", b"")
        for entry in self._batch:
            entry.is_handled = True
        for journal in self._journals.values():
            for entry in journal:
                if not entry.is_committed:
                    entry.commit(self._author, _now_ms(), next(self._seqs))
                    entry.is_handled = self._author == _AGENT  # a consumer skips its own entries

    def _check_not_lost(self) -> None:
        if self._sql.is_lost:
            raise ChangesLost("a statement rolled back the transaction")

    def _run_sql(self, function: str, sql: str, parameters: object) -> str:
        self._check_not_lost()
        timer = threading.Timer(_LIMITS.cpu_s, self._sql.stop, [too_much("takes too long")])
        timer.start()
        try:
            if function == QueryDatabase.name:
                return self._sql.query(QueryDatabase.read(sql, parameters).statement)
            if not self._sql.in_transaction:
                self._sql.begin()
            return self._sql.execute(ChangeDatabase.read(sql, parameters).statement)
        finally:
            timer.cancel()

    def _call_own_journal(self, function: str, arguments: tuple[Any, ...]) -> _Json:
        if function == AppendEntry.name:
            return {"id": self._stage(_OWN, AppendEntry.read(*arguments)).id}
        if function == ReadEntries.name:
            return self._read(_OWN, ReadEntries.read(*arguments))
        is_search = function == SearchEntries.name
        search = SearchEntries.read(*arguments) if is_search else read_find(json.loads(*arguments))
        return self._find(_OWN, search.query, search.limit)

    def _call_named_journal(self, request: _Json) -> str:
        for url, record_function in records.FUNCTIONS.items():
            if request["url"].startswith(url.decode()):
                return self._records.answer(record_function.read(request))
        function = _BY_URL.get(request["url"].encode())
        match function.read(request) if function else None:
            case named_journals.AppendTo(journal=journal, entry=entry):
                body: _Json = {"id": self._stage(journal, entry).id}
            case named_journals.ReadPage(journal=journal, page=page):
                body = self._read(journal, page)
            case named_journals.FindIn(journal=journal, question=search):
                body = self._find(journal, search.query, search.limit)
            case named_journals.ReadLatest(journal=journal, tag=pattern):
                body = self._latest(journal, pattern)
            case entries.ReadBatch(start=start, is_bare=is_bare):
                self._is_batch_read = True
                return entries.page_response(_columns(self._batch[start:]), None, is_bare=is_bare)
            case _:
                raise MalformedInput(f"{request['url']} is not a journal function")
        return json.dumps({"status": 200, "headers": {}, "url": "", "body": json.dumps(body)})

    def _stage(self, journal: str, new: AppendEntry, mark: str = "") -> MockEntry:
        """Append an uncommitted entry."""
        nonce = secrets.token_bytes(NONCE_BYTES)
        Entry(TIME_MAX, nonce, _AGENT, new.tag, new.text, bytes(32)).encode()  # checks the size
        content = content_of(mark, new.tag, new.text)
        entry = MockEntry(nonce.hex(), new.tag, content.text, self._sender, extras=content.extras())
        entry.place = f"{STAGED}:{int.from_bytes(nonce)}"
        self._journals[journal].append(entry)
        return entry

    def _committed(self, journal: str) -> list[MockEntry]:
        committed = (entry for entry in self._journals[journal] if entry.is_committed)
        return sorted(committed, key=lambda entry: entry.at_ms)

    def _read(self, journal: str, page: ReadEntries) -> _Json:
        if page.after and not page.after.isdecimal():
            raise MalformedInput("after must be the cursor of an earlier page")
        staged = [entry for entry in self._journals[journal] if not entry.is_committed]
        visible = self._committed(journal) + staged
        start = int(page.after or 0)
        end = start + page.limit
        found = [entry.as_json() for entry in visible[start:end]]
        return {"entries": found, "next": str(end) if end < len(visible) else None}

    def _latest(self, journal: str, pattern: str) -> _Json:
        last = {entry.tag: entry for entry in self._committed(journal)}
        tags = sorted(tag for tag in last if matches(pattern, tag))
        return {"entries": [last[tag].as_json() for tag in tags], "next": None}

    def _find(self, journal: str, query: str, limit: int) -> _Json:
        """Rank the entries by the number of words that they share with `query`."""
        hits = [
            entry.as_json() | {"score": float(len(shared))}
            for entry in self._committed(journal)
            if (shared := _words(query) & _words(entry.text))
        ]
        return {"entries": sorted(hits, key=lambda hit: -hit["score"])[:limit]}


def _columns(batch: list[MockEntry]) -> _Json:
    """Encode a consumer's batch as `features/consumers/port.py` does."""
    keys = ("id", "at_ms", "tag", "text", "place")
    columns = {key: [getattr(entry, key) for entry in batch] for key in keys}
    columns["extras"] = [(index, entry.extras) for index, entry in enumerate(batch) if entry.extras]
    writers = [(entry.author, entry.originator) for entry in batch]
    return {**columns, "writer": list(range(len(batch))), "writers": writers}


def _words(text: str) -> set[str]:
    return set(re.findall(r"\w+", text.casefold()))


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
