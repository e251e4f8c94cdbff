"""Remember when entries arrived on this node, even if its clock was wrong at the time.

A *mark* dates a position in a journal's feed. The arrivals up to the journal's next mark came
within `span_ms` of it, so storing an entry rarely writes a mark. Spec: docs/spec/journal.md §12.

The boot clock gives the exact age of a mark until the machine reboots. Its wall-clock time is for
later boots, and moves forward whenever the wall clock turns out to have been behind.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

from collections.abc import Callable, Iterable
from typing import Final

from sync.clock import STEP_MS, Moment
from sync.journal.entry import wall_of
from sync.journal.feed import JournalFeed
from sync.journal.tables.rows import Log
from sync.journal.tables.schema import JOURNAL_ID
from sync.sql import SqlConnection

SPAN_MS_MAX: Final = 3_600_000  # so a journal without a limit gets at most 24 marks a day
SPANS_PER_AGE: Final = 100  # an entry stays at most 1% longer than its limit


class ArrivalTimes:
    """The marks of all journals.

    `clock` returns the boot clock and the wall clock, `boot` identifies this boot of the machine,
    and `age_ms_of` returns a journal's age limit, or 0.
    """

    def __init__(
        self,
        database: SqlConnection,
        *,
        clock: Callable[[], Moment],
        boot: str,
        age_ms_of: Callable[[str], int],
    ) -> None:
        self._db = database
        self._clock = clock
        self._boot = boot
        self._age_ms_of = age_ms_of
        self._open_until_ms: dict[str, int] = {}  # when each journal's newest mark ends
        self._ages_ms: dict[str, int] = {}  # each journal's limit at the last `update`
        self._corrected_ms = 0  # the wall-clock time of the last `_correct`
        self._booted_ms = 0  # when the machine booted, by the wall clock of that time
        database.after_rollback.append(self._open_until_ms.clear)

    def note(self, journal: str, after: int, is_new_run: bool) -> None:
        """Date the arrivals that follow the number `after`, in the transaction that stores them."""
        boot_ms, _ = self._now_ms()
        if is_new_run or boot_ms >= self._open_until_ms.get(journal, 0):
            span_ms = min(self._age_ms_of(journal) // SPANS_PER_AGE or SPAN_MS_MAX, SPAN_MS_MAX)
            self._mark(journal, after, span_ms)

    def update(self, journals: Iterable[str]) -> None:
        """Follow changes of the clock and of limits, and date the entries that have no mark."""
        boot_ms, wall_ms = self._now_ms()
        has_stepped = abs(wall_ms - boot_ms - self._booted_ms) > STEP_MS
        if has_stepped or wall_ms - self._corrected_ms > SPAN_MS_MAX:
            with self._db.transaction():
                self._correct(boot_ms, wall_ms)
            self._corrected_ms = wall_ms
            self._booted_ms = wall_ms - boot_ms
        ages_ms = {journal: self._age_ms_of(journal) for journal in journals}
        if changed := ages_ms.items() - self._ages_ms.items():
            with self._db.transaction():
                for journal, _ in changed:
                    self._mark(journal, JournalFeed(self._db, journal).head().number, 0)
        self._ages_ms = ages_ms

    def last_expired(self, journal: str, age_ms: int, *, settled_ms: int) -> int:
        """Return the number of the last arrival that is older than `age_ms`, or 0."""
        boot_ms, wall_ms = self._now_ms()
        # Whatever precedes an old mark is old too, even if a fast clock dated it, or none did.
        mark = self._db.row(
            "SELECT after, id FROM journal_marks WHERE journal = ? AND iif(boot = ?,"
            " ? - boot_ms, ? - wall_ms) - span_ms > ? ORDER BY after DESC, id DESC LIMIT 1",
            (journal, self._boot, boot_ms, min(wall_ms, settled_ms), age_ms),
        )
        if mark is None:
            return 0
        sql = "SELECT min(after) FROM journal_marks WHERE journal = ? AND after >= ? AND id > ?"
        last: int | None = self._db.value(sql, (journal, *mark))
        return JournalFeed(self._db, journal).head().number if last is None else last

    def count_late(self, log: Log, end: int, limit: int) -> int:
        """Count which of the first `limit` entries before `end` were too old on arrival."""
        age_ms = self._age_ms_of(log.name.journal)
        boot_ms, wall_ms = self._now_ms()
        rows = self._db.rows(
            "SELECT time, (SELECT iif(boot = ?1, boot_ms + ?2, wall_ms) FROM journal_marks"
            " WHERE journal = ?3 AND after < (SELECT last + 1 - stop + seq FROM journal_arrivals"
            " WHERE log = ?4 AND start <= seq ORDER BY start DESC LIMIT 1)"
            " ORDER BY after DESC, id DESC LIMIT 1)"
            " FROM journal_entries WHERE log = ?4 AND seq < ?5 ORDER BY seq LIMIT ?6",
            (self._boot, wall_ms - boot_ms, log.name.journal, log.row, end, limit),
        )
        return sum(wall_of(time) + age_ms < (at_ms or 0) <= wall_ms for time, at_ms in rows)

    def _now_ms(self) -> tuple[int, int]:
        now = self._clock()
        return int(now.mono_s * 1_000), now.wall_ms

    def _mark(self, journal: str, after: int, span_ms: int) -> None:
        boot_ms, wall_ms = self._now_ms()
        self._db.execute(  # the marks of removed entries
            "DELETE FROM journal_marks WHERE journal = ?1 AND after < (SELECT max(after)"
            " FROM journal_marks WHERE journal = ?1 AND after <= coalesce((SELECT last - stop"
            f" + start FROM journal_arrivals WHERE journal = {JOURNAL_ID} ORDER BY last), ?))",
            (journal, journal, after),
        )
        sql = "INSERT INTO journal_marks VALUES (NULL, ?, ?, ?, ?, ?, ?)"
        self._db.execute(sql, (journal, after, span_ms, self._boot, boot_ms, wall_ms))
        self._open_until_ms[journal] = boot_ms + span_ms

    def _correct(self, boot_ms: int, wall_ms: int) -> None:
        """Move forward the marks that a slow clock has dated."""
        self._db.execute(
            "UPDATE journal_marks SET wall_ms = boot_ms + ?2"
            " WHERE boot = ?1 AND wall_ms + ?3 < boot_ms + ?2",
            (self._boot, wall_ms - boot_ms, STEP_MS),
        )
        # A mark without a journal records a time that the clock showed. If a later mark has an
        # earlier time, the clock was behind. Now that it has caught up, that mark starts again.
        sql = "DELETE FROM journal_marks WHERE journal = '' AND wall_ms <= ? RETURNING id, wall_ms"
        for number, shown_ms in self._db.rows(sql, (wall_ms,)):
            self._db.execute(
                "UPDATE journal_marks SET boot = ?1, boot_ms = ?2, wall_ms = ?3"
                " WHERE boot <> ?1 AND id > ?4 AND wall_ms < ?5",
                (self._boot, boot_ms, wall_ms, number, shown_ms - STEP_MS),
            )
        self._mark("", 0, 0)
