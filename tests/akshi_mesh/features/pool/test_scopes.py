"""A task's scope names a database only for a receiver that is known to parse that."""

import trio

from identity.trust import CapRight, Scope
from sync.messages import Hello
from tests.akshi_mesh.features.pool.world import open_world

SCOPE = Scope.of(map(CapRight.parse, ["postgres:stock", "database"]))
WITHOUT_POSTGRES = Scope.of([CapRight("database")])


async def test_older_peer_gets_a_scope_without_databases(autojump_clock):
    async with open_world() as world:
        ann, (old, new) = await world.pool(2)
        await trio.sleep(1)
        with ann.engine.transaction():
            ann.engine.support.remember(old.me, Hello(bytes(16), reads_mutual=True))
        ids = {member: ann.submit(peer=member.me, scope=SCOPE) for member in (old, new)}
        await trio.sleep(0.1)

        assert new.store.received.get(ids[new]).scope == SCOPE
        assert old.store.received.get(ids[old]).scope == WITHOUT_POSTGRES


async def test_pool_gets_a_scope_without_databases(autojump_clock):
    async with open_world() as world:
        ann, (member,) = await world.pool(1)
        await trio.sleep(1)
        task_id = ann.submit(scope=SCOPE)
        await trio.sleep(0.1)

        assert member.store.received.get(task_id).scope == WITHOUT_POSTGRES
