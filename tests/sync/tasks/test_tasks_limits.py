"""What happens at each limit of task delivery."""

from typing import Any

import pytest

from identity.keys import Did
from identity.trust import CapRight, Scope
from sync import errors
from sync.messages import LinkRoom
from sync.tasks.events import LinkFull, TaskLimits, TrustLost
from sync.tasks.messages import (
    BODY_BYTES_MAX,
    TaskBody,
    split_traceparent,
    text_parts,
    user_message,
)
from sync.tasks.rows import Queue
from sync.tasks.sender import NewTask, Origin
from sync.tasks.states import TaskState
from sync.tasks.store import TaskStore
from tests.sync.task_nodes import (
    START_MS,
    Clock,
    Node,
    deliver,
    forged,
    last_receipt,
    linked,
    pair,
    pass_time,
    ready,
    state,
)


def test_full_outbox_refuses_a_task() -> None:
    ann, bob = pair(TaskLimits(outbox_rows_max=3))
    for _ in range(3):
        ann.submit(bob)
    with pytest.raises(errors.SubmitRefused, match="full: 3 tasks") as caught:
        ann.submit(bob)
    assert caught.value.hint
    assert ann.tasks.views.ledger(bob.me).sent == 3
    linked(ann, bob)
    pass_time(0.1, ann, bob)
    ann.submit(bob)


@pytest.mark.parametrize("is_online", [True, False])
def test_full_outbox_suggests_a_batch_and_blames_only_an_offline_peer(is_online: bool) -> None:
    ann, bob = pair(TaskLimits(outbox_rows_max=1))
    if is_online:
        linked(ann, bob)
    ann.submit(bob)
    with pytest.raises(errors.OutboxFull) as caught:
        ann.submit(bob)
    assert "akshi-node task map" in caught.value.hint
    assert ("peer is back" in caught.value.hint) != is_online


def test_traceparent_is_dropped_if_the_task_would_exceed_the_size_limit() -> None:
    """A task that only just fits is sent without its `traceparent`."""
    ann, bob = pair()
    linked(ann, bob)
    trace, short = f"00-{'a' * 32}-{'b' * 16}-01", "x" * 1_000
    message = user_message(text_parts(short), "mine")
    room = BODY_BYTES_MAX - len(TaskBody("echo", "mine", (), message).encode())
    task_id = ann.submit(bob, short + "x" * room, message_id="mine", traceparent=trace)
    deliver(ann, bob)
    received = bob.store.received.get(task_id)
    assert received is not None
    assert split_traceparent(received.message)[1] == ""
    with pytest.raises(errors.SubmitRefused, match="bytes, but the limit is"):
        ann.submit(bob, short + "x" * (room + 1), message_id="more")


def test_outbox_also_has_a_byte_limit() -> None:
    ann, bob = pair(TaskLimits(outbox_bytes_max=10_000))
    ann.submit(bob, "x" * 8_000)
    with pytest.raises(errors.SubmitRefused, match="full: 1 tasks"):
        ann.submit(bob, "x" * 8_000)


def test_task_for_busy_agent_is_resent_until_there_is_capacity() -> None:
    ann, bob = pair(TaskLimits(waiting_max=4))
    linked(ann, bob)
    ids = [ann.submit(bob) for _ in range(5)]
    pass_time(0.5, ann, bob)
    assert ann.tasks.views.ledger(bob.me).queued == 3
    for _ in ids:
        bob.finish_all()
        pass_time(70, ann, bob)
    assert sorted(bob.begun) == sorted(ids)
    assert all(state(ann, task_id) is TaskState.COMPLETED for task_id in ids)


def test_tasks_for_a_busy_agent_do_not_block_other_agents() -> None:
    ann, bob = pair(TaskLimits(waiting_max=1, window=2))
    ready(bob, "other")
    linked(ann, bob)
    for _ in range(5):
        ann.submit(bob)
    other = ann.submit(bob, agent="other")
    pass_time(0.5, ann, bob)
    assert other in bob.running


