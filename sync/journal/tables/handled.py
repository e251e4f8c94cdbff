"""Store which entries each consumer has handled, as ranges of each log.

The ranges refer to log IDs and not to rows, so they stay valid when a repair rebuilds the logs. A
trigger lists the logs that gain entries in `consumer_pending`, so no query visits a finished log.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Final, NamedTuple

from sync.journal.entry import EntryPlace
from sync.journal.tables.reports import ErasureReports
from sync.sql import SqlConnection

_ENQUEUE: Final = (
    "INSERT INTO consumer_pending SELECT c.name, l.key, l.last_time FROM consumers c"
    " CROSS JOIN journal_names n ON n.name = c.journal"
    " CROSS JOIN journal_logs l ON l.journal = n.id WHERE l.author <> c.author AND {}"
    " ON CONFLICT DO UPDATE SET time = excluded.time"
)
CONSUMERS_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS consumers (  -- see `Consumer`
        name TEXT PRIMARY KEY, journal TEXT NOT NULL, author BLOB NOT NULL, schedule TEXT NOT NULL,
        task BLOB, changes INTEGER NOT NULL, has_spent INTEGER NOT NULL, halt TEXT NOT NULL,
        failed_task BLOB, failures INTEGER NOT NULL, paid_failures INTEGER NOT NULL,
        code TEXT NOT NULL, may_repeat INTEGER NOT NULL, is_restored INTEGER NOT NULL,
        batch BLOB NOT NULL, suspects BLOB NOT NULL, restored_ms INTEGER NOT NULL DEFAULT 0
    ) STRICT""",
    """CREATE TABLE IF NOT EXISTS consumer_handled (
        consumer TEXT NOT NULL, log BLOB NOT NULL, start INTEGER NOT NULL, stop INTEGER NOT NULL,
        PRIMARY KEY (consumer, log, start)
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS consumer_pending (
        consumer TEXT NOT NULL, log BLOB NOT NULL,
        time INTEGER NOT NULL,  -- of the log's last entry, so that a writer's older logs come first
        PRIMARY KEY (consumer, log)
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS consumer_denials (  -- see `CallReport.denials`
        consumer TEXT NOT NULL, call BLOB NOT NULL, PRIMARY KEY (consumer, call)
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS consumer_sizing (  -- see `BatchSizer`
        consumer TEXT PRIMARY KEY, json TEXT NOT NULL
    ) STRICT, WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS consumer_pending_order ON consumer_pending (consumer, time)",
    "CREATE TRIGGER IF NOT EXISTS consumer_log_grew AFTER UPDATE OF visible, missing"
    " ON journal_logs WHEN new.visible > old.visible OR new.missing < old.missing"
    f" BEGIN {_ENQUEUE.format('l.id = new.id')}; END",
)
_PENDING: Final = "consumer_pending p CROSS JOIN journal_logs l ON l.key = p.log"
_PENDING_PREDECESSOR: Final = (
    "SELECT p.log FROM journal_logs l CROSS JOIN journal_logs b INDEXED BY journal_logs_epoch"
    " ON (b.author, b.epoch, b.journal) = (l.author, l.previous_epoch, l.journal)"
    " CROSS JOIN consumer_pending p ON p.consumer = ? AND p.log = b.key WHERE l.key = ?"
)
# Stands for a log in a consumer's ranges, which then count the journal's `ErasureReports`.
REPORTS: Final = bytes(16)
CHAIN_MAX: Final = 4_096  # predecessors to follow, with one query each; a writer chooses how many


class EntryRange(NamedTuple):
    """The entries of the log with the ID `log`, from the index `start` to just before `stop`."""

    log: bytes
    start: int
    stop: int


def has_consumer_tables(database: SqlConnection) -> bool:
    return database.has_table("consumers")


class HandledTable:
    """The progress of all consumers. Change it in a transaction."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database

    def enqueue_all(self, consumer: str) -> None:
        """Have the consumer examine every stored log of its journal."""
        self._db.execute(_ENQUEUE.format("c.name = ?"), (consumer,))

    def enqueue_log(self, row: int) -> None:
        """Have all consumers examine the log with the row ID `row` again."""
        self._db.execute(_ENQUEUE.format("l.id = ?"), (row,))

    def add_all(self, consumer: str) -> None:
        """Mark everything that a new consumer's pending logs now cover as handled."""
        sql = f"SELECT consumer, log, 0, size FROM {_PENDING} WHERE consumer = ?"
        self._db.execute(f"REPLACE INTO consumer_handled {sql}", (consumer,))
        self._db.execute("DELETE FROM consumer_pending WHERE consumer = ?", (consumer,))
        self.add(consumer, self._unreported(consumer))

    def add(self, consumer: str, ranges: Iterable[EntryRange]) -> None:
        """Mark entries as handled, merging ranges that only erased entries separate."""
        logs = set()
        for log, first, stop in ranges:
            logs.add(log)
            start = self._db.value(
                "SELECT iif(?3 - stop = (SELECT total(is_erased) FROM journal_tombstones t"
                " WHERE t.log = (SELECT id FROM journal_logs WHERE key = ?2)"
                # An entry that a ruling has hidden may return, and must then be handled.
                " AND NOT EXISTS (SELECT 1 FROM erasures e WHERE e.log = ?2 AND e.seq = t.seq"
                " AND eraser = x'' AND source <> x'')"
                " AND seq >= stop AND seq < ?3), stop, ?3) FROM consumer_handled"
                " WHERE consumer = ?1 AND log = ?2 AND start < ?3 ORDER BY start DESC LIMIT 1",
                (consumer, log, first),
            )
            start = start or first
            touching = self._db.rows(
                "DELETE FROM consumer_handled WHERE consumer = ? AND log = ?"
                " AND stop >= ? AND start <= ? RETURNING start, stop",
                (consumer, log, start, stop),
            )
            starts, stops = zip((start, stop), *touching, strict=True)
            sql = "INSERT INTO consumer_handled VALUES (?, ?, ?, ?)"
            self._db.execute(sql, (consumer, log, min(starts), max(stops)))
        for log in logs:
            if not any(self.unhandled(consumer, log)):
                self.dequeue(consumer, log)

    def return_entry(self, journal: str, place: EntryPlace, report: int) -> None:
        """Mark an entry as unhandled for the consumers that got the `report` of its erasure."""
        for consumer, batch in self._db.rows(
            "SELECT name, batch FROM consumers WHERE journal = ?", (journal,)
        ):
            sql = "SELECT 1 FROM consumer_handled WHERE consumer = ? AND log = ? AND stop > ?"
            # A task that is being told right now may already have read the report. Otherwise,
            # `erased` tells it, or its successor.
            is_being_told = batch.startswith(REPORTS) and report < int.from_bytes(batch[-8:])
            if not (is_being_told or self._db.value(sql, (consumer, REPORTS, report))):
                continue
            for start, stop in self._db.rows(
                "DELETE FROM consumer_handled WHERE consumer = ?1 AND log = ?2 AND stop > ?3 AND"
                " start = (SELECT max(start) FROM consumer_handled WHERE consumer = ?1"
                " AND log = ?2 AND start <= ?3) RETURNING start, stop",
                (consumer, *place),
            ):
                for first, end in ((start, place.seq), (place.seq + 1, stop)):
                    if first < end:
                        sql = "INSERT INTO consumer_handled VALUES (?, ?, ?, ?)"
                        self._db.execute(sql, (consumer, place.log, first, end))

    def erased(self, consumer: str, journal: str, start: int, stop: int) -> list[EntryPlace]:
        """Return the places that a consumer must be told of, for a range of reports.

        A void report is told only if its entry will follow. The consumer then drops any earlier
        copy first, and never has the entry twice.
        """
        sql = (
            "SELECT stop > ?3 FROM consumer_handled WHERE consumer = ?1 AND log = ?2"
            " AND start <= ?3 ORDER BY start DESC LIMIT 1"
        )
        places = (
            place
            for place, is_void in ErasureReports(self._db).between(journal, start, stop)
            if not (is_void and self._db.value(sql, (consumer, *place)))
        )
        return list(dict.fromkeys(places))

    def dequeue(self, consumer: str, log: bytes) -> None:
        sql = "DELETE FROM consumer_pending WHERE consumer = ? AND log = ?"
        self._db.execute(sql, (consumer, log))

    def forget(self, consumer: str) -> None:
        for table in ("handled", "pending", "denials", "sizing", "aside", "file_waits", "added"):
            if self._db.has_table(f"consumer_{table}"):  # only a start creates new tables
                self._db.execute(f"DELETE FROM consumer_{table} WHERE consumer = ?", (consumer,))

    def pending(self, consumer: str, *, with_agents: bool, limit: int) -> list[tuple[bytes, bool]]:
        """Return (log ID, whether an agent wrote it) for logs that may have unhandled entries.

        The oldest come first, but never before their predecessors: a clock may have been wrong.
        """
        oldest = self._db.rows(
            "SELECT log, l.author IN (SELECT author FROM journal_attestations) AS is_of_agent"
            f" FROM {_PENDING} WHERE consumer = ?1 AND (?2 OR NOT is_of_agent) AND l.author NOT IN"
            " (SELECT author FROM consumer_file_waits WHERE consumer = ?1) ORDER BY time LIMIT ?3",
            (consumer, with_agents, limit),
        )
        ordered: dict[bytes, bool] = {}
        for last, is_of_agent in oldest:
            chain: dict[bytes, bool] = {}
            log = last
            while log and log not in ordered and log not in chain and len(chain) < CHAIN_MAX:
                chain[log] = is_of_agent
                log = self._db.value(_PENDING_PREDECESSOR, (consumer, log))
            ordered.update(reversed(chain.items()))
            if len(ordered) >= limit:
                break
        return list(ordered.items())[:limit]

    def unhandled(self, consumer: str, log: bytes) -> Iterator[EntryRange]:
        """Yield a log's entries that are stored, visible and not handled, in order."""
        if log == REPORTS:
            yield from self._unreported(consumer)
            return
        sql = "SELECT id, visible FROM journal_logs WHERE key = ?"
        row, visible = self._db.row(sql, (log,)) or (0, 0)
        excluded = self._db.rows(
            "SELECT start, stop FROM consumer_handled WHERE consumer = ? AND log = ?"
            " UNION ALL SELECT start, stop FROM journal_holes WHERE log = ? ORDER BY start",
            (consumer, log, row),
        )
        first = 0
        for start, stop in (*excluded, (visible, visible)):
            if first < min(start, visible):
                yield from self._stored(row, EntryRange(log, first, min(start, visible)))
            first = max(first, stop)

    def _unreported(self, consumer: str) -> Iterator[EntryRange]:
        journal = self._db.value("SELECT journal FROM consumers WHERE name = ?", (consumer,))
        sql = "SELECT coalesce(max(stop), 0) FROM consumer_handled WHERE consumer = ? AND log = ?"
        start = self._db.value(sql, (consumer, REPORTS))
        if start < (stop := ErasureReports(self._db).count(journal)):
            yield EntryRange(REPORTS, start, stop)

    def _stored(self, row: int, part: EntryRange) -> Iterator[EntryRange]:
        """Split `part` at its tombstones, without visiting each of them."""
        first_in = "SELECT coalesce(min(seq), ?3) FROM {} WHERE log = ?1 AND seq >= ?2 AND seq < ?3"
        log, start, end = part
        while start < end:
            stop = self._db.value(first_in.format("journal_tombstones"), (row, start, end))
            if start < stop:
                yield EntryRange(log, start, stop)
            start = self._db.value(first_in.format("journal_entries"), (row, stop + 1, end))

    def unhandled_of(self, consumer: str, ranges: Iterable[EntryRange]) -> Iterator[EntryRange]:
        """Yield the parts of `ranges` that are `unhandled`. A log's ranges must be in order."""
        for log, group in groupby(ranges, lambda part: part.log):
            parts = list(group)
            for other in self.unhandled(consumer, log):
                if other.start >= parts[-1].stop:
                    break
                for _, start, stop in parts:
                    if start < other.stop and other.start < stop:
                        yield EntryRange(log, max(start, other.start), min(stop, other.stop))

    def first_needed(self, log: bytes) -> int | None:
        """Return the index of a log's first entry that some consumer has yet to handle."""
        sql = (
            "SELECT name FROM consumers CROSS JOIN consumer_pending ON consumer = name AND log = ?"
        )
        needed = (next(self.unhandled(name, log), None) for (name,) in self._db.rows(sql, (log,)))
        return min((part.start for part in needed if part), default=None)

    def backlog(self, consumer: str) -> int:
        """Return the number of `unhandled` entries in all logs."""
        # An entry that is both handled and removed is subtracted twice, so the last term adds it.
        length = "SELECT total(max(0, min(stop, visible) - start))"
        is_handled = "h.consumer = p.consumer AND h.log = p.log"
        sql = (
            f"SELECT total(visible - ({length} FROM consumer_handled h WHERE {is_handled})"
            f" - ({length} FROM journal_holes g WHERE g.log = l.id)"
            " - (SELECT count(*) FROM journal_tombstones t WHERE t.log = l.id AND seq < visible"
            f" AND seq >= coalesce((SELECT stop FROM consumer_handled h WHERE {is_handled}"
            " AND start <= seq ORDER BY start DESC LIMIT 1), 0))"
            " + (SELECT total(max(0, min(h.stop, g.stop, visible) - max(h.start, g.start)))"
            f" FROM consumer_handled h, journal_holes g WHERE {is_handled} AND g.log = l.id))"
            f" FROM {_PENDING} WHERE p.consumer = ?"
        )
        return int(self._db.value(sql, (consumer,)))
