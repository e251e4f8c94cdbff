"""A cancelled or expired task that has acted ends only after its cleanup and its subtasks."""

import json

import pytest

from identity.keys import Did
from sync.clock import DAY_MS
from sync.tasks.events import (
    AgentRemoved,
    AttemptEnded,
    RightsChanged,
    TaskHeld,
    TaskParked,
    TaskResumed,
    TextWritten,
    TrustLost,
)
from sync.tasks.messages import Cancelled, Completed, Failed, text_parts
from sync.tasks.parked import NEVER_MS
from sync.tasks.sender import Origin
from sync.tasks.states import TaskState
from tests.sync.task_nodes import START_MS, Node, deliver, linked, pair, pass_time, ready, unlinked

CLEAN = (TaskState.CANCELED, "cancelled", False)
UNKNOWN = (TaskState.CANCELED, "cancelled", True)


class Order:
    """Ann's task runs on Bob's node, and has made a POST. Its subtasks go to the shop."""

    def __init__(self, *, has_acted=True, cleaning=("echo", "local"), **options):
        self.ann, self.bob = pair()
        self.shop = Node("shop", self.ann.clock)
        self.nodes = (self.ann, self.bob, self.shop)
        ready(self.shop)
        self.bob.tasks.cleanups.can_clean_up.fill(cleaning.__contains__)
        linked(*self.nodes)
        self.id = self.ann.submit(self.bob, **options)
        self.calls = 0
        self.run()
        with self.bob.db.transaction():
            self.bob.store.running.remember(self.id, 0, b"hash", b"o")
            for is_in_doubt in (has_acted, False):
                self.bob.store.running.set_in_doubt(self.id, 0, is_in_doubt=is_in_doubt)

    def run(self, seconds=1):
        pass_time(seconds, *self.nodes)

    def skip(self, days):
        self.ann.clock.mono_s += days * DAY_MS / 1_000
        self.run()

    def send(self, to=None, agent="echo"):
        self.calls += 1
        chain = (f"{Did(self.bob.me)}/echo",)
        origin = Origin(self.id, self.calls)
        return self.bob.submit(to or self.shop, agent=agent, chain=chain, origin=origin)

    def park(self):
        with self.bob.db.transaction():
            self.bob.store.received.park(self.id, keys=[], until_ms=NEVER_MS, why="a bell")
        del self.bob.running[self.id]
        self.bob.handle(TaskParked(self.id))

    def cancel(self):
        self.ann.cancel(self.id)
        self.run()

    def end(self, outcome=None, *, is_clean=True):
        del self.bob.running[self.id]
        with self.bob.db.transaction():
            if is_clean:
                self.bob.tasks.cleanups.note_cleaned_up(self.id)
        self.bob.handle(AttemptEnded(self.id, outcome or Cancelled()))
        self.run()

    def restart(self):
        self.bob.restart()
        self.bob.tasks.cleanups.can_clean_up.fill(lambda _agent: True)
        ready(self.bob)
        linked(*self.nodes)
        self.run()

    @property
    def outcome(self):
        sent = self.ann.store.sent.get(self.id)
        if not sent.answered:
            return None
        metadata = json.loads(sent.result).get("metadata", {})
        return sent.state, metadata.get("code"), metadata.get("inDoubt", False)


def test_parked_task_that_has_not_acted_ends_at_once():
    order = Order(has_acted=False)
    order.park()
    order.cancel()
    assert (order.outcome, order.bob.begun) == (CLEAN, [order.id])


@pytest.mark.parametrize("restarts", [False, True])
def test_parked_task_runs_again_and_its_sender_hears_only_after_the_cleanup(restarts):
    order = Order()
    order.bob.ask(order.id, "sure?")
    order.park()
    order.cancel()
    if restarts:
        order.restart()
    assert order.id in order.bob.running
    assert order.outcome is None
    assert order.ann.store.sent.get(order.id).state is TaskState.WORKING
    order.end()
    assert order.outcome == CLEAN
    assert not order.bob.db.rows("SELECT * FROM task_calls_in_doubt")


@pytest.mark.parametrize("outcome", [Cancelled(), Failed("timeout", "too slow")])
def test_cleanup_that_does_not_finish_is_unknown(outcome):
    order = Order()
    order.cancel()
    order.end(outcome, is_clean=False)
    assert order.outcome == UNKNOWN


@pytest.mark.parametrize("outcome", [Completed(text_parts("done")), Failed("rejected", "no")])
def test_task_that_ends_before_it_is_told_keeps_its_own_outcome(outcome):
    order = Order()
    order.cancel()
    order.end(outcome)
    assert order.outcome[1:] == (getattr(outcome, "code", None), False)


@pytest.mark.parametrize("is_parked", [False, True])
def test_expired_task_cleans_up_and_then_fails_as_expired(is_parked):
    order = Order(expires_ms=START_MS + 60_000)
    if is_parked:
        order.park()
    order.run(60)
    assert (order.bob.stopped, order.outcome) == ([order.id], None)
    order.end()
    assert order.outcome == (TaskState.FAILED, "timeout", False)


def test_cleanup_has_seven_days_even_if_the_task_could_have_lived_longer():
    order = Order(extends_to_ms=START_MS + 30 * DAY_MS)
    order.park()
    order.skip(2)
    order.cancel()
    order.park()
    order.skip(6.9)
    assert order.outcome is None
    order.skip(0.2)
    assert order.outcome == UNKNOWN


