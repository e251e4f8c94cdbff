"""The marks of a log that no longer grows expire too, and the answers stay the same."""

from contextlib import closing

from sync.journal.tables import arrival_marks
from sync.journal.tables.arrival_marks import KEPT_MS, MARKS_SCHEMA, MINUTE_MS, ArrivalMarks
from sync.storage.database import MEMORY, Database

LOGS = [bytes([number]) for number in range(40)]


def test_sweep_leaves_what_a_lookup_of_the_kept_period_needs(monkeypatch):
    monkeypatch.setattr(arrival_marks, "SWEPT_ROWS_MAX", 7)
    with closing(Database.open(MEMORY, schemas=MARKS_SCHEMA)) as database:
        marks = ArrivalMarks(database)
        for log in LOGS:
            for minute in range(20):
                marks.note(log, minute, minute + 1, minute * MINUTE_MS)
        now_ms = KEPT_MS + 15 * MINUTE_MS
        times = range(now_ms - KEPT_MS, 25 * MINUTE_MS, MINUTE_MS // 2)
        before = [marks.size_at(log, at_ms) for log in LOGS for at_ms in times]
        for _ in range(400):
            if log := marks.next_expired(now_ms):
                marks.expire(log, now_ms)
        assert [marks.size_at(log, at_ms) for log in LOGS for at_ms in times] == before
        # The first mark, the last exact one, and the minutes 14 to 19.
        assert database.value("SELECT count(*) FROM arrival_marks") == 8 * len(LOGS)
