"""Times, ends and changes as the assistant's tools ask for them."""

import calendar
import json
import random
from contextlib import suppress
from datetime import date, datetime, timedelta
from functools import partial

import pytest

from akshi_mesh.assistant.reminders.conversational import parse_conversational
from akshi_mesh.features.schedule.moments import Once, describe_moment, local_time
from akshi_mesh.features.schedule.repeats import parse_rule
from akshi_mesh.features.schedule.restore import pass_over_due_tasks
from akshi_mesh.features.schedule.times import parse_repeating
from sandbox.assistant.calls.schedule_changes import MoveMatch
from sandbox.assistant.calls.schedules import ScheduleRequest
from sandbox.capabilities.base import Allow
from sandbox.errors import ActFailed, MalformedInput
from sandbox.formats.schedule_words import describe_rule
from sandbox.rules.labels import CLEAN
from tests.akshi_mesh.assistant.reminders import tokyo
from tests.akshi_mesh.features.schedule.owner import HOURLY, TASK, add, texts
from tests.akshi_mesh.features.schedule.runs import end_run, start_run
from tests.akshi_mesh.features.schedule.world import (
    BERLIN,  # Friday 01-15 10:00
    NOW_MS,  # Friday 01-15 10:00
)

DAY_S = 86_400
TIMES = {
    "next Monday": "01-18 09:00",
    "next Friday at 14:00": "01-22 14:00",
    "Sunday next week": "01-24 09:00",
    "15.02.2027": "02-15 09:00",
    "3.4. at 18:00": "04-03 18:00",
    "twenty five minutes": "01-15 10:25",
    "in forty-five minutes": "01-15 10:45",
    "half past six": "01-15 18:30",
    "quarter to eleven": "01-15 10:45",
    "3:30": "01-15 15:30",
    "tomorrow at ten to one pm": "01-16 12:50",
    "twenty five past seven tomorrow evening": "01-16 19:25",
    "a quarter to noon on Monday": "01-18 11:45",
    "tomorrow at 03:30": "01-16 03:30",
    "tomorrow at 3:30 a.m.": "01-16 03:30",
    "tomorrow afternoon at 3:30": "01-16 15:30",
    "tomorrow at 6:30": "01-16 06:30",
    "a week from tomorrow": "01-23 09:00",
    "in two weeks from next Monday at 14:00": "02-01 14:00",
    "in a fortnight": "01-29 10:00",
    "end of the month": "01-31 09:00",
    "at the end of February": "02-28 09:00",
    "the 15th of next month": "02-15 09:00",
    "next month on the twenty-second": "02-22 09:00",
    "the second Tuesday in March": "03-09 09:00",
    "last working day of next month": "02-26 09:00",
}
# The number of due times, the first, and the last.
ENDS = {
    "every day until Friday": (7, "01-16 09:00", "01-22 09:00"),
    "every day until Monday at 8pm": (4, "01-15 20:00", "01-18 20:00"),
    "daily at 8:00 until 15.03.": (59, "01-16 08:00", "03-15 08:00"),
    "every evening for ten days": (10, "01-15 19:00", "01-24 19:00"),
    "every day for a fortnight at 7": (14, "01-16 07:00", "01-29 07:00"),
    "Mondays until the end of next month": (6, "01-18 09:00", "02-22 09:00"),
    "every day at 9:00 starting Wednesday until Monday": (6, "01-20 09:00", "01-25 09:00"),
    "every 8 hours for 5 days, starting today at 14:00": (15, "01-15 14:00", "01-20 06:00"),
    "every 8h, 15 times": (15, "01-15 18:00", "01-20 10:00"),
    "every 30 minutes until 5pm": (14, "01-15 10:30", "01-15 17:00"),
    "every hour for 3 hours starting 28 March 01:00": (3, "03-28 01:00", "03-28 04:00"),
    "fortnightly on Tuesday, three times": (3, "01-19 09:00", "02-16 09:00"),
    "first Monday of every month for 3 months": (3, "02-01 09:00", "04-05 09:00"),
    "last Sunday of every month until May 1": (4, "01-31 09:00", "04-25 09:00"),
    "every month on the 31st for two months": (2, "01-31 09:00", "02-28 09:00"),
}


def parse(text, now_ms=NOW_MS):
    return parse_conversational(
        text, now_ms, BERLIN, partial(parse_rule, now_ms=now_ms, zone=BERLIN)
    )


def due_times(rule, at_ms=NOW_MS, limit=400):
    times = []
    while len(times) < limit and (at_ms := rule.after(at_ms, BERLIN)):
        times.append(local_time(at_ms, BERLIN))
    return times


@pytest.mark.parametrize(("text", "expected"), TIMES.items())
def test_single_time_is_resolved(text, expected):
    assert f" 2027-{expected} " in describe_moment(parse(text).at_ms, BERLIN)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("first Monday of every month", "every month on the 1st Monday at 9:00"),
        ("monthly on the last Friday at 5pm", "every month on the last Friday at 17:00"),
        ("at the end of every month", "every month on the last day at 9:00"),
        ("fortnightly", "every 2 weeks"),
        ("every day at half past six", "every day at 6:30"),
        ("every day until Monday", "every day at 9:00, until Monday 18 January 2027"),
        ("hourly until 18:30", "every hour, until Friday 15 January 2027 at 18:30"),
    ],
)
def test_repeating_time_is_described(text, words):
    assert describe_rule(f"{parse(text)} (UTC)") == f"{words} (UTC)"


