"""Who may use schedules, which arguments are valid, and which changes need approval."""

import json
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from identity.trust import Capability
from sandbox.assistant.calls.schedule_changes import (
    ScheduleReport,
    ScheduleSearch,
    may_pause,
)
from sandbox.assistant.calls.schedules import (
    BODY_BYTES_MAX,
    NAME_CHARS_MAX,
    TEXT_CHARS_MAX,
    ScheduleRequest,
    may_schedule,
)
from sandbox.capabilities.base import Allow, Deny, NeedApproval, Unreadable
from sandbox.errors import ActFailed, FaultCode
from sandbox.rules.approvals import ApprovalRule
from sandbox.rules.labels import CLEAN, Label, LabelRules
from tests.sandbox.assistant.calls.calls import (
    ASSISTANT,
    OWN_TASK,
    context_of,
    request_to,
    result_of,
    rights,
    verdict_on,
)

UNTRUSTED = Label.from_outside("https://a.example")
PRIVATE = Label(private=frozenset({"files:/notes"}))
REFUSAL = ActFailed(FaultCode.NOT_ALLOWED, "only the owner may use schedules")
REMINDER = ScheduleSearch("reminder r1", CLEAN, is_reminder=True)
SNOOZE = ScheduleSearch("reminder r1", CLEAN, is_reminder=True, is_snooze=True)
RUN = ScheduleSearch("run s1", CLEAN)
NOTHING = ScheduleSearch("", CLEAN)
ADD = request_to("add-reminder", {"text": "Call Ann", "when": "18:00"})
CANCEL = request_to("cancel-match", {"words": "Ann"})
MOVE = request_to("move-match", {"words": "Ann", "when": "19:00"})
PAUSE = request_to("pause-watcher")
SET_ZONE = request_to("set-time-zone", "new york")
NAME = "a" * NAME_CHARS_MAX


def node(agent=ASSISTANT, *, found=REMINDER, **ports):
    """Return a context in which the task may use schedules, and every search finds `found`."""
    schedules = Mock(**{"add.return_value": "added"})
    changes = Mock(**{"search.return_value": found, "change.return_value": ScheduleReport("done")})
    return context_of(agent, **{"schedules": schedules, "schedule_changes": changes, **ports})


@pytest.mark.parametrize("request_", [ADD, CANCEL, MOVE, PAUSE, SET_ZONE])
def test_call_needs_a_timezone_setting_and_permission_for_any_model(request_):
    assert isinstance(verdict_on(request_, node(), permitted=rights("inference:small")), Allow)
    assert isinstance(verdict_on(request_, node(), permitted=rights("database")), Deny)
    assert verdict_on(request_, node(replace(ASSISTANT, timezone=""))).code is FaultCode.NOT_ALLOWED


@pytest.mark.parametrize(
    ("request_", "checked"),
    [(ADD, ScheduleRequest("remind", "Call Ann", "18:00", "")), (MOVE, None)],
)
def test_nodes_refusal_comes_before_any_approval(request_, checked):
    context = node(found=RUN)
    context.ports.schedules.check.side_effect = REFUSAL
    assert verdict_on(request_, context, label=UNTRUSTED).fault == REFUSAL.fault
    context.ports.schedules.check.assert_called_once_with(OWN_TASK, checked)


def test_schedules_are_offered_only_if_they_would_be_allowed():
    assert may_schedule(node())
    assert not may_schedule(node(replace(ASSISTANT, timezone="")))
    assert not may_schedule(node(replace(ASSISTANT, capabilities=frozenset())))
    assert not may_schedule(node(schedules=Mock(**{"check.side_effect": REFUSAL})))


@pytest.mark.parametrize(
    ("path", "body", "is_valid"),
    [
        ("add-run", "not JSON", False),
        ("add-run", ["text"], False),
        ("add-run", {"text": 1}, False),
        ("add-run", {"text": " "}, False),
        ("add-run", {"text": "a", "padding": "a" * BODY_BYTES_MAX}, False),
        ("add-run", {"text": "a" * TEXT_CHARS_MAX, "when": NAME}, True),
        ("add-run", {"text": "a" * (TEXT_CHARS_MAX + 1)}, False),
        ("add-run", {"text": "a", "when": NAME, "timezone": "a"}, False),
        ("cancel-schedule", NAME, True),
        ("cancel-schedule", NAME + "a", False),
        ("cancel-match", {"words": NAME + "a"}, False),
        ("move-match", {"words": NAME, "when": NAME}, True),
        ("move-match", {"words": NAME + "a"}, False),
        ("move-match", {"when": NAME + "a"}, False),
        ("set-time-zone", "CEST", False),
    ],
    ids=lambda value: json.dumps(value)[:20],
)
def test_arguments_are_validated(path, body, is_valid):
    assert isinstance(request_to(path, body).call, Unreadable) is not is_valid


