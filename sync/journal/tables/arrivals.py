"""Record the order in which entries arrive on this node. `sync/journal/feed.py` reads it.

Each journal numbers its arrivals 1, 2, 3 and so on. One row covers consecutive entries of one log,
and is deleted with them, so a gap in the numbers counts the entries that were removed.
"""

import hashlib
import json
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from sync.hook import Hook
from sync.sql import SqlConnection

RUN_BYTES: Final = 8  # of the run's ID in a position
Span = tuple[int, int, int]  # a log's row ID, and the start and stop of a range of its entries


class ArrivalTable:
    """Writes the feeds of all journals. Its methods take a log's row ID.

    Attributes:
        run: The random ID of this run of the node. Without a node, one is chosen on first use.
        on_arrival: Called with the name of a journal whose feed has changed, before the commit.
        note_time: Filled with `ArrivalTimes.note` while a node runs.
    """

    def __init__(self, database: SqlConnection) -> None:
        self._db = database
        self.run = b""
        self.on_arrival: Hook[[str], None] = Hook(lambda _journal: None)
        self.note_time: Hook[[str, int, bool], None] = Hook(self._note_unknown_time)

    def _note_unknown_time(self, name: str, after: int, is_new_run: bool) -> None:
        if is_new_run:
            sql = "INSERT INTO journal_marks (journal, after) VALUES (?, ?)"
            self._db.execute(sql, (name, after))

    def add(self, name: str, spans: Sequence[Span]) -> None:
        """Record that the stored entries in `spans` have become visible in the journal `name`."""
        spans = list(self._without_holes(spans))
        if not spans:
            return
        journal, head, last_run = self._head(name)
        rows = []
        last = head
        for log, start, stop in spans:
            last += stop - start
            rows.append((last, log, start, stop))
        if (run := self._run_in(name)) == last_run:
            sql = "UPDATE journal_feed_runs SET last = ? WHERE journal = ? AND last = ?"
            self._db.execute(sql, (last, journal, head))
            self._db.execute(
                "UPDATE journal_arrivals SET last = ?1, stop = ?4"
                " WHERE journal = ?5 AND last = ?6 AND log = ?2 AND stop = ?3",
                (*rows[0], journal, head),
            )
            if self._db.changes():  # the first range continues the newest row
                del rows[0]
        else:
            self._db.execute("INSERT INTO journal_feed_runs VALUES (?, ?, ?)", (journal, last, run))
        if rows:  # one statement, because accepting a fork can show thousands of logs
            self._db.execute(
                "INSERT INTO journal_arrivals"
                " SELECT ?, value ->> 0, value ->> 1, value ->> 2, value ->> 3 FROM json_each(?)",
                (journal, json.dumps(rows)),
            )
        self.note_time(name, head, run != last_run)
        self.on_arrival(name)

    def _without_holes(self, spans: Sequence[Span]) -> Iterator[Span]:
        holes: dict[int, list[tuple[int, int]]] = defaultdict(list)
        for log, start, stop in self._db.rows(
            "SELECT log, start, stop FROM json_each(?1) CROSS JOIN journal_holes"
            " ON log = value ->> 0 UNION ALL SELECT log, seq, seq + 1"
            " FROM json_each(?1) CROSS JOIN journal_tombstones"
            " ON log = value ->> 0 AND seq >= value ->> 1 AND seq < value ->> 2",
            (json.dumps(spans),),
        ):
            holes[log].append((start, stop))
        for log, first, stop in spans:
            start = first
            for hole_start, hole_stop in sorted([*holes.get(log, ()), (stop, stop)]):
                if start < hole_start <= stop:
                    yield log, start, hole_start
                start = max(start, hole_stop)

    def _head(self, name: str) -> tuple[int, int, bytes]:
        """Return a journal's row ID, and the number and run of its newest arrival."""
        journal = self._db.value("SELECT id FROM journal_names WHERE name = ?", (name,))
        sql = "SELECT last, run FROM journal_feed_runs WHERE journal = ? ORDER BY last DESC LIMIT 1"
        head, run = self._db.row(sql, (journal,)) or (0, b"")
        return journal, head, run

    def _run_in(self, name: str) -> bytes:
        """Return an ID of this run that is valid in no other journal's positions."""
        self.run = self.run or self._db.value("SELECT randomblob(16)")
        return hashlib.sha256(self.run + name.encode()).digest()[:RUN_BYTES]

    def withdraw(self, name: str, logs: Sequence[int]) -> None:
        """Void the arrivals of logs that a fork now hides. One that is shown again arrives anew.

        The rows stay, because an author could make them too many to delete at once.
        """
        _, head, _ = self._head(name)
        sql = "INSERT OR REPLACE INTO journal_withdrawals SELECT value, ? FROM json_each(?)"
        self._db.execute(sql, (head, json.dumps(logs)))
        self.on_arrival(name)

    def note_return(self, name: str, log: int, seq: int) -> None:
        """Void the earlier arrivals of an entry that a ruling no longer hides."""
        sql = "REPLACE INTO journal_returns VALUES (?, ?, ?)"
        self._db.execute(sql, (log, seq, self._head(name)[1]))

    def logs_up_to(self, name: str, number: int, limit: int, *, if_synced: bool) -> list[bytes]:
        """Return the IDs of the logs in the first `limit` ranges, up to the arrival `number`."""
        rows = self._db.rows(
            "SELECT DISTINCT key FROM (SELECT log FROM journal_arrivals WHERE journal = ?1"
            " AND last <= coalesce((SELECT min(last) FROM journal_arrivals WHERE journal = ?1"
            " AND last > ?2), ?2) ORDER BY last LIMIT ?3) CROSS JOIN journal_logs ON id = log"
            " WHERE NOT (?4 AND coalesce(unsynced_from, size) <= removed)",
            (self._head(name)[0], number, limit, if_synced),
        )
        return [key for (key,) in rows]

    def prefix_up_to(self, log: int, number: int, limit: int) -> int:
        """Return the end of a log's first `limit` ranges, as far as they arrived by `number`."""
        end = 0
        sql = "SELECT last, start, stop FROM journal_arrivals WHERE log = ? ORDER BY start LIMIT ?"
        for last, start, stop in self._db.rows(sql, (log, limit)):
            if last > number:
                first_newer = stop - (last - number)
                return first_newer if first_newer > start else end
            end = stop
        return end

    def after(self, name: str, number: int, limit: int) -> list[tuple[int, bytes, int, int]]:
        """Return (last number, log ID, start, stop) for the ranges that end after `number`."""
        return self._db.rows(
            "SELECT last, key, start, stop FROM journal_arrivals a CROSS JOIN journal_logs l"
            " ON l.id = a.log WHERE a.journal = ? AND last > ? ORDER BY last LIMIT ?",
            (self._head(name)[0], number, limit),
        )

    def first_after(self, log: int, number: int, end: int) -> int | None:
        """Return a log's first entry before `end` that arrived after `number`, if there is one."""
        first: int | None = self._db.value(
            "SELECT max(start, stop - (last - ?2)) FROM journal_arrivals"
            " WHERE log = ?1 AND start < ?3 AND last > ?2 ORDER BY start LIMIT 1",
            (log, number, end),
        )
        return first if first is not None and first < end else None

    def oldest(self, name: str, limit: int, *, if_synced: bool) -> list[tuple[bytes, int, int]]:
        """Return the same as `EntryTable.oldest`, but in the order of arrival."""
        return self._db.rows(
            "SELECT key, seq, length(data) FROM journal_arrivals a CROSS JOIN journal_logs l"
            " ON l.id = a.log CROSS JOIN journal_entries e ON e.log = a.log AND seq >= start"
            " AND seq < min(stop, size) WHERE a.journal = ?"
            " AND NOT (? AND unsynced_from IS NOT NULL) ORDER BY last, seq LIMIT ?",
            (self._head(name)[0], if_synced, limit),
        )

    def remove_before(self, log: int, seq: int) -> None:
        """Forget the arrivals of the entries before `seq`, which were removed."""
        sql = "DELETE FROM journal_arrivals WHERE log = ?1 AND start < ?2 AND stop <= ?2"
        self._db.execute(sql, (log, seq))
        sql = "UPDATE journal_arrivals SET start = ?2 WHERE log = ?1 AND start < ?2"
        self._db.execute(sql, (log, seq))

    def remove_from(self, log: int, seq: int) -> None:
        """Forget the arrivals of the entries from `seq` on, which were removed."""
        self._db.execute("DELETE FROM journal_arrivals WHERE log = ? AND start >= ?", (log, seq))
        self._db.execute(
            "UPDATE journal_arrivals SET last = last - (stop - ?2), stop = ?2"
            " WHERE log = ?1 AND stop > ?2",
            (log, seq),
        )
