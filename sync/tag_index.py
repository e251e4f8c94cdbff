"""Find the last entry of each tag, with an index that follows a journal's feed on demand.

The index lists every entry and not only each tag's last, because forks, retention and the clock
change which entry that is. Like the search index, it is a file of derived data, and each result is
checked against node.db. It holds redacted tags, and is rebuilt when the secrets change.
"""

import json
import re
import threading
from collections import defaultdict
from collections.abc import Callable
from functools import cache, partial
from itertools import chain, groupby
from pathlib import Path
from typing import Final

from identity.errors import NewerFormat
from identity.permissions import matches
from sync.errors import DatabaseDamaged, JournalError, UnknownPosition
from sync.journal.entry import SIZE_MAX, Entry, due_until
from sync.journal.feed import JournalFeed
from sync.journal.redaction import NO_REDACTION, Redaction
from sync.journal.view import JournalView, ViewedEntry, ViewedPage
from sync.search import forget_index
from sync.storage.database import MEMORY, WAL_BYTES_KEPT, Database

FILE_NAME: Final = "search-tags-3.db"  # `fsck --repair` deletes search-*.db
_FORMER_FILE_NAMES: Final = ("search-tags-1.db", "search-tags-2.db")
# These bound one call to about 50 ms.
ADDED_MAX: Final = 4_096
ADDED_BYTES_MAX: Final = 4 << 20
TAGS_MAX: Final = 2_048
_ROWS_A_STATEMENT: Final = 64
_CURSOR: Final = re.compile(r"tag-((?:[0-9a-f]{2}){0,512})")  # the next tag, in hex
_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS journals (
        id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE, position TEXT NOT NULL
    ) STRICT""",
    """CREATE TABLE IF NOT EXISTS tags (
        journal INTEGER NOT NULL, tag TEXT NOT NULL, time INTEGER NOT NULL, log INTEGER NOT NULL,
        seq INTEGER NOT NULL, PRIMARY KEY (journal, tag, time, log, seq)
    ) STRICT, WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS tags_in_log ON tags (log, tag, seq)",
    # The range of each log's timestamps.
    """CREATE TABLE IF NOT EXISTS times (
        log INTEGER PRIMARY KEY, low INTEGER NOT NULL, high INTEGER NOT NULL
    ) STRICT""",
    "CREATE TABLE IF NOT EXISTS redaction (fingerprint TEXT NOT NULL) STRICT",
    # What had been removed from each log at the last `erase`.
    """CREATE TABLE IF NOT EXISTS removed (
        log INTEGER PRIMARY KEY, stop INTEGER NOT NULL, bytes INTEGER NOT NULL
    ) STRICT""",
)


class TagIndex:
    """The tag index in the directory `cache`, or in memory. Call its methods in a thread."""

    def __init__(self, cache: Path | None = None) -> None:
        self._path = Path(MEMORY) if cache is None else cache / FILE_NAME
        self._lock = threading.Lock()
        self._db: Database | None = None

    def latest(
        self,
        source: Database,
        journal: str,
        *,
        tag: str,
        after: str,
        limit: int,
        now_ms: int,
        redaction: Redaction = NO_REDACTION,
    ) -> ViewedPage:
        """Return the last entry of each tag that matches the pattern `tag`, sorted by tag.

        A call does a bounded amount of work, so a page can be short or empty. Continue until its
        `after` is None.

        Raises:
            JournalError: `after` is neither empty nor a cursor from this method.
        """
        cursor = _CURSOR.fullmatch(after or "tag-")
        if cursor is None:
            why = f"invalid cursor {after[:80]!r}: use a cursor from a page of the latest entries"
            raise JournalError(why)
        if not source.has_table("journal_arrivals"):
            why = "could not find the latest entries: the node has not run since its upgrade"
            raise JournalError(why, hint="akshi-node run --detach")
        first = bytes.fromhex(cursor[1]).decode(errors="replace")

        def query(index: Database) -> ViewedPage:
            if not _catch_up(index, source, journal, redaction):
                return ViewedPage([], cursor[0])
            return _TagQuery(index, source, journal, now_ms, redaction).page(tag, first, limit)

        return self._use(query)

    def erase(self, source: Database) -> bool:
        """Delete the tags of removed and erased entries. Return False to be called again."""
        if self._path.name == FILE_NAME:
            for name in _FORMER_FILE_NAMES:
                forget_index(self._path.with_name(name))
        return not self._path.exists() or self._use(partial(_erase, source=source))

    def _use[ResultT](self, work: Callable[[Database], ResultT]) -> ResultT:
        """Run `work` on the index, and replace one that is corrupt or from another history."""
        with self._lock:
            try:
                return work(self._opened())
            except (DatabaseDamaged, NewerFormat) as failure:
                if Path(failure.path).name != FILE_NAME:
                    raise
            except UnknownPosition:
                pass
            if self._db is not None:
                self._db.close()
                self._db = None
            forget_index(self._path)
            return work(self._opened())

    def _opened(self) -> Database:
        if self._db is None:
            self._db = Database.open(str(self._path), schemas=_SCHEMA, is_derived=True)
        return self._db


