"""Remember how much of each log had arrived by a given time, for `trust remove --undo-after`.

A thief chooses an entry's date, but not its arrival. A *mark* is a log's size at a moment. Each log
keeps a mark for its first batch, one for each minute in which it grew, and one for each batch of
its last hour. A lookup is never too high, and at worst a minute too low.
"""

from typing import Final

from sync.sql import SqlConnection

MINUTE_MS: Final = 60_000
EXACT_MS: Final = 3_600_000
KEPT_MS: Final = 90 * 86_400_000  # so the marks of one log take at most 7 MB
_FIRST: Final = 0  # the `span_ms` of the mark for a log's first batch
_EXACT: Final = 1
_KEPT_BY_SPAN: Final = ((_EXACT, EXACT_MS), (MINUTE_MS, KEPT_MS))
SWEPT_LOGS_MAX: Final = 16  # that one step of the sweep looks at
SWEPT_ROWS_MAX: Final = 4_096  # that it deletes, which takes a few milliseconds
# The last mark before ?3 stays, because it has the log's size at that time.
_EXPIRED: Final = (
    "FROM arrival_marks WHERE log = ?1 AND span_ms = ?2 AND slot < (SELECT"
    " max(slot) FROM arrival_marks WHERE log = ?1 AND span_ms = ?2 AND slot < ?3)"
)
MARKS_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS arrival_marks (
        log BLOB NOT NULL, span_ms INTEGER NOT NULL, slot INTEGER NOT NULL,
        at_ms INTEGER NOT NULL,     -- -1 if the time is unknown
        size INTEGER NOT NULL, PRIMARY KEY (log, span_ms, slot)
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS arrival_gaps (  -- the times of which a restore lost the marks
        start_ms INTEGER NOT NULL, end_ms INTEGER NOT NULL, PRIMARY KEY (start_ms, end_ms)
    ) STRICT, WITHOUT ROWID""",
)


class ArrivalMarks:
    """The marks of all received logs. Change them in a transaction."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database
        self._swept = b""  # the last log that the sweep has passed

    def note(self, log_id: bytes, start: int, size: int, now_ms: int) -> None:
        """Record that a log has grown from `start` to `size` entries."""
        first = (-1, start) if start else (now_ms, size)  # a log may be older than its marks
        sql = "INSERT OR IGNORE INTO arrival_marks VALUES (?, ?, 0, ?, ?)"
        self._db.execute(sql, (log_id, _FIRST, *first))
        if not start:
            return
        self._db.execute(
            "REPLACE INTO arrival_marks VALUES (?1, ?4, ?2, ?2, ?3), (?1, ?5, ?2 / ?5, ?2, ?3)",
            (log_id, now_ms, size, _EXACT, MINUTE_MS),
        )
        for limit in _limits(log_id, now_ms):
            self._db.execute(f"DELETE {_EXPIRED}", limit)

    def next_expired(self, now_ms: int) -> bytes | None:
        """Look at the next few logs, and return the first one that needs `expire`.

        `note` only trims a log that grows, and each restart of a peer leaves one that never will.
        This only reads, so that an idle node writes nothing.
        """
        for _ in range(SWEPT_LOGS_MAX):
            sql = "SELECT min(log) FROM arrival_marks WHERE log > ?"
            log_id: bytes | None = self._db.value(sql, (self._swept,))
            if log_id is None:
                self._swept = b""
                break
            sql = f"SELECT 1 {_EXPIRED} LIMIT 1"
            if any(self._db.value(sql, limit) for limit in _limits(log_id, now_ms)):
                return log_id
            self._swept = log_id
        return None

    def expire(self, log_id: bytes, now_ms: int) -> None:
        """Delete some of a log's expired marks."""
        for limit in _limits(log_id, now_ms):
            self._db.execute(
                "DELETE FROM arrival_marks WHERE log = ?1 AND span_ms = ?2"  # noqa: S608
                f" AND slot IN (SELECT slot {_EXPIRED} LIMIT ?4)",
                (*limit, SWEPT_ROWS_MAX),
            )

    def size_at(self, log_id: bytes, at_ms: int) -> int:
        sql = "SELECT max(size) FROM arrival_marks WHERE log = ? AND at_ms BETWEEN 0 AND ?"
        return int(self._db.value(sql, (log_id, at_ms)) or 0)

    def undated(self, log_id: bytes, size: int) -> int:
        """Return how many of a log's first entries have no known time of arrival."""
        sql = "SELECT iif(at_ms < 0, size, 0) FROM arrival_marks WHERE log = ? AND span_ms = ?"
        found: int | None = self._db.value(sql, (log_id, _FIRST))
        return size if found is None else found

    def arrival_of(self, log_id: bytes, seq: int) -> int | None:
        sql = "SELECT min(at_ms) FROM arrival_marks WHERE log = ? AND size > ?"
        found: int | None = self._db.value(sql, (log_id, seq))
        return None if found is None or found < 0 else found

    def is_lost(self, at_ms: int, now_ms: int) -> bool:
        """Return whether what had arrived by `at_ms` was forgotten, or lost in a restore."""
        sql = "SELECT 1 FROM arrival_gaps WHERE ? BETWEEN start_ms AND end_ms"
        return at_ms < now_ms - KEPT_MS or bool(self._db.value(sql, (at_ms,)))


def _limits(log_id: bytes, now_ms: int) -> list[tuple[bytes, int, int]]:
    """Return the parameters of `_EXPIRED` for each kind of mark."""
    return [(log_id, span_ms, (now_ms - kept_ms) // span_ms) for span_ms, kept_ms in _KEPT_BY_SPAN]


def note_restore(database: SqlConnection, now_ms: int) -> None:
    """Record that `database` was restored, and so lacks the arrivals since its last mark."""
    for statement in MARKS_SCHEMA:  # the backup may be from an older release
        database.execute(statement)
    sql = "REPLACE INTO arrival_gaps SELECT coalesce(max(at_ms), 0), ? FROM arrival_marks"
    database.execute(sql, (now_ms,))
