"""Schedules in words."""

import random

import pytest

from sandbox.formats.schedule_words import describe_rule

WORDS = {
    "every 1h": "every hour",
    "every 1h30m": "every 1 hour and 30 minutes",
    "every 6h Asia/Tokyo": "every 6 hours Asia/Tokyo",
    "0 7 * * *": "every day at 7:00",
    "cron @weekly": "every Sunday at 0:00",
    "cron 30 8,20 * * 1,Wed,7": "every Monday, Wednesday and Sunday at 8:30 and 20:30",
    "cron 0 9 1,22 * *": "every month on the 1st and 22nd at 9:00",
    "cron 0 9 31 * *": "every month that has the day, on the 31st at 9:00",
    "cron 0 9 L * *": "every month on the last day at 9:00",
    "cron 0 9 14 mar *": "every year on 14 March at 9:00",
    "cron 0 9 29 2 *": "every leap year on 29 February at 9:00",
    "cron */15 * * * *": "every 15 minutes",
    "cron 0 9-17 * * 1-5": "every weekday, every hour from 9:00 to 17:00",
    "every 3d from 2027-01-05T08:00": "every 3 days at 8:00, starting 5 January 2027",
    "every 3w from 2027-01-05T08:00": "every 3 weeks on Tuesday at 8:00, starting 5 January 2027",
    "every 3mo from 2027-01-05T08:00": "every 3 months on the 5th at 8:00, starting 5 January 2027",
    "every 6h from 2027-01-05T08:00": "every 6 hours, starting 5 January 2027 at 8:00",
}


@pytest.mark.parametrize(("rule", "words"), WORDS.items())
def test_rule_is_described_in_words(rule, words):
    assert describe_rule(rule) == words


@pytest.mark.parametrize(
    "rule",
    [
        *("cron */7 * * * *", "cron 0 7 13 * fri", "cron 0 7 * 6 *", "cron 0 7 * * 1#5"),
        *("cron 0 7 30 2 *", "cron */0 * * * *", "cron @never", "on journal notes", "once", ""),
    ],
)
def test_rule_without_a_plain_form_is_unchanged(rule):
    assert describe_rule(rule) == rule


def test_any_text_is_described_without_an_error():
    dice = random.Random(0)
    fields = [*" ".join(WORDS).split(), "*", "*", "0", "5-1", "99", "٣", ",", "*/"]
    for _ in range(5_000):
        assert describe_rule(" ".join(dice.choices(fields, k=dice.randint(2, 6))))