def test_full_replay_table_answers_busy_instead_of_evicting_early() -> None:
    ann, bob = pair(TaskLimits(received_rows_max=2))
    linked(ann, bob)
    for _ in range(3):
        ann.submit(bob, expires_ms=START_MS + 3_600_000)
        pass_time(0.1, ann, bob)
        bob.finish_all()
    pass_time(10, ann, bob)
    assert len(bob.begun) == 2
    assert ann.tasks.views.ledger(bob.me).queued == 1
    pass_time(3_700, ann, bob)
    account = bob.store.peer(ann.me)
    assert account.received == 0
    assert account.purged_through_ms == START_MS + 3_600_000
    late = ann.submit(bob)
    pass_time(1, ann, bob)
    assert late in bob.running


def answered(ann: Node, bob: Node, text: str, **order: object) -> bytes:
    task_id = ann.submit(bob, **order)
    deliver(ann, bob)
    bob.finish(task_id, text)
    pass_time(0.1, ann, bob)
    return task_id


def has_answer(node: Node, task_id: bytes) -> bool:
    return "xxx" in (node.tasks.views.get(task_id).result or "")


@pytest.mark.job("long")
def test_oldest_acknowledged_results_are_evicted_without_blocking_tasks() -> None:
    ann, bob = pair(TaskLimits(kept_bytes_max=50_000, received_rows_max=50))
    linked(ann, bob)
    ids = [answered(ann, bob, "x" * 10_000) for _ in range(20)]
    assert all(has_answer(ann, task_id) for task_id in ids)
    assert [has_answer(bob, task_id) for task_id in ids] == [False] * 16 + [True] * 4
    assert {state(bob, task_id) for task_id in ids} == {TaskState.COMPLETED}
    assert bob.store.peer(ann.me).kept_bytes <= 50_000
    pass_time(2 * 24 * 3_600, ann, bob)
    assert bob.store.peer(ann.me).kept_bytes == 0


def test_evicted_result_is_reported_as_failure_rather_than_empty() -> None:
    ann, bob = pair(TaskLimits(kept_bytes_max=2_000))
    backup = ann.db.image()
    linked(ann, bob)
    answered(ann, bob, "x" * 3_000, message_id="m")
    pass_time(700, ann, bob)
    ann.db.restore(backup)
    ann.restart()
    linked(ann, bob)
    again = ann.submit(bob, message_id="m")
    deliver(ann, bob)
    assert len(bob.begun) == 1
    assert state(ann, again) is TaskState.FAILED
    assert "already delivered" in ann.tasks.views.get(again).reason


def test_results_of_finished_tasks_are_freed_when_trust_ends() -> None:
    ann, bob = pair()
    linked(ann, bob)
    for _ in range(2):
        answered(ann, bob, "x" * 1_500, expires_ms=START_MS + 3_600_000)
    assert bob.store.peer(ann.me).kept_bytes > 2_000
    bob.handle(TrustLost(ann.me))
    pass_time(1, ann, bob)
    assert bob.store.peer(ann.me).kept_bytes < 1_000
    assert bob.store.peer(ann.me).received == 2, "none of them is done twice"
    pass_time(3_700, ann, bob)
    assert bob.store.peer(ann.me).kept_bytes == 0


def test_keys_that_share_a_grant_share_the_result_quota() -> None:
    """This holds even after the grants expire, because new ones are free to create."""
    ann, bob = pair(TaskLimits(kept_bytes_max=3_000))
    eve = Node("eve", ann.clock, ann.limits)
    bob.policy.sponsors = {ann.me: b"sponsor"}
    linked(ann, bob, eve)
    first = answered(ann, bob, "x" * 2_000)
    bob.policy.sponsors = {eve.me: b"sponsor"}
    second = answered(eve, bob, "x" * 2_000)
    assert (has_answer(bob, first), has_answer(bob, second)) == (False, True)


@pytest.mark.parametrize(("tasks", "wait_s"), [(30, 601), (45, 1)], ids=["in time", "many tasks"])
def test_purge_continues_in_batches_until_nothing_is_left(
    monkeypatch: pytest.MonkeyPatch, tasks: int, wait_s: int
) -> None:
    monkeypatch.setattr("sync.tasks.receiver._PURGE_ROWS", 4)
    monkeypatch.setattr("sync.tasks.sender._SWEEP_ROWS", 4)
    monkeypatch.setattr("sync.tasks.engine._PURGE_TASKS", 44)
    ann, bob = pair(TaskLimits(finished_kept_ms=0))
    linked(ann, bob)
    for _ in range(tasks):
        answered(ann, bob, "done", expires_ms=ann.clock.now.wall_ms + 50)
    pass_time(wait_s, ann, bob)
    assert ann.db.value("SELECT count(*) FROM tasks_sent") == 0
    assert bob.db.value("SELECT count(*) FROM tasks_received") == 0


