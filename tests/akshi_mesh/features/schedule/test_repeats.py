"""Repeating times as people say them."""

import random
import re
from contextlib import suppress
from datetime import datetime, time, timedelta
from zoneinfo import ZoneInfo

import pytest

from akshi_mesh.errors import UsageError
from akshi_mesh.features.schedule.moments import describe_moment
from akshi_mesh.features.schedule.repeats import parse_rule
from akshi_mesh.features.schedule.times import Recurrence, parse_repeating
from sandbox.errors import MalformedInput
from sandbox.formats.schedule_words import describe_rule
from tests.akshi_mesh.features.schedule.owner import add_by_command, texts
from tests.akshi_mesh.features.schedule.world import Node, options

BERLIN = ZoneInfo("Europe/Berlin")
NOW_MS = round(datetime(2027, 1, 15, 10, 0, tzinfo=BERLIN).timestamp() * 1_000)  # a Friday
RULES = {
    "every day": "every 1 day",
    "every 90 min": "every 90 min",
    "every half hour": "every 30 minutes",
    "once a day": "every 1 day",
    "every night at midnight": "cron 0 0 * * *",
    "hourly": "every 1 hour",
    "every Tuesday at 7pm": "cron 0 19 * * tue",
    "Tuesdays 19:00 CET": "cron 0 19 * * tue",
    "every weekday at 7": "cron 0 7 * * mon,tue,wed,thu,fri",
    "at 7:30 every Monday to Wednesday and Sunday": "cron 30 7 * * mon,tue,wed,sun",
    "Mondays to Fridays": "cron 0 9 * * mon,tue,wed,thu,fri",
    "Saturdays-Monday at 8:00": "cron 0 8 * * mon,sat,sun",
    "weekly on Monday at noon": "cron 0 12 * * mon",
    "daily at 8:00 starting tomorrow": "cron 0 8 * * *",
    "every morning": "cron 0 9 * * *",
    "each evening at 8": "cron 0 20 * * *",
    "every month on the 1st": "cron 0 9 1 * *",
    "on the first of every month at 8am": "cron 0 8 1 * *",
    "every 15th of the month": "cron 0 9 15 * *",
    "every month on the last day": "cron 0 9 L * *",
    "every last working day of the month": "cron 0 9 LW * *",
    "on the last business day of every month at 18:00": "cron 0 18 LW * *",
    "monthly on the last weekday": "cron 0 9 LW * *",
    "every working day at 7": "cron 0 7 * * mon,tue,wed,thu,fri",
    "every year on 14 March": "cron 0 9 14 3 *",
    "every 14 March at 8:00": "cron 0 8 14 3 *",
    "every 29 February": "cron 0 9 29 2 *",
    "yearly on Feb 29th": "cron 0 9 29 2 *",
    "every 4 years on 29 February starting 2028-03-01": "every 48mo from 2032-02-29T09:00",
    "every first Monday of the month": "cron 0 9 * * 1#1",
    "every third day at 8pm": "every 3d from 2027-01-15T20:00",
    "every 3rd day at 8pm": "every 3d from 2027-01-15T20:00",
    "every 3rd day of the month": "cron 0 9 3 * *",
    "every month on the 31st": "every 1mo from 2027-01-31T09:00",
    "every other Tuesday at 10:30": "every 2w from 2027-01-19T10:30",
    "every other Friday at 9:00": "every 2w from 2027-01-22T09:00",
    "every other Tuesday at 10:30, starting 26 January": "every 2w from 2027-01-26T10:30",
    "every 2 weeks from 2027-01-26T10:30": "every 2w from 2027-01-26T10:30",
    "every Monday starting March 1": "every 1w from 2027-03-01T09:00",
    "every 3 days at 8pm": "every 3d from 2027-01-15T20:00",
    "every 3 months on the 5th": "every 3mo from 2027-02-05T09:00",
    "every 6h starting tomorrow at 8:00": "every 6h from 2027-01-16T08:00",
}


@pytest.mark.parametrize(("text", "expected"), RULES.items())
def test_repeating_time_is_resolved_stored_and_described(text, expected):
    rule = parse_rule(text, NOW_MS, BERLIN)
    assert str(rule) == expected
    assert parse_repeating(expected) == rule
    assert not describe_rule(expected).startswith("cron")


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("every day at 3", "write 3:00 or 15:00"),
        ("every month", "which day"),
        ("every week at 9:00", "which day"),
        ("every other weekday", "one weekday or one date"),
        ("every 14 days on Monday", "count in weeks"),
        ("every weekday starting March 1", "one weekday or one date"),
        ("every other Tuesday starting 2026-01-06", "in the past; it is now Friday"),
        ("every day at 8:00 starting tomorrow 9:00", "two times"),
        ("every 8 hours for 5 days, starting today at 14:00", "cannot end automatically"),
        ("every day at 14:00 until January 3", "cannot end automatically"),
        ("daily till 3 March", "cannot end automatically"),
        ("every morning for the next two weeks", "cannot end automatically"),
        ("every evening for a week", "cannot end automatically"),
        ("every 8h, 15 times", "cannot end automatically"),
        *(
            (f"every {rest}", "not a valid time")
            for rest in (
                *(
                    "",
                    "2",
                    "0 days",
                    "second Tuesday",
                    "day at 8:00 and 20:00",
                    "hour from 9 until 17:00",
                ),
                "day 3 times a day",
                "30 February",
                *(
                    "month on Tuesday",
                    "fifth Monday of the month",
                    "hour at 9:00",
                    "year on the 5th",
                ),
            )
        ),
    ],
)
def test_unclear_repeating_time_is_refused(text, why):
    with pytest.raises(MalformedInput, match=why):
        parse_rule(text, NOW_MS, BERLIN)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("the last working day of the month", "Friday 2027-01-29 09:00 CET"),
        ("on the last day of this month at 18:00", "Sunday 2027-01-31 18:00 CET"),
    ],
)
def test_end_of_the_month_without_every_is_a_single_time(text, expected):
    assert describe_moment(parse_rule(text, NOW_MS, BERLIN).at_ms, BERLIN) == expected


