"""Remember that the clock went back, to recognize its correction even after a restart."""

from typing import Final

from sync.clock import STEP_MS, ClockStep
from sync.storage.database import Database

TABLE: Final = """
CREATE TABLE IF NOT EXISTS clock_setbacks (
    from_ms INTEGER PRIMARY KEY,
    to_ms INTEGER NOT NULL
) STRICT
"""
SETBACKS_MAX: Final = 64  # a board without a clock battery adds one at each boot


def note_jump(database: Database, from_ms: int, to_ms: int) -> ClockStep | None:
    """Record a jump or downtime, in a transaction. Return it if it corrects a slow clock."""
    by_ms = to_ms - from_ms
    if by_ms <= -STEP_MS:
        database.execute("REPLACE INTO clock_setbacks VALUES (?, ?)", (from_ms, to_ms))
        database.execute(
            "DELETE FROM clock_setbacks WHERE from_ms NOT IN"
            " (SELECT from_ms FROM clock_setbacks ORDER BY from_ms DESC LIMIT ?)",
            (SETBACKS_MAX,),
        )
    if by_ms < STEP_MS:
        return None
    sql = "DELETE FROM clock_setbacks WHERE from_ms <= ? RETURNING from_ms, to_ms"
    # If the clock has caught up by running, only a jump as long as the setback undoes it.
    undone = sorted(
        (high_ms, low_ms)
        for high_ms, low_ms in database.rows(sql, (to_ms + STEP_MS,))
        if from_ms < high_ms or by_ms + STEP_MS >= high_ms - low_ms
    )
    if not undone:
        return None
    first_ms = min(low_ms for _, low_ms in undone)
    # The lower setbacks are reboots, before which the clock was already behind.
    last_ms = max([from_ms, *(high_ms for high_ms, _ in undone[:-1])])
    return ClockStep(by_ms, first_ms, last_ms + STEP_MS, was_behind=True)
