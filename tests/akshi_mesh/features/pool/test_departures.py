"""Pool members that leave for good, and their replacements. Runs on virtual time."""

from contextlib import suppress

import pytest
import trio

from akshi_mesh.features.pool.failover import LOST_S, POLL_S
from sync.clock import DAY_MS
from sync.tasks.events import TaskLimits
from sync.tasks.pool_outcomes import PoolTally
from sync.tasks.sender import Origin
from sync.tasks.states import TaskState
from tests.akshi_mesh.features.pool.world import GPU, WORK_S, now, open_world


async def depart(sender, member, into):
    sender.world.absent.add(member.me)
    await sender.world.kill(member)
    into.add(member.me)
    sender.departures.trust_changed.notify()


def is_unknown(sender, task_id):
    view = sender.view(task_id)
    return view.state is TaskState.FAILED and '"unknown"' in view.result


@pytest.mark.parametrize("has_right", [True, False])
@pytest.mark.parametrize("end", [TaskState.COMPLETED, TaskState.REJECTED])
async def test_backlog_waits_until_deployment_to_new_member_ends(autojump_clock, has_right, end):
    async with open_world() as world:
        ann, (new,) = await world.pool(1)
        new.agents.clear()
        new.gives_right = has_right
        ann.deploying.add(new.me)
        task_id = ann.submit()
        await trio.sleep(5)
        assert not ann.view(task_id).is_ended
        if end is TaskState.COMPLETED:
            new.agents.add("clerk")
            new.gives_right = True
        else:
            ann.deploying.clear()
        await ann.wait_ended(task_id)
        assert ann.view(task_id).state is end


@pytest.mark.parametrize(("after_s", "delivery"), [(0, "unknown"), (WORK_S / 2, "acknowledged")])
async def test_tasks_of_revoked_member_end_or_move(autojump_clock, after_s, delivery):
    async with open_world() as world:
        ann, (first,) = await world.pool(1, capacity=3)
        await trio.sleep(1)
        ends, moves = ann.submit("a"), ann.submit("b", at_least_once=True)
        while ann.view(moves).is_placing:
            await trio.sleep(0.001)
        direct = ann.submit("c", peer=first.me)
        await trio.sleep(after_s)
        await depart(ann, first, ann.revoked)
        await trio.sleep(2 * POLL_S)
        assert [is_unknown(ann, task) for task in (ends, direct, moves)] == [True, True, False]
        assert ann.engine.tasks.views.delivery_status_text(ann.view(ends)) == delivery
        await world.add("second", "gpu")
        await ann.wait_ended(moves)
        assert world.runs == [(moves, "second")]


async def test_cancelling_ends_task_that_waits_to_leave_revoked_member(autojump_clock):
    async with open_world() as world:
        ann, (member,) = await world.pool(1)
        task_id = ann.submit(at_least_once=True)
        await trio.sleep(WORK_S / 2)
        await depart(ann, member, ann.revoked)
        await trio.sleep(5 * POLL_S)
        ann.cancel_task(task_id)
        await ann.wait_ended(task_id)
        assert is_unknown(ann, task_id)


async def test_starting_sender_ends_tasks_of_node_revoked_meanwhile(autojump_clock):
    async with open_world() as world:
        ann, (member,) = await world.pool(1)
        await world.kill(member)
        sent = [ann.submit(str(number), peer=member.me) for number in range(40)]
        await world.kill(ann)
        ann.revoked.add(member.me)
        await world.nursery.start(ann.run)
        await ann.wait_ended(*sent)
        assert all(is_unknown(ann, task_id) for task_id in sent)


async def test_removed_member_loses_only_pool_tasks_and_may_still_answer(autojump_clock):
    async with open_world() as world:
        ann, (member,) = await world.pool(1, capacity=2)
        pooled, direct = ann.submit("a"), ann.submit("b", peer=member.me)
        await trio.sleep(WORK_S / 2)
        await depart(ann, member, ann.removed)
        await trio.sleep(LOST_S - 1)
        assert not ann.view(pooled).is_ended
        await ann.wait_ended(pooled)
        assert is_unknown(ann, pooled)
        assert not ann.view(direct).is_ended
        ann.removed.clear()
        await world.nursery.start(member.run)
        world.link(ann, member)
        await trio.sleep(3 * WORK_S)
        assert ann.view(pooled).state is ann.view(direct).state is TaskState.COMPLETED


@pytest.mark.parametrize("how", ["removed", "lapsed"])
async def test_subtask_at_untrusted_node_ends_and_wakes_its_parent(autojump_clock, how):
    async with open_world() as world:
        ann, (shop,) = await world.pool(1)
        lapsed, woken = set(), []
        ann.departures.has_lapsed = lapsed.__contains__
        ann.engine.tasks._store.parked.on_wake.fill(woken.append)
        subtask = ann.submit(peer=shop.me, origin=Origin(bytes(32), 0))
        await trio.sleep(WORK_S / 2)
        await depart(ann, shop, ann.removed if how == "removed" else lapsed)
        await trio.sleep(LOST_S + 2 * POLL_S)
        assert (is_unknown(ann, subtask), woken) == (True, [subtask])


async def test_task_at_removed_node_does_not_outlive_its_signed_expiry(autojump_clock):
    async with open_world() as world:
        ann, (shop,) = await world.pool(1)
        ann.engine.tasks._sender._limits = TaskLimits(life_ms=60_000)
        task_id = ann.submit(peer=shop.me, extends_to_ms=now().wall_ms + DAY_MS)
        await trio.sleep(WORK_S / 2)
        await depart(ann, shop, ann.removed)
        await trio.sleep(50)
        assert not ann.view(task_id).is_ended
        await trio.sleep(15)
        assert is_unknown(ann, task_id)


@pytest.mark.parametrize("may_be_member", [True, False])
async def test_unsent_tasks_wait_for_a_node_that_may_be_a_member(autojump_clock, may_be_member):
    async with open_world() as world:
        ann, (shop,) = await world.pool(1)
        ann.departures.may_dial = lambda _peer: may_be_member
        await depart(ann, shop, ann.removed)
        subtask = ann.submit(peer=shop.me, origin=Origin(bytes(32), 0))
        ann.departures.trust_changed.notify()
        await trio.sleep(LOST_S + 2 * POLL_S)
        assert ann.view(subtask).is_ended is not may_be_member


async def test_sender_counts_each_pool_task_once(autojump_clock):
    async with open_world() as world:
        ann, (member,) = await world.pool(1)
        tasks = ann.engine.tasks
        await ann.wait_ended(ann.submit("completes"), ann.submit("direct", peer=member.me))
        member.is_broken = True
        await ann.wait_ended(ann.submit("fails"))
        member.is_broken = False
        lost, waiting = ann.submit("lost"), ann.submit("waiting")
        await trio.sleep(WORK_S / 2)
        assert tasks.views.lists.pool_backlogs() == {GPU: (1, 1, ann.view(waiting).created_ms)}
        ann.cancel_task(waiting)
        with suppress(OSError), ann.engine.transaction():
            tasks.abandon(lost, member.me, now())
            raise OSError("the disk is full")
        await depart(ann, member, ann.revoked)
        await ann.wait_ended(lost)
        assert tasks.placing.outcomes.by_pool == {GPU: PoolTally(1, 2, lost)}
        assert tasks.views.lists.pool_backlogs() == {}
