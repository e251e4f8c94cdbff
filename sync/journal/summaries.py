"""Keep one row per stored log in memory, so that a comparison costs little for unchanged logs.

Each run of a writer adds a log, so an old journal has tens of thousands. They are divided into 256
buckets by the first byte of their IDs. A `Bucket` is immutable, is shared by all links that carry
the same writers, and is only rebuilt after one of its logs has changed.
"""

import hashlib
from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Set
from dataclasses import dataclass, field
from itertools import chain, groupby
from operator import attrgetter
from typing import Final, NamedTuple, Self

from sync.hook import Hook
from sync.journal.entry import LOG_ID_BYTES, Previous, is_erasures
from sync.journal.messages import TAG_BYTES, Row, pack_rows
from sync.journal.store import JournalStore
from sync.journal.tables.rows import Log, LogState

FIRST_LOG: Final = bytes(LOG_ID_BYTES)
LAST_LOG: Final = b"\xff" * LOG_ID_BYTES
CACHED_COPIES_MAX: Final = 8  # cached rows per stored log, for links that carry different writers
_LOG_ID: Final = attrgetter("log")


class LogSource(NamedTuple):
    """An author in one journal, and the node that runs it."""

    journal: str
    author: bytes
    node: bytes


class Bucket:
    """The sorted rows of some logs whose IDs have the same first byte. Do not modify it."""

    __slots__ = ("entries", "packed", "rows", "sizes")

    def __init__(self, rows: Iterable[Row]) -> None:
        self.rows = sorted(rows, key=_LOG_ID)
        self.packed = pack_rows(self.rows)
        self.sizes = {row.log: row.size for row in self.rows}
        self.entries = sum(self.sizes.values())


@dataclass(frozen=True, slots=True)
class Summary:
    """An immutable list of rows, sorted by log ID."""

    buckets: Mapping[int, Bucket]  # nonempty, and ordered by their first byte

    @classmethod
    def of(cls, rows: Iterable[Row]) -> Self:
        """Summarize `rows`, which must be sorted."""
        return cls({byte: Bucket(group) for byte, group in groupby(rows, lambda row: row.log[0])})

    def __iter__(self) -> Iterator[Row]:
        return chain.from_iterable([bucket.rows for bucket in self.buckets.values()])

    def __len__(self) -> int:
        return sum(map(len, [bucket.rows for bucket in self.buckets.values()]))

    @property
    def entries(self) -> int:
        return sum(bucket.entries for bucket in self.buckets.values())

    def digest(self, salt: bytes = b"") -> bytes:
        """Return the SHA-256 of `salt` and all rows."""
        hasher = hashlib.sha256(salt)
        for bucket in self.buckets.values():
            hasher.update(bucket.packed)
        return hasher.digest()

    def get(self, log_id: bytes) -> Row | None:
        bucket = self.buckets.get(log_id[0])
        if bucket is None or log_id not in bucket.sizes:
            return None
        return bucket.rows[bisect_left(bucket.rows, log_id, key=_LOG_ID)]

    def differing(self, rows: Iterable[Row]) -> list[Row]:
        """Return those of `rows` that this summary does not contain."""
        return [row for row in rows if self.get(row.log) != row]

    def within(self, first: bytes, last: bytes) -> Summary:
        """Return the rows with log IDs from `first` to `last` inclusive."""
        buckets = {
            byte: bucket for byte, bucket in self.buckets.items() if first[0] <= byte <= last[0]
        }
        for byte in buckets.keys() & {first[0], last[0]}:
            rows = buckets[byte].rows
            kept = rows[
                bisect_left(rows, first, key=_LOG_ID) : bisect_right(rows, last, key=_LOG_ID)
            ]
            if not kept:
                del buckets[byte]
            elif len(kept) < len(rows):
                buckets[byte] = Bucket(kept)
        return Summary(buckets)


@dataclass(slots=True)
class _Shard:
    """All logs whose IDs have the same first byte, and the buckets that were built from them."""

    rows: dict[LogSource, dict[bytes, Row]] = field(default_factory=dict)
    source_of: dict[bytes, LogSource] = field(default_factory=dict)
    cached: dict[frozenset[LogSource], Bucket] = field(default_factory=dict)
    cached_rows: int = 0

    def bucket(self, sources: frozenset[LogSource]) -> Bucket:
        if sources not in self.cached:
            if self.cached_rows > CACHED_COPIES_MAX * len(self.source_of):
                self.clear_cache()
            rows = [row for source in sources for row in self.rows[source].values()]
            self.cached[sources] = Bucket(rows)
            self.cached_rows += len(rows)
        return self.cached[sources]

    def clear_cache(self) -> None:
        self.cached.clear()
        self.cached_rows = 0


