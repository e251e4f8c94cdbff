"""Read journals: the merged view, single entries, and reports about logs.

Everything here only reads, so it works on the loop's connection and on a `reader()` in a thread.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from identity.permissions import matches
from sync.errors import JournalError
from sync.journal.content import content_of
from sync.journal.entry import (
    ERASURES,
    LOG_ID_BYTES,
    NONCE_BYTES,
    TIME_MAX,
    Cursor,
    Entry,
    EntryPlace,
    due_until,
    is_erasures,
    time_at,
    wall_of,
)
from sync.journal.redaction import NO_REDACTION, Redaction
from sync.journal.tables.pending import Staged
from sync.journal.tables.schema import JOURNAL_ID
from sync.sql import SqlConnection

SORTED_MAX: Final = 512  # entries that SQLite sorts at a time
READ_MAX: Final = 1_000  # entries per read; continue from the last cursor for more
SCANNED_MAX: Final = 20_000  # entries that `matching` examines per page: about 0.2 s
AHEAD_MAX: Final = 10_000  # future-dated entries that `not_due` examines; takes a few ms
BLANK: Final = Entry(0, bytes(NONCE_BYTES), "", "", "")
# A subquery for other packages to join. It takes an author and a journal's name, and has a row for
# each log of the other authors. `ever_shown` counts the log's entries, including the removed ones.
OTHERS_LOGS: Final = (
    "(SELECT key, visible - missing - withheld + removed AS ever_shown FROM journal_logs"
    " WHERE author <> ? AND journal = (SELECT id FROM journal_names WHERE name = ?))"
)
_COLUMNS: Final = "e.time, l.key, l.author, l.epoch, e.seq, e.data"
_Row = tuple[Any, ...]  # with `_COLUMNS`


@dataclass(frozen=True, slots=True)
class ViewedEntry:
    """A journal entry with its position in the combined order of all authors' entries.

    `is_in_future` is true if its time is further ahead of the reader's clock than the mesh allows.
    """

    cursor: Cursor
    author: bytes
    epoch: bytes
    entry: Entry
    is_in_future: bool = False

    @property
    def place(self) -> tuple[int, bytes, bytes, int]:
        """A sort key for this entry's position among all entries of its journal."""
        return (self.cursor.time, self.author, self.epoch, self.cursor.seq)


@dataclass(frozen=True, slots=True)
class ViewedPage:
    """Some entries of a journal, and the cursor of the next page, or None at the end."""

    entries: list[ViewedEntry]
    after: str | None


@dataclass(frozen=True, slots=True)
class LogReport:
    """A summary of one log, for the `status` and `why` commands."""

    log: bytes
    author: bytes
    epoch: bytes
    size: int
    visible: int
    root: bytes
    frozen_at: int | None
    is_own: bool


