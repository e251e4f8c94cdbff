"""A task that has begun may outlive its signed expiry, and still runs only once."""

import json

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from identity.envelope import open_envelope
from identity.keys import Did
from sync.clock import DAY_MS
from sync.tasks import dialogue, messages, receiver
from sync.tasks.events import MailRead, TaskLimits, TaskParked, TaskPosted
from sync.tasks.label_bits import LabelBits
from sync.tasks.lifetime import LOST, split_mark, subtask_expiry_ms, with_mark
from sync.tasks.messages import BODY_BYTES_MAX, TaskBody
from sync.tasks.parked import NEVER_MS
from sync.tasks.questions import reply_key
from sync.tasks.sender import Origin
from sync.tasks.states import TaskState
from tests.sync.task_nodes import (
    NETWORK,
    START_MS,
    linked,
    pair,
    pass_time,
    ready,
    state,
    unlinked,
)

END_MS = START_MS + 30 * DAY_MS
TRACE = f"00-{'a' * 32}-{'b' * 16}-01"


def sleep(days, *nodes):
    nodes[0].clock.mono_s += days * DAY_MS / 1_000
    pass_time(1, *nodes)


def reboot(node, other, image=None):
    unlinked(node, other)
    if image is not None:
        node.db.restore(image)
    node.restart()
    ready(node)
    linked(node, other)
    pass_time(1, node, other)


def park(bob, task_id):
    with bob.db.transaction():
        bob.store.received.park(task_id, keys=[reply_key(task_id)], until_ms=NEVER_MS, why="a bell")
    del bob.running[task_id]
    bob.handle(TaskParked(task_id))


def begun(ann, bob, **order):
    linked(ann, bob)
    task_id = ann.submit(bob, **{"extends_to_ms": END_MS} | order)
    pass_time(1, ann, bob)
    return task_id


def opened(send):
    return open_envelope(send.data, network=NETWORK, me=send.peer, now_ms=START_MS)


def code(node, task_id):
    return json.loads(node.tasks.views.get(task_id).result)["metadata"]["code"]


@pytest.mark.parametrize("restarts", ["ann", "bob"])
def test_question_is_answered_on_day_twelve_after_a_restart(restarts):
    ann, bob = pair()
    task_id = begun(ann, bob)
    assert bob.running[task_id].expires_ms == END_MS
    bob.ask(task_id, "Which city?")
    park(bob, task_id)
    sleep(12, ann, bob)
    reboot(*((ann, bob) if restarts == "ann" else (bob, ann)))
    assert [node.tasks.views.get(task_id).expires_ms for node in (ann, bob)] == [END_MS] * 2
    ann.reply(task_id, "Paris")
    pass_time(1, ann, bob)
    bob.finish(task_id)
    pass_time(1, ann, bob)
    assert (state(ann, task_id), ann.is_conserved()) == (TaskState.COMPLETED, True)


def test_question_reply_and_result_each_wait_days_for_a_link():
    ann, bob = pair()
    task_id = begun(ann, bob)
    for step in (
        lambda: bob.ask(task_id, "Which city?"),
        lambda: ann.reply(task_id, "Paris"),
        lambda: bob.finish(task_id, bob.tasks.views.reply_to(task_id, 0)),
    ):
        unlinked(ann, bob)
        step()
        sleep(9, ann, bob)
        linked(ann, bob)
        pass_time(1, ann, bob)
    assert "Paris" in ann.tasks.views.get(task_id).result


def test_cancellation_waits_days_for_a_link():
    ann, bob = pair()
    task_id = begun(ann, bob)
    park(bob, task_id)
    unlinked(ann, bob)
    ann.cancel(task_id)
    sleep(12, ann, bob)
    linked(ann, bob)
    pass_time(1, ann, bob)
    assert state(ann, task_id) is state(bob, task_id) is TaskState.CANCELED


def test_waiting_task_expires_on_day_thirty():
    ann, bob = pair()
    task_id = begun(ann, bob, extends_to_ms=END_MS + DAY_MS)
    park(bob, task_id)
    sleep(29.9, ann, bob)
    assert state(ann, task_id) is TaskState.WORKING
    sleep(0.1, ann, bob)
    assert code(ann, task_id) == "timeout"


def test_receiver_limits_the_time_in_a_mark():
    ann, bob = pair()
    ann.limits = TaskLimits(life_ms_max=90 * DAY_MS)
    ann.restart()
    task_id = begun(ann, bob, extends_to_ms=START_MS + 90 * DAY_MS)
    assert bob.running[task_id].expires_ms == END_MS


def test_task_that_has_not_begun_expires_after_a_day_and_a_finished_one_is_deleted():
    ann, bob = pair()
    finished = begun(ann, bob)
    bob.finish(finished)
    first, queued = begun(ann, bob), begun(ann, bob)
    sleep(1, ann, bob)
    assert (bob.begun, code(ann, queued)) == ([finished, first], "expired")
    assert bob.store.received.get(finished) is None
    assert ann.store.sent.get(finished).expires_ms == START_MS + DAY_MS