class LogTable:
    """The rows of all stored logs. Call `refresh` before reading it."""

    def __init__(self, store: JournalStore) -> None:
        self._store = store
        self._shards: defaultdict[int, _Shard] = defaultdict(_Shard)
        self._counts: defaultdict[tuple[str, bytes], Counter[LogSource]] = defaultdict(Counter)
        self.count = 0
        self.erasers: set[LogSource] = set()  # at least the sources of all erasure logs
        self.member_nodes: set[bytes] = set()  # nodes whose membership is stored
        self.whole_from: dict[bytes, int] = {}  # the end of the last gap, by log
        self.partial: set[bytes] = set()  # see `LogState.is_partial`
        self.irregular = Counter[LogSource]()  # logs that are partial or have a gap
        self.sizes = Counter[LogSource]()  # the total size of each source's logs
        # Called with a log's ID and source, before its row is removed and after it is added.
        self.on_change: Hook[[bytes, LogSource], None] = Hook(lambda _log_id, _source: None)
        for log_id, state in store.watch_states():
            self._add(log_id, state)
        self.summary(self.sources())  # build the usual buckets before the node serves anyone

    def refresh(self, *, beyond: int = 0) -> None:
        """Reload the logs that have changed, if there are more than `beyond`."""
        if len(self._store.changed) > beyond:
            for log_id, state in self._store.changed_states().items():
                self._remove(log_id)
                if state is not None:
                    self.on_change(log_id, self._add(log_id, state))

    def _add(self, log_id: bytes, state: LogState) -> LogSource:
        source = LogSource(state.journal, state.author, state.vouched_by or state.author)
        shard = self._shards[log_id[0]]
        rows = shard.rows.setdefault(source, {})
        # Reuse an equal tuple, to save memory.
        shard.source_of[log_id] = shard.source_of[next(iter(rows))] if rows else source
        rows[log_id] = Row(log_id, state.size, tag(state))
        self._counts[source.journal, source.node][source] += 1
        self.count += 1
        self.sizes[source] += state.size
        if is_erasures(state.journal):
            self.erasers.add(source)
        elif state.is_partial:
            self.partial.add(log_id)
        if state.whole_from:
            self.whole_from[log_id] = state.whole_from
        if state.whole_from or log_id in self.partial:
            self.irregular[source] += 1
        if state.is_of_member:
            self.member_nodes.add(source.node)
        else:
            self.member_nodes.discard(source.node)
        return source

    def _remove(self, log_id: bytes) -> None:
        shard = self._shards[log_id[0]]
        shard.clear_cache()
        source = shard.source_of.pop(log_id, None)
        if source is not None:
            self.on_change(log_id, source)
            self.sizes[source] -= shard.rows[source].pop(log_id).size
            if not shard.rows[source]:
                del shard.rows[source]
            self._counts[source.journal, source.node][source] -= 1
            self.count -= 1
            if self.whole_from.pop(log_id, None) or log_id in self.partial:
                self.partial.discard(log_id)
                self.irregular[source] -= 1
                if not self.irregular[source]:
                    del self.irregular[source]

    def row_of(self, log_id: bytes, source: LogSource) -> Row | None:
        """Return the row of a log, if it belongs to `source`."""
        return self._shards[log_id[0]].rows.get(source, {}).get(log_id)

    def ids_of(self, source: LogSource) -> list[bytes]:
        return [log_id for shard in self._shards.values() for log_id in shard.rows.get(source, ())]

    def nodes_in(self, journals: Set[str]) -> list[tuple[str, bytes]]:
        """Return (journal, node) for each node that has, or whose agents have, a log there."""
        counts = self._counts.items() if journals else ()
        return [pair for pair, logs in counts if pair[0] in journals and logs.total()]

    def sources(self, first: bytes = FIRST_LOG, last: bytes = LAST_LOG) -> set[LogSource]:
        """Return at least the sources that have a log with an ID from `first` to `last`."""
        found = [shard.rows for byte, shard in self._shards.items() if first[0] <= byte <= last[0]]
        return set().union(*found)

    def written_on(self, node: bytes, journals: Iterable[str]) -> dict[LogSource, int]:
        """Return the number of logs that `node` and each of its agents have in `journals`."""
        counts = [self._counts[name, node] for name in journals if (name, node) in self._counts]
        return {source: logs for counter in counts for source, logs in counter.items() if logs}

    def summary(
        self, sources: Set[LogSource], first: bytes = FIRST_LOG, last: bytes = LAST_LOG
    ) -> Summary:
        """Return the rows of the logs of `sources` with IDs from `first` to `last` inclusive."""
        buckets = {}
        for byte in sorted(self._shards) if sources else ():
            shard = self._shards[byte]
            if first[0] <= byte <= last[0] and (present := shard.rows.keys() & sources):
                buckets[byte] = shard.bucket(frozenset(present))
        return Summary(buckets).within(first, last)


def tag(log: Log | LogState) -> bytes:
    """Return an 8-byte fingerprint of the log's content and fork state."""
    if log.frozen_at is not None:
        fork = b"disputed" if log.disputed else b"frozen"
        return hashlib.sha256(fork + log.frozen_at.to_bytes(8) + log.root).digest()[:TAG_BYTES]
    return content_tag(log.root, log.previous)


def content_tag(root: bytes, previous: Previous | None) -> bytes:
    """Return the tag of a log that has not forked."""
    if previous is None:
        return root[:TAG_BYTES]
    before = previous.epoch + previous.size.to_bytes(8) + previous.root
    return hashlib.sha256(root + before).digest()[:TAG_BYTES]