def _catch_up(index: Database, source: Database, journal: str, redaction: Redaction) -> bool:
    """Index the journal's next arrivals, and return whether those were all."""
    if (index.value("SELECT fingerprint FROM redaction") or "") != redaction.fingerprint:
        with index.transaction():
            for table in ("journals", "tags", "redaction"):
                index.execute(f"DELETE FROM {table}")  # noqa: S608
            index.execute("INSERT INTO redaction VALUES (?)", (redaction.fingerprint,))
    feed = JournalFeed(source, journal)
    sql = "SELECT position FROM journals WHERE name = ?"
    position = feed.position(index.value(sql, (journal,)) or "")
    page = feed.read(position, limit=ADDED_MAX, bytes_max=ADDED_BYTES_MAX)
    if page.after == position:
        return True
    with index.transaction():
        ((number,),) = index.rows(
            "INSERT INTO journals (name, position) VALUES (?1, ?2)"
            " ON CONFLICT DO UPDATE SET position = ?2 RETURNING id",
            (journal, str(page.after)),
        )
        rows = [
            (number, redaction.text(Entry.tag_of(data)), time, log, seq)
            for _, log, seq, time, data in page.arrivals
        ]
        for first in range(0, len(rows), _ROWS_A_STATEMENT):
            part = rows[first : first + _ROWS_A_STATEMENT]
            values = ",".join(["(?,?,?,?,?)"] * len(part))
            index.execute(f"INSERT OR IGNORE INTO tags VALUES {values}", [*chain(*part)])  # noqa: S608
        for log, arrivals in groupby(page.arrivals, lambda arrival: arrival.log):
            times = [arrival.time for arrival in arrivals]
            index.execute(
                "INSERT INTO times VALUES (?1, ?2, ?3)"
                " ON CONFLICT DO UPDATE SET low = min(low, ?2), high = max(high, ?3)",
                (log, min(times), max(times)),
            )
    if index.log_bytes > WAL_BYTES_KEPT:
        index.checkpoint(is_idle=True)
    return not page.has_more


def _erase(index: Database, source: Database) -> bool:
    for journal, position in index.rows("SELECT name, position FROM journals"):
        JournalFeed(source, journal).position(position)  # raises if the logs' IDs may have changed
    removed = source.rows(
        # The last removal from a forked log also deletes the entries after the fork.
        "SELECT id, iif(removed = size, ?, removed), removed_bytes FROM journal_logs"
        " WHERE removed OR erased ORDER BY id",
        (SIZE_MAX,),
    )
    if removed != index.rows("SELECT * FROM removed ORDER BY log"):
        with index.transaction():
            index.execute("DELETE FROM removed")
            for row in removed:
                index.execute("INSERT INTO removed VALUES (?, ?, ?)", row)
            sql = "DELETE FROM tags WHERE seq < (SELECT stop FROM removed WHERE log = tags.log)"
            index.execute(sql)
            erased = source.rows("SELECT log, seq FROM journal_tombstones WHERE is_erased")
            index.execute(
                "DELETE FROM tags WHERE (log, seq) IN"
                " (SELECT value ->> 0, value ->> 1 FROM json_each(?))",
                (json.dumps(erased),),
            )
    return index.empty_log()