@pytest.mark.parametrize("has_calls", [True, False])
def test_interrupted_task_continues_after_two_days_only_if_it_made_a_call(has_calls):
    ann, bob = pair()
    task_id = begun(ann, bob)
    if has_calls:
        with bob.db.transaction():
            bob.store.running.remember(task_id, 0, b"hash", b"answer")
    bob.clock.mono_s += 2 * 86_400
    reboot(bob, ann)
    assert state(ann, task_id) is (TaskState.WORKING if has_calls else TaskState.REJECTED)
    assert (task_id in bob.running) is has_calls


@pytest.mark.parametrize("way", ["link", "mail"])
def test_task_that_a_restored_receiver_has_lost_is_unknown_and_does_not_run_again(way):
    ann, bob = pair()
    backup = bob.db.image()
    task_id = begun(ann, bob)
    envelope = opened(ann.store.outbox.after(bob.me, 0, 1)[0])
    sleep(12, ann, bob)
    if way == "mail":
        bob.db.restore(backup)
        bob.restart()
        linked(bob)
        bob.handle(TaskPosted(envelope), MailRead())
        bob.epoch -= 1  # so that the task is not also resent on the link
        linked(ann, bob)
        pass_time(1, ann, bob)
    else:
        reboot(bob, ann, backup)
    assert (code(ann, task_id), ann.tasks.views.get(task_id).reason) == ("unknown", LOST)
    assert (bob.begun, ann.is_conserved()) == ([task_id], True)


def test_receiver_whose_clock_is_ahead_does_not_end_a_new_task():
    ann, bob = pair()
    bob.clock = type(bob.clock)(ahead_ms=2 * DAY_MS)
    linked(ann, bob)
    task_id = ann.submit(bob, extends_to_ms=END_MS)
    bob.receive(ann, ann.wire.pop().data)
    ann.receive(bob, bob.wire.pop().data)
    assert (state(ann, task_id), bob.begun) == (TaskState.SUBMITTED, [])


@pytest.mark.parametrize("was_sent", [True, False])
def test_sender_without_a_receipt_cancels_a_task_that_may_have_arrived(was_sent):
    ann, bob = pair()
    if was_sent:
        linked(ann, bob)
    task_id = ann.submit(bob, extends_to_ms=END_MS)
    for send in ann.wire:
        bob.receive(ann, send.data)
    unlinked(ann, bob)
    sleep(3, ann, bob)
    assert (state(ann, task_id), ann.store.sent.get(task_id).cancel) == (TaskState.FAILED, was_sent)
    linked(ann, bob)
    pass_time(1, ann, bob)
    assert bob.stopped == [task_id] * was_sent


def test_question_without_a_receipt_proves_that_the_task_arrived():
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob, extends_to_ms=END_MS)
    bob.receive(ann, ann.wire.pop().data)
    bob.ask(task_id, "Which city?")
    ann.receive(bob, bob.wire.pop().data)
    unlinked(ann, bob)
    sleep(3, ann, bob)
    assert state(ann, task_id) is TaskState.INPUT_REQUIRED


@pytest.mark.parametrize("is_known", [True, False])
def test_day_remains_with_a_peer_that_ignores_the_mark(is_known):
    ann, bob = pair()
    old = {bob.me} if is_known else set()
    ann.tasks.lifetimes.peer_lacks_support.fill(old.__contains__)
    task_id = ann.submit(bob, extends_to_ms=END_MS)
    assert (b"extendsTo" in ann.store.outbox.after(bob.me, 0, 1)[0].data) is not is_known
    old.add(bob.me)
    linked(ann, bob)
    pass_time(1, ann, bob)
    assert ann.tasks.views.get(task_id).expires_ms == START_MS + DAY_MS


def test_subtask_that_a_restored_parent_sends_again_after_days_does_not_run_twice():
    ann, bob = pair()
    backup = ann.db.image()
    subtask = {"origin": Origin(bytes(32), 0), "chain": (f"{Did(ann.me)}/boss",)}
    first = begun(ann, bob, **subtask)
    bob.finish(first)
    pass_time(1, ann, bob)
    sleep(12, ann, bob)
    assert bob.store.received.get(first) is None
    reboot(ann, bob, backup)
    assert (code(ann, begun(ann, bob, **subtask)), bob.begun) == ("unknown", [first])
    sleep(19, ann, bob)
    assert not bob.db.value("SELECT count(*) FROM tasks_used_ids")


