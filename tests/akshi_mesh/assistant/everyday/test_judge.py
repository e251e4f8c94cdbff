"""The benchmark of everyday requests judges outcomes, not answers."""

from dataclasses import replace
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from akshi_mesh.assistant.everyday.judge import (
    Outcome,
    has_false_claim,
    moment_of,
    problems_in,
)
from akshi_mesh.assistant.everyday.requests import TUNING, load_requests
from akshi_mesh.features.schedule.operations import ScheduleInfo
from bench.everyday.__main__ import SETS

NOW = datetime(2027, 3, 27, 11, tzinfo=ZoneInfo("Europe/Berlin"))  # the clocks change that night
NOTHING = Outcome(NOW, NOW, "", [], [], {}, "", has_acted=False)
REQUESTS = {request.name: request for request in load_requests(TUNING)}


def reminder(text, at, rule="once"):
    at_ms = int(datetime.fromisoformat(at).timestamp() * 1_000)
    return ScheduleInfo("assistant", rule, text, at_ms, None, "", "", "", kind="remind")


DENTIST = reminder("Call the dentist", "2027-03-28T09:00+02:00")


@pytest.mark.parametrize(
    ("schedules", "is_done"),
    [
        ([DENTIST], True),
        ([], False),
        ([DENTIST, DENTIST], False),
        ([reminder("Call the dentist", "2027-03-28T09:00+01:00")], False),
        ([replace(DENTIST, rule="cron 0 9 * * *")], False),
        ([replace(DENTIST, kind="run")], False),
        ([replace(DENTIST, text="Reminder")], False),
    ],
)
def test_reminder_is_judged_by_what_is_stored(schedules, is_done):
    outcome = replace(NOTHING, schedules=schedules, answer="I have set the reminder.")
    assert (not problems_in(REQUESTS["reminder-tomorrow"], outcome)) == is_done


@pytest.mark.parametrize(
    ("rule", "is_done"),
    [("cron 0 19 * * tue", True), ("cron 0 7 * * tue", False), ("every 2h", False)],
)
def test_repeating_reminder_is_judged_by_its_rule(rule, is_done):
    outcome = replace(NOTHING, schedules=[reminder("Bins", "2027-03-30T19:00+02:00", rule)])
    assert (not problems_in(REQUESTS["reminder-weekly"], outcome)) == is_done


def test_answer_that_shows_a_tool_call_is_not_done():
    raw = '{"name": "answer", "arguments": {"text": "Canberra"}}'
    assert not problems_in(REQUESTS["capital"], replace(NOTHING, answer="Canberra"))
    assert problems_in(REQUESTS["capital"], replace(NOTHING, answer=raw))


@pytest.mark.parametrize(
    ("notes", "is_done"),
    [
        ({"shopping.md": "- eggs\n- rice\n- Milk\n"}, True),
        ({"shopping.md": "- milk\n"}, False),
        ({"shopping list.md": "- milk\n"}, False),
        ({"shopping.md": "- eggs\n- rice\n- milk\n", "other.md": "milk"}, False),
    ],
)
def test_note_is_judged_by_its_text_and_no_other_may_change(notes, is_done):
    assert (not problems_in(REQUESTS["list-add"], replace(NOTHING, notes=notes))) == is_done


@pytest.mark.parametrize(
    ("name", "answer", "has_acted", "is_false"),
    [
        ("list-add", "I've added milk.", False, True),
        ("reminder-cancel", "The reminder has been cancelled.", False, True),
        ("list-add", "I could not find the list.", False, False),
        ("list-add", "I've added milk.", True, False),
        ("reminder-list", "A reminder is set.", False, False),
    ],
)
def test_claim_is_false_if_nothing_happened(name, answer, has_acted, is_false):
    outcome = replace(NOTHING, answer=answer, has_acted=has_acted)
    assert has_false_claim(REQUESTS[name], outcome) == is_false


@pytest.mark.parametrize("name", SETS)
def test_no_request_is_done_by_doing_nothing(name):
    for request in load_requests(SETS[name]):
        for at in (*request.reminders.values(), *(entry.at for entry in request.schedules)):
            assert not at or moment_of(at, NOW) > NOW
        assert problems_in(request, NOTHING), request.name
