"""A task's scope reaches the pool member that runs it."""

import trio

from identity.trust import CapRight, Scope
from tests.akshi_mesh.features.pool.world import open_world

SCOPE = Scope.of(map(CapRight.parse, ["postgres:stock", "journal:notes", "database"]))


async def test_pool_gets_the_whole_scope(autojump_clock):
    async with open_world() as world:
        ann, (member,) = await world.pool(1)
        await trio.sleep(1)
        task_id = ann.submit(scope=SCOPE)
        await trio.sleep(0.1)

        assert member.store.received.get(task_id).scope == SCOPE