@pytest.mark.parametrize(
    ("request_", "shown"),
    [
        (ADD, ("18:00", "Call Ann")),
        (
            request_to("add-run", {"text": "a", "when": "9:00", "timezone": "UTC"}),
            ("9:00 UTC", "a"),
        ),
        (CANCEL, ("Ann",)),
        (MOVE, ("Ann", "19:00")),
        (SET_ZONE, ("America/New_York",)),
    ],
)
def test_approval_request_shows_what_would_change(request_, shown):
    assert request_.call.shown_arguments == shown


@pytest.mark.parametrize(
    ("request_", "found", "label", "expected"),
    [
        (CANCEL, REMINDER, PRIVATE, Allow),
        (CANCEL, RUN, CLEAN, Allow),
        (CANCEL, REMINDER, UNTRUSTED, NeedApproval),
        (CANCEL, NOTHING, UNTRUSTED, Allow),
        (MOVE, REMINDER, CLEAN, Allow),
        (MOVE, REMINDER, UNTRUSTED, NeedApproval),
        (MOVE, SNOOZE, UNTRUSTED, Allow),
        (MOVE, NOTHING, UNTRUSTED, Allow),
        (MOVE, RUN, CLEAN, NeedApproval),
    ],
)
def test_change_needs_approval_after_untrusted_text_or_to_move_a_run(
    request_, found, label, expected
):
    verdict = verdict_on(request_, node(found=found), label=label)
    assert (type(verdict), verdict.target) == (expected, found.target)


@pytest.mark.parametrize("request_", [MOVE, request_to("add-run", {"text": "a"})])
@pytest.mark.parametrize(
    "rule", [ApprovalRule("never"), ApprovalRule(allow=("add-run", "move-match run s1"))]
)
def test_no_rule_waives_the_approval_of_a_run(request_, rule):
    agent = replace(ASSISTANT, approval={Capability.INFERENCE: rule})
    assert isinstance(verdict_on(request_, node(agent, found=RUN)), NeedApproval)


def test_moving_a_reminder_follows_the_agents_approval_rule():
    assert MOVE.call.asks(ASSISTANT, Mock(fields=())) is None


@pytest.mark.parametrize(("label", "expected"), [(PRIVATE, Allow), (UNTRUSTED, NeedApproval)])
def test_time_zone_needs_approval_only_after_untrusted_text(label, expected):
    assert isinstance(verdict_on(SET_ZONE, node(), label=label), expected)


def test_failed_search_refuses_the_change():
    context = node(schedule_changes=Mock(**{"search.side_effect": REFUSAL}))
    assert verdict_on(CANCEL, context).fault == REFUSAL.fault


def test_task_gets_the_label_of_a_schedule_that_it_has_just_canceled():
    call = request_to("cancel-match", {"words": "Ann"}).call
    assert call.flow(ASSISTANT, node(found=ScheduleSearch("run s1", UNTRUSTED))).source == UNTRUSTED
    assert call.flow(ASSISTANT, node(found=NOTHING)).source == UNTRUSTED


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        (Mock(may_pause=lambda _id: True), None),
        (Mock(may_pause=lambda _id: False), FaultCode.NOT_ALLOWED),
        (None, FaultCode.UNAVAILABLE),
    ],
)
def test_only_a_watchers_run_may_pause_it(changes, code):
    context = node(schedule_changes=changes)
    assert getattr(verdict_on(PAUSE, context, label=UNTRUSTED), "code", None) is code
    assert may_pause(context) is (code is None)