def due_times(text, count):
    rule = parse_rule(text, NOW_MS, BERLIN)
    times = [NOW_MS]
    for _ in range(count):
        times.append(rule.after(times[-1], BERLIN))
    return [describe_moment(at_ms, BERLIN).partition("2027-")[2] for at_ms in times[1:]]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("every other Tuesday at 10:30 starting 16 March", ["03-16 10:30 CET", "03-30 10:30 CEST"]),
        ("every 2 days at 2:30 starting 28 March", ["03-28 03:30 CEST", "03-30 02:30 CEST"]),
        ("every 2 days at 2:30 starting 31 October", ["10-31 02:30 CEST", "11-02 02:30 CET"]),
        ("every 6h starting 28 March 0:00", ["03-28 00:00 CET", "03-28 07:00 CEST"]),
        ("every month on the 31st", ["01-31 09:00 CET", "02-28 09:00 CET", "03-31 09:00 CEST"]),
    ],
)
def test_recurrence_across_daylight_saving_and_short_months(text, expected):
    assert due_times(text, len(expected)) == expected


def test_recurrence_is_due_at_the_same_times_from_wherever_it_is_asked():
    dice = random.Random(0)
    for _ in range(200):
        start = datetime(2027, 1, 1) + timedelta(minutes=30 * dice.randrange(20_000))
        rule = Recurrence(dice.randint(1, 13), dice.choice(("mo", "w", "d", "h")), start)
        due_ms = rule.after(0, BERLIN)
        for _ in range(30):
            next_ms = rule.after(due_ms, BERLIN)
            assert rule.after(dice.randrange(due_ms, next_ms), BERLIN) == next_ms
            assert rule.after(next_ms - 1, BERLIN) == next_ms
            due_ms = next_ms


def test_any_text_gives_a_rule_that_falls_due_or_our_error():
    dice = random.Random(0)
    words = [
        *" ".join(RULES).split(),
        "0",
        "9" * 30,
        "٣",
        "²",
        "\0",
        "-",
        "9999-12-31",
        "Feb",
        "29",
    ]
    for _ in range(4_000):
        text = " ".join(("every", *dice.choices(words, k=dice.randint(1, 5))))
        with suppress(MalformedInput):
            rule = parse_rule(text, NOW_MS, dice.choice((BERLIN, None)))
            assert rule.after(NOW_MS, BERLIN) > NOW_MS
            assert parse_repeating(str(rule)).after(NOW_MS, BERLIN) == rule.after(NOW_MS, BERLIN)


def test_schedule_add_writes_days_as_cron():
    table = options(every="Tuesday at 7pm", timezone="Asia/Tokyo").table(b"", me=b"")
    assert (table["cron"], "every" in table) == ("0 19 * * tue", False)
    with pytest.raises(UsageError, match="--timezone only applies"):
        options(every="1h", timezone="Asia/Tokyo")


def test_schedule_add_stores_a_rule_with_a_start():
    node = Node()
    every = "other Friday at 9:00"
    add_by_command(node, every=every, timezone="UTC", remind=True, now_ms=node.wall_ms)
    node.restart()
    for seconds, count in ((3_600, 1), (7 * 86_400, 1), (7 * 86_400, 2)):
        node.passes(seconds)
        node.poll()
        assert len(texts(node)) == count


@pytest.mark.parametrize(
    ("now", "when", "days"),
    [
        ("2027-04-10T10:00", "every month on the 31st", ["04-30", "05-31"]),
        ("2027-02-01T10:00", "every month on the 30th", ["02-28", "03-30"]),
        ("2027-03-31T10:00", "every month on the 31st", ["04-30", "05-31"]),
        ("2027-04-30T10:00", "every month on the 31st", ["05-31", "06-30"]),
        ("2027-04-10T10:00", "every month on the 31st starting 1 May", ["05-31", "06-30"]),
        ("2027-01-10T10:00", "every month on the 31st starting 1 April", ["04-30", "05-31"]),
        ("2027-01-10T10:00", "every 2 months on the 30th starting 1 Feb", ["02-28", "04-30"]),
    ],
)
def test_monthly_rule_is_first_due_in_a_month_that_lacks_its_day(now, when, days):
    at_ms = round(datetime.fromisoformat(now).replace(tzinfo=BERLIN).timestamp() * 1_000)
    rule = parse_repeating(str(parse_rule(when, at_ms, BERLIN)))
    assert f"starting {int(days[0][3:])} " in describe_rule(str(rule))
    assert re.search(r"the 3\w+", when)[0] in describe_rule(str(rule))
    for day in days:
        at_ms = rule.after(at_ms, BERLIN)
        assert f"{datetime.fromtimestamp(at_ms / 1_000, BERLIN):%m-%d}" == day


def test_moving_to_an_interval_with_a_start_day_keeps_the_time_of_day():
    rule = parse_rule("every 6 hours starting tomorrow", NOW_MS, BERLIN, time(7, 30))
    assert str(rule) == "every 6h from 2027-01-16T07:30"