class _LogOrder:
    """The order of one author's logs, each of which names the entries that precede it."""

    def __init__(self, index: Database, source: Database, journal: str, author: bytes) -> None:
        logs = source.rows(
            "SELECT id, epoch, previous_epoch, previous_size FROM journal_logs"
            " WHERE author = ? AND journal = (SELECT id FROM journal_names WHERE name = ?)",
            (author, journal),
        )
        ids = {epoch: log for log, epoch, _, _ in logs}
        self._previous = {log: (ids[epoch], size) for log, _, epoch, size in logs if epoch in ids}
        successors = defaultdict(list)
        for log, (previous, _) in self._previous.items():
            successors[previous].append(log)
        sql = "SELECT log, low, high FROM json_each(?) CROSS JOIN times ON log = value"
        times = {row[0]: row[1:] for row in index.rows(sql, (json.dumps([*ids.values()]),))}
        self.backdated: list[int] = []  # the logs whose timestamps contradict their order
        # Starting at the first logs leaves out any cycle that a malicious author made.
        pending = [(log, -1) for log in ids.values() if log not in self._previous]
        while pending:
            log, newest = pending.pop()
            if log in times:
                low, high = times[log]
                if low <= newest:
                    self.backdated.append(log)
                newest = max(newest, high)
            pending += [(successor, newest) for successor in successors[log]]

    def preceding(self, logs: list[int]) -> dict[int, int]:
        """Map each log to the number of its entries that precede any of `logs`."""
        sizes: dict[int, int] = {}
        pending = list(logs)
        while pending:
            if link := self._previous.get(pending.pop()):
                previous, size = link
                if previous not in sizes:
                    pending.append(previous)
                sizes[previous] = max(size, sizes.get(previous, 0))
        return sizes


class _TagQuery:
    """Looks up tags of one journal in an index that is up to date."""

    def __init__(
        self, index: Database, source: Database, journal: str, now_ms: int, redaction: Redaction
    ) -> None:
        self._index = index
        self._redaction = redaction
        self._view = JournalView(source)
        self._journal = index.value("SELECT id FROM journals WHERE name = ?", (journal,))
        self._now_ms = now_ms
        sql = "SELECT removed, visible FROM journal_logs WHERE id = ?"
        self._shown = cache(lambda log: range(*source.rows(sql, (log,))[0]))
        self._order = cache(partial(_LogOrder, index, source, journal))
        self._lookups = 0

    def page(self, pattern: str, first: str, limit: int) -> ViewedPage:
        prefix = pattern.partition("*")[0]
        entries: list[ViewedEntry] = []
        tag = self._tag_from(max(first, prefix))
        while tag is not None and tag.startswith(prefix):
            if len(entries) >= limit or self._lookups >= TAGS_MAX:
                return ViewedPage(entries, f"tag-{tag.encode().hex()}")
            if matches(pattern, tag) and (last := self._last_of(tag)):
                entries.append(last)
            self._lookups += 1
            tag = self._tag_from(f"{tag}\0")
        return ViewedPage(entries, None)

    def _tag_from(self, first: str) -> str | None:
        sql = "SELECT min(tag) FROM tags WHERE journal = ? AND tag >= ?"
        tag: str | None = self._index.value(sql, (self._journal, first))
        return tag

    def _last_of(self, tag: str) -> ViewedEntry | None:
        """Return the newest entry with `tag` that no later entry of its author has replaced."""
        last_in: dict[int, ViewedEntry | None] = {}
        replaced: dict[bytes, dict[int, int]] = {}
        tied: list[ViewedEntry] = []
        newest = 0
        for time, log, seq in self._index.execute(
            "SELECT time, log, seq FROM tags WHERE journal = ? AND tag = ? AND time <= ?"
            " ORDER BY time DESC, log DESC, seq DESC",
            (self._journal, tag, due_until(self._now_ms)),
        ):
            if time < newest:
                break
            if log not in last_in:
                last_in[log] = self._last_in(log, tag)
            seen = last_in[log]
            if seen is None or seen.cursor.seq != seq or seen.entry.time != time:
                continue
            if seen.author not in replaced:
                order = self._order(seen.author)
                later = [other for other in order.backdated if self._last_in(other, tag)]
                replaced[seen.author] = order.preceding(later)
            if seq >= replaced[seen.author].get(log, 0):
                tied.append(seen)
                newest = time
        return max(tied, key=lambda seen: seen.place, default=None)

    def _last_in(self, log: int, tag: str) -> ViewedEntry | None:
        self._lookups += 1
        shown = self._shown(log)
        for (seq,) in self._index.execute(
            "SELECT seq FROM tags WHERE log = ? AND tag = ? AND seq >= ? AND seq < ? AND time <= ?"
            " ORDER BY seq DESC",
            (log, tag, shown.start, shown.stop, due_until(self._now_ms)),
        ):
            seen = self._view.at(log, seq, now_ms=self._now_ms)
            if seen is not None and self._redaction.text(seen.entry.tag) == tag:
                return seen
        return None