class JournalView:
    """Read-only queries over journals."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database

    def read(
        self, journal: str, *, after: str = "", limit: int = 100, now_ms: int
    ) -> list[ViewedEntry]:
        """Return the entries after a cursor, in order of (time, author, epoch, sequence).

        An entry that arrives late is inserted by its time, possibly before a cursor that was
        returned earlier.

        Raises:
            JournalError: `after` is neither empty nor the text of a cursor.
        """
        return [_seen(row, now_ms) for row in self._merged(journal, after, limit)]

    def _merged(self, journal: str, after: str, limit: int) -> list[_Row]:
        """Return the entries of `read` without decoding them."""
        limit = max(0, min(limit, READ_MAX))
        start: Sequence[Any] = (0, b"", b"", -1)
        if after:
            cursor = Cursor.parse(after)
            where = self._db.row(
                # Search this journal only, so that a cursor reveals nothing about other logs.
                "SELECT author, epoch FROM journal_logs WHERE key = ?"
                " AND journal = (SELECT id FROM journal_names WHERE name = ?)",
                (cursor.log, journal),
            )
            # A repair may have deleted the log: then continue from the time of the cursor.
            start = (cursor.time, *(where or (b"", b"")), cursor.seq if where else -1)
        found: list[_Row] = []
        while len(found) < limit:
            # SQLite must sort all entries with the same timestamp, and an author can create any
            # number of those. Look ahead to bound each sort.
            ahead = self._db.value(
                "SELECT time FROM journal_entries WHERE time >= ?2"
                " AND journal = (SELECT id FROM journal_names WHERE name = ?1)"
                " ORDER BY time LIMIT 1 OFFSET ?3",
                (journal, start[0], SORTED_MAX),
            )
            if ahead == start[0]:
                found += self._of_one_time(journal, start, limit - len(found))
                if ahead == TIME_MAX:
                    break
                ahead += 1
            else:
                until = TIME_MAX if ahead is None else ahead - 1
                found += self._sorted(journal, start, until, limit - len(found))
                if ahead is None:
                    break
            start = (ahead, b"", b"", -1)
        return found

    def matching(
        self,
        journal: str,
        *,
        after: str,
        since_ms: int,
        tag: str,
        limit: int,
        now_ms: int,
        redaction: Redaction = NO_REDACTION,
    ) -> ViewedPage:
        """Return the entries of `read` from the time `since_ms` on whose tags match a pattern.

        A page can be short or empty without being the last, if few tags match. The pattern
        applies to a tag as `redaction` shows it.
        """
        since = min(time_at(since_ms), TIME_MAX)
        if not after or Cursor.parse(after).time < since:
            after = str(Cursor(since, bytes(LOG_ID_BYTES), 0))  # `read` then starts at that time
        if not limit:
            return ViewedPage([], None)
        count = limit if tag == "*" else READ_MAX
        found: list[ViewedEntry] = []
        for _ in range(0, SCANNED_MAX, count):
            batch = self._merged(journal, after, count)
            found += (
                _seen(row, now_ms)
                for row in batch
                if matches(tag, redaction.text(Entry.tag_of(row[-1])))
            )
            if len(found) >= limit:
                return ViewedPage(found[:limit], str(found[limit - 1].cursor))
            if len(batch) < count:
                return ViewedPage(found, None)
            after = str(_seen(batch[-1]).cursor)
        return ViewedPage(found, after)

    def newest(
        self,
        journal: str,
        *,
        before: str = "",
        author: bytes | None = None,
        limit: int = 100,
        now_ms: int,
    ) -> list[ViewedEntry]:
        """Return the newest entries (of `author`) that precede the cursor `before`, newest first.

        Entries of the same time are in the order of the database, which is the same on every read.

        Raises:
            JournalError: `before` is neither empty nor the text of a cursor.
        """
        end: tuple[int, int, int] = (TIME_MAX, TIME_MAX, -1)  # after every entry
        if before:
            cursor = Cursor.parse(before)
            log: int | None = self._db.value(
                "SELECT id FROM journal_logs WHERE key = ?", (cursor.log,)
            )
            end = min(end, (cursor.time, log or -1, cursor.seq))
        rows = self._db.rows(
            # The inner query reads only the index, in its order.
            f"SELECT {_COLUMNS} FROM (SELECT i.time, i.log, i.seq FROM journal_entries i"
            " INDEXED BY journal_entries_order JOIN journal_logs w ON w.id = i.log"
            " WHERE i.journal = (SELECT id FROM journal_names WHERE name = ?1)"
            " AND i.time <= ?2 AND (i.time, i.log, i.seq) < (?2, ?3, ?4)"
            " AND i.seq < w.visible AND w.author = coalesce(?5, w.author)"
            " ORDER BY i.time DESC, i.log DESC, i.seq DESC LIMIT ?6) found"
            " JOIN journal_entries e ON (e.log, e.seq) = (found.log, found.seq)"
            " JOIN journal_logs l ON l.id = e.log ORDER BY e.time DESC, e.log DESC, e.seq DESC",
            (journal, *end, author, max(0, min(limit, READ_MAX))),
        )
        return [_seen(row, now_ms) for row in rows]

    def writers(self, journal: str, *, limit: int) -> list[tuple[bytes, int, int]]:
        """Return (author, visible count, hidden count) for the authors with the most entries."""
        stored, shown = self._count_expressions()
        return self._db.rows(
            f"SELECT author, sum({shown}), sum({stored} - {shown}) FROM journal_logs"
            " WHERE journal = (SELECT id FROM journal_names WHERE name = ?)"
            " AND (size > missing OR size = 0) GROUP BY author ORDER BY 2 DESC, author LIMIT ?",
            (journal, limit),
        )

    def _count_expressions(self) -> tuple[str, str]:
        """Return SQL for the numbers of a log's stored entries and of its visible ones."""
        count = "max(0, {0} - missing)"
        if self._db.has_table("journal_tombstones"):  # commands read older formats too
            count = (
                "max(0, {0} - missing - erased - withheld + iif(erased + withheld, (SELECT count(*)"
                " FROM journal_tombstones WHERE log = id AND seq >= {0}), 0))"
            )
        return count.format("size"), count.format("visible")

    def _tombstones(self, journal: str, kind: str) -> int:
        sql = f"SELECT total({kind}) FROM journal_logs WHERE journal = {JOURNAL_ID}"
        any_sql = "SELECT 1 FROM journal_tombstones LIMIT 1"  # saves a scan of all logs
        has_any = self._db.has_table("journal_tombstones") and self._db.value(any_sql)
        return int(self._db.value(sql, (journal,))) if has_any else 0

    def erased(self, journal: str) -> int:
        """Return the number of erased entries, without those that retention has passed."""
        return self._tombstones(journal, "erased")

    def _sorted(self, journal: str, start: Sequence[Any], until: int, limit: int) -> list[_Row]:
        """Return the entries after the position `start`, up to the time `until`."""
        return self._db.rows(
            f"SELECT {_COLUMNS} FROM journal_entries e JOIN journal_logs l ON l.id = e.log"
            " WHERE e.journal = (SELECT id FROM journal_names WHERE name = ?1)"
            " AND e.time >= ?2 AND e.time <= ?6 AND e.seq < l.visible"
            " AND (e.time > ?2 OR (l.author, l.epoch, e.seq) > (?3, ?4, ?5))"
            " ORDER BY e.time, l.author, l.epoch, e.seq LIMIT ?7",
            (journal, *start, until, limit),
        )

    def _of_one_time(self, journal: str, start: Sequence[Any], limit: int) -> list[_Row]:
        """Return up to `limit` entries that follow the position `start` and share its timestamp.

        `start` is (time, author, epoch, sequence number). The logs are read one by one in journal
        order, so that the entries need no sorting.
        """
        time, author, epoch, seq = start
        logs = self._db.rows(
            "SELECT id, (author, epoch) = (?2, ?3) FROM journal_logs"
            " WHERE journal = (SELECT id FROM journal_names WHERE name = ?1)"
            " AND (author, epoch) >= (?2, ?3) ORDER BY author, epoch",
            (journal, author, epoch),
        )
        found: list[_Row] = []
        for log, is_first in logs:
            rows = self._db.rows(
                f"SELECT {_COLUMNS} FROM journal_entries e INDEXED BY journal_entries_order"
                " JOIN journal_logs l ON l.id = e.log WHERE e.time = ?2 AND e.log = ?3"
                " AND e.journal = (SELECT id FROM journal_names WHERE name = ?1)"
                " AND e.seq > ?4 AND e.seq < l.visible ORDER BY e.seq LIMIT ?5",
                (journal, time, log, seq if is_first else -1, limit - len(found)),
            )
            found += rows
            if len(found) >= limit:
                break
        return found

    def written_at(self, place: EntryPlace) -> ViewedEntry:
        """Return an entry of a stored log, even if hidden, or BLANK in place of a deleted one."""
        row = self._db.row(
            "SELECT coalesce(time, 0), key, author, epoch, ?2, coalesce(data, ?3) FROM journal_logs"
            " LEFT JOIN journal_entries ON log = id AND seq = ?2 WHERE key = ?1",
            (*place, BLANK.encode()),
        )
        if row is None:
            raise JournalError(f"the entry {place} was written, but a repair has lost its log")
        return _seen(row)

    def at(self, log: int, seq: int, *, now_ms: int) -> ViewedEntry | None:
        """Return entry `seq` of the log with row ID `log`, or None if it is missing or hidden."""
        row = self._db.row(
            f"SELECT {_COLUMNS} FROM journal_entries e JOIN journal_logs l ON l.id = e.log"
            " WHERE e.log = ? AND e.seq = ? AND e.seq < l.visible",
            (log, seq),
        )
        return None if row is None else _seen(row, now_ms)

    def staged(
        self, journal: str, task_id: bytes, *, skip: int = 0, limit: int = -1
    ) -> list[Staged]:
        """Return the entries that a task has written to `journal` but that are not published yet.

        They are ordered after all entries that `read` returns.
        """
        rows = self._db.rows(
            "SELECT journal, author, nonce, originator, tag, text FROM journal_staged"
            " WHERE task = ? AND journal = ? ORDER BY number, part LIMIT ? OFFSET ?",
            (task_id, journal, limit, skip),
        )
        return [Staged(*row) for row in rows]

    def staged_count(self, journal: str, task_id: bytes) -> int:
        sql = "SELECT count(*) FROM journal_staged WHERE task = ? AND journal = ?"
        return int(self._db.value(sql, (task_id, journal)))

    def journals(self) -> list[str]:
        rows = self._db.rows("SELECT name FROM journal_names ORDER BY name")
        return [name for (name,) in rows if not is_erasures(name)]

    def is_author(self, key: bytes) -> bool:
        """Return whether `key` wrote a stored log, or is a node that runs an agent that did."""
        sql = (
            "SELECT 1 FROM journal_logs WHERE author = ?1 UNION ALL"
            " SELECT 1 FROM journal_attestations WHERE node = ?1 LIMIT 1"
        )
        return self._db.value(sql, (key,)) is not None

    def logs(self, journal: str) -> list[LogReport]:
        """Return a report for each log of a journal; equal reports mean equal content."""
        rows = self._db.rows(
            "SELECT key, author, epoch, size, visible, root, frozen_at, run IS NOT NULL"
            " FROM journal_logs WHERE journal = (SELECT id FROM journal_names WHERE name = ?)"
            " ORDER BY author, epoch",
            (journal,),
        )
        return [
            LogReport(key, author, epoch, size, visible, root, frozen_at, bool(is_own))
            for key, author, epoch, size, visible, root, frozen_at, is_own in rows
        ]

    def counts(self, journal: str) -> dict[str, int]:
        """Return a journal's statistics: "logs", "entries", "frozen" and "hidden".

        "frozen" counts the logs whose author signed conflicting histories, and "hidden" counts the
        entries that are not shown as a result.
        """
        stored, shown = self._count_expressions()
        (row,) = self._db.rows(
            f"SELECT count(*), coalesce(sum({stored}), 0), count(frozen_at),"
            f" coalesce(sum({stored} - {shown}), 0) FROM journal_logs"
            " WHERE journal = (SELECT id FROM journal_names WHERE name = ?)",
            (journal,),
        )
        return dict(zip(("logs", "entries", "frozen", "hidden"), row, strict=True))

    def written_by(self, journal: str, node: bytes) -> int:
        """Return the number of entries and erasures that `node` and its agents signed."""
        sql = (
            "SELECT total(size) FROM journal_logs"
            " WHERE journal IN (SELECT id FROM journal_names WHERE name IN (?1, ?3)) AND author IN"
            " (SELECT ?2 UNION SELECT author FROM journal_attestations WHERE node = ?2)"
        )
        return int(self._db.value(sql, (journal, node, journal + ERASURES)))

    def absent(self, journal: str) -> tuple[int, int]:
        """Return the counts of (entries removed locally, entries not received from any peer)."""
        ((removed, lacking),) = self._db.rows(
            "SELECT coalesce(sum(removed), 0), coalesce(sum(missing - removed), 0)"
            " FROM journal_logs WHERE missing"
            " AND journal = (SELECT id FROM journal_names WHERE name = ?)",
            (journal,),
        )
        return removed, lacking + self._tombstones(journal, "withheld")

    def authors(self, journal: str) -> set[bytes]:
        """Return the keys of a journal's authors, including those whose entries are hidden."""
        rows = self._db.rows(
            "SELECT author FROM journal_logs WHERE journal ="
            " (SELECT id FROM journal_names WHERE name = ?1)"
            " UNION SELECT author FROM journal_unsealed WHERE journal = ?1",
            (journal,),
        )
        return {author for (author,) in rows}

    def has_client_entries(self, journal: str) -> bool:
        """Return whether this node's key has ever signed an API client's text in `journal`."""
        return bool(self._db.value("SELECT 1 FROM client_journals WHERE journal = ?", (journal,)))

    def sizes(self, journal: str, *, after: bytes) -> dict[bytes, int]:
        """Map the IDs of the journal's next `READ_MAX` logs after the ID `after` to their sizes."""
        sql = (  # the plus sign makes SQLite use the index of IDs
            "SELECT key, size FROM journal_logs WHERE key > ?"
            " AND +journal = (SELECT id FROM journal_names WHERE name = ?) ORDER BY key LIMIT ?"
        )
        return dict(self._db.rows(sql, (after, journal, READ_MAX)))

    def not_due(self, journal: str, *, now_ms: int) -> dict[bytes, int]:
        """Map log IDs to their number of visible entries that are dated in the future.

        At most `AHEAD_MAX` entries are counted, to bound the work.
        """
        return dict(
            self._db.rows(
                "SELECT l.key, count(*) FROM (SELECT log, seq FROM journal_entries"
                " WHERE journal = (SELECT id FROM journal_names WHERE name = ?) AND time > ?"
                " ORDER BY time LIMIT ?) a"
                " JOIN journal_logs l ON l.id = a.log WHERE a.seq < l.visible GROUP BY a.log",
                (journal, due_until(now_ms), AHEAD_MAX),
            )
        )

    def log_count(self, journal: str) -> int:
        sql = (
            "SELECT count(*) FROM journal_logs"
            " WHERE journal = (SELECT id FROM journal_names WHERE name = ?)"
        )
        return int(self._db.value(sql, (journal,)))

    def why(self, places: Iterable[tuple[int, int]], *, now_ms: int) -> list[dict[str, object]]:
        """Return diagnostic details about journal entries, including hidden entries.

        `places` identifies each entry by its log's row ID and its sequence number.
        """
        facts = []
        for log, seq in places:
            found = self._db.row(
                "SELECT n.name, l.author, l.epoch, l.size, l.visible, l.frozen_at, e.data"
                " FROM journal_logs l JOIN journal_names n ON n.id = l.journal"
                " JOIN journal_entries e ON e.log = l.id WHERE l.id = ? AND e.seq = ?",
                (log, seq),
            )
            if found is None:
                continue
            name, author, epoch, size, visible, frozen_at, data = found
            entry = Entry.parse(data)
            facts.append(
                {
                    "journal": name,
                    "author": author.hex(),
                    "epoch": epoch.hex(),
                    "seq": seq,
                    "time_ms": wall_of(entry.time),
                    "tag": entry.tag,
                    "originator": content_of(entry.originator, entry.tag, entry.text).originator,
                    "task": None if entry.task_id is None else entry.task_id.hex(),
                    "covered": seq < size,
                    "shown": seq < visible,
                    "is_in_future": entry.time > due_until(now_ms),
                    "frozen_at": frozen_at,
                }
            )
        return facts


def _seen(row: _Row, now_ms: int | None = None) -> ViewedEntry:
    time, key, author, epoch, seq, data = row
    is_in_future = now_ms is not None and time > due_until(now_ms)
    return ViewedEntry(Cursor(time, key, seq), author, epoch, Entry.parse(data), is_in_future)
