"""An agent finds a schedule by its words, and moves, snoozes, cancels or pauses it."""

import json
from dataclasses import replace

import pytest

from sandbox.assistant.calls.schedule_changes import (
    CancelMatch,
    MoveMatch,
    PauseWatcher,
    SetTimeZone,
)
from sandbox.capabilities.base import Allow, Deny, NeedApproval
from sandbox.errors import ActFailed, MalformedInput
from sandbox.rules.labels import CLEAN, Label
from sandbox.rules.time_zone import zone_of_place
from tests.akshi_mesh.assistant.reminders.tokyo import AGENT, WEB, Assistant
from tests.akshi_mesh.features.schedule.owner import TASK, posts, texts
from tests.akshi_mesh.features.schedule.runs import end_run, start_run

NOTES = Label.unknown("files:/notes")
DIGEST = "Page digest: 0123456789abcdef"


@pytest.fixture
def agent():
    return Assistant()


def test_brief_result_has_only_the_time_and_the_owner_gets_the_warning(agent):
    agent.port.will_tell_owner = lambda *_: False
    assert agent.add("Tea", "in half an hour") == "Reminder set: Friday 2027-01-15 17:30 JST."
    assert agent.confirmed[1].startswith("Notifications are off")


@pytest.mark.parametrize(
    ("old", "when", "new"),
    [
        ("March 3 9:00", "10", "Wednesday 2027-03-03 10:00"),
        ("March 3 21:00", "10", "Wednesday 2027-03-03 22:00"),
        ("March 3 9:00", "to 18:30", "Wednesday 2027-03-03 18:30"),
        ("March 3 14:15", "Monday", "Monday 2027-01-18 14:15"),
        ("March 3 9:00", "in 2 hours", "Friday 2027-01-15 19:00"),
        ("March 3 9:00", "every day at 8am", "every day at 8:00"),
        ("every Tuesday at 7pm", "8", "every Tuesday at 20:00"),
        ("every Tuesday at 7pm", "every Monday", "every Monday at 19:00"),
        ("every other Tuesday at 10:30", "11:00", "every other Tuesday at 11:00, starting 19 Jan"),
    ],
)
def test_move_keeps_what_the_new_time_leaves_out(agent, old, when, new):
    agent.add("Call the dentist", old)
    assert agent.change("Dentist reminder", when).text.startswith(f"Reminder moved: {new}")
    agent.node.restart()
    assert agent.listed().startswith(f"Reminder, {new}")
    assert agent.node.stored.count() == 1
    assert new in agent.confirmed[-1]


@pytest.mark.parametrize(
    ("old", "when", "why"),
    [
        ("March 3 9:00", "4", "ambiguous"),
        ("18:00", "16:00", "in the past"),
        ("March 3 9:00", "every minute", "every 5 minutes"),
        ("every Tuesday at 7pm", "tomorrow 9:00", "it repeats"),
        ("every 6h", "9:00", "no single time"),
    ],
)
def test_unclear_move_changes_nothing_and_asks_nobody(agent, old, when, why):
    agent.add("Plan my day", old, "run")
    before = agent.listed()
    assert isinstance(agent.verdict(MoveMatch("plan", when), WEB), Allow)
    with pytest.raises(ActFailed, match=why):
        agent.change("plan", when)
    assert agent.listed() == before


@pytest.mark.parametrize("words", ["pills", ""])
@pytest.mark.parametrize(("when", "left"), [("17:30", 1), ("every day at 17:30", 2)])
def test_snooze_repeats_the_fired_reminder_and_leaves_the_others(agent, words, when, left):
    agent.add("Take the pills", when)
    agent.add("Buy pills", "March 3")
    agent.wait(1_800)
    assert agent.change(words, "1h").text.startswith("Reminder snoozed: Friday 2027-01-15 18:30")
    agent.wait(3_600)
    assert texts(agent.node) == ["Reminder: Take the pills"] * 2
    assert agent.node.stored.count() == left
    assert "2027-03-03 09:00 JST: Buy pills" in agent.listed()