def test_task_waiting_for_queue_space_reports_the_reason() -> None:
    ann, bob = pair(TaskLimits(waiting_max=1))
    linked(ann, bob)
    taken, waiting = ann.submit(bob), ann.submit(bob)
    pass_time(0.1, ann, bob)
    views = ann.tasks.views
    assert views.held_back(views.get(taken)) == ""
    assert views.held_back(views.get(waiting)) == "its queue is full"


def test_refused_or_finished_tasks_store_neither_message_nor_scope() -> None:
    """Otherwise a peer without permissions could store 17 KB per task for up to seven days."""
    ann, bob = pair()
    linked(ann, bob)
    scope = Scope(frozenset(CapRight("mcp", f"{number}{'x' * 250}") for number in range(64)))
    bob.policy.refusals["secret"] = "no right to it"
    refused = ann.submit(bob, agent="secret", scope=scope)
    done = ann.submit(bob, scope=scope)
    deliver(ann, bob)
    bob.finish_all()
    for task_id in (refused, done):
        kept = bob.store.received.get(task_id)
        assert kept is not None
        assert kept.provenance == kept.message == ""


def test_unacknowledged_results_block_new_tasks_from_that_peer() -> None:
    ann, bob = pair(TaskLimits(outbox_rows_max=1))
    linked(ann, bob)
    first = ann.submit(bob)
    deliver(ann, bob)
    bob.finish(first)
    bob.wire.clear()
    other = forged(ann, bob, "hello", "mine")
    bob.receive(ann, other)
    assert last_receipt(bob) == (3, "too many results are waiting for the sender's acknowledgement")


def test_window_limits_the_tasks_in_flight() -> None:
    ann, bob = pair(TaskLimits(window=4))
    linked(ann, bob)
    ids = [ann.submit(bob) for _ in range(10)]
    assert len(ann.wire) == 4
    for _ in range(12):
        pass_time(0.1, ann, bob)
        bob.finish_all()
    assert bob.begun == ids


def test_sending_resumes_when_a_full_link_has_capacity() -> None:
    ann, bob = pair()
    linked(ann, bob)
    ids = [ann.submit(bob) for _ in range(3)]
    for send in ann.wire[1:]:
        ann.handle(LinkFull(bob.me, send.id))
    del ann.wire[1:]
    ids.append(ann.submit(bob))
    assert len(ann.wire) == 1, "nothing is pushed at a full link"
    ann.handle(LinkRoom(bob.me))
    assert [send.id for send in ann.wire] == ids
    ann.handle(LinkRoom(bob.me))
    assert len(ann.wire) == 4, "room is told once"
    ann.handle(LinkFull(bob.me, ids[-1]))
    ids.append(ann.submit(bob))
    ann.wire.clear()
    ann.clock.mono_s += 1.0
    ann.wake()
    sent = [send.id for send in ann.wire]
    assert ids[3] in sent, "a link that forgot to say so, too"
    assert ids[4] in sent


def test_events_of_closed_links_are_ignored() -> None:
    ann, bob = pair()
    ann.handle(LinkFull(bob.me, b"x" * 32), LinkRoom(bob.me))
    assert not ann.wire


def test_too_large_task_is_refused() -> None:
    ann, bob = pair()
    with pytest.raises(errors.SubmitRefused, match="bytes, but the limit is"):
        ann.submit(bob, "x" * 61_000)
    hop = f"{ann.key.did}/librarian"
    with pytest.raises(errors.SubmitRefused, match="5 agents"):
        ann.submit(bob, chain=(hop,) * 5)
    for expires_ms in (START_MS, START_MS - 1, START_MS + 31 * 86_400_000):
        with pytest.raises(errors.SubmitRefused, match="expiry"):
            ann.submit(bob, expires_ms=expires_ms)
    with pytest.raises(errors.MalformedTask):
        ann.tasks.submit(NewTask(bob.me, "echo", "[]"), ann.clock.now)
    with pytest.raises(errors.MalformedTask):
        ann.submit(bob, agent="../etc")
    assert ann.tasks.views.ledger(bob.me).sent == 0
    ann.submit(bob, chain=(hop,) * 4)


