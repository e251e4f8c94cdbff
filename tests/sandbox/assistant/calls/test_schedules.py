"""Which of an agent's calls about schedules need approval, and which labels they pass on."""

from types import SimpleNamespace

import pytest

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.assistant.calls.schedules import (
    AddReminder,
    AddRun,
    AddWatcher,
    CancelSchedule,
    ListSchedules,
    ScheduleRequest,
)
from sandbox.capabilities.base import Allow, NeedApproval
from sandbox.rules.labels import CLEAN, Label, LabelRules
from tests.sandbox.capabilities.flow_helpers import READ, verdict

ASSISTANT = AgentSpec(
    "assistant",
    "",
    frozenset({Capability.INFERENCE}),
    builtin="assistant",
    timezone="UTC",
    labels=LabelRules(),
)
UNTRUSTED = Label.from_outside("https://a.example")


def adding(function):
    return function(ScheduleRequest(function.kind, "Send my notes", "every 1d", ""))


@pytest.mark.parametrize("function", [AddRun, AddWatcher])
@pytest.mark.parametrize("label", [CLEAN, UNTRUSTED])
def test_schedule_that_runs_the_model_always_needs_approval(function, label):
    assert isinstance(verdict(adding(function), ASSISTANT, label=label), NeedApproval)


@pytest.mark.parametrize(("label", "expected"), [(CLEAN, Allow), (UNTRUSTED, NeedApproval)])
def test_cancel_needs_approval_only_after_untrusted_text(label, expected):
    assert isinstance(verdict(CancelSchedule("r1"), ASSISTANT, label=label), expected)


def test_listing_passes_the_reminders_labels_to_the_task():
    schedules = SimpleNamespace(label_of_listing=lambda _task: READ)
    context = SimpleNamespace(task=None, ports=SimpleNamespace(schedules=schedules))
    assert ListSchedules("").flow(ASSISTANT, context).source == READ


async def test_reminder_needs_no_approval_and_keeps_the_tasks_label():
    reminder = adding(AddReminder)
    assert isinstance(verdict(reminder, ASSISTANT, label=READ), Allow)
    stored = []
    ports = SimpleNamespace(
        labels=SimpleNamespace(current=lambda _id: READ),
        schedules=SimpleNamespace(
            add=lambda _task, _request, label, _urls: stored.append(label) or ""
        ),
    )
    context = SimpleNamespace(
        task=SimpleNamespace(id=b"t"), agent=ASSISTANT, ports=ports, typed_text=""
    )
    await reminder.perform(context, "")
    assert stored == [READ]