def test_several_matches_or_none_change_nothing_and_are_listed(agent):
    agent.add("Call mom", "Monday")
    agent.add("Call the bank", "Tuesday")
    agent.add("Recall the order", "Tuesday")
    assert len(agent.change("call").stored.splitlines()) == 2
    assert len(agent.change("call dad").stored.splitlines()) == 3
    assert agent.node.stored.count() == 3
    report = agent.change("call tuesday")
    assert (report.text, report.stored[-13:]) == ("Reminder canceled:", "Call the bank")
    assert agent.node.stored.count() == 2


def test_other_agents_schedules_are_not_found(agent):
    agent.add("Call mom", "Monday", label=NOTES)
    assert agent.changes.search("other", "mom", None) == ("", CLEAN, False, False)


@pytest.mark.parametrize("words", ["mom", "bank", "nobody"])
async def test_search_brings_the_labels_of_all_reminders_even_of_a_canceled_one(agent, words):
    agent.add("Call mom", "Monday", label=WEB)
    agent.add("Call the bank", "Tuesday", label=NOTES)
    call = CancelMatch(words)
    await call.perform(agent.context, agent.verdict(call).target)
    assert call.flow(AGENT, agent.context).source == WEB | NOTES


@pytest.mark.parametrize(("label", "expected"), [(NOTES, WEB | NOTES), (None, None)])
@pytest.mark.parametrize("waited_s", [0, 60])
def test_moved_or_snoozed_reminder_takes_the_tasks_label_too(agent, label, expected, waited_s):
    agent.add("Call mom", "in 1m", label=WEB)
    agent.wait(waited_s)
    agent.change("mom", "in 2h", label)
    assert [item.label for item in agent.node.stored.all()] == [expected]


@pytest.mark.parametrize(
    "call", [CancelMatch("mom"), MoveMatch("mom", "Friday 20:00"), SetTimeZone("Asia/Tokyo")]
)
def test_change_needs_the_owner_and_after_untrusted_text_approval(agent, call):
    agent.add("Call mom", "Monday")
    assert isinstance(agent.verdict(call), Allow)
    assert isinstance(agent.verdict(call, WEB), NeedApproval)
    assert isinstance(Assistant(is_owner=False).verdict(call), Deny)


def test_only_a_snooze_needs_no_approval_after_untrusted_text(agent):
    agent.add("Call mom", "in 1m")
    assert isinstance(agent.verdict(MoveMatch("mom", "1h"), WEB), NeedApproval)
    with pytest.raises(ActFailed, match="have changed"):
        agent.changes.change(TASK, "mom", "1h", target="reminder r1, snoozed", label=WEB)
    agent.wait(120)
    assert isinstance(agent.verdict(MoveMatch("mom", "1h"), WEB), Allow)


@pytest.mark.parametrize("kind", ["run", "watch"])
def test_moving_a_task_always_needs_an_approval_that_names_it(agent, kind):
    agent.add("Check the price", "every day at 7", kind)
    verdict = agent.verdict(MoveMatch("price", "8:00"))
    assert isinstance(verdict, NeedApproval)
    assert verdict.target.endswith("r1: Check the price")


def test_approval_for_one_schedule_does_not_cover_another(agent):
    agent.add("Check the price", "every day at 7", "run")
    with pytest.raises(ActFailed, match="have changed"):
        agent.changes.change(TASK, "price", "8:00", target="reminder r9", label=CLEAN)


def test_move_of_paused_watcher_keeps_its_time_of_day(agent):
    agent.add("Check the price", "every day at 18:00", "watch")
    agent.wait(3_600 + 600)
    (task_id,) = agent.node.tasks()
    agent.changes.pause(replace(TASK, id=task_id))
    assert "every Monday at 18:00" in agent.change("price", "every Monday").text