@pytest.mark.parametrize(
    ("parent_order", "day", "signed_day"),
    [({}, 0.5, 1.5), ({}, 12, 13), ({}, 29.5, 30), ({"is_lasting": True}, 1, 7)],
)
def test_subtask_gets_a_day_to_begin_and_never_outlives_its_parent(parent_order, day, signed_day):
    ann, bob = pair()
    parent = begun(ann, bob, **parent_order)
    sleep(day, ann, bob)
    expires_ms = subtask_expiry_ms(bob.store.received.get(parent), END_MS)
    subtask = bob.submit(ann, origin=Origin(parent, 0), expires_ms=expires_ms, extends_to_ms=END_MS)
    row = bob.store.sent.get(subtask)
    assert row.expires_ms == pytest.approx(START_MS + signed_day * DAY_MS, abs=5_000)
    assert row.latest_expiry_ms == END_MS


@pytest.mark.parametrize("day", [2, 29])
def test_subtask_of_a_cleanup_may_begin_for_as_long_as_the_cleanup_lasts(day):
    ann, bob = pair()
    parent = begun(ann, bob)
    sleep(day, ann, bob)
    with bob.db.transaction():
        bob.tasks.cleanups.begin(bob.store.received.get(parent), "why", bob.clock.now.wall_ms)
    ends_ms = bob.tasks.cleanups.due()[parent]
    signed_ms = subtask_expiry_ms(bob.store.received.get(parent), ends_ms)
    subtask = bob.submit(ann, origin=Origin(parent, 0), expires_ms=signed_ms, extends_to_ms=ends_ms)
    assert bob.store.sent.get(subtask).expires_ms == ends_ms


@pytest.mark.parametrize(
    "order",
    [
        {},
        {"metadata": {"price": 1.50}, "traceparent": TRACE},
        {"is_attended": True},
        {"label": LabelBits(outside=True, private=False), "traceparent": TRACE},
        {"client": "editor"},
    ],
)
def test_mark_changes_neither_the_message_nor_its_hash_nor_the_signed_expiry(order):
    seen = []
    for extends_to_ms in (0, END_MS):
        ann, bob = pair()
        task_id = begun(ann, bob, message_id="m", extends_to_ms=extends_to_ms, **order)
        row = bob.store.received.get(task_id)
        assert row.extends_to_ms == extends_to_ms
        seen.append((row.message, row.body_hash, row.expires_ms, bob.running[task_id].is_attended))
    assert seen[0] == seen[1]


def test_task_without_room_for_the_mark_is_sent_without_it():
    ann, bob = pair()
    empty = TaskBody("echo", "m", (), messages.user_message(messages.text_parts(""), "m"))
    task_id = begun(ann, bob, text="x" * (BODY_BYTES_MAX - len(empty.encode()) - 9), message_id="m")
    assert bob.running[task_id].expires_ms == START_MS + DAY_MS
    assert ann.tasks.views.get(task_id).expires_ms == START_MS + DAY_MS


KEYS = st.sampled_from(["akshi", "metadata", "extendsTo", "a"])
VALUES = st.recursive(st.integers(1, 9) | KEYS, lambda inner: st.dictionaries(KEYS, inner))


@settings(max_examples=100, derandomize=True)
@given(st.dictionaries(KEYS.filter(lambda key: key != "akshi"), VALUES))
@example({"a": {"a": 1, "extendsTo": 5}})
def test_metadata_cannot_imitate_or_disturb_the_mark(metadata):
    bare = messages.user_message(messages.text_parts("hello"), "m")
    message = dialogue.with_metadata(bare, metadata)
    assert split_mark(message) == (message, 0)
    marked = with_mark(message, END_MS)
    assert json.loads(marked)["metadata"] == metadata | {"akshi": {"extendsTo": END_MS}}
    assert split_mark(marked) == (message, END_MS)


def test_receipt_has_the_hash_of_a_peer_that_counts_the_mark_as_content(monkeypatch):
    monkeypatch.setattr(receiver, "without_mark", lambda body, *_: (body, 0))
    ann, bob = pair()
    old, hashes = set(), []
    ann.tasks.lifetimes.peer_lacks_support.fill(old.__contains__)
    ann.tasks._outbox.observer.result_received = lambda task, *_: hashes.append(task.body_hash)
    task_id = ann.submit(bob, extends_to_ms=END_MS)
    old.add(bob.me)
    linked(ann, bob)
    pass_time(1, ann, bob)
    bob.finish(task_id)
    pass_time(1, ann, bob)
    assert hashes == [bob.store.received.get(task_id).body_hash]


@pytest.mark.parametrize(
    "order",
    [
        {"traceparent": TRACE},
        {"is_attended": True},
        {"label": LabelBits(outside=True, private=False)},
        {"client": "editor"},
    ],
)
def test_both_nodes_receipts_have_the_same_hash_of_the_request(order):
    ann, bob = pair()
    hashes = []
    ann.tasks._outbox.observer.result_received = lambda task, *_: hashes.append(task.body_hash)
    task_id = begun(ann, bob, message_id="m", extends_to_ms=END_MS, **order)
    bob.finish(task_id)
    pass_time(1, ann, bob)
    assert hashes == [bob.store.received.get(task_id).body_hash]
