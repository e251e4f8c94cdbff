"""Parsing of durations, dates and timestamps on the command line."""

import datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from akshi_mesh.config.time_text import SPAN_S_MAX, span_s, until_ms
from akshi_mesh.errors import UsageError

NOW_MS = 1_790_000_000_000


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("30s", 30),
        ("1.5m", 90),
        ("1h30m", 5_400),
        ("7d", 604_800),
        ("7 d", 604_800),
        ("2w", 1_209_600),
    ],
)
def test_duration_parse_examples(text: str, seconds: float) -> None:
    assert span_s(text) == seconds
    assert until_ms(text, now_ms=NOW_MS) == NOW_MS + seconds * 1000


def test_expiry_is_refused_when_clock_is_near_1970() -> None:
    with pytest.raises(UsageError) as refused:
        until_ms("1h", now_ms=3_600_000)
    assert refused.value.hint


def test_date_means_end_of_day_and_timestamp_honors_zone() -> None:
    midnight = datetime.datetime(2027, 2, 1).timestamp() * 1000
    assert until_ms("2027-01-31", now_ms=NOW_MS) == midnight
    point = datetime.datetime(2027, 1, 31, 18, tzinfo=datetime.UTC).timestamp() * 1000
    assert until_ms("2027-01-31T18:00Z", now_ms=NOW_MS) == point
    assert until_ms("2027-01-31T20:00+02:00", now_ms=NOW_MS) == point


@pytest.mark.parametrize(
    "text", ["", "7", "d", "-7d", "0s", "7d ", "7 ms", "1e3s", "now", "2020-01-01", "9999-12-31"]
)
def test_future_time_refuses_invalid_text(text: str) -> None:
    with pytest.raises(UsageError, match=r"^invalid time "):
        until_ms(text, now_ms=NOW_MS)


@given(st.one_of(st.text(max_size=30), st.from_regex(r"[0-9]{1,12}[wdhms.:TZ+-]{0,3}")))
def test_any_text_gives_bounded_future_time_or_usage_error(text: str) -> None:
    try:
        found = until_ms(text, now_ms=NOW_MS)
    except UsageError:
        return
    assert NOW_MS <= found <= NOW_MS + SPAN_S_MAX * 1000
