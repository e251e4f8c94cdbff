"""A pool task runs once, on a member with capacity, whatever other nodes claim."""

import os

import pytest
import trio

from akshi_mesh.context.home_hooks import HomeHooks
from akshi_mesh.features.pool import explanations, search
from akshi_mesh.features.pool.claims import UNACKNOWLEDGED_MAX
from akshi_mesh.features.pool.hooks import fill
from akshi_mesh.features.pool.messages import Room, RoomMessage, Standing
from sync.errors import SubmitRefused
from sync.tasks.pools import OrderQueue, pool_key
from sync.tasks.sender import Origin
from sync.tasks.states import TaskState
from tests.akshi_mesh.features.pool.world import GPU, WORK_S, now, open_world

QUEUE = OrderQueue(GPU, "clerk")


def why(sender):
    return explanations.why_unplaced(QUEUE, sender.placer.standings(QUEUE))


@pytest.mark.job("long")
@pytest.mark.parametrize("frozen", [0, 1])
async def test_eight_members_scale_throughput_even_with_frozen_member(autojump_clock, frozen):
    async with open_world() as world:
        ann, members = await world.pool(8 + frozen)
        members[-1].is_frozen = bool(frozen)
        began = trio.current_time()
        await ann.wait_ended(*[ann.submit() for _ in range(32)])
        assert world.where() == {f"m{n}": 4 for n in range(8)}
        assert trio.current_time() - began < 32 * WORK_S / 7.5
        assert not any(member.refusals for member in members)


async def test_tasks_queue_at_sender_and_go_to_next_free_member(autojump_clock):
    async with open_world() as world:
        ann, (stuck, _) = await world.pool(2)
        stuck.start = lambda _attempt: None
        ids = [ann.submit() for _ in range(5)]
        await trio.sleep(WORK_S / 2)
        assert [ann.view(task_id).is_placing for task_id in ids] == [False, False, True, True, True]
        assert why(ann) == "no member of @gpu takes it: 2 busy"
        await ann.wait_ended(*ids[2:])
        assert world.where() == {"m1": 4}


async def test_least_busy_member_gets_task_including_sender_itself(autojump_clock):
    async with open_world() as world:
        ann, (bob, cy) = await world.pool(2, capacity=4)
        ann.tags, ann.capacity = {"gpu"}, 4
        for busy in (bob, bob, cy):
            busy.submit(peer=busy.me)
        await trio.sleep(0.1)
        first = ann.submit()
        await trio.sleep(0.1)
        assert ann.view(first).peer == ann.me
        others = [ann.submit(), ann.submit()]
        await ann.wait_ended(first, *others)
        assert {ann.view(task_id).peer for task_id in others} == {ann.me, cy.me}


async def test_senders_share_a_member_and_no_task_runs_twice(autojump_clock):
    async with open_world() as world:
        ann, (bob,) = await world.pool(1)
        eve = await world.add("eve", linked_to=[bob])
        ids = [(node, node.submit()) for node in (ann, eve) * 3]
        for sender, task_id in ids:
            await sender.wait_ended(task_id)
            assert sender.view(task_id).state is TaskState.COMPLETED
        assert bob.refusals[0] == "the member has no free capacity", (
            "both were told of the first place"
        )
        assert world.where() == {"m0": 6}
        owners = {task_id: sender for sender, task_id in ids}
        assert len({owners[task_id] for task_id, _ in world.runs[:3]}) == 2, "they take turns"


async def test_queued_task_keeps_its_id_across_restart(autojump_clock):
    async with open_world() as world:
        ann, (bob,) = await world.pool(1)
        ids = [ann.submit(message_id=f"m-{n}") for n in range(3)]
        await trio.sleep(WORK_S / 2)
        await world.restart(ann)
        assert [ann.submit(message_id=f"m-{n}") for n in range(3)] == ids
        await ann.wait_ended(*ids)
        assert world.runs == [(task_id, "m0") for task_id in ids]
        assert bob.engine.tasks.views.get(ids[0], "received").state is TaskState.COMPLETED


async def test_assigned_task_stays_with_silent_member(autojump_clock):
    async with open_world() as world:
        ann, (bob,) = await world.pool(1)
        task_id = ann.submit()
        while ann.view(task_id).is_placing:
            await trio.sleep(0.001)
        bob.is_frozen = True
        await world.add("cy", "gpu", linked_to=[ann])
        await trio.sleep(120)
        assert not world.runs
        bob.is_frozen = False
        await ann.wait_ended(task_id)
        assert world.where() == {"m0": 1}


async def test_message_id_reuse_with_other_text_or_target_is_refused(autojump_clock):
    async with open_world() as world:
        ann, (bob,) = await world.pool(1)
        ann.submit(message_id="job")
        ann.submit(message_id="direct", peer=bob.me)
        for text, peer, message_id in (
            ("other words", GPU, "job"),
            ("hello", bob.me, "job"),
            ("hello", pool_key("ci"), "job"),
            ("hello", GPU, "direct"),
        ):
            with pytest.raises(SubmitRefused, match="was already used"):
                ann.submit(text, peer=peer, message_id=message_id)
        call = Origin(bytes(32), 7)
        assert ann.submit(origin=call) == ann.submit(origin=call)