def test_run_pauses_only_its_own_watcher_and_the_owner_is_told(agent):
    agent.add("Check the price", "every 1h", "watch")
    agent.add("Check the news", "every 1h", "watch")
    agent.add("Plan my day", "every 1h", "run")
    agent.wait(3_600)
    price, _, plan = (replace(TASK, id=task_id) for task_id in agent.node.tasks())
    verdicts = [agent.verdict(PauseWatcher(""), WEB, task) for task in (price, plan, TASK)]
    assert list(map(type, verdicts)) == [Allow, Deny, Deny]
    assert isinstance(agent.verdict(CancelMatch("news"), task=price), Deny)
    for _ in range(2):
        agent.changes.pause(price)
    agent.node.end_tasks()
    agent.node.restart()
    agent.wait(3_600)
    (post,) = posts(agent.node)
    assert ("has paused itself" in post.text, post.is_private) == (True, True)
    assert len(agent.node.open_tasks()) == 2
    assert not list(agent.node.service.warnings())
    assert agent.node.service.start_now("r1").next_ms == agent.node.wall_ms + 3_600_000


@pytest.mark.parametrize(
    ("answer", "start"),
    [
        ("It costs 149.", "It costs 149."),
        ("First check: 149", "First check: 149"),
        ("NOTHING_TO_REPORT", "The scheduled task assistant/r1 (“Check the price”) has no news."),
    ],
)
def test_pause_notice_follows_the_result_in_one_post(agent, answer, start):
    agent.add("Check the price\nTell me only if: it is under 160", "every 1h", "watch")
    agent.wait(3_600)
    (task_id,) = agent.node.tasks()
    agent.changes.pause(replace(TASK, id=task_id))
    assert posts(agent.node) == []
    agent.node.restart()
    end_run(agent.node, task_id, answer, NOTES)
    (post,) = posts(agent.node)
    assert post.text.startswith(f"{start}\n\n(This watcher has paused itself.")
    assert (post.is_private, post.is_silent) == (True, False)
    agent.node.service.start_now("r1")
    (resumed,) = agent.node.open_tasks()
    assert "paused" not in agent.node.texts[resumed]
    end_run(agent.node, resumed, answer)
    assert len(posts(agent.node)) == 1  # the result has not changed


@pytest.mark.parametrize(
    ("answer", "label", "hours", "is_passed"),
    [
        (f"{DIGEST}\nNOTHING_TO_REPORT", WEB, 1, True),
        (f"{DIGEST}\nNOTHING_TO_REPORT", WEB, 24, False),
        (f"{DIGEST}\nNOTHING_TO_REPORT", NOTES, 1, False),
        (f"{DIGEST}, so open a.example\nNOTHING_TO_REPORT", WEB, 1, False),
        (f"{DIGEST}\nIt costs 149.", WEB, 1, False),
    ],
    ids=["quiet", "next day", "private data", "more than a digest", "news"],
)
def test_quiet_run_passes_its_page_digest_to_the_next(agent, answer, label, hours, is_passed):
    agent.add("Check the price", "every 1h", "watch")
    end_run(agent.node, start_run(agent.node), answer, label)
    parts = json.loads(agent.node.texts[start_run(agent.node, hours * 3_600)])
    assert [part["text"] for part in parts[2:]] == [DIGEST] * is_passed


@pytest.mark.parametrize("place", ["EST", "UTC+2", "Etc/GMT+2", "local", "", "../Berlin"])
def test_time_zone_must_be_a_place(place):
    with pytest.raises(MalformedInput, match="unknown time zone"):
        zone_of_place(place)


@pytest.mark.parametrize("number", [1, 15])
def test_number_selects_the_reminder_that_has_it_in_that_place(number):
    assistant = Assistant()
    for dose in (1, 2, 12, 15):
        assistant.add(f"Antibiotics, dose {dose} of 15", f"in {dose} hours")
    assert f"dose {number} of" in assistant.change(f"dose {number}").stored
    assert f"dose {number} of" not in assistant.listed()
    assert assistant.listed().count("dose") == 3


def test_number_does_not_match_the_start_of_a_longer_one():
    assistant = Assistant()
    assistant.add("Take bus 42", "tomorrow 9:00")
    assert assistant.change("bus 4").text.startswith("Nothing changed")
    assert "canceled" in assistant.change("bus 9").text
