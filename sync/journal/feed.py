"""Read a journal in the order in which its entries arrived here. Spec: docs/spec/journal.md §12."""
# ruff: noqa: S608 - only constants are interpolated into SQL

import re
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

from sync.errors import UnknownPosition
from sync.journal.tables.schema import JOURNAL_ID
from sync.sql import SqlConnection

_POSITION: Final = re.compile(r"([0-9a-f]{16})-([1-9][0-9]{0,17})")
_RANGES: Final = (
    "SELECT a.last, a.log, a.start, a.stop, iif(a.last <= w.last, 0, l.visible),"
    " (SELECT run FROM journal_feed_runs r WHERE r.journal = a.journal AND r.last >= a.last"
    " ORDER BY r.last LIMIT 1) FROM journal_arrivals a CROSS JOIN journal_logs l ON l.id = a.log"
    " LEFT JOIN journal_withdrawals w ON w.log = a.log"
    f" WHERE a.journal = {JOURNAL_ID} AND a.last > ? ORDER BY a.last LIMIT ?"
)
_ENTRIES: Final = (
    "SELECT seq, time, data FROM journal_entries WHERE log = ? AND seq >= ? AND seq < ? ORDER BY 1"
)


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
        run = self._db.value(
            f"SELECT run FROM journal_feed_runs WHERE journal = {JOURNAL_ID} AND last >= ?"
            " ORDER BY last LIMIT 1",
            (self._journal, position.number),
        )
        if position.number and run != position.run:
            why = "it is from another journal or node, or this node was restored or repaired since"
            raise UnknownPosition(self._journal, text, why)
        return position

    def head(self) -> Position:
        """Return the position after the newest arrival."""
        row = self._db.row(
            f"SELECT run, last FROM journal_feed_runs WHERE journal = {JOURNAL_ID}"
            " ORDER BY last DESC LIMIT 1",
            (self._journal,),
        )
        return Position(*row or (b"", 0))

    def read(self, after: Position, *, limit: int, bytes_max: int) -> FeedPage:
        """Return up to `limit` arrivals, ending with the one that reaches `bytes_max`."""
        head = self.head()  # read first, since another connection may be writing
        ranges = self._db.rows(_RANGES, (self._journal, after.number, limit))
        arrivals: list[ArrivedEntry] = []
        removed = 0
        for last, log, start, stop, visible, run in ranges:
            offset = last + 1 - stop  # from an entry's index to its number
            wanted = after.number + 1 - offset
            if after.number:  # a reader that starts at the beginning has missed nothing
                removed += max(0, start - wanted)
            span = (log, max(start, wanted), min(stop, visible))
            for seq, time, data in self._db.execute(_ENTRIES, span):
                after = Position(run, seq + offset)
                arrivals.append(ArrivedEntry(after, log, seq, time, data))
                bytes_max -= len(data)
                if len(arrivals) == limit or bytes_max <= 0:
                    return FeedPage(arrivals, after, removed, after.number < head.number)
            after = Position(run, last)
        if len(ranges) < limit and after.number < head.number:
            removed += head.number - after.number if after.number else 0
            after = head
        return FeedPage(arrivals, after, removed, after.number < head.number)
