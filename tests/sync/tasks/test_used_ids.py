"""A message ID that a caller chose outlives its task."""

import json

import pytest

from sync.clock import DAY_MS
from sync.errors import SubmitRefused
from sync.tasks.events import TaskLimits
from sync.tasks.sender import Origin
from sync.tasks.states import TaskState
from tests.sync.task_nodes import Node, deliver, linked, pair, pass_time, ready


def connected(**limits):
    ann, bob = pair(TaskLimits(**limits))
    linked(ann, bob)
    return ann, bob


def run(ann, bob, **order):
    if client := order.get("client"):
        order["chain"] = (str(ann.key.did), f"{ann.key.did}/client.{client}")
    task_id = ann.submit(bob, **order)
    deliver(ann, bob)
    bob.finish_all()
    pass_time(2, ann, bob)
    return task_id


def let_days_pass(days, *nodes):
    nodes[0].clock.mono_s += days * DAY_MS / 1_000
    for node in nodes:
        node.wake()
    pass_time(1_300, *nodes)
    assert not any(node.db.value("SELECT 1 FROM tasks_sent") for node in nodes)
    assert not any(node.db.value("SELECT 1 FROM tasks_received") for node in nodes)


@pytest.mark.parametrize("client", [None, "shop"])
def test_repeated_id_is_refused_for_a_year_after_its_task_was_deleted(client):
    ann, bob = connected()
    run(ann, bob, message_id="PO-17", client=client)
    for days in 8, 356:
        let_days_pass(days, ann, bob)
        with pytest.raises(SubmitRefused, match=r"'PO-17'.*result is no longer stored"):
            run(ann, bob, message_id="PO-17", client=client)
        ann.restart()
        linked(ann, bob)
    assert len(bob.begun) == 1
    assert b"PO-17" not in ann.db.image() + bob.db.image()
    let_days_pass(3, ann, bob)
    assert not any(node.db.value("SELECT 1 FROM tasks_used_ids") for node in (ann, bob))
    run(ann, bob, message_id="PO-17", client=client)
    assert len(bob.begun) == 2


def test_id_stays_free_for_other_callers_agents_and_nodes():
    ann, bob = connected()
    ready(bob, "other")
    run(ann, bob, message_id="PO-17")
    let_days_pass(8, ann, bob)
    run(ann, bob, message_id="PO-17", client="shop")
    run(ann, bob, message_id="PO-17", agent="other")
    assert len(bob.begun) == 3
    assert ann.submit(Node("cat", ann.clock), message_id="PO-17")


@pytest.mark.parametrize("client", [None, "shop"])
def test_receiver_does_not_run_an_id_again_that_its_sender_has_forgotten(client):
    ann, bob = connected()
    backup = ann.db.image()
    run(ann, bob, message_id="PO-17", client=client)
    let_days_pass(8, ann, bob)
    ann.db.restore(backup)
    ann.restart()
    linked(ann, bob)
    view = ann.tasks.views.get(run(ann, bob, message_id="PO-17", client=client), "sent")
    assert len(bob.begun) == 1
    assert view.state is TaskState.FAILED
    assert json.loads(view.result)["metadata"]["code"] == "unknown"
    assert "result is no longer stored" in view.result


def test_generated_ids_are_not_kept():
    ann, bob = connected()
    run(ann, bob)
    run(ann, bob, message_id="3f0c~auto")
    run(ann, bob, message_id="3f0c~auto-7-1", client="shop")
    run(ann, bob, origin=Origin(bytes(32), 0), chain=(f"{ann.key.did}/buyer",))
    let_days_pass(8, ann, bob)
    assert len(bob.begun) == 4
    assert not any(node.db.value("SELECT 1 FROM tasks_used_ids") for node in (ann, bob))


def test_caller_over_the_limit_displaces_only_its_own_oldest_ids():
    ann, bob = connected(used_ids_max=2)
    run(ann, bob, message_id="owner's")
    for message_id in "abc":
        run(ann, bob, message_id=message_id, client="shop")
    let_days_pass(8, ann, bob)
    assert [node.db.value("SELECT count(*) FROM tasks_used_ids") for node in (ann, bob)] == [3, 2]
    for message_id, client in ("owner's", None), ("b", "shop"), ("c", "shop"):
        with pytest.raises(SubmitRefused):
            run(ann, bob, message_id=message_id, client=client)
    run(ann, bob, message_id="a", client="shop")
    assert len(bob.begun) == 5


def test_hashes_of_an_id_differ_between_nodes():
    ann, bob = connected()
    cat = Node("cat", ann.clock)
    linked(cat, bob)
    for sender in ann, cat:
        run(sender, bob, message_id="PO-17")
    let_days_pass(8, ann, bob, cat)
    assert len({node.db.value("SELECT mark FROM tasks_used_ids") for node in (ann, cat)}) == 2
