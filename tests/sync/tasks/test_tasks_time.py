"""Expiry and clock jumps: no task starts late or is revived, and every outcome is reported."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from identity.envelope import open_envelope
from sync import errors
from sync.clock import EARLIEST_MS, SettledClock
from sync.messages import LinkUp
from sync.tasks.events import EnvelopeArrived, TaskLimits
from sync.tasks.sender import Origin
from sync.tasks.states import TaskState
from tests.sync.task_nodes import (
    NETWORK,
    START_MS,
    arrived_again,
    deliver,
    last_receipt,
    linked,
    pair,
    pass_time,
    ready,
    state,
    unlinked,
)

pytestmark = pytest.mark.slow("long")

DAY_S = 86_400.0
HOUR_MS = 3_600_000


def test_unacknowledged_task_expires_and_is_reported() -> None:
    ann, bob = pair()
    task_id = ann.submit(bob, expires_ms=START_MS + 60_000)
    pass_time(59.9, ann)
    assert state(ann, task_id) is TaskState.SUBMITTED
    pass_time(0.2, ann)
    assert state(ann, task_id) is TaskState.FAILED
    ledger = ann.tasks.views.ledger(bob.me)
    assert (ledger.queued, ledger.expired) == (0, 1)
    assert ann.tasks.views.get(task_id).is_ended


def test_late_result_replaces_the_expiry_report() -> None:
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob, expires_ms=START_MS + 60_000)
    send = ann.wire.pop()
    unlinked(ann, bob)
    bob.receive(ann, send.data)
    bob.finish(task_id)
    pass_time(61, ann, bob)
    assert ann.tasks.views.ledger(bob.me).expired == 1
    linked(ann, bob)
    pass_time(1, ann, bob)
    assert state(ann, task_id) is TaskState.COMPLETED
    ledger = ann.tasks.views.ledger(bob.me)
    assert (ledger.acknowledged, ledger.expired) == (1, 0)


def test_a_task_that_waited_past_its_expiry_is_never_started() -> None:
    ann, bob = pair()
    linked(ann, bob)
    first = ann.submit(bob)
    late = ann.submit(bob, expires_ms=START_MS + 60_000)
    pass_time(61, ann, bob)
    assert state(ann, late) is TaskState.REJECTED
    bob.finish(first)
    assert bob.begun == [first]


def test_expired_task_is_not_started_from_the_queue() -> None:
    ann, bob = pair()
    linked(ann, bob)
    first = ann.submit(bob)
    late = ann.submit(bob, expires_ms=START_MS + 60_000)
    deliver(ann, bob)
    bob.clock.mono_s = 60.0
    bob.finish(first)
    assert bob.begun == [first]
    assert state(bob, late) is TaskState.REJECTED
    assert bob.store.clock_high_ms() >= START_MS + 60_000, "stored, for a decision hung on it"


def test_replay_of_deleted_task_is_refused_even_if_clock_is_reset() -> None:
    """Even if the stored clock is lost, the peer's account records how far it was purged."""
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob, expires_ms=START_MS + 60_000)
    copy = arrived_again(ann, bob)
    deliver(ann, bob)
    bob.finish(task_id)
    pass_time(1_300, ann, bob)
    with pytest.raises(errors.UnknownTask):
        bob.tasks.views.get(task_id)
    bob.clock.mono_s = 0.0
    with bob.db.transaction():
        bob.db.execute("UPDATE tasks_clock SET high_ms = 0")
    bob.restart()
    ready(bob)
    bob.handle(LinkUp(ann.me), copy)
    assert bob.begun == [task_id]
    assert last_receipt(bob)[0] == 6


@pytest.mark.parametrize("role", ["sender", "receiver"])
def test_clock_is_stored_exactly_when_it_expires_a_task(role: str) -> None:
    ann, bob = pair()
    linked(ann, bob)
    pass_time(0.1, ann, bob)
    ann.submit(bob, expires_ms=START_MS + 500)
    copy = arrived_again(ann, bob)
    ann.wire.clear()
    ann.clock.mono_s = 0.6
    if role == "sender":
        ann.wake()
        assert ann.store.clock_high_ms() == START_MS + 600
    else:
        bob.handle(copy)
        assert last_receipt(bob)[0] == 6
        bob.clock.mono_s = 0.4
        bob.handle(copy)
        assert not bob.begun


def test_task_is_reported_as_unknown_if_the_peer_never_answers() -> None:
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob)
    pass_time(1, ann, bob)
    unlinked(ann, bob)
    pass_time(DAY_S + 3_500, ann)
    assert state(ann, task_id) is TaskState.WORKING
    pass_time(200, ann)
    assert '"code":"unknown"' in (ann.tasks.views.get(task_id).result or "")
    assert ann.tasks.views.ledger(bob.me).acknowledged == 1
    assert ann.is_conserved()


