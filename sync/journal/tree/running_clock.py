"""Age the bin by the time for which the node has run.

The wall clock would destroy everything at once if it jumped, or if a node stayed off for longer
than the undo time, and so missed the cut that would have saved its copies.
"""

import math
from typing import Final

from sync.sql import SqlConnection

SAVE_S: Final = 600.0  # a crash loses at most this much running time


class RunningClock:
    """Counts the milliseconds of all runs. `now_s` is the monotonic clock."""

    def __init__(self, database: SqlConnection, now_s: float) -> None:
        self._db = database
        self._started_s = now_s
        self._before_ms = int(database.value("SELECT running_ms FROM tree_clock") or 0)

    def at(self, now_s: float) -> int:
        return self._before_ms + math.floor((now_s - self._started_s) * 1_000)

    def save(self, now_s: float) -> None:
        self._db.execute("REPLACE INTO tree_clock VALUES (0, ?)", (self.at(now_s),))
