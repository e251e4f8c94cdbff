"""A holder's wrong clock does not end the series of daily copies."""

import pytest

from akshi_mesh.features.backups.retention import DAY_MS
from akshi_mesh.features.backups.sealed import read_header
from tests.akshi_mesh.features.backups.sealed_parts import deliver, part_maker, stored

START = 20_000


def deliver_on(tmp_path, days):
    """Store a copy for each (sender's day, holder's day), and return the days of those kept."""
    make = part_maker(tmp_path / "parts")
    for made, received in days:
        deliver(tmp_path, [make(made_ms=(START + made) * DAY_MS)], (START + received) * DAY_MS)
    return [copy.received_ms // DAY_MS - START for copy in stored(tmp_path)]


def test_copy_that_arrived_under_a_future_date_gets_its_senders_date(tmp_path):
    kept = deliver_on(tmp_path, [(0, 0), (1, 3_000), *((day, day) for day in range(2, 12))])
    assert kept[:8] == [11, 10, 9, 8, 7, 6, 5, 4]


def test_clock_that_was_set_back_changes_no_date(tmp_path):
    assert deliver_on(tmp_path, [(0, 0), (1, 1), (2, 2), (3, -300)]) == [2, 2, 1, 0]


def made_days(tmp_path):
    return [read_header(copy.files()[-1])[0] // DAY_MS - START for copy in stored(tmp_path)]


@pytest.mark.parametrize("first", [[0, 3_000], [3_000], [300, 301, 302]], ids=str)
def test_daily_copies_continue_if_sender_and_holder_share_a_wrong_clock(tmp_path, first):
    deliver_on(tmp_path, [(day, day) for day in (*first, *range(1, 13))])
    assert {*range(5, 13), first[0]} <= set(made_days(tmp_path))


@pytest.mark.parametrize("first", [[0, 3_000], [3_000]], ids=str)
def test_shared_wrong_date_is_corrected_after_a_month(tmp_path, first):
    kept = deliver_on(tmp_path, [(day, day) for day in (*first, *range(1, 36))])
    assert kept[:7] == made_days(tmp_path)[:7] == [35, 34, 33, 32, 31, 30, 29]
