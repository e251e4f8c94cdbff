"""Read a journal in the order in which its entries arrived here. Spec: docs/spec/journal.md §12.

Each journal numbers its arrivals 1, 2, 3 and so on; `tables/arrivals.py` records them. A restored
node assigns the same numbers again, so a position also names the run that assigned its number.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

import re
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

from sync.errors import UnknownPosition
from sync.journal.tables.schema import JOURNAL_ID
from sync.sql import SqlConnection

_POSITION: Final = re.compile(r"([0-9a-f]{16})-([1-9][0-9]{0,17})")
# Selects the next `_ArrivalRange`s. In each of the tables, `last` is the number of an arrival.
_RANGES: Final = f"""
SELECT arrival.last, arrival.log, arrival.start, arrival.stop,
    -- When a fork hides a log, all of its arrivals up to then are withdrawn for good.
    iif(arrival.last <= withdrawal.last, 0, log.visible), log.filled,
    -- A run's row has its newest arrival, so the first row that reaches this range recorded it.
    (SELECT run FROM journal_feed_runs runs
        WHERE runs.journal = arrival.journal AND runs.last >= arrival.last
        ORDER BY runs.last LIMIT 1)
FROM journal_arrivals arrival
-- CROSS JOIN keeps the arrivals in the outer loop, where their primary key gives the order.
CROSS JOIN journal_logs log ON log.id = arrival.log
LEFT JOIN journal_withdrawals withdrawal ON withdrawal.log = arrival.log
WHERE arrival.journal = {JOURNAL_ID} AND arrival.last > ? ORDER BY arrival.last LIMIT ?
"""
_ENTRIES: Final = (
    "SELECT seq, time, data FROM journal_entries WHERE log = ? AND seq >= ? AND seq < ? ORDER BY 1"
)


class _ArrivalRange(NamedTuple):
    """The entries of one log with `start <= seq < stop`, which arrived one after another."""

    last_number: int
    log: int
    start: int
    stop: int
    visible: int  # a fork hides the entries from this `seq` on
    filled: int  # if this is 0, none of the log's entries has returned
    run: bytes


class Position(NamedTuple):
    """The place after the arrival `number`, which the run `run` of this node recorded."""

    run: bytes
    number: int

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Return the position that `text` names, or None if it is malformed."""
        if not text:
            return cls(b"", 0)
        found = _POSITION.fullmatch(text)
        return cls(bytes.fromhex(found[1]), int(found[2])) if found else None

    def __str__(self) -> str:
        return f"{self.run.hex()}-{self.number}" if self.number else ""


class ArrivedEntry(NamedTuple):
    """The encoded entry `seq` of the log with the row ID `log`."""

    position: Position
    log: int
    seq: int
    time: int
    data: bytes


@dataclass(frozen=True, slots=True)
class FeedPage:
    """Consecutive arrivals. A page can be empty without being the last, if forks hide its part."""

    arrivals: list[ArrivedEntry]
    after: Position
    removed: int  # arrivals up to `after` whose entries are no longer stored
    has_more: bool


class JournalFeed:
    """Read-only access to the feed of one journal."""

    def __init__(self, database: SqlConnection, journal: str) -> None:
        self._db = database
        self._journal = journal

    def position(self, text: str) -> Position:
        """Parse a position, where "" is the beginning.

        Raises:
            UnknownPosition: `text` is malformed, or is not part of this feed's history.
        """
        position = Position.parse(text)
        if position is None:
            why = "it is not a position from `journal follow`"
            raise UnknownPosition(self._journal, text, why, is_malformed=True)
        if position.number and position != self.position_of(position.number):
            why = "it is from another journal or node, or this node was restored or repaired since"
            raise UnknownPosition(self._journal, text, why)
        return position

    def position_of(self, number: int) -> Position:
        """Return the position after the arrival `number`. Its run is empty if there is none."""
        run = self._db.value(
            f"SELECT run FROM journal_feed_runs WHERE journal = {JOURNAL_ID} AND last >= ?"
            " ORDER BY last LIMIT 1",
            (self._journal, number),
        )
        return Position(run or b"", number)

    def head(self) -> Position:
        """Return the position after the newest arrival."""
        row = self._db.row(
            f"SELECT run, last FROM journal_feed_runs WHERE journal = {JOURNAL_ID}"
            " ORDER BY last DESC LIMIT 1",
            (self._journal,),
        )
        return Position(*row or (b"", 0))

    def _returns(self, span: tuple[int, int, int]) -> dict[int, int]:
        if not self._db.has_table("journal_returns"):  # only a start creates new tables
            return {}
        sql = "SELECT seq, last FROM journal_returns WHERE log = ? AND seq >= ? AND seq < ?"
        return dict(self._db.rows(sql, span))

    def read(self, after: Position, *, limit: int, bytes_max: int) -> FeedPage:
        """Return up to `limit` arrivals, ending with the one that reaches `bytes_max`."""
        head = self.head()  # read first, since another connection may be writing
        ranges = self._db.rows(_RANGES, (self._journal, after.number, limit))
        arrivals: list[ArrivedEntry] = []
        removed = 0
        for arrived in map(_ArrivalRange._make, ranges):
            seq_to_number = arrived.last_number + 1 - arrived.stop
            next_seq = after.number + 1 - seq_to_number
            # Removed entries leave a gap in the numbers. A new reader has missed nothing.
            if after.number:
                removed += max(0, arrived.start - next_seq)
            span = (arrived.log, max(arrived.start, next_seq), min(arrived.stop, arrived.visible))
            returns = self._returns(span) if arrived.filled else {}
            for seq, time, data in self._db.execute(_ENTRIES, span):
                if seq + seq_to_number <= returns.get(seq, 0):
                    continue  # a ruling hid it, and it has arrived again since
                after = Position(arrived.run, seq + seq_to_number)
                arrivals.append(ArrivedEntry(after, arrived.log, seq, time, data))
                bytes_max -= len(data)
                if len(arrivals) == limit or bytes_max <= 0:
                    return FeedPage(arrivals, after, removed, after.number < head.number)
            after = Position(arrived.run, arrived.last_number)  # skips any hidden entries
        if len(ranges) < limit and after.number < head.number:  # the newest entries were removed
            removed += head.number - after.number if after.number else 0
            after = head
        return FeedPage(arrivals, after, removed, after.number < head.number)
