"""Task exchanges between nodes: each task is acknowledged, run once, and reported."""

import itertools
from dataclasses import replace

import pytest

from sync.errors import SubmitRefused
from sync.messages import LinkRoom, LinkUp
from sync.tasks.events import (
    AgentStopped,
    AttemptEnded,
    AttemptLost,
    LinkFull,
    PeerHello,
    ProgressMade,
    RightsChanged,
    SlotsFreed,
    TasksPutBack,
    TrustLost,
)
from sync.tasks.lists import CLIENT_ROWS, MS_MAX, OfClient, TaskLists
from sync.tasks.messages import Cancelled, Completed, Failed, status_text
from sync.tasks.sender import Origin
from sync.tasks.states import TaskState
from tests.sync.task_nodes import Clock, Node, deliver, linked, pass_time, ready, unlinked


@pytest.fixture
def ann() -> Node:
    return Node("ann", Clock())


@pytest.fixture
def bob(ann: Node) -> Node:
    node = Node("bob", ann.clock)
    ready(node)
    return node


def state(node: Node, task_id: bytes) -> TaskState:
    return node.tasks.views.get(task_id).state


def test_a_task_is_sent_done_and_answered(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    task_id = ann.submit(bob)
    assert state(ann, task_id) is TaskState.SUBMITTED
    deliver(ann, bob)
    attempt = bob.running[task_id]
    assert (attempt.agent, attempt.peer, attempt.chain) == ("echo", ann.me, ())
    assert '"text":"hello"' in attempt.message
    bob.finish(task_id, "world")
    deliver(ann, bob)
    view = ann.tasks.views.get(task_id)
    assert view.state is TaskState.COMPLETED
    assert '"text":"world"' in (view.result or "")
    ledger = ann.tasks.views.ledger(bob.me)
    assert (ledger.sent, ledger.acknowledged, ledger.queued) == (1, 1, 0)
    pass_time(1, ann, bob)
    assert bob.tasks.views.why(task_id, bob.clock.now)["result_delivered"]
    assert ann.store.outbox.last_number() == bob.store.outbox.last_number() == 0


def test_task_to_own_node_uses_the_same_delivery_path(ann: Node) -> None:
    linked(ann)
    ready(ann)
    task_id = ann.submit(ann)
    deliver(ann)
    ann.finish(task_id)
    pass_time(1, ann)
    assert ann.tasks.views.get(task_id, "sent").state is TaskState.COMPLETED
    assert ann.tasks.views.get(task_id, "received").state is TaskState.COMPLETED
    assert ann.is_conserved()
    assert ann.store.outbox.last_number() == 0


def test_offline_peer_gets_its_tasks_later(ann: Node, bob: Node) -> None:
    ids = [ann.submit(bob, f"task {number}") for number in range(120)]
    assert ann.tasks.views.ledger(bob.me).queued == 120
    assert not ann.wire
    linked(ann, bob)
    for _ in ids:
        pass_time(0.1, ann, bob)
        bob.finish_all()
    pass_time(1, ann, bob)
    assert bob.begun == ids, "in order, each once"
    assert all(state(ann, task_id) is TaskState.COMPLETED for task_id in ids)


def test_acknowledgements_are_batched_into_one_envelope(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    for _ in range(20):
        ann.submit(bob)
    sends, ann.wire = ann.wire, []
    for send in sends:
        bob.receive(ann, send.data)
    assert not bob.wire, "they gather for a moment"
    bob.clock.mono_s = 0.03
    bob.wake()
    assert len(bob.wire) == 1
    deliver(ann, bob)
    assert ann.tasks.views.ledger(bob.me).acknowledged == 20


def test_lost_task_is_resent_with_exponential_backoff(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    task_id = ann.submit(bob)
    at = []
    while len(at) < 8:
        ann.wire.clear()
        ann.clock.mono_s = ann.tasks.deadline
        ann.wake()
        at += [ann.clock.mono_s] * len(ann.wire)
    pauses = [later - earlier for earlier, later in itertools.pairwise(at)]
    assert all(0.75 <= pause / 2**n <= 1.0 for n, pause in enumerate(pauses[:4], 1))
    assert max(pauses) <= 60
    deliver(ann, bob)
    assert list(bob.running) == [task_id]


def test_duplicate_task_runs_once(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    task_id = ann.submit(bob)
    copy = ann.wire[0]
    deliver(ann, bob)
    bob.receive(ann, copy.data)
    bob.finish(task_id)
    bob.receive(ann, copy.data)
    pass_time(1, ann, bob)
    bob.receive(ann, copy.data)
    pass_time(1, ann, bob)
    assert bob.begun == [task_id]
    assert ann.is_conserved()
    assert bob.store.outbox.last_number() == 0, "the result was offered again and acknowledged"


def test_lost_result_is_resent_after_restart(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    task_id = ann.submit(bob)
    deliver(ann, bob)
    bob.finish(task_id)
    bob.restart()
    assert state(ann, task_id) is not TaskState.COMPLETED
    unlinked(ann)
    linked(ann, bob)
    pass_time(1, ann, bob)
    assert state(ann, task_id) is TaskState.COMPLETED
    assert bob.begun == [task_id]


def test_an_unfinished_task_is_started_again_after_a_restart(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    first, second = ann.submit(bob), ann.submit(bob)
    deliver(ann, bob)
    bob.restart()
    assert not bob.running, "not before its agent is ready"
    ready(bob)
    assert list(bob.running) == [first]
    bob.finish(first)
    bob.finish(second)
    assert bob.begun == [first, first, second]


def test_tasks_are_resent_to_a_peer_that_lost_its_state(ann: Node, bob: Node) -> None:
    """A power loss discarded its last second of writes, which its new epoch reveals."""
    linked(ann, bob)
    image = bob.db.image()
    task_id = ann.submit(bob)
    pass_time(1, ann, bob)
    assert ann.tasks.views.ledger(bob.me).acknowledged == 1
    bob.db.restore(image)
    bob.restart()
    ready(bob)
    unlinked(ann)
    linked(ann, bob)
    pass_time(1, ann, bob)
    bob.finish(task_id)
    pass_time(1, ann, bob)
    assert state(ann, task_id) is TaskState.COMPLETED
    assert ann.tasks.views.ledger(bob.me).acknowledged == 1
    assert ann.is_conserved()


@pytest.mark.parametrize("backlog", [1, 200])
@pytest.mark.parametrize("obstacle", ["full link", "slow link"])
def test_lost_task_is_resent_when_later_tasks_are_retried_first(ann, bob, obstacle, backlog):
    linked(ann, bob)
    image = bob.db.image()
    lost = ann.submit(bob)
    pass_time(1, ann, bob)
    unlinked(ann, bob)
    bob.db.restore(image)
    bob.restart()
    ready(bob)
    for _ in range(backlog):
        ann.submit(bob)
    ann.handle(LinkUp(bob.me))
    bob.handle(LinkUp(ann.me))
    if obstacle == "full link":
        ann.handle(LinkFull(bob.me, ann.wire.pop().id))
    ann.handle(PeerHello(bob.me, bob.epoch.to_bytes(16)))
    if obstacle == "full link":
        ann.handle(LinkRoom(bob.me))
    else:
        ann.clock.mono_s = ann.tasks.deadline + 5
        ann.wake()
    pass_time(60, ann, bob)
    assert bob.store.received.get(lost) is not None


def test_reconnect_with_the_same_epoch_resends_nothing(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    ann.submit(bob)
    pass_time(1, ann, bob)
    unlinked(ann, bob)
    linked(ann, bob)
    assert not ann.wire


def test_refusal_is_repeated_with_the_same_reason(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    bob.policy.refusals["echo"] = "not allowed: a2a:echo"
    task_id = ann.submit(bob)
    copy = ann.wire[0]
    deliver(ann, bob)
    view = ann.tasks.views.get(task_id)
    assert (view.state, view.reason) == (TaskState.REJECTED, "not allowed: a2a:echo")
    assert status_text(view.result or "") == "not allowed: a2a:echo"
    assert ann.tasks.views.ledger(bob.me).refused == 1
    bob.policy.refusals.clear()
    bob.receive(ann, copy.data)
    assert not bob.begun, "its sender was told no"
    assert bob.tasks.views.get(task_id).state is TaskState.REJECTED
    assert bob.tasks.views.why(task_id, bob.clock.now)["turned_away"] == "refused"


def test_slots_are_honoured_and_agents_do_not_wait_for_each_other(ann: Node, bob: Node) -> None:
    bob.policy.slot_count = 2
    ready(bob, "other")
    linked(ann, bob)
    echo = [ann.submit(bob) for _ in range(5)]
    other = ann.submit(bob, agent="other")
    deliver(ann, bob)
    assert list(bob.running) == [*echo[:2], other]
    bob.finish(echo[0])
    assert list(bob.running) == [echo[1], other, echo[2]]


def test_tasks_that_are_put_back_start_again_in_order_unless_cancelled(
    ann: Node, bob: Node
) -> None:
    linked(ann, bob)
    first, second, third, _ = (ann.submit(bob) for _ in range(4))
    deliver(ann, bob)
    bob.policy.slots = lambda _agent: 3
    bob.handle(SlotsFreed("echo"))
    assert bob.begun == [first, second, third]
    bob.tasks._store.received.set_cancel(second, "no longer needed")
    bob.policy.slots = lambda _agent: 1
    bob.running.clear()
    bob.handle(TasksPutBack((third, second, first)))
    assert list(bob.running) == [first]
    assert [state(bob, second), state(bob, third)] == [TaskState.CANCELED, TaskState.SUBMITTED]
    bob.finish(first)
    assert list(bob.running) == [third]


def test_a_stopped_agent_keeps_its_queue(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    first, second = ann.submit(bob), ann.submit(bob)
    deliver(ann, bob)
    bob.handle(AgentStopped("echo"), AttemptLost(first))
    bob.running.clear()
    pass_time(1, ann, bob)
    assert bob.begun == [first]
    assert state(bob, first) is TaskState.SUBMITTED
    ready(bob)
    bob.finish(first)
    bob.finish(second)
    pass_time(1, ann, bob)
    assert state(ann, second) is TaskState.COMPLETED


def test_failure_is_reported_with_its_code_and_sanitized_reason(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    task_id = ann.submit(bob)
    deliver(ann, bob)
    bob.handle(AttemptEnded(task_id, Failed("out-of-fuel", 'half a character: "\ud800"')))
    deliver(ann, bob)
    view = ann.tasks.views.get(task_id)
    assert view.state is TaskState.FAILED
    assert view.reason == 'half a character: "?"'
    assert '"code":"out-of-fuel"' in (view.result or "")


@pytest.mark.parametrize(
    "parts",
    ["", "[]", "{}", '[{"text":1}]', '[{"text":"a","url":"b"}]', f'[{{"text":"{"x" * 61_000}"}}]'],
    ids=["empty", "none", "object", "number", "two kinds", "too large"],
)
def test_invalid_answer_fails_the_task(ann: Node, bob: Node, parts: str) -> None:
    linked(ann, bob)
    task_id = ann.submit(bob)
    deliver(ann, bob)
    bob.handle(AttemptEnded(task_id, Completed(parts)))
    deliver(ann, bob)
    assert '"code":"invalid-result"' in (ann.tasks.views.get(task_id).result or "")


def test_progress_reaches_the_sender_and_the_latest_wins(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    task_id = ann.submit(bob)
    deliver(ann, bob)
    for word in ("one", "two", "three"):
        bob.handle(ProgressMade(task_id, word))
    deliver(ann, bob)
    assert status_text(ann.tasks.views.get(task_id).progress or "") == "one"
    pass_time(0.1, ann, bob)
    assert status_text(ann.tasks.views.get(task_id).progress or "") == "three", "two was overtaken"
    assert state(ann, task_id) is TaskState.WORKING
    ann.changed.clear()
    bob.handle(ProgressMade(task_id, "four"))
    bob.finish(task_id)
    pass_time(1, ann, bob)
    view = ann.tasks.views.get(task_id)
    assert (view.progress, view.state) == (None, TaskState.COMPLETED)
    assert task_id in ann.changed
    bob.handle(ProgressMade(task_id, "too late"))
    assert not bob.wire


def test_task_step_counter_increases_with_each_update(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    task_id = ann.submit(bob)
    assert ann.tasks.views.get(task_id).step == 0
    pass_time(1, ann, bob)
    assert ann.tasks.views.get(task_id).step == 1
    for step, word in enumerate(("reading", "writing", "reading"), 2):
        bob.handle(ProgressMade(task_id, word))
        pass_time(1, ann, bob)
        assert ann.tasks.views.get(task_id).step == step
    bob.finish(task_id)
    deliver(ann, bob)
    assert ann.tasks.views.get(task_id).step == 5


def test_older_progress_is_ignored(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    task_id = ann.submit(bob)
    deliver(ann, bob)
    bob.handle(ProgressMade(task_id, "old"))
    old = [send for send in bob.wire if send.id is None][-1]
    pass_time(1, ann, bob)
    bob.handle(ProgressMade(task_id, "new"))
    deliver(ann, bob)
    ann.receive(bob, old.data)
    assert status_text(ann.tasks.views.get(task_id).progress or "") == "new"


def test_cancel_stops_a_running_task(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    task_id = ann.submit(bob)
    pass_time(1, ann, bob)
    ann.cancel(task_id)
    deliver(ann, bob)
    assert bob.stopped == [task_id]
    bob.finish(task_id)
    pass_time(1, ann, bob)
    assert state(ann, task_id) is state(bob, task_id) is TaskState.CANCELED
    assert ann.store.outbox.last_number() == 0, "the cancel was answered"
    ann.cancel(task_id)
    assert not ann.wire, "what has ended is not cancelled"


def test_cancel_removes_a_queued_task(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    running, waiting = ann.submit(bob), ann.submit(bob)
    pass_time(1, ann, bob)
    ann.cancel(waiting)
    pass_time(1, ann, bob)
    assert state(ann, waiting) is TaskState.CANCELED
    bob.finish_all()
    assert bob.begun == [running]


def test_a_cancel_survives_a_restart_of_the_runner(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    task_id = ann.submit(bob)
    pass_time(1, ann, bob)
    ann.cancel(task_id)
    deliver(ann, bob)
    bob.restart()
    ready(bob)
    assert not bob.running
    assert state(bob, task_id) is TaskState.CANCELED


def test_task_for_an_offline_peer_is_cancelled_immediately(ann: Node, bob: Node) -> None:
    task_id = ann.submit(bob)
    ann.cancel(task_id)
    assert state(ann, task_id) is TaskState.CANCELED
    ledger = ann.tasks.views.ledger(bob.me)
    assert (ledger.queued, ledger.expired) == (0, 1)
    linked(ann, bob)
    pass_time(1, ann, bob)
    assert not bob.begun
    assert ann.store.outbox.last_number() == 0, "the peer knew nothing of it, and said so"


def test_removed_trust_cancels_tasks_of_the_peer(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    running, waiting = ann.submit(bob), ann.submit(bob)
    deliver(ann, bob)
    bob.handle(TrustLost(ann.me))
    assert bob.stopped == [running]
    assert state(bob, waiting) is TaskState.CANCELED
    bob.finish(running)
    assert bob.begun == [running]
    assert state(bob, running) is TaskState.CANCELED


def test_removed_trust_cancels_subtasks_for_the_peer(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    relay = f"{bob.key.did}/relay"
    for_ann = bob.submit(bob, chain=(str(ann.key.did), relay))
    for_itself = bob.submit(bob, chain=(relay,))
    deliver(ann, bob)
    bob.handle(TrustLost(ann.me))
    assert bob.stopped == [for_ann] or state(bob, for_ann) is TaskState.CANCELED
    assert for_itself not in bob.stopped
    assert state(bob, for_itself) is not TaskState.CANCELED


def test_removed_trust_cancels_tasks_forwarded_for_the_peer(ann: Node, bob: Node) -> None:
    """That peer's permissions limited the task, which would be less restricted without them."""
    linked(ann, bob)
    lost, relay = Node("cyd", ann.clock), f"{ann.key.did}/relay"
    for_lost = ann.submit(bob, chain=(str(lost.key.did), relay))
    for_ann = ann.submit(bob, chain=(relay,))
    deliver(ann, bob)
    bob.handle(TrustLost(lost.me))
    deliver(ann, bob)
    assert state(bob, for_lost) is TaskState.CANCELED or bob.stopped == [for_lost]
    assert for_ann not in bob.stopped
    assert state(bob, for_ann) is not TaskState.CANCELED


def test_task_is_cancelled_when_its_sender_loses_the_permission(ann: Node, bob: Node) -> None:
    """The sender is still trusted for other things."""
    linked(ann, bob)
    running, waiting = ann.submit(bob), ann.submit(bob)
    deliver(ann, bob)
    bob.handle(RightsChanged(ann.me))
    assert bob.stopped == []
    bob.policy.refusals["echo"] = "no right a2a:echo"
    bob.handle(RightsChanged(ann.me))
    assert bob.stopped == [running]
    assert state(bob, waiting) is TaskState.CANCELED


@pytest.mark.parametrize("has_right", [True, False])
def test_task_waits_while_its_senders_membership_awaits_renewal(
    ann: Node, bob: Node, has_right: bool
) -> None:
    linked(ann, bob)
    task_id = ann.submit(bob)
    deliver(ann, bob)
    bob.policy.refusals["echo"], bob.policy.run_out = "no right a2a:echo", {ann.me}
    bob.restart()
    ready(bob)
    bob.handle(RightsChanged(ann.me))
    assert not bob.running
    assert state(bob, task_id) is not TaskState.CANCELED
    bob.policy.run_out.clear()
    if has_right:
        bob.policy.refusals.clear()
    bob.handle(RightsChanged(ann.me))
    assert (task_id in bob.running) == has_right
    assert (state(bob, task_id) is TaskState.CANCELED) != has_right


def test_cancelled_task_cancels_its_subtasks(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    ready(ann)
    makers = [ann.submit(ann), ann.submit(ann)]
    deliver(ann, bob)
    made = [ann.submit(bob, origin=Origin(maker, 1)) for maker in makers]
    deliver(ann, bob)
    assert list(bob.begun) == made[:1]
    ann.cancel(makers[0])
    deliver(ann, bob)
    ann.handle(AttemptEnded(makers[0], Cancelled("")))
    deliver(ann, bob)
    assert bob.stopped == made[:1]
    assert state(bob, made[1]) is not TaskState.CANCELED


def test_subtasks_are_attributed_to_the_originating_client(ann: Node) -> None:
    """The owner sees this name when any agent in the chain requests an approval."""
    ready(ann)
    first, own = ann.submit(ann, client="editor"), ann.submit(ann)
    behind = ann.submit(ann, origin=Origin(ann.submit(ann, origin=Origin(first, 1)), 1))
    client_of = ann.store.sent.client_of
    assert [client_of(task) for task in (first, behind)] == ["editor", "editor"]
    assert [client_of(task) for task in (own, b"of a peer")] == ["", ""]


def test_releasing_a_client_returns_open_subtasks_of_finished_tasks(ann: Node, bob: Node) -> None:
    ready(ann)
    first, own = ann.submit(ann, client="editor"), ann.submit(ann)
    middle = ann.submit(ann, origin=Origin(first, 1))
    behind = ann.submit(bob, origin=Origin(middle, 1))
    ann.submit(bob, origin=Origin(own, 1))
    with ann.db.transaction():
        ann.db.execute("UPDATE tasks_sent SET ended_ms = 1 WHERE id IN (?, ?)", (first, middle))
        assert ann.store.sent.release("editor") == [behind]
    assert ann.store.sent.client_of(behind) == ""


def test_new_token_does_not_get_a_task_of_the_old_one_by_its_message_id(ann: Node) -> None:
    ready(ann)
    first = ann.submit(ann, client="editor", message_id="one")
    assert ann.submit(ann, client="editor", message_id="one") == first
    with ann.db.transaction():
        ann.store.sent.release("editor")
    with pytest.raises(SubmitRefused, match="an earlier token"):
        ann.submit(ann, client="editor", message_id="one")


def test_client_task_list_is_paginated(ann: Node) -> None:
    """Each result may be long, and is read for its state. Listing 5,000 took 0.4 s."""
    sent = [ann.submit(ann, client="editor") for _ in range(CLIENT_ROWS + 1)]
    ann.submit(ann, client="other")
    lists, newest = TaskLists(ann.db), (MS_MAX, MS_MAX)
    wanted = OfClient("editor", ann.me, "echo")
    first = lists.of_client(wanted, newest)
    assert first.below is not None
    last = lists.of_client(wanted, first.below)
    assert [task for task, _ in first.tasks + last.tasks] == sent[::-1]
    assert last.below is None
    none = lists.of_client(replace(wanted, state=TaskState.REJECTED), newest)
    assert (none.tasks, none.below) == ([], first.below), "it stops although it has found nothing"


def test_client_finds_a_rejection_under_its_a2a_state(ann: Node, bob: Node) -> None:
    linked(ann, bob)
    ids = {}
    for code in ("rejected", "guest-error"):
        ids[code] = ann.submit(bob, client="editor")
        deliver(ann, bob)
        bob.handle(AttemptEnded(ids[code], Failed(code, "no")))
        deliver(ann, bob)
    for state, code in ((TaskState.REJECTED, "rejected"), (TaskState.FAILED, "guest-error")):
        wanted = replace(OfClient("editor", bob.me, "echo"), state=state)
        found = TaskLists(ann.db).of_client(wanted, (MS_MAX, MS_MAX))
        assert [task for task, _ in found.tasks] == [ids[code]]


def test_right_removed_while_stopped_prevents_the_start(ann: Node, bob: Node) -> None:
    """Trust can be removed or expire between acceptance and start, so it is checked again."""
    linked(ann, bob)
    ids = [ann.submit(bob) for _ in range(2)]
    deliver(ann, bob)
    bob.policy.refusals["echo"] = "no right a2a:echo"
    bob.restart()
    ready(bob)
    linked(ann, bob)
    deliver(ann, bob)
    assert not bob.running
    for task_id in ids:
        assert bob.tasks.views.get(task_id).state is TaskState.CANCELED
        assert ann.tasks.views.get(task_id).reason == "no longer allowed: no right a2a:echo"
    assert ann.is_conserved()
    assert bob.is_conserved()