@pytest.mark.parametrize("label", [UNTRUSTED, None])
async def test_changes_are_stored_with_the_tasks_label(label):
    context = node(labels=label and Mock(current=lambda _id: label))
    changes = context.ports.schedule_changes
    changes.pause.return_value = "paused"
    assert await result_of(MOVE, context, "run s1") == {"text": "done", "stored": ""}
    changes.change.assert_called_once_with(OWN_TASK, "Ann", "19:00", target="run s1", label=label)
    assert await result_of(PAUSE, context) == "paused"
    changes.pause.assert_called_once_with(OWN_TASK)


@pytest.mark.parametrize(("builtin", "urls"), [("assistant", "https://a.example/x"), ("", None)])
async def test_run_keeps_the_typed_urls_only_for_the_builtin_assistant(builtin, urls):
    context = node(replace(ASSISTANT, builtin=builtin, memory=False))
    context.typed_text = "Watch https://a.example/x for me"
    request = request_to("add-watcher", {"text": "Look", "when": "9:00", "result": "brief"})
    assert await result_of(request, context) == "added"
    stored = ScheduleRequest("watch", "Look", "9:00", "", is_brief=True)
    context.ports.schedules.add.assert_called_once_with(OWN_TASK, stored, None, urls)


@pytest.mark.parametrize(("value", "expected"), [(True, True), (False, False), ("yes", None)])
def test_options_of_a_new_schedule_are_booleans(value, expected):
    body = {"text": "Look", "conversational": value, "baseline": value}
    request = request_to("add-watcher", body).call.request
    assert (request.is_conversational, request.has_baseline) == (bool(expected), expected)


@pytest.mark.parametrize("path", ["cancel-match", "move-match", "set-time-zone"])
def test_conversational_change_still_needs_approval_after_untrusted_text(path):
    context = node(found=NOTHING)
    context.ports.schedule_changes.conversational().search.return_value = REMINDER
    request = request_to(path, {"words": "Ann", "zone": "Tokyo", "conversational": True})
    assert isinstance(verdict_on(request, context, label=UNTRUSTED), NeedApproval)


async def test_calls_reach_only_the_schedules_of_the_calling_agent():
    schedules = Mock(
        listing=lambda task, zone: f"list {task.agent} {zone}",
        cancel=lambda task, name: f"cancel {task.agent} {name}",
    )
    changes = Mock(
        overview=lambda agent: ScheduleReport("show", agent), set_zone=AsyncMock(return_value="set")
    )
    context = node(schedules=schedules, schedule_changes=changes)
    assert await result_of(request_to("list-schedules"), context) == "list assistant UTC"
    assert await result_of(request_to("cancel-schedule", " r1 "), context) == "cancel assistant r1"
    shown = await result_of(request_to("show-schedules"), context)
    assert shown == {"text": "show", "stored": "assistant"}
    assert await result_of(SET_ZONE, context) == "set"
    changes.set_zone.assert_awaited_once_with(OWN_TASK, "America/New_York")


@pytest.mark.parametrize("request_", [CANCEL, MOVE, request_to("cancel-schedule", "r1")])
@pytest.mark.parametrize("lacking", [None, "ask_less", "is_attended", "can_undo", "no rule"])
def test_change_after_untrusted_text_asks_unless_it_can_be_undone(request_, lacking):
    agent = replace(ASSISTANT, labels=LabelRules(ask_less=lacking != "ask_less"))
    if lacking == "no rule":
        agent = replace(agent, approval={Capability.INFERENCE: ApprovalRule("always")})
    context = node(agent, task=replace(OWN_TASK, is_attended=lacking != "is_attended"))
    context.ports.schedules.can_undo_cancel.return_value = lacking != "can_undo"
    context.ports.schedule_changes.can_undo.return_value = lacking != "can_undo"
    verdict = verdict_on(request_, context, label=UNTRUSTED)
    assert isinstance(verdict, NeedApproval if lacking else Allow)


def test_snoozing_needs_no_approval_even_if_it_cannot_be_undone():
    agent = replace(ASSISTANT, labels=LabelRules(ask_less=True))
    context = node(agent, found=SNOOZE, task=replace(OWN_TASK, is_attended=True))
    context.ports.schedule_changes.can_undo.return_value = False
    assert isinstance(verdict_on(MOVE, context, label=UNTRUSTED), Allow)


@pytest.mark.parametrize("body", ["Tokyo", {"zone": "Tokyo"}])
def test_time_zone_is_plain_text_or_json(body):
    assert request_to("set-time-zone", body).call.text == "Asia/Tokyo"
