"""Default task limits measure inactivity, and an idle agent releases its processes."""

import pytest
import trio

from sandbox.agents import pool, worker_lease
from sandbox.agents.agent import Condition
from sandbox.errors import ActFailed, FaultCode
from sandbox.kernel import libc
from tests.sandbox.agents.coroutine_world import DAY_MS, World, fetches, get, slow_web  # noqa: F401
from tests.sandbox.fakes import NOW_MS, task


async def watched(nursery, guest, **changes):
    """Return a world that enforces deadlines in virtual time, to the second."""
    world = await World(nursery, guest).begin(**changes)
    (agent,) = world.supervisor._runners.values()

    async def watch():
        while True:
            await trio.sleep(1)
            for session in agent.sessions.values():
                if session.deadline_s <= trio.current_time():
                    session.expire()
                    session.abandon()

    nursery.start_soon(watch)
    return world


def repeating(times, *call, computes_s=0):
    async def guest(process, _number):
        for _ in range(times):
            await process.call(*call)
            await trio.sleep(computes_s)
        return "done"

    return guest


@pytest.mark.parametrize(
    ("guest", "took_s"),
    [
        (repeating(7, *get(7)), 49),
        (repeating(1, *get(200)), 200),
        (repeating(7, *get(1), computes_s=20), 147),
    ],
)
async def test_completed_calls_renew_the_default_time_limit(nursery, autojump_clock, guest, took_s):
    world = await watched(nursery, guest, renews_clock=True)
    assert await world.run(1) == (["done"], took_s)


@pytest.mark.parametrize(
    ("guest", "renews_clock"),
    [
        (repeating(7, *get(7)), False),
        (repeating(99, "task.wait", 1_000), True),
        (repeating(99, "task.log", "info", "still here", computes_s=1), True),
        (repeating(99, "http-fetch.fetch", '{"url": "https://b.org/"}', computes_s=1), True),
    ],
    ids=["written limit", "short sleeps", "log", "refused calls"],
)
async def test_task_times_out_without_renewal_or_progress(
    nursery, autojump_clock, guest, renews_clock
):
    world = await watched(nursery, guest, renews_clock=renews_clock)
    (outcome,), took_s = await world.run(1)
    assert outcome.code == "timeout"
    assert took_s in {30, 31}


async def test_polling_does_not_renew_an_explicit_time_limit(nursery, autojump_clock):
    guest = repeating(99, *get(0), computes_s=1)
    world = await watched(nursery, guest, renews_clock=False)
    (outcome,), took_s = await world.run(1)
    assert outcome.code == "timeout"
    assert took_s in {30, 31}


async def test_task_polling_an_unresponsive_server_times_out(nursery, autojump_clock, monkeypatch):
    async def perform(_call, context, _target):
        await context.waited(trio.sleep(30))
        raise ActFailed(FaultCode.UNKNOWN, "no answer within 30 s")

    monkeypatch.setattr("sandbox.capabilities.http_fetch.Fetch.perform", perform)
    world = await watched(nursery, repeating(99, *get(0)), renews_clock=True)
    (outcome,), took_s = await world.run(1)
    assert outcome.code == "timeout"
    assert took_s in {60, 61}


async def test_task_expires_while_its_time_limit_is_paused(nursery, autojump_clock):
    world = await watched(nursery, repeating(1, *get(900)), renews_clock=True)
    outcome = await world.supervisor.run_task(task(1, expires_ms=world.host.wall_ms() + 100_000))
    assert "expired" in outcome.why
    assert trio.current_time() < 110


async def test_a_long_task_is_not_replayed_after_each_slow_call(nursery, autojump_clock):
    beginnings = []

    async def guest(process, _number):
        beginnings.append(trio.current_time())
        await trio.sleep(0.1)
        return await repeating(100, *get(7))(process, _number)

    world = await watched(nursery, guest, renews_clock=True)
    assert (await world.run(1))[0] == ["done"]
    assert len(beginnings) == worker_lease.REPLAYED_CALLS_MAX + 1


async def test_idle_agent_stops_its_workers_and_restarts_them_on_demand(nursery, autojump_clock):
    world = await World(nursery, fetches).begin()
    for number in (1, 2):
        assert await world.run(number) == (["2"], 2)
        await trio.sleep(pool.IDLE_S - 1)
        assert not all(process.is_killed for process in world.processes)
        await trio.sleep(2)
        assert all(process.is_killed for process in world.processes)
        (status,) = world.supervisor.status()
        assert (status.condition, status.workers) == (Condition.READY, 0)


async def test_idle_agent_trims_the_nodes_heap_once(nursery, autojump_clock, monkeypatch):
    trimmed_at = set()
    monkeypatch.setattr(libc, "trim_heap", lambda: trimmed_at.add(trio.current_time()))
    world = await World(nursery, fetches).begin()
    await world.run(1)
    await trio.sleep(pool.IDLE_S - 1)
    assert not trimmed_at
    await trio.sleep(3 * pool.IDLE_S)
    assert len(trimmed_at) == 1


@pytest.mark.parametrize("takes_lock", [True, False])
async def test_task_that_waits_with_the_lock_expires_early(nursery, autojump_clock, takes_lock):
    async def guest(process, _number):
        if takes_lock:
            await process.call("journal.read", "", 1)
        await process.call(*get(200))
        return "done"

    world = await watched(nursery, guest, renews_clock=True)
    extendable = task(expires_ms=NOW_MS + 30 * DAY_MS, lock_ms=100_000)
    ended = await world.supervisor.run_task(extendable)
    assert ("held the lock" in getattr(ended, "why", "")) is takes_lock
    assert round(trio.current_time()) == (100 if takes_lock else 200)
