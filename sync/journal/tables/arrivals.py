"""Record the order in which entries arrive on this node. `sync/journal/feed.py` reads it.

Each journal numbers its arrivals 1, 2, 3 and so on. One row covers consecutive entries of one log,
and is deleted with them, so a gap in the numbers counts the entries that were removed.
"""

import hashlib
from typing import Final

from sync.hook import Hook
from sync.sql import SqlConnection

RUN_BYTES: Final = 8  # of the run's ID in a position


class ArrivalTable:
    """Writes the feeds of all journals. Its methods take a log's row ID.

    Attributes:
        run: The random ID of this run of the node. Without a node, one is chosen on first use.
        on_arrival: Called with the name of a journal whose feed has grown, before the commit.
    """

    def __init__(self, database: SqlConnection) -> None:
        self._db = database
        self.run = b""
        self.on_arrival: Hook[[str], None] = Hook(lambda _journal: None)

    def add(self, log: int, start: int, stop: int) -> None:
        """Record the arrival of the stored entries from `start` to `stop`, except hidden ones."""
        ((journal, name, visible, whole_from),) = self._db.rows(
            "SELECT n.id, n.name, l.visible, l.whole_from FROM journal_logs l"
            " JOIN journal_names n ON n.id = l.journal WHERE l.id = ?",
            (log,),
        )
        stop = min(stop, visible)
        sql = "SELECT start, stop FROM journal_holes WHERE log = ? AND start < ? ORDER BY start"
        holes = self._db.rows(sql, (log, stop)) if start < whole_from else []
        for hole_start, hole_stop in (*holes, (stop, stop)):
            if start < hole_start:
                self._add_range(journal, self._run_in(name), log, start, hole_start)
                self.on_arrival(name)
            start = max(start, hole_stop)

    def _run_in(self, journal: str) -> bytes:
        """Return an ID of this run that is valid in no other journal's positions."""
        self.run = self.run or self._db.value("SELECT randomblob(16)")
        return hashlib.sha256(self.run + journal.encode()).digest()[:RUN_BYTES]

    def _add_range(self, journal: int, run: bytes, log: int, start: int, stop: int) -> None:
        sql = "SELECT last, run FROM journal_feed_runs WHERE journal = ? ORDER BY last DESC LIMIT 1"
        head, last_run = self._db.row(sql, (journal,)) or (0, None)
        last = head + stop - start
        if run == last_run:
            sql = "UPDATE journal_feed_runs SET last = ? WHERE journal = ? AND last = ?"
            self._db.execute(sql, (last, journal, head))
            self._db.execute(
                "UPDATE journal_arrivals SET last = ?, stop = ?"
                " WHERE journal = ? AND last = ? AND log = ? AND stop = ?",
                (last, stop, journal, head, log, start),
            )
            if self._db.changes():
                return  # the range continues the newest row
        else:
            self._db.execute("INSERT INTO journal_feed_runs VALUES (?, ?, ?)", (journal, last, run))
        sql = "INSERT INTO journal_arrivals VALUES (?, ?, ?, ?, ?)"
        self._db.execute(sql, (journal, last, log, start, stop))

    def withdraw(self, log: int) -> None:
        """Void the arrivals of a log that a fork now hides. If it is shown again, it arrives anew.

        The rows stay, because an author could make them too many to delete at once.
        """
        self._db.execute(
            "INSERT OR REPLACE INTO journal_withdrawals SELECT l.id, r.last FROM journal_logs l"
            " JOIN journal_feed_runs r USING (journal) WHERE l.id = ? ORDER BY r.last DESC LIMIT 1",
            (log,),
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
