"""A restored member may have forgotten a task that it accepted, and may now be too busy for it."""

import trio

from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.storage.database import MEMORY, Database
from sync.tasks.schema import SCHEMA
from sync.tasks.states import TaskState
from tests.akshi_mesh.features.pool.world import WORK_S, now, open_world


async def lose_accepted_task(world):
    """Return a sender, a member whose only slot is taken, and the task that the member forgot."""
    ann, (bob,) = await world.pool(1)
    task_id = ann.submit()
    await trio.sleep(WORK_S / 2)
    await world.kill(bob)
    bob.database = Database.open(MEMORY, schemas=(*SCHEMA, *JOURNALS_SCHEMA))
    await world.nursery.start(bob.run)
    bob.submit(peer=bob.me)
    await trio.sleep(WORK_S / 10)
    return ann, bob, task_id


async def test_forgotten_task_waits_for_the_same_member(autojump_clock):
    async with open_world() as world:
        ann, bob, task_id = await lose_accepted_task(world)
        await world.add("idle", "gpu", linked_to=[ann])
        world.link(ann, bob)
        await ann.wait_ended(task_id)
        assert ann.view(task_id).state is TaskState.COMPLETED
        assert bob.refusals == ["the member has no free capacity"]
        assert [name for ran, name in world.runs if ran == task_id] == [bob.name]


async def test_forgotten_task_is_rejected_if_its_permission_is_gone(autojump_clock):
    async with open_world() as world:
        ann, bob, task_id = await lose_accepted_task(world)
        bob.may_task = lambda *_: "not allowed"
        world.link(ann, bob)
        await ann.wait_ended(task_id)
        assert ann.view(task_id).state is TaskState.REJECTED
        assert len(bob.refusals) == 2
        assert "may have run" in ann.view(task_id).reason


async def test_forgotten_task_is_not_resent_after_it_was_cancelled(autojump_clock):
    async with open_world() as world:
        ann, bob, task_id = await lose_accepted_task(world)
        ann.cancel_task(task_id)
        world.link(ann, bob)
        await ann.wait_ended(task_id)
        await trio.sleep(5 * WORK_S)
        assert task_id not in dict(world.runs)
        assert "may have run" in ann.view(task_id).reason


async def test_member_can_still_tell_that_the_task_predates_its_restore(autojump_clock):
    async with open_world() as world:
        ann, bob, task_id = await lose_accepted_task(world)
        with bob.database.transaction():
            bob.store.running.hold_sent_before(now().wall_ms)
        await trio.sleep(WORK_S / 10)
        world.link(ann, bob)
        await trio.sleep(5 * WORK_S)
        assert not ann.view(task_id).is_ended
        assert task_id not in dict(world.runs)