@pytest.mark.parametrize("is_named", [True, False])
async def test_a_conversation_stays_with_its_member(autojump_clock, is_named):
    async with open_world() as world:
        ann, members = await world.pool(3)
        first = ann.submit(context_id="trip" if is_named else None)
        context_id = "trip" if is_named else first.hex()
        ids = [first, ann.submit(context_id=context_id), ann.submit(context_id=context_id)]
        await ann.wait_ended(*ids)
        await world.restart(ann)
        for member in members:
            world.link(ann, member)
            member.member.set_draining(is_draining=True)
        await ann.wait_ended(ann.submit(context_id=context_id))
        assert list(world.where().values()) == [4]
        assert [task_id for task_id, _ in world.runs[:3]] == ids


async def test_task_id_continues_conversation_only_for_same_caller(
    autojump_clock,
):
    async with open_world() as world:
        ann, _ = await world.pool(2)
        first = ann.submit()
        await ann.wait_ended(first)
        ours = ann.submit(context_id=first.hex())
        theirs = ann.submit(context_id=first.hex(), client="editor")
        assert ann.store.orders.get(ours).home == ann.view(first).peer
        assert ann.store.orders.get(theirs).home is None


async def test_a_conversation_ends_when_its_member_loses_the_tag(autojump_clock):
    async with open_world() as world:
        ann, _ = await world.pool(2)
        first = ann.submit(context_id="trip")
        await ann.wait_ended(first)
        world.sites[ann.view(first).peer].tags.clear()
        second = ann.submit(context_id="trip")
        await ann.wait_ended(second)
        assert explanations.remedy(
            QUEUE, explanations.stored_obstacle(ann.view(second).reason), grant="", fill=""
        ) == ("begin a new conversation")
        assert len(world.runs) == 1


async def test_unplaced_task_is_cancelled_or_expires_without_being_sent(autojump_clock):
    async with open_world() as world:
        ann, (bob,) = await world.pool(1)
        bob.member.set_draining(is_draining=True)
        cancelled = ann.submit(context_id="trip")
        follower = ann.submit(context_id="trip")
        late = ann.submit(expires_ms=now().wall_ms + 5_000)
        ann.cancel_task(cancelled)
        await ann.wait_ended(late)
        assert (ann.view(cancelled).state, ann.view(late).state) == (
            TaskState.CANCELED,
            TaskState.FAILED,
        )
        assert ann.database.value("SELECT count(*) FROM tasks_outbox") == 0
        assert why(ann) == "no member of @gpu takes it: 1 draining"
        bob.member.set_draining(is_draining=False)
        await ann.wait_ended(follower)
        assert world.runs == [(follower, "m0")]
        assert ann.database.value("SELECT count(*) FROM tasks_orders") == 0


async def test_task_moves_off_draining_member_and_drain_survives_restart(autojump_clock):
    async with open_world() as world:
        ann, (bob,) = await world.pool(1)
        task_id = ann.submit()
        while ann.view(task_id).is_placing:
            await trio.sleep(0.001)
        bob.member.set_draining(is_draining=True)
        await trio.sleep(1)
        assert (bob.refusals, ann.view(task_id).is_placing) == (["it is draining"], True)
        await world.restart(bob)
        await trio.sleep(5)
        await world.add("cy", "gpu")
        await ann.wait_ended(task_id)
        assert world.where() == {"cy": 1}


@pytest.mark.parametrize(
    ("fault", "said", "hint"),
    [
        ("tag", "no node has the tag gpu", "FILL"),
        (
            "right",
            "no member of @gpu takes it: 2 without the right a2a:clerk for this node",
            "on each member: GRANT",
        ),
        (
            "agent",
            "no member of @gpu takes it: 2 without an agent clerk",
            "akshi-node agents list @gpu",
        ),
    ],
)
async def test_unusable_pool_rejects_task_with_hint(autojump_clock, fault, said, hint):
    async with open_world() as world:
        ann, members = await world.pool(2)
        for member in members:
            member.gives_right = fault != "right"
            {"tag": member.tags, "agent": member.agents, "right": set()}[fault].clear()
        task_id = ann.submit()
        await ann.wait_ended(task_id)
        view = ann.view(task_id)
        assert (view.state, view.reason, view.is_by_peer) == (TaskState.REJECTED, said, False)
        assert (
            explanations.remedy(
                QUEUE, explanations.stored_obstacle(said), grant="GRANT", fill="FILL"
            )
            == hint
        )


