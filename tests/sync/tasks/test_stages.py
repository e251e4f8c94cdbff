"""A task's stage is stored on both nodes, and outlasts questions, pauses and lost links."""

import pytest

from sync.tasks.events import ProgressMade, TaskHeld, TaskResumed
from sync.tasks.messages import HELD, status_text
from sync.tasks.states import TaskState, WaitReason
from tests.sync.task_nodes import linked, pair, pass_time, ready, state, unlinked


@pytest.fixture
def running():
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob)
    pass_time(1, ann, bob)
    return ann, bob, task_id


def stages(ann, bob, task_id):
    pass_time(1, ann, bob)
    return [node.tasks.views.get(task_id).stage for node in (ann, bob)]


def tell(bob, waits):
    """Do what the node does once a second."""
    with bob.db.transaction():
        effects = bob.tasks.waits.tell(bob.tasks.waits.due(waits), waits, bob.clock.now)
    bob.perform(effects)


def test_stage_is_the_start_of_the_last_progress_text(running):
    ann, bob, task_id = running
    for text in ("quoting", "é" * 300, ""):
        bob.handle(ProgressMade(task_id, text))
        pass_time(1, ann, bob)
    assert stages(*running) == ["é" * 200] * 2


def test_stage_outlasts_a_wait_a_question_a_pause_and_the_end(running):
    ann, bob, task_id = running
    bob.handle(ProgressMade(task_id, "in repair"))
    for waits in ({task_id: WaitReason.APPROVAL}, {}):
        tell(bob, waits)
        assert stages(*running) == ["in repair"] * 2
    bob.ask(task_id, "sure?")
    assert stages(*running) == ["in repair"] * 2
    ann.reply(task_id, "yes")
    pass_time(1, ann, bob)
    bob.restart()
    bob.handle(TaskHeld(task_id))
    ready(bob)
    unlinked(ann, bob)
    linked(ann, bob)
    tell(bob, {})
    assert stages(*running) == ["in repair"] * 2
    assert status_text(ann.tasks.views.get(task_id).progress) == HELD
    bob.handle(TaskResumed(task_id))
    bob.finish(task_id)
    assert stages(*running) == ["in repair"] * 2


def test_new_link_brings_the_stage_without_hiding_the_wait(running):
    ann, bob, task_id = running
    waits = {task_id: WaitReason.APPROVAL}
    unlinked(ann, bob)
    bob.handle(ProgressMade(task_id, "in repair"))
    assert stages(*running) == ["", "in repair"]
    linked(ann, bob)
    tell(bob, waits)
    assert stages(*running) == ["in repair"] * 2
    assert status_text(ann.tasks.views.get(task_id).progress) == WaitReason.APPROVAL
    assert bob.tasks.waits.due(waits) == []


def test_new_link_brings_the_stage_of_a_task_that_asks(running):
    ann, bob, task_id = running
    unlinked(ann, bob)
    bob.handle(ProgressMade(task_id, "quoted"))
    bob.ask(task_id, "sure?")
    linked(ann, bob)
    pass_time(1, ann, bob)
    tell(bob, {})
    assert stages(*running) == ["quoted"] * 2
    assert state(ann, task_id) is TaskState.INPUT_REQUIRED


def test_sender_learns_the_stage_in_which_a_task_was_cancelled(running):
    _, bob, task_id = running
    bob.handle(ProgressMade(task_id, "one"), ProgressMade(task_id, "two"))
    bob.stopped.append(task_id)
    bob.finish(task_id)
    assert stages(*running) == ["two"] * 2


def test_erasure_deletes_the_stage(running):
    ann, bob, task_id = running
    bob.handle(ProgressMade(task_id, "Mr Doe's diagnosis"))
    bob.finish(task_id)
    pass_time(1, ann, bob)
    for node, table in ((ann, ann.store.sent), (bob, bob.store.received)):
        with node.db.transaction():
            table.erase(task_id)
    assert stages(*running) == ["", ""]
