"""What a backlog of pool tasks costs, counted on virtual time."""

import pytest
import trio

from sync.storage.database import MEMORY, Database
from sync.tasks.pools import Order, OrderQueue, OrderTable
from sync.tasks.schema import SCHEMA
from sync.tasks.store import SentTable
from tests.akshi_mesh.features.pool import world as pools
from tests.akshi_mesh.features.pool.world import open_world

TASKS = 48


async def test_short_tasks_share_commits_queries_and_receipts(autojump_clock, monkeypatch):
    monkeypatch.setattr(pools, "WORK_S", 0.01)
    binding_commits = set()
    receipts = []
    async with open_world() as world:
        ann, (member,) = await world.pool(1, capacity=4)
        await trio.sleep(1)
        set_peer = SentTable.set_peer

        def note_binding(*arguments):
            binding_commits.add(ann.database.commits)
            set_peer(*arguments)

        monkeypatch.setattr(SentTable, "set_peer", note_binding)
        for site in (ann, member):
            observer = site.engine.tasks._outbox.observer
            observer.receipt_sealed = lambda peer, *_: receipts.append(peer)
        await ann.wait_ended(*(ann.submit(str(number)) for number in range(TASKS)))
        assert world.where() == {"m0": TASKS}
        assert len(binding_commits) <= TASKS // 4 + 1  # the first search holds some tasks back
        assert ann.told[member.me] <= 2  # results free their slots
        assert ann.me not in receipts  # the results were enough, and no task was refused
        assert len(receipts) <= 3
        await trio.sleep(0.05)
        assert not member.store.outbox.peers()  # the last results are acknowledged promptly


@pytest.mark.parametrize("count_max", [1, 16])
def test_listing_queues_does_not_read_the_backlog(count_max):
    def steps_for(backlog):
        database = Database.open(MEMORY, schemas=SCHEMA)
        orders = OrderTable(database)
        counts = {
            OrderQueue(b"a", "clerk"): backlog,
            OrderQueue(b"a", "clerk", b"home"): backlog,
            OrderQueue(b"a", "other"): 2,
            OrderQueue(b"b", "clerk"): backlog,
        }
        with database.transaction():
            for queue, count in counts.items():
                for number in range(count):
                    key = f"{queue}{number}".encode()
                    orders.add(Order(key, queue.pool, queue.agent, key, 0, queue.home), b"")
        steps = []
        database._connection.set_progress_handler(lambda: bool(steps.append(1)), 1)
        assert orders.queues(count_max) == {key: min(n, count_max) for key, n in counts.items()}
        return len(steps)

    assert steps_for(20) == steps_for(200)
