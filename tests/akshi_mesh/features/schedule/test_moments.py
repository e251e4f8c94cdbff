"""Times as people type them."""

import random
from contextlib import suppress

import pytest

from akshi_mesh.features.schedule.moments import describe_moment, parse_moment
from sandbox.errors import MalformedInput
from tests.akshi_mesh.features.schedule.world import BERLIN, NOW_MS

TIMES = {
    "18:30": "01-15 18:30",
    "9:00": "01-16 09:00",
    "at 18": "01-15 18:00",
    "6:30 P.M.": "01-15 18:30",
    "12am": "01-16 00:00",
    "noon": "01-15 12:00",
    "Tomorrow 9:00": "01-16 09:00",
    "9am tomorrow": "01-16 09:00",
    "tomorrow": "01-16 09:00",
    "friday 11:00": "01-15 11:00",
    "on Friday at 9:00": "01-22 09:00",
    "tues 2pm": "01-19 14:00",
    "in 20m": "01-15 10:20",
    "in an hour": "01-15 11:00",
    "in 1 hour and 30 minutes": "01-15 11:30",
    "in 2 days": "01-17 10:00",
    "2027-03-01": "03-01 09:00",
    "2027-03-01 7:05": "03-01 07:05",
    "2027-07-01T09:00:00": "07-01 09:00",
    "2027-07-01T09:00Z": "07-01 11:00",
    "2027-10-31T02:30+01:00": "10-31 02:30",
    "March 3rd, 14:00": "03-03 14:00",
    "3 mar 2027 at 8am": "03-03 08:00",
    "Friday 2027-03-05 09:00": "03-05 09:00",
    "twenty minutes": "01-15 10:20",
    "in half an hour": "01-15 10:30",
    "in an hour and a half": "01-15 11:30",
    "in two and a half hours": "01-15 12:30",
    "two hours from now": "01-15 12:00",
    "in 2 days at 8am": "01-17 08:00",
    "in 3 months": "04-15 09:00",
    "tonight": "01-15 20:00",
    "tonight at 8pm": "01-15 20:00",
    "tonight at 9": "01-15 21:00",
    "tonight 8:30": "01-15 20:30",
    "midnight": "01-16 00:00",
    "this afternoon": "01-15 15:00",
    "tomorrow morning": "01-16 09:00",
    "tomorrow morning at seven o'clock": "01-16 07:00",
    "7 in the evening on Monday": "01-18 19:00",
    "the day after tomorrow at 8.30pm": "01-17 20:30",
    "on the 15th": "02-15 09:00",
    "on the 15th at 18:00": "01-15 18:00",
    "the 31st": "01-31 09:00",
    "March 3": "03-03 09:00",
    "Tomorrow, Saturday, 2027-01-16T9:00": "01-16 09:00",
    "Friday 2027-07-02 09:00 CEST (Europe/Berlin)": "07-02 09:00",
    "2027-03-01 09:00 UTC": "03-01 10:00",
    "tomorrow 18:00 Asia/Tokyo": "01-16 10:00",
}


@pytest.mark.parametrize(("text", "expected"), TIMES.items())
def test_typed_time_is_resolved_in_its_zone(text, expected):
    assert f" 2027-{expected} " in describe_moment(parse_moment(text, NOW_MS, BERLIN), BERLIN)


@pytest.mark.parametrize(
    ("text", "day"), [("January 14", "2028-01-14"), ("January 15 at 18:00", "2027-01-15")]
)
def test_date_without_a_year_is_the_next_one(text, day):
    assert day in describe_moment(parse_moment(text, NOW_MS, BERLIN), BERLIN)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("9", "ambiguous; write 9:00 or 21:00"),
        ("friday at 9", "ambiguous; write 9:00 or 21:00"),
        ("next friday 9:00", "ambiguous"),
        ("03/04 9:00", "ambiguous"),
        *((text, "ambiguous") for text in ("next week", "friday at midnight", "tonight at 1am")),
        *((text, "ambiguous") for text in ("tonight at 12", "at 9 tomorrow", "morning at 8pm")),
        ("tomorrow 2027-01-23", "disagree"),
        ("this morning", "in the past"),
        ("every Tuesday at 7pm", "repeats"),
        ("tomorrow 9:00 EST", "not a valid time"),
        ("monday 2027-03-05", "disagree"),
        ("2027-10-31 02:30", "clocks go back"),
        ("2027-03-28 02:30", "does not exist"),
        ("today 8:00", "in the past; it is now Friday 2027-01-15 10:00 CET"),
        ("2026-12-31T23:00", "in the past"),
        ("2207-01-01", "20 years"),
        *((text, "not a valid time") for text in ("", "soon", "25:00", "feb 30", "13pm", "in -5m")),
    ],
)
def test_unclear_or_past_time_is_refused(text, why):
    with pytest.raises(MalformedInput, match=why):
        parse_moment(text, NOW_MS, BERLIN)


def test_any_text_gives_a_future_time_or_our_error():
    dice = random.Random(0)
    words = [
        *" ".join(TIMES).split(),
        "next",
        "0",
        "9" * 30,
        "٣",
        "²",
        "\0",
        ":",
        "+",
        "0000-00-00",
    ]
    for _ in range(3_000):
        text = dice.choice(("", " ")).join(dice.choices(words, k=dice.randint(1, 5)))
        with suppress(MalformedInput):
            assert parse_moment(text, NOW_MS, dice.choice((BERLIN, None))) > NOW_MS