def test_expired_tasks_stay_expired_if_the_clock_is_set_back() -> None:
    """The clock jumps an hour ahead and back. Expired tasks stay expired, even after a restart."""
    ann, bob = pair()
    linked(ann, bob)
    bob.clock.ahead_ms = 3_600_000
    pass_time(61, ann, bob)
    bob.clock.ahead_ms = 0
    bob.restart()
    bob.handle(LinkUp(ann.me))
    ready(bob)
    short = ann.submit(bob, expires_ms=ann.store.clock_high_ms() + 60_000)
    assert ann.wire
    data = ann.wire[0].data
    envelope = open_envelope(data, network=NETWORK, me=bob.me, now_ms=bob.clock.now.wall_ms)
    bob.clock.ahead_ms = 3_600_000 + 61_000 + 60_000
    bob.handle(EnvelopeArrived(ann.me, envelope))
    bob.clock.ahead_ms = 0
    assert short not in bob.running
    assert last_receipt(bob)[0] == 6
    bob.handle(EnvelopeArrived(ann.me, envelope))
    assert short not in bob.running


def test_brief_forward_clock_jump_expires_no_waiting_task() -> None:
    """This covers sent tasks, queued tasks, and finished tasks that are still to be read."""
    ann, bob = pair()
    ann.clock.ahead_ms = right_ms = EARLIEST_MS - START_MS
    ann.settled_ms = bob.settled_ms = SettledClock(lambda: ann.clock.now).ms
    for node in (ann, bob):
        node.restart()
    ready(bob)
    linked(ann, bob)
    done = ann.submit(bob)
    deliver(ann, bob)
    bob.finish(done)
    pass_time(1, ann, bob)
    first, second = ann.submit(bob), ann.submit(bob)
    deliver(ann, bob)
    unlinked(ann, bob)
    unsent = ann.submit(bob)
    ann.clock.ahead_ms = right_ms + 30 * 24 * HOUR_MS
    pass_time(700, ann, bob)
    bob.finish(first)
    assert second not in bob.running, "by this clock it has expired"
    ann.clock.ahead_ms = right_ms
    pass_time(61, ann, bob)
    assert second in bob.running
    assert state(ann, done) is TaskState.COMPLETED
    assert state(ann, unsent) is TaskState.SUBMITTED
    linked(ann, bob)
    for task_id in (second, unsent):
        pass_time(1, ann, bob)
        bob.finish(task_id)
    pass_time(1, ann, bob)
    assert {state(ann, task_id) for task_id in (second, unsent)} == {TaskState.COMPLETED}


def test_envelope_signed_while_the_clock_was_ahead_arrives_after_its_correction() -> None:
    """Peers reject envelopes dated in the future, and the clock may have been years ahead."""
    ann, bob = pair()
    right_ms = ann.clock.ahead_ms = EARLIEST_MS - START_MS
    bob.policy.slot_count = 2
    linked(ann, bob)
    answered, cancelled = ann.submit(bob), ann.submit(bob)
    deliver(ann, bob)
    ann.clock.ahead_ms += 1_000 * 24 * HOUR_MS
    bob.finish(answered)
    ann.cancel(cancelled)
    late = ann.submit(bob)
    ann.clock.ahead_ms = right_ms
    pass_time(10, ann, bob)
    assert state(ann, answered) is TaskState.COMPLETED
    assert bob.stopped == [cancelled]
    assert state(ann, late) is TaskState.FAILED
    assert "send it again" in ann.tasks.views.get(late).reason
    bob.finish_all()
    again = ann.submit(bob)
    pass_time(10, ann, bob)
    assert again in bob.running
    assert ann.is_conserved()
    assert bob.store.outbox.last_number() == 0


def test_clock_that_stays_ahead_for_an_hour_expires_tasks() -> None:
    ann, bob = pair()
    ann.settled_ms = SettledClock(lambda: ann.clock.now).ms
    ann.restart()
    task_id = ann.submit(bob)
    ann.clock.ahead_ms = 2 * 24 * HOUR_MS
    pass_time(3_500, ann)
    assert state(ann, task_id) is TaskState.SUBMITTED
    pass_time(200, ann)
    assert state(ann, task_id) is TaskState.FAILED


def test_finished_tasks_are_deleted_after_a_week_but_still_counted() -> None:
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob)
    deliver(ann, bob)
    bob.finish(task_id)
    pass_time(1, ann, bob)
    pass_time(7 * DAY_S + 700, ann, bob)
    for node in (ann, bob):
        with pytest.raises(errors.UnknownTask):
            node.tasks.views.get(task_id)
    assert ann.tasks.views.ledger(bob.me).sent == 1
    assert ann.is_conserved()