@pytest.mark.parametrize(("text", "expected"), ENDS.items())
def test_stored_rule_ends(text, expected):
    times = due_times(parse_repeating(str(parse(text))))
    assert (len(times), f"{times[0]:%m-%d %H:%M}", f"{times[-1]:%m-%d %H:%M}") == expected


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("tomorrow at 3:30", r"^'tomorrow at 3:30' is .* write 03:30 or 15:30"),
        ("2027-03-01T3:30", "ambiguous"),
        ("every day at 3:30", "ambiguous"),
        ("tomorrow at quarter to seven", "write 06:45 or 18:45"),
        ("03/04", "ambiguous"),
        ("every day for 3 days until Friday", "two ends"),
        ("every day until March", "until DAY"),
        ("every day 3 times", "for N times"),
        ("every Monday at 18:00 for an hour", "leave out"),
        ("every day at 8:00 until 20:00", "leave out"),
        *((text, "not a valid") for text in ("29.02.2027", "31st of next month", "5 to 6pm")),
        *((text, "not a valid") for text in ("fifth Monday of next month", "ten to 12am")),
    ],
)
def test_unclear_time_is_refused(text, why):
    with pytest.raises(MalformedInput, match=why):
        parse(text)


@pytest.mark.parametrize("text", ["next Monday", "03.04.2027", "every day until Friday"])
def test_other_callers_keep_their_refusals_and_the_24_hour_clock(text):
    with pytest.raises(MalformedInput, match=r"ambiguous|has an end"):
        parse_rule(text, NOW_MS, BERLIN)
    assert local_time(parse_rule("tomorrow at 3:30", NOW_MS, BERLIN).at_ms, BERLIN).hour == 3


def test_days_agree_with_the_calendar_on_any_date():
    dice = random.Random(0)
    for _ in range(150):
        now = datetime(2027, 1, 1, tzinfo=BERLIN) + timedelta(minutes=dice.randrange(1_100_000))
        now_ms = round(now.timestamp() * 1_000)
        today = now.date()
        weekday = dice.randrange(7)
        name = calendar.day_name[weekday]
        year, month = divmod(today.year * 12 + today.month, 12)
        length = calendar.monthrange(year, month + 1)[1]
        days = [date(year, month + 1, day + 1) for day in range(length)]
        named = [day for day in days if day.weekday() == weekday]
        for text, expected in {
            f"next {name}": today + timedelta((weekday - today.weekday() - 1) % 7 + 1),
            "a week from tomorrow": today + timedelta(8),
            "end of next month": days[-1],
            "the twenty-eighth of next month": days[27],
            f"third {name} of next month": named[2],
            f"{days[-1]:%d.%m.%Y}": days[-1],
        }.items():
            assert local_time(parse(text, now_ms).at_ms, BERLIN).date() == expected, (now, text)
        count = dice.randint(2, 12)
        for text in (
            f"every day at 02:30 for {count} days",
            f"every {name} for {count} weeks",
            f"every 7 hours, {count} times",
            f"last {name} of every month for {count} months",
        ):
            times = due_times(parse(text, now_ms), now_ms)
            assert len(times) == count, (now, text)
        assert named[-1] in [due.date() for due in times]
        for text in ("3:30", "half past two", "quarter to five"):
            with suppress(MalformedInput):
                assert local_time(parse(text, now_ms).at_ms, BERLIN).hour >= 12


def test_any_text_gives_a_rule_that_can_be_stored_or_our_error():
    dice = random.Random(0)
    words = [*" ".join([*TIMES, *ENDS]).split(), "0", "999", "٣", "²", "9999-12-31", "years"]
    for _ in range(3_000):
        parts = dice.choice([*TIMES, *ENDS]).split()
        at = dice.randrange(len(parts))
        parts[at : at + dice.randrange(2)] = dice.choices(words, k=dice.randrange(3))
        with suppress(MalformedInput):
            rule = parse(" ".join(parts))
            assert isinstance(rule, Once) or parse_repeating(str(rule)) == rule


class Assistant(tokyo.Assistant):
    """An agent in Tokyo, where it is Friday 2027-01-15 17:00, that calls as the tools do."""

    def __init__(self):
        super().__init__()
        self.changes = self.changes.conversational()

    def add(self, text, when, kind="remind"):
        request = ScheduleRequest(kind, text, when, "", is_brief=True, is_conversational=True)
        return self.port.add(TASK, request, CLEAN)


@pytest.fixture
def agent():
    return Assistant()


