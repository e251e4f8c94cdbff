"""The dates of a permission follow a clock that goes back, and return with it."""

import pytest

from akshi_mesh.storage import lifetimes
from sync.clock import DAY_MS, EARLIEST_MS, Moment, SettledClock
from sync.storage.database import Database

START_MS = EARLIEST_MS + 500 * DAY_MS


class Permit:
    """A permission on a node whose clock the test moves. All spans are in days."""

    def __init__(self, monkeypatch, period=14):
        monkeypatch.setattr(lifetimes, "now_with_sleep", lambda: self.now)
        self.now = Moment(0, START_MS)
        self.dates = self.original = [START_MS, START_MS + round(period * DAY_MS)]
        self.database = Database.open(":memory:", schemas=[lifetimes.TABLE])
        self.reboot(0)

    def reboot(self, days):
        stored_ms = self.now.wall_ms
        self.now = Moment(0, stored_ms + round(days * DAY_MS))
        settled = SettledClock(lambda: self.now, start_ms=max(stored_ms, self.now.wall_ms))
        self.lifetimes = lifetimes.Lifetimes(settled.ms, self.database, stored_ms=stored_ms)
        self.jump(0)

    def jump(self, days, passed_s=0):
        self.now = Moment(self.now.mono_s + passed_s, self.now.wall_ms + round(days * DAY_MS))
        for _ in range(3):
            for _, *dates in self.lifetimes.moved([(None, *self.dates)], self.now.wall_ms):
                self.dates = dates

    def run(self, days):
        self.jump(days, days * 86_400)

    def is_valid(self):
        return self.now.wall_ms < self.dates[1]


WAYS = [Permit.jump, Permit.reboot]


@pytest.mark.parametrize("correct", WAYS)
@pytest.mark.parametrize("wrong_days", [0.001, 1, 5])
@pytest.mark.parametrize("setbacks", [[30], [30, 7]])
def test_dates_survive_a_slow_clock(monkeypatch, correct, wrong_days, setbacks):
    permit = Permit(monkeypatch)
    permit.run(2)
    for days in setbacks:
        permit.reboot(-days)
        permit.run(wrong_days)
        assert permit.is_valid()
    correct(permit, sum(setbacks))
    permit.run(1)
    assert permit.dates == permit.original
    assert not permit.database.rows("SELECT * FROM moved_dates")


@pytest.mark.parametrize("correct", WAYS)
@pytest.mark.parametrize("period", [0.01, 14])
@pytest.mark.parametrize("skip_downtime", WAYS)  # without a clock battery, NTP skips it
def test_permission_from_a_fast_clock_ends_after_its_period_for_good(
    monkeypatch, correct, period, skip_downtime
):
    permit = Permit(monkeypatch, period)
    permit.run(period / 2)
    correct(permit, -30)
    permit.run(period / 4)
    assert permit.is_valid()
    permit.run(period / 4)
    for _ in range(25):
        assert not permit.is_valid()
        permit.reboot(0)
        skip_downtime(permit, 2)


def test_old_date_does_not_revive_an_expired_permission(monkeypatch):
    permit = Permit(monkeypatch)
    permit.run(15)
    permit.reboot(-30)
    assert not permit.is_valid()


@pytest.mark.parametrize("correct", WAYS)
def test_dates_return_after_an_inexact_correction_in_two_steps(monkeypatch, correct):
    permit = Permit(monkeypatch)
    permit.reboot(-30)
    permit.run(1)
    correct(permit, 20)
    permit.jump(9.99)
    assert permit.dates == permit.original
