"""Senders are told why their tasks wait. Tested between two engines without a node."""

from types import SimpleNamespace

import pytest

from akshi_mesh.features.task.waits import FAST_QUEUE_TASKS, WaitReporter
from sandbox.agents.agent import Condition
from sync.tasks.messages import status_text
from sync.tasks.states import WaitReason
from tests.sync.task_nodes import linked, pair, pass_time


def reporter_of(bob, *, condition=Condition.READY, asking=()):
    mesh = SimpleNamespace(
        tasks=bob.tasks, transaction=bob.db.transaction, after_commit=bob.perform
    )
    agents = SimpleNamespace(conditions=lambda: {"echo": condition})
    return WaitReporter(
        mesh,
        bob.store,
        agents,
        asking=lambda: asking,
        clock=lambda: bob.clock.now,
    )


def told(ann, bob, task_id, *, reporter=None, **state):
    """Run bob's reporter once, and return the latest progress that ann has."""
    (reporter or reporter_of(bob, **state)).report()
    pass_time(1, ann, bob)
    progress = ann.store.sent.get(task_id).progress
    return progress and status_text(progress)


@pytest.fixture
def nodes():
    linked(*(both := pair()))
    return both


def test_slow_start_and_approval_waits_are_reported_then_cleared(nodes):
    ann, bob = nodes
    task_id = ann.submit(bob)
    pass_time(1, ann, bob)
    assert told(ann, bob, task_id, condition=Condition.STARTING) is None
    pass_time(5, ann, bob)
    assert told(ann, bob, task_id, condition=Condition.STARTING) == WaitReason.START
    assert told(ann, bob, task_id, asking=[task_id]) == WaitReason.APPROVAL
    assert told(ann, bob, task_id) == ""


def test_only_queued_task_gets_queue_wait_reason(nodes):
    ann, bob = nodes
    ids = [ann.submit(bob, f"{number}") for number in range(12)]
    pass_time(6, ann, bob)
    assert ids[-1] not in bob.begun
    assert (told(ann, bob, ids[0]), told(ann, bob, ids[-1])) == (None, WaitReason.QUEUE)


def test_fast_queue_is_reported_only_once_it_stalls(nodes):
    ann, bob = nodes
    ids, reporter = [ann.submit(bob, f"{number}") for number in range(30)], reporter_of(bob)
    pass_time(1, ann, bob)
    reporter.report()
    pass_time(5, ann, bob)
    for task_id in ids[:FAST_QUEUE_TASKS]:
        bob.finish(task_id)
    assert told(ann, bob, ids[-1], reporter=reporter) is None
    assert told(ann, bob, ids[-1], reporter=reporter) == WaitReason.QUEUE
