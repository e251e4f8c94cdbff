"""Age audit records by the running clock, even if a slow wall clock has dated them.

A record is hashed with its date, so the date cannot be corrected. Instead, each jump of the clock
is stored with the range of records that were written before it in this boot of the machine.

The boot clock measures a jump, even while the node is stopped. Nothing measures one between two
boots. But if the clock had gone back, and the next boot shows that it has caught up, the whole
interval counts as a jump. The records since the setback then stay a little too long.
"""

from dataclasses import astuple, dataclass, replace

from akshi_mesh.features.audit.reader import AuditReader
from sync.clock import CORRECTION_MS, Boot
from sync.storage.database import Database


@dataclass(frozen=True, slots=True)
class _Reading:
    """The clocks at the node's start or at the latest jump: the row of `audit_clock`.

    Attributes:
        first: The first record of this boot.
        from_ms: No record that a jump can affect has an earlier date.
        high_ms: The time that the clock went back from, or 0 once it has caught up.
        behind_first: The first record after the clock went back.
    """

    boot: str
    boot_ms: int
    wall_ms: int
    first: int
    from_ms: int
    high_ms: int = 0
    behind_first: int = 0


class TrueAges:
    """The jumps of the clock that affect unpruned records."""

    def __init__(self, database: Database, boot: Boot) -> None:
        self._db = database
        self._boot = boot
        reader = AuditReader(database)
        self._first = reader.size + 1  # of this run
        newest = (kept.record for kept in reader.kept(reader.size, reader.size))
        self._newest_ms = max((record.until_ms for record in newest if record), default=0)
        row = database.row("SELECT * FROM audit_clock")
        self._stored = _Reading(*row[1:]) if row else _Reading("", 0, 0, self._first, 0)
        self._last: _Reading | None = None  # follows a drift, which is not stored

    def watch(self) -> None:
        """Store a jump since the last call. If that raises StoreError, the next call retries."""
        moment = self._boot.clock()
        last = self._last or self._stored
        boot_ms = int(moment.mono_s * 1_000)
        now = replace(last, boot=self._boot.id, boot_ms=boot_ms, wall_ms=moment.wall_ms)
        size = AuditReader(self._db).size if self._last else self._first - 1
        if is_measured := last.boot == now.boot:
            expected_ms = left_ms = last.wall_ms + now.boot_ms - last.boot_ms
        else:
            expected_ms = last.wall_ms
            left_ms = max(last.wall_ms, self._newest_ms)
            from_ms = last.from_ms if last.high_ms else now.wall_ms
            now = replace(now, first=self._first, from_ms=from_ms)
        now = replace(now, from_ms=min(now.from_ms, now.wall_ms))
        first = last.first if is_measured else None
        if 0 < last.high_ms <= now.wall_ms:
            first = min(last.behind_first, first or last.behind_first)
            now = replace(now, high_ms=0)
        elif not last.high_ms and left_ms - now.wall_ms > CORRECTION_MS:
            now = replace(now, high_ms=left_ms, behind_first=size + 1)
        by_ms = now.wall_ms - expected_ms
        has_jumped = first is not None and abs(by_ms) > CORRECTION_MS
        if has_jumped or self._last is None or now.high_ms != last.high_ms:
            with self._db.transaction():
                if has_jumped:
                    sql = "DELETE FROM audit_clock_steps WHERE last <= ?"
                    self._db.execute(sql, (AuditReader(self._db).pruned_through,))
                    step = first, size, last.from_ms, by_ms
                    sql = "INSERT INTO audit_clock_steps VALUES (NULL, ?, ?, ?, ?)"
                    self._db.execute(sql, step)
                sql = "REPLACE INTO audit_clock VALUES (1, ?, ?, ?, ?, ?, ?, ?)"
                self._db.execute(sql, astuple(now))
        self._last = now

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
