"""Retention by arrival, across wrong clocks and reboots."""

import pytest

from sync.clock import DAY_MS, Moment
from sync.journal.arrival_times import ArrivalTimes
from sync.keep import Keep
from tests.sync.journal_mesh import START_MS, Node

WEEK = Keep.parse("7d")


class Board:
    """A node whose wall clock is wrong by `error_days`."""

    def __init__(self, error_days: float = 0) -> None:
        self.node = Node(1)
        self.days = 0.0
        self.reboot(error_days)

    def now(self) -> Moment:
        wall_ms = START_MS + int((self.days + self.error_days) * DAY_MS)
        return Moment((self.days - self.booted) * 86_400, wall_ms)

    def reboot(self, error_days: float = 0, *, off_days: float = 0) -> None:
        self.error_days = error_days
        self.booted = self.days = self.days + off_days
        self.node.start(self.now())
        self.times = ArrivalTimes(
            self.node.database,
            clock=self.now,
            boot=self.node.run.hex(),
            age_ms_of=lambda _: WEEK.age_ms,
        )
        self.node.store.arrivals.note_time.fill(self.times.note)
        self.times.update(["notes"])

    def write(self, text: str) -> None:
        self.node.write(text, self.now())

    def kept_after(self, days: float, keep: Keep = WEEK) -> list[str]:
        self.days += days
        now_ms = self.now().wall_ms
        self.times.update(["notes"])
        last = self.times.last_expired("notes", keep.age_ms, settled_ms=now_ms)
        with self.node.database.transaction():
            while self.node.engine.retention.trim("notes", keep, now_ms=now_ms, last_expired=last):
                pass
        return self.node.texts(Moment(0, START_MS + 1_000 * DAY_MS))


@pytest.mark.parametrize("error_days", [-30, 0, 400])
@pytest.mark.parametrize("reboots", [False, True])
def test_entry_stays_for_its_period_after_a_correction(error_days, reboots):
    board = Board(error_days)
    board.write("new")
    board.error_days = 0
    assert board.kept_after(0) == ["new"]
    if reboots:
        board.reboot()
    assert board.kept_after(6.9) == ["new"]
    assert board.kept_after(0.2) == []


def test_entry_survives_boots_that_were_behind_throughout():
    board = Board()
    board.write("old")
    board.reboot(-60, off_days=20)
    board.write("new")
    board.reboot(-60)
    assert board.kept_after(0) == ["new", "old"]
    board.reboot()
    assert board.kept_after(6.9) == ["new"]
    assert board.kept_after(0.2) == []


def test_fast_clock_deletes_nothing_before_it_has_settled():
    board = Board()
    board.write("new")
    board.reboot(400)
    assert board.times.last_expired("notes", WEEK.age_ms, settled_ms=START_MS) == 0


@pytest.mark.parametrize("is_upgrade", [False, True], ids=["restore", "upgrade"])
def test_undated_entries_count_from_the_next_start(is_upgrade):
    board = Board()
    board.node.start(board.now())
    board.write("undated")
    if is_upgrade:
        board.node.database.execute("DELETE FROM journal_marks")
    board.reboot(off_days=100)
    assert board.kept_after(6.9) == ["undated"]
    assert board.kept_after(0.2) == []


def test_marks_follow_the_kept_period_and_not_the_number_of_entries():
    board = Board()
    for day in range(30):
        for _ in range(5):
            board.write(str(day))
        assert set(board.kept_after(1)) == set(map(str, range(max(0, day - 6), day + 1)))
    assert board.node.database.value("SELECT count(*) FROM journal_marks") < 12


def test_entry_that_fills_a_gap_holds_back_the_rest_of_its_log():
    board = Board()
    board.write("another log")
    arrivals = board.node.store.arrivals
    arrivals.add("notes", [(9, 5, 8), (9, 0, 5)])  # the numbers 2 to 4, and 5 to 9
    assert [arrivals.prefix_up_to(9, last, 10) for last in (4, 6, 9)] == [0, 2, 8]


def test_size_limit_removes_the_first_arrival():
    board = Board()
    board.write("a" * 5_000)
    board.reboot(-30)
    board.write("b" * 5_000)
    assert board.kept_after(0, Keep.parse("8kB")) == ["b" * 5_000]


def test_only_entries_that_were_too_old_on_arrival_count_as_late():
    board = Board()
    for board.error_days in (0, -6, -8, -30):
        board.write("reading")
    board.error_days = 0
    board.days += 100
    log = board.node.store.own_log("notes", board.node.id, board.node.run)
    assert board.times.count_late(log, 4, 256) == 2
