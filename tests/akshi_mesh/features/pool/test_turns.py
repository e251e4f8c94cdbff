"""A batch keeps its slots without asking, and may prefetch, but other senders get their turn."""

import random

import pytest
import trio

from akshi_mesh.features.pool.claims import FRESH_S
from akshi_mesh.features.pool.messages import BatchKind, Room, RoomMessage, Standing
from akshi_mesh.features.pool.turns import PLAIN_S, Turns
from tests.akshi_mesh.features.pool import world as pools
from tests.akshi_mesh.features.pool.world import open_world

AHEAD = 7


@pytest.fixture(autouse=True)
def instant_tasks(monkeypatch):
    monkeypatch.setattr(pools, "WORK_S", 0.002)


async def pool_of(world, size):
    ann, members = await world.pool(size)
    for member in members:
        member.ahead = AHEAD
    await trio.sleep(1)  # the hellos arrive
    return ann, members


def submit_batch(sender, count, **fields):
    return [sender.submit(str(number), **fields) for number in range(count)]


def record_loads(member):
    """Return a dict that gets each accepted task, with the number of tasks that were before it."""
    loads = {}
    add = member.store.received.add

    def note(task, **options):
        if task.finished_ms is None:
            loads[task.id] = member.store.received.unfinished("clerk")
        add(task, **options)

    member.store.received.add = note
    return loads


async def test_result_frees_its_slot_without_a_query_and_no_task_waits(autojump_clock):
    async with open_world() as world:
        ann, (bob,) = await pool_of(world, 1)
        loads = record_loads(bob)
        began_s = trio.current_time()
        await ann.wait_ended(*submit_batch(ann, 50))
        assert ann.told[bob.me] <= 1 + (trio.current_time() - began_s) / FRESH_S + 1
        assert (set(loads.values()), bob.refusals) == ({0}, [])


async def test_failed_task_does_not_free_its_slot(autojump_clock):
    async with open_world() as world:
        ann, (broken, _) = await pool_of(world, 2)
        broken.is_broken = True
        await ann.wait_ended(*submit_batch(ann, 50))
        assert world.where()["m0"] == 3, "then it reports that it is failing"


async def test_prefetched_tasks_wait_at_the_member_up_to_its_limit(autojump_clock):
    async with open_world() as world:
        ann, (bob,) = await pool_of(world, 1)
        loads = record_loads(bob)
        await ann.wait_ended(*submit_batch(ann, 80, prefetch=True))
        assert (max(loads.values()), bob.refusals) == (AHEAD, [])
        assert world.where() == {"m0": 80}
        assert ann.told[bob.me] == 1


async def test_member_whose_tasks_are_long_takes_none_ahead(autojump_clock):
    async with open_world() as world:
        ann, (bob,) = await pool_of(world, 1)
        bob.ahead = 0
        loads = record_loads(bob)
        await ann.wait_ended(*submit_batch(ann, 20, prefetch=True))
        assert (set(loads.values()), bob.refusals) == ({0}, [])


async def test_member_keeps_its_word_when_its_tasks_become_long(autojump_clock):
    async with open_world() as world:
        ann, (bob,) = await pool_of(world, 1)
        ids = submit_batch(ann, 64, prefetch=True)
        await ann.wait_ended(ids[0])
        bob.ahead = 0
        await ann.wait_ended(*ids)
        assert not bob.refusals


async def test_ordinary_task_among_prefetched_ones_starts_at_once(autojump_clock):
    async with open_world() as world:
        ann, (bob,) = await pool_of(world, 1)
        loads = record_loads(bob)
        before = submit_batch(ann, 20, prefetch=True)
        ordinary = ann.submit("ordinary")
        after = submit_batch(ann, 20, prefetch=True)
        await ann.wait_ended(*before, ordinary, *after)
        assert loads[ordinary] == 0
        assert max(loads[task_id] for task_id in before) == AHEAD


async def test_task_that_was_not_offered_a_place_ahead_is_refused(autojump_clock):
    async with open_world() as world:
        ann, (bob,) = await pool_of(world, 1)
        eve = await world.add("eve", linked_to=[bob])
        bob.start = lambda _attempt: None
        submit_batch(ann, 3, prefetch=True)
        await trio.sleep(0.1)
        assert bob.member.why_not_free("clerk", ann.me) is None
        assert bob.member.why_not_free("clerk", eve.me) == "the member has no free capacity"
        bob.member.set_draining(is_draining=True)
        assert bob.member.why_not_free("clerk", ann.me) == "it is draining"


@pytest.mark.parametrize("prefetch", [False, True])
@pytest.mark.parametrize("seed", range(2))
async def test_single_task_of_a_distant_sender_starts_within_a_second(
    autojump_clock, seed, prefetch
):
    chance = random.Random(seed)
    async with open_world() as world:
        ann, (bob,) = await pool_of(world, 1)
        eve = await world.add("eve", linked_to=[bob])
        eve.delay_s = chance.uniform(0.005, 0.05)  # so the batch wins every race for a slot
        loads = record_loads(bob)
        batch = submit_batch(ann, 200 if prefetch else 60, prefetch=prefetch)
        await trio.sleep(chance.uniform(0.1, 0.2))
        with trio.fail_after(1):
            await eve.wait_ended(single := eve.submit())
        assert loads[single] == 0
        assert not ann.view(batch[-1]).is_ended


@pytest.mark.parametrize("prefetch", [False, True])
async def test_two_batches_share_a_member(autojump_clock, prefetch):
    async with open_world() as world:
        ann, (bob,) = await pool_of(world, 1)
        eve = await world.add("eve", linked_to=[bob])
        first = set(submit_batch(ann, 80, prefetch=prefetch))
        await trio.sleep(0.05)
        second = submit_batch(eve, 80, prefetch=prefetch)
        while len(world.runs) < 80:
            await trio.sleep(0.1)
        assert 20 < sum(task_id in first for task_id, _ in world.runs[:80]) < 60
        await ann.wait_ended(*first)
        await eve.wait_ended(*second)
        assert world.where() == {"m0": 160}


@pytest.mark.parametrize("victim", ["member", "sender"])
async def test_prefetched_batch_survives_a_restart(autojump_clock, victim):
    async with open_world() as world:
        ann, (bob,) = await pool_of(world, 1)
        ids = submit_batch(ann, 40, prefetch=True)
        while bob.store.received.unfinished("clerk") < AHEAD:
            await trio.sleep(0.001)
        await world.restart(bob if victim == "member" else ann)
        await ann.wait_ended(*ids)
        assert world.where() == {"m0": 40}


@pytest.mark.parametrize("other", [None, BatchKind.PLAIN, BatchKind.PREFETCHED])
def test_nothing_is_prefetched_while_another_sender_needs_a_free_slot(other):
    turns = Turns()
    query = RoomMessage("clerk", 1, batch=BatchKind.PREFETCHED)

    def ahead(now, *waiting):
        room = Room(Standing.OPEN, busy=1)
        return turns.respond(b"ann", query, room, now, ahead=AHEAD, waiting={*waiting}).terms.ahead

    turns.asked(b"eve", other, 0)
    expected = AHEAD if other is BatchKind.PREFETCHED else 0
    assert (ahead(0), ahead(PLAIN_S, other), ahead(PLAIN_S)) == (expected, expected, AHEAD)