def test_one_peer_cannot_fill_the_queue_and_slots_rotate() -> None:
    ann, bob = pair(TaskLimits(waiting_max=16))
    eve = Node("eve", ann.clock, ann.limits)
    linked(ann, bob, eve)
    for _ in range(20):
        eve.submit(bob)
    deliver(ann, bob, eve)
    assert bob.store.received.unfinished("echo") == 8
    asked = [ann.submit(bob), bob.submit(bob)]
    deliver(ann, bob, eve)
    begun = len(bob.begun)
    for _ in asked:
        bob.finish(next(iter(bob.running)))
        deliver(ann, bob, eve)
    assert set(bob.begun[begun : begun + 3]) >= set(asked)


def test_peers_together_leave_queue_space_for_the_node_itself() -> None:
    ann, bob = pair(TaskLimits(waiting_max=16))
    eve = Node("eve", ann.clock, ann.limits)
    linked(ann, bob, eve)
    for _ in range(20):
        eve.submit(bob)
        ann.submit(bob)
    deliver(ann, bob, eve)
    assert bob.store.received.unfinished("echo") <= 16
    bob.submit(bob)
    deliver(ann, bob, eve)
    assert bob.store.received.queues("echo")[Queue(bob.me)] == 1


def test_keys_that_share_a_grant_share_the_queue_and_the_turns() -> None:
    """Keys are free, so by delegating a grant a peer could otherwise monopolize an agent."""
    ann, bob = pair(TaskLimits(waiting_max=16))
    eves = [Node(f"eve {number}", ann.clock, ann.limits) for number in range(5)]
    bob.policy.sponsors = dict.fromkeys((eve.me for eve in eves), eves[0].me)
    linked(ann, bob, *eves)
    for eve in eves * 5:
        eve.submit(bob)
    deliver(ann, bob, *eves)
    assert bob.store.received.unfinished("echo") == 8
    asked = [ann.submit(bob), ann.submit(bob)]
    deliver(ann, bob, *eves)
    for _ in range(4):
        bob.finish(next(iter(bob.running)))
    assert set(bob.begun[1:5]) >= set(asked)


def chain_of(node: Node, client: str) -> tuple[str, str]:
    did = str(Did(node.me))
    return did, f"{did}/client.{client}"


@pytest.mark.parametrize("is_reread_on_replay", [False, True])
def test_api_clients_of_one_peer_are_served_round_robin(is_reread_on_replay: bool) -> None:
    ann, bob = pair()
    linked(ann, bob)
    flood = [ann.submit(bob, chain=chain_of(ann, "flood")) for _ in range(20)]
    asked = [ann.submit(bob, chain=chain_of(ann, "flood2")) for _ in range(2)]
    deliver(ann, bob)
    if is_reread_on_replay:
        bob.store.received._queues.clear()
    while bob.running:
        bob.finish(next(iter(bob.running)))
    assert set(bob.begun[:5]) >= set(asked)
    assert [task for task in bob.begun if task in flood] == flood


def test_peer_gains_no_extra_turns_by_inventing_api_clients() -> None:
    """It also cannot take turns from another holder of the same grant."""
    ann, bob = pair()
    eve = Node("eve", ann.clock, ann.limits)
    bob.policy.sponsors = {ann.me: eve.me}
    linked(ann, bob, eve)
    for number in range(20):
        eve.submit(bob, chain=chain_of(eve, str(number)))
    deliver(ann, bob, eve)
    asked = [ann.submit(bob, chain=chain_of(ann, "one")) for _ in range(3)]
    deliver(ann, bob, eve)
    for _ in range(6):
        bob.finish(next(iter(bob.running)))
    assert set(bob.begun) >= set(asked)


