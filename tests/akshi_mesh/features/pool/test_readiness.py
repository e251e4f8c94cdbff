"""Pool members that are not ready, failing or lost. Runs on virtual time."""

from collections import Counter

import pytest
import trio

from akshi_mesh.features.pool.failover import LOST_S, RETURN_S
from sync.errors import SubmitRefused
from sync.tasks.moving import MOVES_MAX
from sync.tasks.states import TaskState
from tests.akshi_mesh.features.pool.world import WORK_S, now, open_world


def states(sender, sent):
    return Counter(sender.view(task_id).state for task_id in sent)


def holder(world, sender, task_id):
    return world.sites[sender.view(task_id).peer]


async def lose(world, site):
    world.absent.add(site.me)
    await world.kill(site)


async def test_member_gets_no_tasks_until_it_is_ready(autojump_clock):
    async with open_world() as world:
        ann, (well, unable) = await world.pool(2)
        unable.lacks = True
        await ann.wait_ended(*(ann.submit(str(n)) for n in range(4)))
        assert world.where() == {well.name: 4}
        well.lacks = True
        await trio.sleep(2)
        waiting = ann.submit()
        await trio.sleep(10)
        assert ann.view(waiting).is_placing
        unable.lacks = False
        await ann.wait_ended(waiting)
        assert holder(world, ann, waiting) is unable


async def test_failing_member_is_skipped_and_later_retried(
    autojump_clock,
):
    async with open_world() as world:
        ann, (_, broken) = await world.pool(2)
        broken.is_broken = True
        sent = [ann.submit(str(n)) for n in range(20)]
        await ann.wait_ended(*sent)
        assert states(ann, sent) == {TaskState.COMPLETED: 17, TaskState.FAILED: 3}
        broken.is_broken = False
        await trio.sleep(30)
        await ann.wait_ended(*(ann.submit(str(n)) for n in range(6)))
        assert world.where()[broken.name] == 3 + 3


async def test_a_pool_of_failing_members_still_takes_tasks(autojump_clock):
    async with open_world() as world:
        ann, (only,) = await world.pool(1)
        only.is_broken = True
        with trio.fail_after(2):
            await ann.wait_ended(*(ann.submit(str(n)) for n in range(6)))


@pytest.mark.parametrize("after_s", [0, WORK_S / 2], ids=["unacknowledged", "at work"])
async def test_only_at_least_once_task_moves_off_lost_member(autojump_clock, after_s):
    async with open_world() as world:
        ann, (first,) = await world.pool(1, capacity=2)
        await trio.sleep(1)
        stays, moves = ann.submit("a"), ann.submit("b", at_least_once=True)
        while ann.view(moves).is_placing:
            await trio.sleep(0.001)
        await trio.sleep(after_s)
        assert holder(world, ann, moves) is holder(world, ann, stays) is first
        await lose(world, first)
        second = await world.add("second", "gpu")
        await trio.sleep(LOST_S - 2)
        assert holder(world, ann, moves) is first
        await world.restart(ann)
        await ann.wait_ended(moves)
        assert holder(world, ann, moves) is second
        assert not ann.view(stays).is_ended

        await world.nursery.start(first.run)
        world.link(ann, first)
        await ann.wait_ended(stays)
        await trio.sleep(2 * WORK_S)
        assert holder(world, ann, moves) is second
        assert states(ann, [moves, stays]) == {TaskState.COMPLETED: 2}
        assert not ann.view(moves).is_cancel_asked
        assert not ann.database.value("SELECT count(*) FROM tasks_movable")


async def test_long_task_stays_with_responsive_member(autojump_clock, monkeypatch):
    monkeypatch.setattr("tests.akshi_mesh.features.pool.world.WORK_S", 3 * LOST_S)
    async with open_world() as world:
        ann, _ = await world.pool(2)
        await ann.wait_ended(ann.submit(at_least_once=True))
        await trio.sleep(4 * LOST_S)
        assert len(world.runs) == 1


async def test_partitioned_sender_moves_no_tasks(autojump_clock, monkeypatch):
    monkeypatch.setattr("tests.akshi_mesh.features.pool.world.WORK_S", 3 * LOST_S)
    async with open_world() as world:
        ann, members = await world.pool(2)
        task_id = ann.submit(at_least_once=True)
        await trio.sleep(1)
        first = holder(world, ann, task_id)
        for member in members:
            member.is_frozen = True
        await trio.sleep(2 * LOST_S)
        next(member for member in members if member is not first).is_frozen = False
        await trio.sleep(RETURN_S / 2)
        first.is_frozen = False
        await ann.wait_ended(task_id)
        assert holder(world, ann, task_id) is first


async def test_task_moves_are_limited_and_stay_within_pool(autojump_clock, monkeypatch):
    monkeypatch.setattr("tests.akshi_mesh.features.pool.world.WORK_S", 100 * LOST_S)
    async with open_world() as world:
        ann, _ = await world.pool(MOVES_MAX + 2)
        task_id, holders = ann.submit(at_least_once=True), set()
        await trio.sleep(1)
        with ann.engine.transaction():
            assert not ann.engine.tasks.move(task_id, ann.me, {"cpu"}, now())
        for _ in range(MOVES_MAX + 2):
            holders.add(member := holder(world, ann, task_id))
            member.is_frozen = True
            await trio.sleep(2 * LOST_S)
        assert len(holders) == MOVES_MAX + 1


async def test_at_least_once_is_refused_for_direct_task_or_conversation(autojump_clock):
    async with open_world() as world:
        ann, (member,) = await world.pool(1)
        with pytest.raises(SubmitRefused, match="only a task sent to a pool"):
            ann.submit(peer=member.me, at_least_once=True)
        with pytest.raises(SubmitRefused, match="a conversation cannot move"):
            ann.submit(context_id="trip", at_least_once=True)
