"""Move the dates of trust and tokens when the clock goes back, in a way that can be undone.

A start date in the future has two explanations. If the clock was fast, the permission must still
end after its period. If the clock is now behind, it must keep its dates. So the dates move back
with the clock, and return if the clock skips forward to where it was. Either way, the node honors
a permission for no more running time than its period.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from akshi_mesh.process.machine_clock import now_with_sleep
from sync.clock import STEP_MS, Moment, is_correction
from sync.storage.database import Database

TABLE: Final = """
CREATE TABLE IF NOT EXISTS moved_dates (
    kind TEXT NOT NULL,
    from_ms INTEGER NOT NULL,
    to_ms INTEGER NOT NULL,
    left_ms INTEGER NOT NULL,
    PRIMARY KEY (kind, from_ms)
) STRICT, WITHOUT ROWID
"""


class _DateMove(NamedTuple):
    to_ms: int
    left_ms: int  # the time from which the clock went back


class Lifetimes:
    """Decides which start dates of one `kind` move. Without a database, it forgets at a restart.

    `settled_ms` follows a backward jump after a delay. `stored_ms` is the last run's latest time.
    """

    def __init__(
        self,
        settled_ms: Callable[[], int],
        database: Database | None = None,
        *,
        kind: str = "",
        stored_ms: int = 0,
    ) -> None:
        self._settled_ms = settled_ms
        self._database = database
        self._kind = kind
        self._skipped_ms = 0  # the sum of the jumps since the last run, or the latest move
        self._last = Moment(now_with_sleep().mono_s, stored_ms)
        sql = "SELECT from_ms, to_ms, left_ms FROM moved_dates WHERE kind = ?"
        rows = database.rows(sql, (kind,)) if database else []
        self._moves = {from_ms: _DateMove(*move) for from_ms, *move in rows}

    def moved[Item](
        self, items: Sequence[tuple[Item, int, int]], now_ms: int
    ) -> Iterator[tuple[Item, int, int]]:
        """Given (item, start, expiry), yield each item whose dates must move, with the new dates.

        Call this every second. Raises StorageUnavailable, after which the next call catches up.
        """
        self._follow_clock({start_ms for _, start_ms, _ in items}, now_ms)
        is_settled = not is_correction(now_ms, self._settled_ms())
        for item, start_ms, until_ms in items:
            if move := self._moves.get(start_ms):
                shift_ms = move.to_ms - start_ms
                if shift_ms > 0 or is_settled or until_ms + shift_ms <= now_ms:
                    yield item, move.to_ms, max(1, until_ms + shift_ms)

    def _follow_clock(self, starts: set[int], now_ms: int) -> None:
        now = Moment(now_with_sleep().mono_s, now_ms)
        last = self._last
        skipped_ms = now_ms - last.wall_ms - round((now.mono_s - last.mono_s) * 1_000)
        skipped_ms += self._skipped_ms
        targets = {move.to_ms for move in self._moves.values()}
        moves = {}
        for from_ms, move in self._moves.items():
            back_ms = from_ms - move.to_ms
            has_returned = now_ms + STEP_MS >= move.left_ms
            # A shorter gap is downtime. The 1% allows for a clock that has also drifted.
            needed_ms = back_ms - max(STEP_MS, back_ms // 100)
            if has_returned and back_ms > 0 and skipped_ms >= needed_ms:
                moves[move.to_ms] = move._replace(to_ms=from_ms)
            elif from_ms in starts or (not has_returned if back_ms > 0 else from_ms in targets):
                moves[from_ms] = move  # it is still to be applied, or may be undone
        for start_ms in starts - moves.keys():
            if is_correction(now_ms, start_ms):
                left_ms = max(last.wall_ms, start_ms)
                moves[start_ms] = _DateMove(max(1, start_ms - (left_ms - now_ms)), left_ms)
                skipped_ms = 0
        if self._database and moves != self._moves:
            with self._database.transaction(fsync=True):
                self._database.execute("DELETE FROM moved_dates WHERE kind = ?", (self._kind,))
                for from_ms, move in moves.items():
                    row = (self._kind, from_ms, *move)
                    self._database.execute("INSERT INTO moved_dates VALUES (?, ?, ?, ?)", row)
        self._moves = moves
        self._last = now
        self._skipped_ms = max(0, skipped_ms)