def test_freed_queue_slot_is_reserved_for_a_peer_that_has_none() -> None:
    ann, bob = pair(TaskLimits(waiting_max=8))
    eves = [Node(f"eve {number}", ann.clock, ann.limits) for number in range(4)]
    linked(ann, bob, *eves)
    for eve in eves * 5:
        eve.submit(bob)
    deliver(ann, bob, *eves)
    assert bob.store.received.unfinished("echo") == 8
    bob.finish(next(iter(bob.running)))
    for eve in eves:
        eve.submit(bob)
    deliver(ann, bob, *eves)
    ann.submit(bob)
    deliver(ann, bob, *eves)
    assert bob.store.received.queues("echo")[Queue(ann.me)] == 1


def test_agents_leave_outbox_space_for_users() -> None:
    """Agents also work for peers, which could otherwise block the owner's own tasks."""
    ann, bob = pair(TaskLimits(outbox_rows_max=8))
    for call in range(7):
        ann.submit(bob, origin=Origin(b"t" * 32, call))
    with pytest.raises(errors.SubmitRefused, match="7 tasks"):
        ann.submit(bob, origin=Origin(b"t" * 32, 7))
    ann.submit(bob)


def test_total_ledger_does_not_read_accounts_one_by_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keys are free, and each key that was delegated a grant leaves a permanent account."""
    ann, bob = pair()
    ann.submit(bob)
    monkeypatch.delattr(TaskStore, "peer")
    total = ann.tasks.views.ledger(None)
    assert (total.sent, total.queued, total.conserved) == (1, 1, True)


def alone(limits: TaskLimits) -> Node:
    """Return a node whose agents and users send tasks to its own agent."""
    ann = Node("ann", Clock(), limits)
    ready(ann)
    linked(ann)
    return ann


def submit_from_agent(ann: Node) -> bytes:
    """A task from an agent of the node."""
    return ann.submit(ann, chain=(f"{Did(ann.me)}/writer",))


def test_user_tasks_do_not_queue_behind_an_agents_tasks() -> None:
    ann = alone(TaskLimits(waiting_max=16))
    for _ in range(40):
        submit_from_agent(ann)
    pass_time(0.1, ann)
    assert ann.store.received.unfinished("echo") == 8, "half of the queue is for others"
    asked = ann.submit(ann)
    pass_time(0.1, ann)
    ann.finish(next(iter(ann.running)))
    assert asked in ann.running, "it is the next, though seven tasks came before it"


def test_agents_leave_replay_table_space_for_user_tasks() -> None:
    ann = alone(TaskLimits(received_rows_max=16))
    for _ in range(20):
        submit_from_agent(ann)
        pass_time(0.1, ann)
        ann.finish_all()
    assert len(ann.begun) == 14
    asked = ann.submit(ann)
    pass_time(0.1, ann)
    assert asked in ann.running


def test_delivered_results_of_local_tasks_do_not_use_the_quota() -> None:
    ann = alone(TaskLimits(kept_bytes_max=20_000))
    for _ in range(20):
        task_id = submit_from_agent(ann)
        pass_time(0.1, ann)
        ann.finish(task_id, "x" * 5_000)
        pass_time(0.1, ann)
    assert len(ann.begun) == 20
    assert ann.store.peer(ann.me).kept_bytes < 20_000
    answer = ann.tasks.views.get(task_id).result
    assert answer is not None
    assert "x" * 5_000 in answer
    pass_time(2 * 24 * 3_600, ann)
    assert ann.store.peer(ann.me).kept_bytes == 0


@pytest.mark.parametrize("sender", [{"is_bulk": True}, {"client": "editor"}, {"origin": True}])
def test_only_the_owners_tasks_displace_the_owners_results(sender: dict[str, Any]) -> None:
    ann, bob = pair(TaskLimits(finished_rows_max=2))
    linked(ann, bob)

    def run(**options: Any) -> bytes:
        if "origin" in options:
            options["origin"] = Origin(bytes(32), len(bob.begun))
        task_id = ann.submit(bob, **options)
        deliver(ann, bob)
        bob.finish(task_id)
        pass_time(700, ann, bob)
        return task_id

    def kept(*task_ids: bytes) -> list[bool]:
        return [ann.store.sent.get(task_id) is not None for task_id in task_ids]

    own = run()
    others = [run(**sender) for _ in range(3)]
    assert kept(own, *others) == [True, False, True, True]
    assert kept(own, run()) == [True, True]
    assert kept(own, run()) == [False, True]