def test_subtask_is_not_deleted_while_its_parent_runs() -> None:
    """Otherwise a later attempt of the parent would create it again."""
    ann, bob = pair(TaskLimits(finished_rows_max=0))
    ready(ann)
    linked(ann, bob)
    maker = ann.submit(ann)
    deliver(ann, bob)
    made = ann.submit(bob, origin=Origin(maker, 0))
    deliver(ann, bob)
    bob.finish(made)
    pass_time(700, ann, bob)
    assert ann.submit(bob, origin=Origin(maker, 0)) == made
    ann.finish(maker)
    pass_time(700, ann, bob)
    with pytest.raises(errors.UnknownTask):
        ann.tasks.views.get(made)


def test_undelivered_result_is_abandoned_after_a_week() -> None:
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob)
    deliver(ann, bob)
    unlinked(ann, bob)
    bob.finish(task_id)
    pass_time(7 * DAY_S + 700, bob)
    account = bob.store.peer(ann.me)
    assert (account.owed, account.owed_bytes) == (0, 0)


def test_running_task_is_not_ended_by_the_engine_at_its_expiry() -> None:
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob, expires_ms=START_MS + 60_000)
    pass_time(100, ann, bob)
    assert task_id in bob.running
    bob.finish(task_id)
    pass_time(1, ann, bob)
    assert state(ann, task_id) is TaskState.COMPLETED


def test_unacknowledged_cancel_is_eventually_abandoned() -> None:
    ann, bob = pair()
    task_id = ann.submit(bob)
    ann.cancel(task_id)
    assert ann.store.peer(bob.me).owed == 1
    pass_time(DAY_S + 3_600 + 700, ann)
    assert ann.store.peer(bob.me).owed == 0
    assert state(ann, task_id) is TaskState.CANCELED


STEPS = st.sampled_from([-87_600, -48, -1, 0, 1, 48, 87_600]).map(lambda hours: hours * HOUR_MS)


@settings(deadline=None)
@given(steps=st.lists(st.tuples(STEPS, st.booleans()), max_size=6))
def test_tasks_work_again_once_the_clock_is_corrected(
    steps: list[tuple[int, bool]],
) -> None:
    """The clock jumps either way by an hour or ten years, with tasks and restarts in between."""
    ann, bob = pair()
    linked(ann, bob)
    right_ms = EARLIEST_MS + 20 * 365 * 24 * HOUR_MS - START_MS
    for ahead_ms, restarts in steps:
        ann.clock.ahead_ms = right_ms + ahead_ms
        ann.submit(bob)
        pass_time(700, ann, bob)
        bob.finish_all()
        if restarts:
            unlinked(ann, bob)
            bob.restart()
            ready(bob)
            linked(ann, bob)
    ann.clock.ahead_ms = right_ms
    pass_time(61, ann, bob)
    bob.finish_all()
    task_id = ann.submit(bob, expires_ms=ann.clock.now.wall_ms + 60_000)
    pass_time(1, ann, bob)
    bob.finish_all()
    pass_time(1, ann, bob)
    assert state(ann, task_id) is TaskState.COMPLETED


@pytest.mark.parametrize("fast_at_arrival_ms", [0, 23 * HOUR_MS])
def test_finished_task_does_not_run_again_after_a_future_date(fast_at_arrival_ms: int) -> None:
    ann, bob = pair()
    right_ms = ann.clock.ahead_ms = EARLIEST_MS - START_MS
    linked(ann, bob)
    task_id = ann.submit(bob)
    data = ann.wire[0].data
    ann.clock.ahead_ms += fast_at_arrival_ms
    deliver(ann, bob)
    bob.finish(task_id)
    pass_time(1, ann, bob)
    ann.clock.ahead_ms += 900 * 24 * HOUR_MS
    bob.restart()
    pass_time(2 * 3_600, bob)
    ann.clock.ahead_ms = right_ms
    ready(bob)
    linked(ann, bob)
    pass_time(61, ann, bob)
    bob.receive(ann, data)
    assert bob.begun == [task_id]


def test_finished_task_of_an_earlier_boot_is_deleted_at_its_expiry() -> None:
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob)
    deliver(ann, bob)
    bob.finish(task_id)
    pass_time(1, ann, bob)
    bob.boot = "second"
    bob.restart()
    pass_time(700, bob)
    assert bob.store.received.get(task_id)
    ann.clock.ahead_ms += 24 * HOUR_MS  # the machine was off
    pass_time(700, bob)
    assert not bob.store.received.get(task_id)
