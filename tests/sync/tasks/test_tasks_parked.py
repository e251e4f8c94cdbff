"""Parked tasks are rows that use no slot or queue space until something wakes them."""

import pytest

from sync.clock import DAY_MS
from sync.tasks.events import AgentRemoved, TaskLimits, TaskParked, TrustLost
from sync.tasks.parked import NEVER_MS
from sync.tasks.states import TaskState
from tests.sync.task_nodes import linked, pair, pass_time, ready, state


def store_row(node, task_id, *, until_ms=NEVER_MS):
    with node.db.transaction():
        node.store.received.park(task_id, keys=[b"key" + task_id], until_ms=until_ms, why="a bell")


def leave(node, task_id):
    del node.running[task_id]
    node.handle(TaskParked(task_id))


def wake(node, task_id):
    with node.db.transaction():
        node.store.parked.wake(b"key" + task_id)


def parked_tasks(count, limits=None, **row):
    ann, bob = pair(limits)
    linked(ann, bob)
    ids = []
    for _ in range(count):
        ids.append(ann.submit(bob))
        pass_time(0.1, ann, bob)
        store_row(bob, ids[-1], **row)
        leave(bob, ids[-1])
    return ann, bob, ids


def test_parked_tasks_use_no_queue_space_but_have_their_own_limit():
    ann, bob, ids = parked_tasks(9, TaskLimits(waiting_max=2, parked_max=9))
    assert {state(bob, task_id) for task_id in ids} == {TaskState.WORKING}
    ann.submit(bob)
    pass_time(1, ann, bob)
    assert (bob.begun, ann.tasks.views.ledger(bob.me).queued) == (ids, 1)


@pytest.mark.parametrize("restarts", ["never", "before", "after"])
def test_only_the_woken_task_runs_again(restarts):
    _, bob, ids = parked_tasks(3)
    for step in ("before", "wake", "after"):
        if step == "wake":
            wake(bob, ids[1])
        elif step == restarts:
            bob.restart()
            ready(bob)
    pass_time(0.1, bob)
    assert list(bob.running) == [ids[1]]


def test_a_task_that_is_woken_before_its_attempt_has_ended_runs_again():
    ann, bob, _ = parked_tasks(0)
    task_id = ann.submit(bob)
    pass_time(0.1, ann, bob)
    store_row(bob, task_id)
    wake(bob, task_id)
    pass_time(0.1, ann, bob)
    leave(bob, task_id)
    assert bob.begun == [task_id, task_id]


def test_parked_task_wakes_at_its_scheduled_time():
    ann, bob, _ = parked_tasks(0)
    task_id = ann.submit(bob)
    pass_time(0.1, ann, bob)
    store_row(bob, task_id, until_ms=bob.clock.now.wall_ms + 200_000)
    leave(bob, task_id)
    pass_time(199.9, ann, bob)
    assert not bob.running
    pass_time(0.2, ann, bob)
    assert list(bob.running) == [task_id]


@pytest.mark.parametrize("how", ["cancel", "distrust", "expiry"])
def test_parked_task_is_cancelled_or_expires_without_another_attempt(how):
    ann, bob, (task_id,) = parked_tasks(1, TaskLimits(life_ms=100_000))
    if how == "cancel":
        ann.cancel(task_id)
    elif how == "distrust":
        bob.handle(TrustLost(ann.me))
    pass_time(101, ann, bob)
    assert state(ann, task_id) is (TaskState.FAILED if how == "expiry" else TaskState.CANCELED)
    assert (bob.begun, bob.stopped, bob.store.parked.counts) == ([task_id], [task_id], {})


def test_task_holding_the_agents_lock_runs_first_after_restart():
    ann, bob, _ = parked_tasks(0)
    ids = [ann.submit(bob) for _ in range(5)]
    pass_time(0.1, ann, bob)
    with bob.db.transaction():
        bob.store.parked.note_turn("echo", ids[4])
    bob.restart()
    ready(bob)
    assert next(iter(bob.running)) == ids[4]


def test_thirty_day_expiry_is_accepted():
    ann, bob, _ = parked_tasks(0)
    expires_ms = ann.clock.now.wall_ms + 30 * DAY_MS
    task_id = ann.submit(bob, expires_ms=expires_ms)
    pass_time(0.1, ann, bob)
    assert bob.running[task_id].expires_ms == expires_ms


def test_the_waiting_tasks_of_a_removed_agent_fail():
    ann, bob, (parked,) = parked_tasks(1)
    parking, *others = (ann.submit(bob) for _ in range(6))
    pass_time(0.1, ann, bob)
    queued = [task_id for task_id in others if task_id not in bob.running]
    assert queued
    store_row(bob, parking)
    bob.handle(AgentRemoved("echo", "it is gone"))
    leave(bob, parking)
    pass_time(1, ann, bob)
    ends = [ann.tasks.views.get(task_id) for task_id in (parked, parking, *queued)]
    assert {(end.state, "it is gone" in end.reason) for end in ends} == {(TaskState.FAILED, True)}
    assert bob.stopped == [parked, parking], "which withdraws their approvals"


def test_a_lasting_task_waits_a_week_once_it_is_delivered():
    ann, bob, _ = parked_tasks(0, TaskLimits(life_ms=100_000, result_grace_ms=1_000))
    until_ms = ann.clock.now.wall_ms + 7 * DAY_MS
    task_id = ann.submit(bob, is_lasting=True)
    pass_time(200, ann, bob)
    assert bob.running[task_id].expires_ms == ann.tasks.views.get(task_id).expires_ms == until_ms
    assert state(ann, task_id) is TaskState.WORKING


def test_a_lasting_task_is_withdrawn_if_it_is_not_delivered_in_the_usual_time():
    ann, bob = pair(TaskLimits(life_ms=100_000))
    task_id = ann.submit(bob, is_lasting=True)
    pass_time(101, ann, bob)
    assert state(ann, task_id) is TaskState.FAILED
    assert ann.store.sent.get(task_id).cancel, "it may have arrived without a receipt"
    linked(ann, bob)
    pass_time(1, ann, bob)
    assert not bob.begun
