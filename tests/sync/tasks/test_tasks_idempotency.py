"""Idempotency of task submission, and recovery from failed transactions."""

import pytest

from identity.cbor import dumps
from identity.envelope import Kind, open_envelope
from sync import errors
from sync.tasks.events import AttemptEnded, EnvelopeArrived
from sync.tasks.messages import Completed, split_traceparent, text_parts
from sync.tasks.running import DELETED_AT_ONCE
from sync.tasks.sender import Origin
from sync.tasks.states import TaskState
from tests.sync.task_nodes import (
    NETWORK,
    arrived,
    deliver,
    forged,
    handle_and_fail,
    last_receipt,
    linked,
    pair,
    pass_time,
    ready,
    state,
)


def test_repeated_call_from_the_same_task_creates_one_subtask() -> None:
    ann, bob = pair()
    origin = Origin(b"t" * 32, 7)
    first = ann.submit(bob, "hello", origin=origin)
    assert ann.submit(bob, "hello again", origin=origin) == first
    assert ann.submit(bob, "hello", origin=Origin(b"t" * 32, 8)) != first
    assert ann.tasks.views.ledger(bob.me).sent == 2
    assert ann.tasks.views.get(first).message_id == origin.message_id
    assert ann.tasks.views.why(first, ann.clock.now)["made_by_call"] == 7


def test_repeated_message_id_returns_same_task_unless_content_differs() -> None:
    ann, bob = pair()
    first = ann.submit(bob, "hello", message_id="mine")
    assert ann.submit(bob, "hello", message_id="mine") == first
    assert ann.submit(bob, "hello", agent="other", message_id="mine") != first
    with pytest.raises(errors.SubmitRefused, match="'mine' was already used"):
        ann.submit(bob, "other words", message_id="mine")
    assert ann.tasks.views.ledger(bob.me).sent == 2


def test_reused_id_of_a_client_is_quoted_as_the_client_gave_it() -> None:
    ann, bob = pair()
    first = ann.submit(bob, "tea", message_id="PO-17", client="shop")
    with pytest.raises(errors.SubmitRefused, match=f"'PO-17' was already used .* {first.hex()}"):
        ann.submit(bob, "coffee", message_id="PO-17", client="shop")


def test_a_message_that_is_repeated_in_another_trace_is_the_same_task() -> None:
    """Clients begin a new span for each attempt."""
    ann, bob = pair()
    linked(ann, bob)
    traces = ("", *(f"00-{digit * 32}-{digit * 16}-01" for digit in "12"))
    sent = {ann.submit(bob, "hello", message_id="mine", traceparent=trace) for trace in traces}
    assert len(sent) == 1
    second = ann.submit(bob, "hello", message_id="yours", traceparent=traces[1])
    deliver(ann, bob)
    bob.receive(ann, forged(ann, bob, "hello", "yours"))
    assert last_receipt(bob)[0] == 3, "busy, and no conflict"
    received = bob.store.received.get(second)
    assert received is not None
    assert split_traceparent(received.message)[1] == traces[1]


def test_message_id_reused_with_other_content_is_a_permanent_conflict() -> None:
    ann, bob = pair()
    linked(ann, bob)
    first = ann.submit(bob, "hello", message_id="mine")
    deliver(ann, bob)
    copy = forged(ann, bob, "other words", "mine")
    for _ in range(2):
        bob.receive(ann, copy)
        disposition, reason = last_receipt(bob)
        assert disposition == 5
        assert first.hex() in reason
    assert bob.begun == [first]


def test_one_message_in_two_envelopes_is_done_once_and_answered_twice() -> None:
    ann, bob = pair()
    linked(ann, bob)
    first = ann.submit(bob, "hello", message_id="mine")
    deliver(ann, bob)
    copy = forged(ann, bob, "hello", "mine")
    bob.receive(ann, copy)
    assert last_receipt(bob)[0] == 3, "busy: the first is being worked on"
    bob.finish(first, "world")
    bob.wire.clear()
    bob.receive(ann, copy)
    results = [send for send in bob.wire if send.id is not None]
    envelope = open_envelope(
        results[-1].data, network=NETWORK, me=ann.me, now_ms=ann.clock.now.wall_ms
    )
    assert envelope.in_reply_to != first
    assert b"world" in envelope.body
    assert envelope.in_reply_to.hex().encode() in envelope.body  # type: ignore[union-attr]
    assert bob.begun == [first]


def test_stored_answers_of_a_long_task_are_all_deleted_after_it_ends() -> None:
    ann, bob = pair()
    linked(ann, bob)
    task = ann.submit(bob)
    deliver(ann, bob)
    with bob.db.transaction():
        for number in range(2 * DELETED_AT_ONCE + 1):
            bob.store.running.remember(task, number, b"", b"o")
    pass_time(1, ann, bob)  # the next sweep is now a minute away
    bob.finish(task, "world")
    pass_time(1, ann, bob)
    assert bob.db.value("SELECT count(*) FROM task_calls") == 0


def test_failed_transaction_leaves_engine_consistent_with_the_store() -> None:
    """The store rolled back, so the engine must also: the attempt is started again later."""
    ann, bob = pair()
    linked(ann, bob)
    kept = ann.submit(bob)
    deliver(ann, bob)
    lost = ann.submit(bob, agent="other")
    data = ann.wire.pop().data
    envelope = open_envelope(data, network=NETWORK, me=bob.me, now_ms=bob.clock.now.wall_ms)
    ready(bob, "other")
    with pytest.raises(ZeroDivisionError):
        handle_and_fail(bob, EnvelopeArrived(ann.me, envelope))
    with bob.db.transaction():
        bob.perform(bob.tasks.load(bob.clock.now))
    assert list(bob.running) == [kept]
    with pytest.raises(errors.UnknownTask):
        bob.tasks.views.get(lost)
    pass_time(3, ann, bob)
    assert list(bob.running) == [kept, lost]


def test_attempt_end_in_failed_transaction_is_retried_without_rerun() -> None:
    """Storage was full. Meanwhile, the agent has fewer slots, or other tasks are next."""
    ann, bob = pair()
    linked(ann, bob)
    bob.policy.slot_count = 2
    ended, other = ann.submit(bob), ann.submit(bob)
    deliver(ann, bob)
    assert list(bob.running) == [ended, other]
    bob.policy.slot_count = 1
    with pytest.raises(ZeroDivisionError):
        handle_and_fail(bob, AttemptEnded(ended, Completed(text_parts("done"))))
    with bob.db.transaction():
        bob.perform(bob.tasks.load(bob.clock.now))
    bob.finish(ended)
    bob.finish(other)
    pass_time(3, ann, bob)
    assert state(ann, ended) is TaskState.COMPLETED
    assert bob.begun == [ended, other]


def test_task_is_resent_if_its_receipt_was_rolled_back() -> None:
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob)
    receipt = arrived(bob, ann, Kind.RECEIPT, dumps({1: [[task_id, 0, ""]]}), b"r" * 32)
    ann.wire.clear()
    with pytest.raises(ZeroDivisionError):
        handle_and_fail(ann, receipt)
    with ann.db.transaction():
        ann.perform(ann.tasks.load(ann.clock.now))
    assert [send.id for send in ann.wire] == [task_id], "offered again"