@pytest.mark.parametrize(("step_s", "count"), [(DAY_S, 3), (5 * DAY_S, 1)])
def test_reminder_ends_across_restarts_and_downtime(agent, step_s, count):
    result = agent.add("Pills", "every day at 18:00 until Sunday")
    assert all("until Sunday 17" in text for text in (result, agent.confirmed[0], agent.listed()))
    for _ in range(5):
        agent.node.passes(step_s)
        agent.node.restart()
        agent.node.poll()
    assert (len(texts(agent.node)), agent.node.stored.count()) == (count, 0)


@pytest.mark.parametrize(
    ("when", "expected"),
    [
        ("22:00", "every day at 22:00, until Sunday 17"),
        ("every Saturday", "every Saturday at 18:00, until Sunday 17"),
        ("every day until Tuesday", "every day at 18:00, until Tuesday 19"),
    ],
)
def test_move_keeps_the_end_unless_it_names_another(agent, when, expected):
    agent.add("Pills", "every day at 18:00 for 3 days")
    agent.change("pills", when)
    assert expected in agent.listed()


def test_rule_that_is_not_due_before_its_end_is_refused(agent):
    with pytest.raises(ActFailed, match="write a later end"):
        agent.add("Bins", "every Monday until tomorrow")
    agent.add("Pills", "every day at 18:00 until Sunday")
    with pytest.raises(ActFailed, match="write a later end"):
        agent.change("pills", "every Monday")


def test_last_reminder_can_be_snoozed_and_does_not_repeat_again(agent):
    agent.add("Pills", "every day at 18:00 until today")
    agent.wait(3_600)
    assert agent.change("pills", "8h").text == "Reminder snoozed: Saturday 2027-01-16 02:00 JST."
    for _ in range(3):
        agent.wait(DAY_S)
    assert (len(texts(agent.node)), agent.node.stored.count()) == (2, 0)


def test_paused_schedule_whose_end_has_passed_is_removed(agent):
    agent.add("Pills", "every day at 18:00 until Sunday")
    agent.node.removed_agents.add("assistant")
    agent.wait(5 * DAY_S)
    agent.node.removed_agents.clear()
    agent.node.restart()
    agent.node.poll()
    assert (texts(agent.node), agent.node.stored.count()) == ([], 0)


def test_restore_holds_the_last_run_of_a_task(agent):
    agent.add("Plan my day", "every day at 18:00 until Sunday", "run")
    agent.node.passes(5 * DAY_S)
    (note,) = pass_over_due_tasks(agent.node.database, agent.node.wall_ms)
    agent.node.restart()
    agent.node.poll()
    assert ("is held" in note, agent.node.tasks()) == (True, [])


@pytest.mark.parametrize("kind", ["remind", "run"])
def test_clock_that_was_ahead_does_not_end_a_schedule(agent, kind):
    agent.add("Pills", "every day at 18:00 starting 1 March until 5 March", kind)
    agent.wait(1)
    agent.node.wall_ms += 400 * DAY_S * 1_000
    agent.wait(1)
    agent.wait(7_200)
    agent.node.wall_ms -= 400 * DAY_S * 1_000
    agent.wait(1)
    assert "next on Monday 2027-03-01 18:00" in agent.listed()
    assert "paused" not in agent.listed()


def test_last_run_of_a_watcher_does_not_repeat_its_result(agent):
    agent.add("Price?", "every hour, 2 times", "watch")
    for _ in range(2):
        end_run(agent.node, start_run(agent.node), "It costs 120")
    assert (texts(agent.node), agent.node.stored.count()) == (["It costs 120"], 0)
    assert agent.node.database.rows("SELECT * FROM schedule_outcomes") == []


def test_duplicates_are_canceled_one_by_one_but_only_by_the_tools(agent):
    for _ in range(2):
        agent.add("Call mom", "Monday")
    assert agent.ports.schedule_changes.search("assistant", "mom", None).target == ""
    assert agent.change("mom").text.startswith("One of 2 identical")
    agent.add("Call mom", "Tuesday")
    assert agent.change("mom").text.startswith("Nothing changed: 2 match")


@pytest.mark.parametrize("kind", ["remind", "run"])
@pytest.mark.parametrize(
    ("old", "when"),
    [("Monday 9:00", "9:00"), ("Monday 9:00", "next Monday"), ("daily at 8:00 for a week", "8")],
)
def test_move_to_the_same_time_says_so_and_confirms_nothing(agent, kind, old, when):
    agent.add("Dentist", old, kind)
    agent.confirmed.clear()
    call = MoveMatch("dentist", when, is_conversational=True)
    assert isinstance(agent.verdict(call, tokyo.WEB), Allow)
    assert agent.change("dentist", when).text.startswith("Nothing changed")
    assert agent.confirmed == []


@pytest.mark.parametrize(
    ("text", "stated", "expected"),
    [("Neuigkeiten?", True, True), ("Any news?", False, False), ("Any news?", None, True)],
)
def test_stated_baseline_overrides_the_words_of_a_watcher(node, text, stated, expected):
    add(node, "watch", HOURLY, text=text, is_by_agent=True, typed_urls="", has_baseline=stated)
    node.restart()
    briefing = json.loads(node.texts[start_run(node)])[-1]["text"]
    assert ("first check" in briefing) == expected
