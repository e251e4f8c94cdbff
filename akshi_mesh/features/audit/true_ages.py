"""Age audit records by the running clock, even if a slow wall clock has dated them.

A record is hashed with its date, so the date cannot be corrected. Instead, each jump of the clock
is stored with the range of records that this run of the node had written before it.
"""

from collections.abc import Callable

from akshi_mesh.features.audit.reader import AuditReader
from sync.clock import CORRECTION_MS, Moment
from sync.storage.database import Database


class TrueAges:
    """The jumps of the clock that affect unpruned records. `clock` must count during sleep."""

    def __init__(self, database: Database, clock: Callable[[], Moment]) -> None:
        self._db = database
        self._clock = clock
        self._first = AuditReader(database).size + 1
        self._last = clock()
        self._from_ms = self._last.wall_ms

    def watch(self) -> None:
        """Store a jump since the last call. If that raises StoreError, the next call retries."""
        now = self._clock()
        by_ms = now.wall_ms - self._last.wall_ms - int((now.mono_s - self._last.mono_s) * 1_000)
        if abs(by_ms) > CORRECTION_MS:
            reader = AuditReader(self._db)
            with self._db.transaction():
                sql = "DELETE FROM audit_clock_steps WHERE last <= ?"
                self._db.execute(sql, (reader.pruned_through,))
                row = self._first, reader.size, self._from_ms, by_ms
                self._db.execute("INSERT INTO audit_clock_steps VALUES (?, ?, ?, ?)", row)
        self._last = now
        self._from_ms = min(self._from_ms, now.wall_ms)

    def behind_ms(self, seq: int) -> int:
        """Return how far the clock was behind when it dated the record `seq`."""
        sql = "SELECT sum(by_ms) FROM audit_clock_steps WHERE ? BETWEEN first AND last"
        by_ms: int = self._db.value(sql, (seq,)) or 0
        return max(0, by_ms)

    def surely_before_ms(self, before_ms: int) -> int:
        """Lower `before_ms`, so that whatever has an earlier date really is older than that."""
        steps = self._db.rows("SELECT last, from_ms FROM audit_clock_steps")
        limits = (max(from_ms, before_ms - self.behind_ms(last)) for last, from_ms in steps)
        earliest_ms: int = min([before_ms, *limits])
        return earliest_ms
