"""An agent's question is quoted only if its task is known to have no private data."""

import json
from types import SimpleNamespace

import pytest

from akshi_mesh.features.notify.tasks import TaskEventPoller, has_private_data
from akshi_mesh.features.notify.unattended import UnattendedPoller
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.labels import TaskLabel
from sandbox.rules.labels import CLEAN, Label, LabelRules
from sandbox.runtimes.native.in_jail.acp.akshi_git import KEY
from sync.tasks.conversations import StoredMessage
from sync.tasks.delegated import delegated_name
from sync.tasks.states import TaskState
from sync.tasks.views import TaskView
from tests.sync.task_nodes import Policy, deliver, linked, pair

ME, BOB = b"m" * 32, b"b" * 32
NOTES = Label.unknown("files:/notes")


def told(role, peer, *, is_private, details):
    view = TaskView(b"t", role, peer, "guide", None, TaskState.INPUT_REQUIRED, 0, 1, *[None] * 4)
    question = SimpleNamespace(id="q", message=json.dumps({"parts": [{"text": "rent-940?"}]}))
    views = SimpleNamespace(
        lists=SimpleNamespace(open_of_owner=lambda *_, **__: [view.id]),
        get=lambda _: view,
        question=lambda _: question,
        continued_by=lambda _: None,
        of_own_device=lambda _: view,
    )
    tasks = TaskEventPoller(
        views, me=ME, devices=list, name_of=lambda _: "bob", has_private_data=lambda _: is_private
    )
    ((event, _),) = tasks.poll(long_s=60, details=details)
    return event


@pytest.mark.parametrize(
    ("role", "peer", "is_private", "is_quoted"),
    [
        ("sent", ME, False, True),
        ("sent", ME, True, False),
        ("received", BOB, False, True),
        ("received", BOB, True, False),
        ("sent", BOB, False, False),
    ],
)
def test_possibly_private_question_is_quoted_only_with_details(role, peer, is_private, is_quoted):
    assert ("940" in repr(told(role, peer, is_private=is_private, details=False))) is is_quoted
    detailed = told(role, peer, is_private=is_private, details=True)
    assert ("940" in detailed.sentence, detailed.is_private) == (True, not is_quoted)


@pytest.mark.parametrize(
    ("task_id", "kind", "asked", "is_told"),
    [
        (b"t", "task", "fetch", False),
        (b"t", "task", "push", False),
        (b"t", "answer", "fetch", True),  # an agent cannot suppress its end notification
        (b"other", "task", "fetch", True),
    ],
)
def test_end_of_checkout_or_push_is_not_notified(task_id, kind, asked, is_told):
    view = TaskView(b"t", "sent", ME, "coder", None, TaskState.COMPLETED, 0, 1, 90_000, *[None] * 3)
    marked = StoredMessage(task_id, kind, 0, json.dumps({"metadata": {KEY: {asked: {}}}}))
    views = SimpleNamespace(
        lists=SimpleNamespace(open_of_owner=lambda *_, **__: [view.id]),
        get=lambda _: view,
        question=lambda _: None,
        continued_by=lambda _: (ME, "coder", "job"),
        conversations=SimpleNamespace(
            get=lambda key: SimpleNamespace(key=key, peer=ME, context_id="job"),
            messages=lambda *_: [marked],
        ),
    )
    tasks = TaskEventPoller(views, me=ME, devices=list, name_of=str, has_private_data=bool)
    assert [event.kind for event, _ in tasks.poll(long_s=60)] == ["end"] * is_told


@pytest.mark.parametrize(
    ("settings", "stored", "is_private"),
    [
        ({"labels": LabelRules()}, TaskLabel(CLEAN), False),
        ({"labels": LabelRules()}, TaskLabel(NOTES), True),
        ({"labels": LabelRules()}, None, True),
        ({}, None, False),
        ({"capabilities": frozenset({Capability.FILESYSTEM})}, None, True),
        ({"capabilities": frozenset({Capability.MCP})}, TaskLabel(CLEAN), True),  # an old label
        (None, TaskLabel(CLEAN), True),  # the agent was removed
    ],
)
def test_task_counts_as_private_if_it_may_have_read_private_data(settings, stored, is_private):
    spec = None if settings is None else AgentSpec("guide", "guide.wasm", **settings)
    labels = SimpleNamespace(spec_of=lambda _: spec, of_task=lambda _: stored)
    assert has_private_data(labels, SimpleNamespace(id=b"t", agent="guide")) is is_private


def events_at_receiver(*, hop="", agent="echo", context_id=None, details=False):
    """Send a task between two own devices, and return the receiver's end and failure events."""
    ann, bob = pair()
    bob.tasks.receiver.devices.is_own.fill(lambda _: True)
    linked(ann, bob)
    chain = (str(ann.key.did), f"{ann.key.did}/{hop}") if hop else ()
    task_id = ann.submit(bob, "rent 940", agent, chain=chain, context_id=context_id)
    deliver(ann, bob)
    bob.finish_all()
    tasks = TaskEventPoller(
        bob.tasks.views, me=bob.me, devices=list, name_of=str, has_private_data=bool
    )
    tasks._asked[task_id] = ""  # an earlier poll saw it open
    ((end, _),) = tasks.poll(long_s=0, details=details)
    unattended = UnattendedPoller(bob.db, tasks, list, bool)
    return end, unattended._failure(
        bob.tasks.views.get(task_id), "could not finish", details=details
    )


def test_owners_message_from_another_device_is_quoted():
    assert all("“rent 940”" in event.sentence for event in events_at_receiver())


@pytest.mark.parametrize("context_id", [None, "job", delegated_name("assistant", bytes(32))])
@pytest.mark.parametrize("hop", ["assistant", "client.web"])
def test_job_that_a_program_wrote_is_quoted_only_with_details(hop, context_id):
    assert "rent" not in repr(events_at_receiver(hop=hop, context_id=context_id))
    end, failure = events_at_receiver(hop=hop, context_id=context_id, details=True)
    assert all("rent" in event.sentence and event.is_private for event in (end, failure))
    assert failure.public == "echo could not finish a task"


def test_name_of_an_unknown_agent_is_not_quoted(monkeypatch):
    monkeypatch.setattr(Policy, "may_task", lambda *_: "no such agent")
    assert "rent" not in repr(events_at_receiver(hop="assistant", agent="rent-940"))
