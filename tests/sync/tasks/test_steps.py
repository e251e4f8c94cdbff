"""The steps of a task reach its sender, and both nodes keep them within bounds."""

import json
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from identity.envelope import Kind
from sync.errors import MalformedTask
from sync.messages import LinkRoom
from sync.tasks import steps
from sync.tasks.dialogue import state_update, with_metadata
from sync.tasks.events import LinkFull
from sync.tasks.messages import JsonBody
from sync.tasks.steps import WorkStep
from tests.sync.task_nodes import Node, arrived, deliver, linked, pass_time, unlinked
from tests.sync.tasks.running_task import working

TESTS = WorkStep(1, "execute", "make test", "completed", 2, "1 failed")


def record(node, task_id, step=None):
    with node.db.transaction():
        step = step or WorkStep(0, "execute", "make test", "running")
        number, effects = node.tasks.record_step(task_id, step, node.clock.now)
    node.perform(effects)
    return number


def update(task_id, found):
    text = with_metadata(state_update(task_id, None, None, 0), {"akshi": {"steps": found}})
    return JsonBody(text).encode()


def test_a_step_and_its_end_reach_the_sender_and_outlast_a_restart():
    ann, bob, task_id = working()
    assert record(bob, task_id) == 1
    bob.ask(task_id, "May I?")
    record(bob, task_id, TESTS)
    deliver(ann, bob)
    for node in (ann, bob):
        node.restart()
        assert node.store.steps.of(task_id) == [TESTS]
    assert ann.tasks.views.question(ann.tasks.views.get(task_id)) is not None


def test_lost_or_offline_steps_are_delivered_on_reconnect():
    ann, bob, task_id = working()
    record(bob, task_id)
    unlinked(ann, bob)
    long = WorkStep(0, "execute", "\0" * 5_000, "completed", 0, "ä" * 5_000 + "end")
    for _ in range(150):
        record(bob, task_id, long)
    bob.finish(task_id)
    bob.restart()
    linked(ann, bob)
    pass_time(1, ann, bob)
    kept = ann.store.steps.of(task_id)
    assert kept == bob.store.steps.of(task_id)
    assert len(kept) == 151
    assert kept[-1].output.endswith("äend")
    assert max(len(kept[-1].output.encode()), len(kept[-1].title.encode())) <= 1_000


def test_steps_are_resent_after_a_full_link():
    ann, bob, task_id = working()
    record(bob, task_id)
    bob.wire.clear()
    bob.handle(LinkFull(ann.me, None), LinkRoom(ann.me))
    deliver(ann, bob)
    assert ann.store.steps.count(task_id) == 1


def test_oldest_steps_are_evicted_and_all_are_deleted_with_their_task(monkeypatch):
    monkeypatch.setattr(steps, "STEPS_MAX", 3)
    monkeypatch.setattr(steps, "PEER_STEPS_MAX", 4)
    ann, bob, first = working()
    for _ in range(5):
        record(bob, first)
    bob.finish(first)
    second = ann.submit(bob)
    deliver(ann, bob)
    assert [step.number for step in ann.store.steps.of(first)] == [3, 4, 5]
    record(bob, second)
    record(bob, second)
    deliver(ann, bob)
    for node, table in ((ann, "tasks_sent"), (bob, "tasks_received")):
        assert [step.number for step in node.store.steps.of(first)] == [4, 5]
        node.db.execute(f"DELETE FROM {table}")
        assert node.db.value("SELECT count(*) FROM task_steps") == 0


def test_steps_are_ignored_from_third_parties_or_for_erased_tasks():
    ann, bob, task_id = working()
    body = update(task_id, [json.loads(TESTS.encode())])
    with suppress(MalformedTask):
        ann.handle(arrived(Node("eve", ann.clock), ann, Kind.PROGRESS, body, task_id))
    bob.finish(task_id)
    deliver(ann, bob)
    ann.store.sent.erase(task_id)
    ann.handle(arrived(bob, ann, Kind.PROGRESS, body, task_id))
    assert ann.store.steps.of(task_id) == []


def test_agent_cannot_choose_a_step_number():
    _, bob, task_id = working()
    with pytest.raises(MalformedTask):
        record(bob, task_id, TESTS)


VALUES = st.none() | st.integers() | st.text() | st.just("running") | st.lists(st.none())


@pytest.mark.job("long")
@settings(derandomize=True, max_examples=100, deadline=None)
@given(st.dictionaries(st.sampled_from(WorkStep.__slots__), VALUES))
def test_work_step_round_trips_or_rejects_arbitrary_fields(fields):
    with suppress(MalformedTask):
        step = WorkStep.read({"number": 1, "status": "failed", **fields})
        assert WorkStep.read(json.loads(step.encode())) == step
        assert abs(step.exit_code or 0) + step.number < 1 << 32