def test_waiting_task_hint_comes_from_first_obstacle():
    absent, silent = explanations.NoResponseReason.ABSENT, explanations.NoResponseReason.SILENT
    assert explanations.obstacle_of({}) is explanations.NoCandidateReason.NO_MEMBER
    assert explanations.obstacle_of({b"a": absent, b"b": silent}) is silent
    assert explanations.remedy(QUEUE, absent, grant="", fill="").endswith("run --detach")
    assert (
        explanations.remedy(QUEUE, explanations.stored_obstacle("expired"), grant="", fill="FILL")
        == ""
    )


async def test_task_waits_for_absent_member_or_first_fleet_member(autojump_clock):
    async with open_world() as world:
        ann = await world.add("ann")
        ann.is_in_fleet = True
        task_id = ann.submit()
        await trio.sleep(5)
        assert why(ann) == "no node has the tag gpu"
        bob = await world.add("bob", "gpu")
        world.absent.add(bob.me)
        (await world.add("cy", "gpu", linked_to=[ann])).gives_right = False
        await trio.sleep(5)
        assert why(ann).endswith("1 without the right a2a:clerk for this node, 1 not linked")
        world.absent.clear()
        await ann.wait_ended(task_id)
        assert world.where() == {"bob": 1}


async def test_untagged_node_gets_no_tasks_despite_its_claims(autojump_clock):
    async with open_world() as world:
        ann, (bob,) = await world.pool(1)
        eve = await world.add("eve", "ci")
        ann.claims = {eve.me}
        ids = [ann.submit() for _ in range(3)]
        await trio.sleep(0.5)
        for number in range(20):
            eve.tell(ann.me, RoomMessage("clerk", number, Room(Standing.OPEN, 100, 0)))
        await ann.wait_ended(*ids)
        assert (ann.dialled, ann.told[eve.me]) == ([eve.me], 0)
        assert world.where() == {bob.name: 3}


async def test_false_claim_flood_causes_few_dials_and_hides_no_member(autojump_clock):
    async with open_world() as world:
        ann = await world.add("ann")
        await world.add("bob", "gpu")
        ann.claims = lambda: {os.urandom(32) for _ in range(search.OFFERS_MAX)}
        began = trio.current_time()
        await ann.wait_ended(*[ann.submit() for _ in range(20)])
        allowed = search.CLAIMED_BURST + search.CLAIMED_PER_S * (trio.current_time() - began)
        assert len(ann.dialled) <= allowed + 1
        assert world.where() == {"bob": 20}


async def test_member_that_claims_capacity_but_refuses_is_backed_off(autojump_clock):
    async with open_world() as world:
        ann, (liar, _) = await world.pool(2)
        liar.engine.tasks.receiver.why_not_free = lambda *_: "no"
        await ann.wait_ended(*[ann.submit() for _ in range(10)])
        assert world.where() == {"m1": 10}
        assert 0 < len(liar.refusals) < 12


async def test_member_that_never_acknowledges_holds_limited_tasks(autojump_clock):
    async with open_world() as world:
        ann, (liar,) = await world.pool(1, capacity=1_000)
        liar.engine.message = lambda *_: None
        ids = [ann.submit() for _ in range(UNACKNOWLEDGED_MAX + 5)]
        await trio.sleep(3)
        assert sum(ann.view(task_id).is_placing for task_id in ids) == 5


async def test_member_hides_agents_from_unauthorized_node(autojump_clock):
    async with open_world() as world:
        ann, (bob,) = await world.pool(1)
        bob.gives_right, answers = False, []
        bob.member.answer = lambda _peer, answer: answers.append(answer.room)
        for agent in ("clerk", "nobody"):
            bob.member.asked(ann.me, RoomMessage(agent, 1))
        assert answers == [Room(Standing.NO_RIGHT)] * 2


async def test_result_for_lost_assignment_is_ignored_without_ban(autojump_clock):
    async with open_world() as world:
        ann, _ = await world.pool(1)
        task_id = ann.submit()
        await trio.sleep(WORK_S / 2)
        with ann.engine.transaction():
            ann.store.sent.set_peer(task_id, ann.me, None)
        await trio.sleep(WORK_S)
        assert world.runs
        assert not ann.view(task_id).is_ended


async def test_restored_backup_does_not_place_queued_tasks_again(autojump_clock, monkeypatch):
    monkeypatch.setattr("akshi_mesh.process.machine_clock.wall_ms", lambda: now().wall_ms)
    async with open_world() as world:
        ann, (bob,) = await world.pool(1)
        bound, waiting = ann.submit(), ann.submit()
        while ann.view(bound).is_placing:
            await trio.sleep(0.001)
        bob.member.set_draining(is_draining=True)
        fill(hooks := HomeHooks())
        hooks.on_restore[0](ann.database)
        await world.restart(ann)
        await world.add("cy", "gpu")
        world.link(ann, bob)
        await ann.wait_ended(bound, waiting)
        assert ann.view(bound).state is TaskState.REJECTED
        assert ann.view(waiting).reason.endswith("it may have been done")
        assert not world.runs
