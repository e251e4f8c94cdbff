"""Tell when a branch will destroy the copies that an erasure log has hidden. Spec: trees.md §6.

Only the node with a copy knows its undo time, and whether its owner has consented. So a forecast
travels with each confirmation, and covers the sender's whole branch.
"""

import math
from collections.abc import Iterable
from typing import Final

from sync.journal.entry import EntryPlace
from sync.journal.messages import Forecast
from sync.sql import SqlConnection

SCAN_MAX: Final = 4_096  # erasures for one forecast; the next one continues after them
_HIDDEN: Final = (
    "SELECT source_seq, since_ms FROM erasures INDEXED BY erasures_unapplied"
    " LEFT JOIN tree_bin USING (log, seq)"
    " WHERE source = ? AND source_seq >= ? AND unapplied IS NOT NULL ORDER BY source_seq"
)


class TimedCopies:
    """Finds the first erasure in each log whose copy in the bin has no timer.

    A peer can ask for that as often as it likes, so the search resumes where it last ended.
    """

    def __init__(self, database: SqlConnection) -> None:
        self._db = database
        self._timed: dict[bytes, int] = {}  # by erasure log; no earlier erasure lacks a timer

    def note_untimed(self, erasure: EntryPlace) -> None:
        if erasure.log in self._timed:
            self._timed[erasure.log] = min(self._timed[erasure.log], erasure.seq)

    def forecast(self, log_id: bytes, adopted: int, wait_ms: int | None) -> Forecast:
        """Return the forecast for this node's own copies.

        Args:
            log_id: An erasure log.
            adopted: How many of its leading records this node has acted on.
            wait_ms: The time until the bin's last timer ends, or None if `undo` is "forever".
        """
        is_forever = wait_ms is None
        search = (log_id, 0 if is_forever else self._timed.get(log_id, 0), SCAN_MAX)
        sql = f"SELECT source_seq FROM ({_HIDDEN} LIMIT ?) WHERE since_ms IS NULL OR ? LIMIT 1"  # noqa: S608
        untimed = self._db.value(sql, (*search, is_forever))
        stop = untimed
        if stop is None:
            stop = self._db.value(f"{_HIDDEN} LIMIT 1 OFFSET ?", search)
        timed = adopted if stop is None else min(adopted, stop)
        self._timed[log_id] = timed
        return Forecast(timed, math.ceil((wait_ms or 0) / 1_000), untimed)


def combined(forecasts: Iterable[Forecast]) -> Forecast:
    """Return the forecast for several nodes together."""
    forecasts = list(forecasts)
    untimed = [forecast.untimed for forecast in forecasts if forecast.untimed is not None]
    return Forecast(
        min(forecast.timed for forecast in forecasts),
        max(forecast.wait_s for forecast in forecasts),
        min(untimed, default=None),
    )