@pytest.mark.parametrize("restarts", [False, True])
def test_earlier_subtask_is_cancelled_and_that_of_the_cleanup_is_awaited(restarts):
    order = Order()
    book = order.send()
    order.run()
    order.cancel()
    unbook = order.send()
    order.end()
    if restarts:
        order.restart()
    order.shop.finish(book)
    order.run()
    assert (order.shop.stopped, order.outcome) == ([book], None)
    order.shop.finish(unbook)
    order.run()
    assert (order.outcome, order.bob.begun) == (CLEAN, [order.id])


def test_failed_subtask_of_the_cleanup_is_unknown():
    order = Order()
    order.cancel()
    unbook = order.send()
    order.end()
    order.shop.handle(AttemptEnded(unbook, Failed("guest-error", "no")))
    order.run()
    assert order.outcome == UNKNOWN


def test_subtask_that_was_provably_unsent_is_no_doubt():
    order = Order()
    unlinked(order.bob, order.shop)
    linked(order.ann, order.bob)
    order.send()
    order.cancel()
    order.end()
    assert order.outcome == CLEAN


@pytest.mark.parametrize("has_arrived", [False, True])
def test_subtask_without_a_receipt_is_awaited_until_its_peer_answers(has_arrived):
    order = Order()
    book = order.send()
    lost = order.bob.wire.pop()
    if has_arrived:
        order.shop.receive(order.bob, lost.data)
    order.ann.cancel(order.id)
    order.bob.receive(order.ann, order.ann.wire.pop().data)
    assert order.bob.tasks.cleanups.withdrawn(order.id) == [book]
    order.end()
    if has_arrived:
        assert order.outcome is None
        order.shop.finish(book)
        order.run()
    assert order.outcome == (CLEAN if has_arrived else UNKNOWN)


def test_paused_task_cleans_up_when_it_is_resumed():
    order = Order()
    order.park()
    order.bob.handle(TaskHeld(order.id))
    order.cancel()
    assert (order.bob.running, order.outcome) == ({}, None)
    order.bob.handle(TaskResumed(order.id))
    order.end()
    assert order.outcome == CLEAN


def remove_grant(order):
    order.bob.policy.refusals["echo"] = "no grant"
    order.bob.handle(RightsChanged(order.ann.me))


@pytest.mark.parametrize("was_cancelled", [False, True])
@pytest.mark.parametrize("remove", [remove_grant, lambda o: o.bob.handle(TrustLost(o.ann.me))])
def test_removal_of_trust_or_a_grant_runs_no_cleanup_here(remove, was_cancelled):
    order = Order()
    ready(order.bob, "local")
    if was_cancelled:
        order.cancel()
    local = order.send(order.bob, "local")
    order.run()
    with order.bob.db.transaction():
        order.bob.store.running.set_in_doubt(local, 0, is_in_doubt=True)
    order.park()
    remove(order)
    order.run()
    assert (order.outcome, order.bob.begun) == (UNKNOWN, [order.id, local])
    assert local in order.bob.stopped
    assert not order.bob.tasks.cleanups.due()


def test_removal_of_the_agent_ends_a_cleanup_as_unknown():
    order = Order()
    order.cancel()
    order.park()
    order.bob.handle(AgentRemoved("echo", "gone"))
    order.run()
    assert order.outcome == (TaskState.FAILED, "agent-stopped", True)


@pytest.mark.parametrize("has_acted", [True, False])
@pytest.mark.parametrize(("cleaning", "had_cleanups"), [(["echo"], False), ([], True), ([], False)])
def test_removal_of_the_agent_skips_a_cleanup(has_acted, cleaning, had_cleanups):
    order = Order(has_acted=has_acted, cleaning=cleaning)
    order.park()
    order.bob.handle(AgentRemoved("echo", "gone", had_cleanups))
    order.run()
    is_unknown = has_acted and (had_cleanups or bool(cleaning))
    assert order.outcome == (TaskState.FAILED, "agent-stopped", is_unknown)


def test_task_of_a_built_in_agent_waits_for_no_cleanup_of_its_subtask():
    order = Order(cleaning=["local"])
    ready(order.bob, "local")
    local = order.send(order.bob, "local")
    order.run()
    with order.bob.db.transaction():
        order.bob.store.running.set_in_doubt(local, 0, is_in_doubt=True)
    order.park()
    order.cancel()
    assert (order.outcome, list(order.bob.tasks.cleanups.due())) == (CLEAN, [local])


def test_stream_stops_at_the_cancellation():
    order = Order()
    order.bob.handle(TextWritten(order.id, 0, "some"))
    assert order.bob.wire
    order.cancel()
    order.bob.handle(TextWritten(order.id, 4, "more"))
    assert not order.bob.wire


def test_cancellation_that_is_rolled_back_leaves_no_cleanup():
    order = Order()
    order.ann.cancel(order.id)
    receiver = order.bob.tasks.receiver
    with pytest.raises(ZeroDivisionError), order.bob.db.transaction():
        len(receiver.cancel_here(order.bob.store.received.get(order.id), order.bob.clock.now)) / 0
    assert not receiver.cleanups.due()
    deliver(*order.nodes)
    assert list(receiver.cleanups.due()) == [order.id]


def test_views_tell_a_task_that_cleans_up_from_one_that_was_only_told_to_stop():
    order = Order()
    here, there = order.ann.tasks.views, order.bob.tasks.views
    assert not there.is_stopping(there.get(order.id, "received"))
    assert not there.is_cleaning_up(order.id)
    order.cancel()
    assert there.is_stopping(there.get(order.id, "received"))
    assert there.is_cleaning_up(order.id)
    assert here.is_stopping(here.get(order.id, "sent"))
    assert not here.is_cleaning_up(order.id)
