"""Decide which day's budget applies, so that setting the clock neither grants nor uses up one.

Spending is counted by *budget day*. This is the UTC date in days since 1970, plus an offset that
starts at 0. If the date jumps, the offset changes instead of the budget day, so the current total
carries on. The table `spend_offsets` keeps each change, so that reports can name past days.

The boot clock shows any jump since the last payment. After a reboot, only a date before the last
payment is recognizable, because a later one looks like the time that the machine was off.
"""

from itertools import pairwise
from typing import Final

from sandbox.rules.budget import DAY_MS, day_of
from sync.clock import CORRECTION_MS, Boot
from sync.storage.database import Database

TABLES: Final = (
    """
CREATE TABLE IF NOT EXISTS spend_offsets (
    from_day INTEGER PRIMARY KEY,
    days INTEGER NOT NULL
) STRICT
""",
    # The clocks at the last payment or jump.
    """
CREATE TABLE IF NOT EXISTS spend_clock (
    one INTEGER PRIMARY KEY CHECK (one = 1),
    boot TEXT NOT NULL,
    boot_ms INTEGER NOT NULL,
    wall_ms INTEGER NOT NULL
) STRICT
""",
)
_FOREVER: Final = 1 << 62


class BudgetDays:
    """Maps dates to budget days. Without a `boot`, no forward jump is recognized."""

    def __init__(self, database: Database, boot: Boot | None) -> None:
        self._db = database
        self._boot = boot

    def today(self, now_ms: int) -> int:
        """Return the current budget day, and store a jump of the date."""
        offset = self._offset()
        date = day_of(now_ms, 0)
        highest = self._db.value("SELECT max(day) FROM spend_counts") or 0
        jump_ms = self._jump_ms(now_ms)
        if jumped_days := round((jump_ms or 0) / DAY_MS):
            day = max(date - jumped_days + offset, highest)
        elif (highest - offset) * DAY_MS - now_ms > CORRECTION_MS:
            day = highest
        elif jump_ms is None and offset > 0 and date >= highest:
            day = date  # the machine has booted with the date that it had before the setback
        else:
            return day_of(now_ms + offset * DAY_MS, highest)
        with self._db.transaction():
            self.note_time(now_ms)
            return self._continue(day, date=date)

    def note_time(self, now_ms: int) -> None:
        """Store the clocks, in the open transaction."""
        if self._boot is not None:
            row = self._boot.id, int(self._boot.clock().mono_s * 1_000), now_ms
            self._db.execute("REPLACE INTO spend_clock VALUES (1, ?, ?, ?)", row)

    def date_of(self, today: int) -> int:
        """Return the date of the current budget day, in days since 1970."""
        return today - self._offset()

    def days_on(self, date: int) -> list[int]:
        """Return the budget days that had `date`. A clock that was set back repeats dates."""
        offsets = self._db.rows("SELECT from_day, days FROM spend_offsets ORDER BY from_day")
        return [
            date + offset
            for (start, offset), (stop, _) in pairwise([(0, 0), *offsets, (_FOREVER, 0)])
            if start <= date + offset < stop
        ]

    def forget_before(self, day: int) -> None:
        """Delete the offsets that ended before `day`, in the open transaction."""
        self._db.execute(
            "DELETE FROM spend_offsets"
            " WHERE from_day < (SELECT max(from_day) FROM spend_offsets WHERE from_day <= ?)",
            (day,),
        )

    def _offset(self) -> int:
        return self._db.value("SELECT days FROM spend_offsets ORDER BY from_day DESC LIMIT 1") or 0

    def _jump_ms(self, now_ms: int) -> int | None:
        """Return how far the clock has jumped since `note_time`, or None after a reboot."""
        if self._boot is None:
            return None
        sql = "SELECT wall_ms - boot_ms FROM spend_clock WHERE boot = ?"
        booted_ms: int | None = self._db.value(sql, (self._boot.id,))
        uptime_ms = int(self._boot.clock().mono_s * 1_000)
        return None if booted_ms is None else now_ms - uptime_ms - booted_ms

    def _continue(self, day: int, *, date: int) -> int:
        """Continue the budget day `day` under another date, and return its number."""
        earlier = date + self._offset()
        has_history = self._db.value(
            "SELECT 1 FROM spend_counts WHERE day > ?1 AND day < ?2"
            " UNION ALL SELECT 1 FROM spend_offsets WHERE from_day > ?1",
            (earlier, day),
        )
        if earlier < day and not has_history:
            # The machine may have booted with a future date on the day that it has returned to.
            # Both totals then belong to that day.
            self._merge_into(earlier)
            return earlier
        self._db.execute("DELETE FROM spend_offsets WHERE from_day >= ?", (day,))
        self._db.execute("INSERT INTO spend_offsets VALUES (?, ?)", (day, day - date))
        return day

    def _merge_into(self, day: int) -> None:
        """Move all spending of later days to `day`."""
        self._db.execute(
            "INSERT INTO spend_counts (day, scope, currency, micro)"
            " SELECT ?1, scope, currency, sum(micro) FROM spend_counts WHERE day > ?1"
            " GROUP BY scope, currency"
            " ON CONFLICT (day, scope, currency) DO UPDATE SET micro = micro + excluded.micro",
            (day,),
        )
        self._db.execute("DELETE FROM spend_counts WHERE day > ?", (day,))
        self._db.execute("UPDATE spend_reservations SET day = ?1 WHERE day > ?1", (day,))
