"""A node whose store is behind its peers, after a power loss or a restored backup."""

import pytest

from sync.tasks.running import MAY_REPEAT
from sync.tasks.states import TaskState
from tests.sync.task_nodes import Clock, Node, deliver, linked, pass_time, ready, unlinked


def test_result_lost_by_the_sender_is_resent() -> None:
    """The sender's store is restored to a point between the receipt and the result."""
    clock = Clock()
    ann, bob = Node("ann", clock), Node("bob", clock)
    linked(ann, bob)
    task_id = ann.submit(bob)
    deliver(ann, bob)
    clock.mono_s += 1.0
    bob.wake()  # its receipt
    deliver(ann, bob)
    image = ann.db.image()
    ready(bob)
    bob.finish_all()
    deliver(ann, bob)
    clock.mono_s += 1.0
    ann.wake()  # the receipt of the result
    deliver(ann, bob)
    assert ann.tasks.views.get(task_id, "sent").state is TaskState.COMPLETED
    assert bob.store.outbox.last_number() == 0

    unlinked(ann, bob)
    ann.db.restore(image)
    ann.restart()
    assert ann.tasks.views.get(task_id, "sent").state is TaskState.WORKING
    linked(ann, bob)
    deliver(ann, bob)

    assert ann.tasks.views.get(task_id, "sent").state is TaskState.COMPLETED
    assert bob.begun == [task_id], "done once"


@pytest.mark.parametrize("holds", [False, True])
def test_task_lost_in_a_restore_is_held_on_request_and_later_tasks_run(holds: bool) -> None:
    clock = Clock()
    ann, bob = Node("ann", clock), Node("bob", clock)
    image = bob.db.image()
    linked(ann, bob)
    lost = ann.submit(bob)
    deliver(ann, bob)
    unlinked(ann, bob)
    clock.mono_s += 60.0
    bob.db.restore(image)
    if holds:
        bob.store.running.hold_sent_before(clock.now.wall_ms)
    bob.restart()
    ready(bob)
    linked(ann, bob)
    later = ann.submit(bob)
    deliver(ann, bob)
    bob.finish_all()

    assert bob.begun == ([later] if holds else [lost, later])
    assert bob.store.running.load() == ({lost: MAY_REPEAT} if holds else {})
    assert bob.store.running.may_have_run(lost) is holds
    assert not bob.store.running.may_have_run(later)
    assert bob.store.running.is_in_doubt(lost) is holds
    with bob.db.transaction():
        bob.store.running.release(lost)
    assert bob.store.running.may_have_run(lost) is holds
    assert bob.store.running.is_in_doubt(lost) is holds
    assert bob.store.running.must_ask_again(lost) is holds
    with bob.db.transaction():
        bob.store.running.allow_changes(lost)
    assert not bob.store.running.must_ask_again(lost)
    assert not bob.store.running.is_in_doubt(lost)


def test_each_restore_makes_a_task_ask_again_even_before_it_has_arrived() -> None:
    ann = Node("ann", Clock())
    running = ann.store.running
    task_id = ann.submit(ann)
    assert ann.store.received.get(task_id) is None
    for _ in range(2):
        running.hold_unfinished("restored")
        running.load()
        assert running.must_ask_again(task_id)
        with ann.db.transaction():
            running.allow_changes(task_id)


def test_task_that_a_restored_node_refuses_may_have_run() -> None:
    clock = Clock()
    ann, bob = Node("ann", clock), Node("bob", clock)
    image = bob.db.image()
    linked(ann, bob)
    started = ann.submit(bob)
    pass_time(1.0, ann, bob)  # for the receipt
    unlinked(ann, bob)
    bob.db.restore(image)
    bob.restart()
    bob.policy.refusals["echo"] = "no right a2a:echo"
    linked(ann, bob)
    later = ann.submit(bob)
    deliver(ann, bob)

    views = [ann.tasks.views.get(task_id) for task_id in (started, later)]
    assert [(view.is_ended, view.never_ran) for view in views] == [(True, False), (True, True)]


def test_only_the_last_two_restores_are_remembered():
    bob = Node("bob", Clock())
    for restored_ms in (10, 20, 30, 40):
        bob.store.running.hold_sent_before(restored_ms)
    bob.store.running.undo_hold_sent_before()
    assert bob.db.rows("SELECT restored_ms FROM tasks_restores") == [(30,)]
