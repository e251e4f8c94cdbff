"""The supervisor keeps a Python agent's fork for one sender's next task, and for nobody else."""

import json
from types import SimpleNamespace
from unittest.mock import patch

import pytest
import trio

from sandbox.agents import pool
from sandbox.hostcall import Run
from sandbox.ports import AttemptParked
from tests.sandbox.fakes import FRIEND, STRANGER, spec
from tests.sandbox.runtimes import hoarder

pytestmark = pytest.mark.slow("processes")


@pytest.fixture
def hoarding(start, tmp_path, monkeypatch):
    monkeypatch.setattr(pool, "FORK_IDLE_S", 3_600)
    (tmp_path / "agent.py").write_text(hoarder.SOURCE)
    facts = {"name": "hostile", "wasm_path": "", "source": str(tmp_path), "memory_mb": 64}
    return lambda **changes: start(spec(**facts, **changes))


async def run(world, text, number, sender=FRIEND):
    """Return the agent's answer, in which it must have found nothing of other tasks."""
    outcome = await world.run(text, number, sender=sender, originator=sender)
    answer = json.loads(outcome.parts_json)[0]["text"]
    assert answer.startswith("[] ")
    return answer


def idle_forks(world):
    leases = world.supervisor._runners["hostile"]._pool._warm
    return [lease.worker.pid for lease in leases if lease.worker.has_fork]


async def test_each_sender_keeps_a_fork_of_its_own(hoarding):
    world = await hoarding()
    await run(world, "secret-ann", 1)
    await run(world, "secret-bob", 2, STRANGER)
    of_friend, of_stranger = idle_forks(world)
    await run(world, "secret-cyd", 3)
    assert idle_forks(world) == [of_stranger, of_friend]
    assert of_friend != of_stranger


async def test_shared_worker_gets_a_new_fork_for_another_sender(hoarding):
    world = await hoarding(share_originators=True)
    forks = []
    for number, sender in enumerate([FRIEND, STRANGER, FRIEND]):
        await run(world, f"secret-{'abc'[number] * 3}", number, sender)
        forks += idle_forks(world)
    assert len(set(forks)) == 3


async def test_forks_of_overlapping_tasks_are_all_kept_until_they_are_idle(hoarding):
    world = await hoarding()
    workers = world.supervisor._runners["hostile"]._pool
    await run(world, "secret-ann", 1)
    leases = [await workers.lease("ann") for _ in range(8)]
    for lease in leases:
        await lease.worker.send(Run(workers.limits, "{}"))
    for lease in leases:
        lease.worker._template.room.keep_idle(lease.worker)
        workers.give_back(lease, is_reusable=True)
    assert len(idle_forks(world)) == 9
    with patch.object(pool, "FORK_IDLE_S", 0):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(workers.end_idle_forks)
            await world.wait_until(lambda: not idle_forks(world))
            nursery.cancel_scope.cancel()
    assert len(workers._warm) == 1 + pool.IDLE_EXTRA


async def test_idle_fork_ends(hoarding, monkeypatch):
    world = await hoarding()
    monkeypatch.setattr(pool, "FORK_IDLE_S", 0)
    for number in range(2):
        await run(world, "secret-ann", number)
        await world.wait_until(lambda: len(world.zygote.workers) == 1)  # the template


async def test_parked_task_is_replayed_in_the_restored_fork_of_another_task(hoarding):
    world = await hoarding()
    parked = {}
    world.host_context.ports.parking = SimpleNamespace(
        park=lambda task_id, *, until_ms, **_: parked.update({task_id: until_ms}),
        rest=lambda *_, **__: None,
        until_ms=parked.get,
    )
    waits = "secret-ann akshi.task.progress(os.urandom(8).hex()); akshi.task.wait(600_000)"
    await run(world, "secret-bob", 1)
    assert await world.run(waits, 2) == AttemptParked()
    assert not idle_forks(world), "a fork is not restored in the middle of a task"
    await run(world, "secret-cyd", 3)
    forks = idle_forks(world)
    world.node.now_ms += 600_000
    answer = await run(world, waits, 2)
    assert await run(world, waits, 2) == answer
    assert idle_forks(world) == forks
    assert len(world.node.state.progress) == 1
