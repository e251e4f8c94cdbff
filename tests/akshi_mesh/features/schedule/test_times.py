"""When a schedule is due, including across daylight saving time changes."""

import os
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from zoneinfo import ZoneInfo

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from akshi_mesh.features.schedule.due import occurrence_of
from akshi_mesh.features.schedule.times import Cron, Interval
from sandbox.errors import MalformedInput

BERLIN = ZoneInfo("Europe/Berlin")
HOUR_MS = 3_600_000
ATOMS = st.one_of(
    st.integers(0, 70).map(str),
    st.sampled_from(["*", "-", "/", ",", "L", "LW", "#", "mon", "jan", "²", "٣", "", "5#1", "5L"]),
)
FIELDS = st.lists(ATOMS, min_size=1, max_size=5).map("".join)
EXPRESSIONS = st.one_of(
    st.text(max_size=30), st.lists(FIELDS, min_size=4, max_size=6).map(" ".join)
)


def ms(text: str, zone: tzinfo | None = BERLIN, *, fold: int = 0) -> int:
    local = datetime.fromisoformat(text).replace(tzinfo=zone, fold=fold)
    return round(local.timestamp()) * 1_000


def dues(text: str, begin: str, end: str, zone: tzinfo | None = BERLIN) -> list[str]:
    """Return the due times between two local times, in UTC."""
    cron, at_ms, found = Cron.parse(text), ms(begin, zone), []
    while (due := cron.after(at_ms, zone)) is not None and due < ms(end, zone):
        found.append(f"{datetime.fromtimestamp(due / 1_000, UTC):%d %H:%M}")
        at_ms = due
    return found


@pytest.fixture
def berlin() -> Iterator[None]:
    """Set the machine's zone to Berlin, in POSIX form so that no zone database is needed."""
    before = os.environ.get("TZ")
    os.environ["TZ"] = "CET-1CEST,M3.5.0,M10.5.0/3"
    time.tzset()
    yield
    os.environ.pop("TZ")
    if before is not None:
        os.environ["TZ"] = before
    time.tzset()


def test_cron_time_that_does_not_exist_is_due_once() -> None:
    """On 2027-03-28, Berlin skips 02:00 to 03:00."""
    found = dues("30 2 * * *", "2027-03-27T00:00", "2027-03-30T00:00")
    assert found == ["27 01:30", "28 01:00", "29 00:30"]


def test_cron_time_that_exists_twice_is_due_once() -> None:
    """On 2027-10-31, Berlin repeats 02:00 to 03:00."""
    found = dues("30 2 * * *", "2027-10-30T00:00", "2027-11-02T00:00")
    assert found == ["30 00:30", "31 00:30", "01 01:30"]
    # A poll during the repeated hour finds the next day.
    second = ms("2027-10-31T02:10", fold=1)
    assert Cron.parse("30 2 * * *").after(second, BERLIN) == ms("2027-11-01T02:30")


def test_hourly_cron_counts_real_hours() -> None:
    found = dues("0 * * * *", "2027-10-31T01:30", "2027-10-31T03:30")
    assert found == ["31 00:00", "31 01:00", "31 02:00"]


@pytest.mark.usefixtures("berlin")
@pytest.mark.parametrize("text", ["30 2 * * *", "*/20 * * * *", "0,30 1-3 * * sun", "0 0 * * *"])
@pytest.mark.parametrize("day", ["2027-03-27", "2027-10-30", "2027-07-01"])
def test_machine_zone_equals_the_named_zone(text: str, day: str) -> None:
    end = (datetime.fromisoformat(day) + timedelta(days=3)).isoformat()
    assert dues(text, day, end, None) == dues(text, day, end)


@example("0 0 29 2 *")
@example("0 0 */31 * mon#5")
@example("* * * * *")
@given(EXPRESSIONS)
def test_cron_rejects_text_or_yields_increasing_due_times(text: str) -> None:
    try:
        cron = Cron.parse(text)
    except MalformedInput:
        return
    assert Cron.parse(cron.text) == cron
    at_ms: int | None = ms("2027-03-28T01:59")
    for _ in range(5):
        assert at_ms is not None
        due = cron.after(at_ms, BERLIN)
        assert due is None or due > at_ms
        if due is None:
            return
        at_ms = due


@given(
    st.sampled_from(["30 2 * * *", "*/7 * * * *", "0 7 * * mon-fri", "15,45 1-3 * * *"]),
    st.integers(ms("2027-01-01T00:00"), ms("2028-01-01T00:00")),
    st.integers(0, 400 * HOUR_MS),
)
def test_occurrence_covers_all_missed_times(text: str, at_ms: int, off_ms: int) -> None:
    cron = Cron.parse(text)
    due = cron.after(at_ms, BERLIN)
    assert due is not None
    now_ms = due + off_ms
    following = occurrence_of(cron, due, now_ms, BERLIN).next_ms
    assert following is not None
    assert following > now_ms


@pytest.mark.parametrize(
    "text", ["", "0s", "15", "m", "-5m", "400d", "0.5s", "15 ms", "1e9s", "²m"]
)
def test_invalid_interval_is_refused(text: str) -> None:
    with pytest.raises(MalformedInput, match=r"expected|write"):
        Interval.parse(text)


def test_cron_after_the_last_year_is_never_due() -> None:
    assert Cron.parse("0 7 * * *").after(1 << 60) is None


def test_cron_follows_a_changed_zone_of_the_machine() -> None:
    import time

    cron = Cron.parse("0 7 * * *")
    with pytest.MonkeyPatch.context() as machine:
        machine.setenv("TZ", "UTC0")
        before = cron.after(0)
        machine.setenv("TZ", "JST-9")
        after = cron.after(0)
    time.tzset()
    assert (before, after) == (7 * 3_600_000, 22 * 3_600_000)


@pytest.mark.parametrize("text", ["90 min", "90 m", "90minutes", "1 hour 30 min", "1.5 hours"])
def test_interval_accepts_common_spellings(text: str) -> None:
    assert Interval.parse(text).ms == 5_400_000
