"""Concurrent calls, and tasks that release their slot and process. Guests are coroutines."""

import json

import pytest
import trio
import trio.testing

from sandbox.agents import worker_lease
from sandbox.errors import Fault, FaultCode
from sandbox.ports import AttemptCancelled, AttemptCompleted, AttemptInterrupted, AttemptParked
from tests.sandbox.agents.coroutine_world import (
    DAY_MS,
    FOREVER,
    World,
    fetches,
    get,
    slow_web,
)
from tests.sandbox.fakes import NOW_MS, FakeNode, spec, task

__all__ = ["slow_web"]


@pytest.mark.parametrize(
    ("changes", "took_s"), [({}, 2), ({"has_workers": True}, 12), ({"workers": 3}, 4)]
)
async def test_waiting_tasks_hold_a_slot_only_if_workers_is_configured(
    autojump_clock, nursery, changes, took_s
):
    world = await World(nursery, fetches).begin(**changes)
    assert await world.run(*range(6)) == (["2"] * 6, took_s)


async def test_tasks_that_read_the_journal_are_serialized(autojump_clock, nursery):
    async def counts(process, number):
        if number == 9:
            return await fetches(process, number)
        seen = len(json.loads(await process.call("journal.read", "", 99))["entries"])
        await process.call(*get(4 - number))
        await process.call("journal.read", "", 1)
        await process.call("journal.append", "n", "x")
        return str(seen)

    world = await World(nursery, counts).begin()
    assert await world.run(1, 2, 3, 9) == (["0", "1", "2", "2"], 6)


async def gathers(process, _number):
    for seconds in (3, 1, 2):
        process.start(*get(seconds))
    order = []
    for _ in range(3):
        answer = await process.take(int(await process.call("task.next", FOREVER)))
        order.append(answer.code.value if isinstance(answer, Fault) else answer)
        await process.call("task.progress", " ".join(order))
    return " ".join(order)


async def test_started_calls_overlap(autojump_clock, nursery):
    world = await World(nursery, gathers).begin()
    assert await world.run(1) == (["1 2 3"], 3)


@pytest.mark.parametrize("commits", range(1, 10))
async def test_a_crash_after_any_commit_repeats_no_started_call(autojump_clock, commits, slow_web):
    node = FakeNode()
    transaction, states = node.transaction, []

    def noting(**options):
        states.append((dict(node.state.calls), list(node.state.progress), list(slow_web)))
        return transaction(**options)

    async def run_once():
        async with trio.open_nursery() as nursery:
            (answer,), _ = await (await World(nursery, gathers, node).begin()).run(1)
            nursery.cancel_scope.cancel()
        return answer

    node.transaction = noting
    await run_once()
    assert len(states) == 9
    node.state.calls, node.state.progress, slow_web[:] = states[commits - 1]
    before = list(node.state.progress)
    answer = await run_once()
    assert len(slow_web) == len(set(slow_web))
    assert len(node.state.progress) == 3
    assert answer.startswith(before[-1] if before else "")


async def test_finishing_async_call_keeps_unstored_answers_for_replay(autojump_clock, nursery):
    async def draws(process, _number):
        process.start(*get(1))
        await process.call("task.random", 8)
        await process.call("task.next", FOREVER)
        return await process.call("task.progress", "once")

    world = await World(nursery, draws).begin()
    for _ in range(2):
        await world.run(1)
    assert world.node.state.progress == ["once"]


async def test_stop_interrupts_every_open_call(autojump_clock, nursery, slow_web):
    world = await World(nursery, gathers).begin()

    async def stop():
        await trio.sleep(0.1)
        world.supervisor.stop_now()

    world.kill_all = lambda: None
    nursery.start_soon(stop)
    assert await world.run(1) == ([AttemptInterrupted("the node is stopping")], 0)
    assert world.node.events.count("unknown:http-fetch.fetch") == 3
    assert len(world.node.state.calls) == 3, "the fault of task.next is no answer"


async def test_task_that_released_its_process_resumes_in_a_new_one(
    autojump_clock, nursery, slow_web
):
    async def slow(process, _number):
        return await process.call(*get(1)) + await process.call(*get(20))

    world = await World(nursery, slow).begin()

    async def look():
        await trio.sleep(10)
        assert world.busy == 0
        assert world.processes[0].is_killed

    nursery.start_soon(look)
    assert await world.run(1) == (["120"], 21)
    assert slow_web == ["1", "20"]


async def test_few_processes_serve_many_waiting_tasks(autojump_clock, nursery, monkeypatch):
    monkeypatch.setattr(worker_lease, "PROCESSES_MAX", 3)
    world = await World(nursery, fetches).begin()

    async def look():
        await trio.sleep(1)
        assert world.busy == 3

    nursery.start_soon(look)
    assert await world.run(*range(20)) == (["2"] * 20, 2)


async def test_task_without_process_is_cancelled_without_starting_one(autojump_clock, nursery):
    async def slow(process, _number):
        return await process.call(*get(20))

    world = await World(nursery, slow).begin()

    async def cancel():
        await trio.sleep(10)
        world.supervisor.cancel(task(1).id)

    nursery.start_soon(cancel)
    assert await world.run(1) == ([AttemptCancelled()], 10)
    assert world.node.state.audit[-2].code == FaultCode.UNKNOWN


async def test_parked_sleep_keeps_its_wake_time_and_earlier_reads(
    autojump_clock, nursery, tmp_path, monkeypatch
):
    async def at_once(_self, function):
        return function()

    async def sleeps(process, _number):
        read = await process.call("filesystem.read-file", f"/{tmp_path.name}/note")
        await process.call("task.wait", 20 * DAY_MS)
        return json.loads(read)["text"][:3]

    monkeypatch.setattr("sandbox.agents.open_call.OpenHostCall.in_thread", at_once)
    (tmp_path / "note").write_text("old" * 1_000)
    world = await World(nursery, sleeps).begin(filesystem_allowed=(str(tmp_path),), workers=2)
    assert await world.run(1) == ([AttemptParked()], 0)
    (tmp_path / "note").write_text("new" * 1_000)
    await trio.sleep(DAY_MS / 1_000)
    assert await world.run(1) == ([AttemptParked()], 0), "woken for nothing"
    assert (world.parked, world.busy) == ({1: NOW_MS + 20 * DAY_MS}, 0)
    await trio.sleep(19 * DAY_MS / 1_000)
    assert await world.run(1) == (["old"], 0)


async def test_task_is_not_parked_while_a_request_is_in_flight(autojump_clock, nursery, slow_web):
    async def both(process, _number):
        number = process.start(*get(60))
        await process.call("task.wait", DAY_MS)
        await process.call("task.next", 0)
        return await process.take(number)

    world = await World(nursery, both).begin()
    assert await world.run(1) == ([AttemptParked()], 60)
    await trio.sleep(DAY_MS / 1_000)
    assert await world.run(1) == (["60"], 0)
    assert slow_web == ["60"]


async def test_native_agent_receives_results_of_concurrent_calls(autojump_clock, nursery):
    async def program(process, _number):
        numbers = [process.start(*get(seconds)) for seconds in (2, 1)]
        return "".join([await process.take(number) for number in numbers])

    world = World(nursery, program)
    start = world.start

    async def shared(*arguments):
        process = await start(*arguments)
        given = []
        process.assign, process.cancel = given.append, lambda: None
        process.waits = lambda **_: given[-1].free_slot()
        process.is_pinned = False
        process.tenants = tuple
        process.stop_sharing = lambda: None
        return process

    world.start = shared
    await world.begin(tier=2, command=("program",), source="/a")
    assert await world.run(1, 2, 3) == (["21"] * 3, 2)


async def test_short_sleep_is_recorded_as_waiting_without_parking(autojump_clock, nursery):
    async def sleeps(process, _number):
        return await process.call("task.wait", 10_000)

    world = await World(nursery, sleeps).begin(has_workers=True)
    assert await world.run(1) == ([""], 10)
    assert (world.parked, world.for_person) == ({}, {1: False})


@pytest.mark.parametrize(
    ("tasks", "seconds", "interval_s"),
    [(60, 3, 0.2), (20, 3, 0), (60, 1.5, 0.1), (60, 0.7, 0.05), (60, 0.2, 0)],
)
async def test_results_of_many_tasks_are_delayed_by_at_most_a_tenth_of_their_duration(
    autojump_clock, nursery, tasks, seconds, interval_s
):
    async def slow(process, _number):
        return await process.call(*get(seconds))

    world = await World(nursery, slow).begin()
    delays = []

    async def run(number):
        await trio.sleep(number * 0.0043 * seconds)
        due_s = trio.current_time() + seconds
        assert isinstance(await world.supervisor.run_task(task(number)), AttemptCompleted)
        delays.append(trio.current_time() - due_s)

    async with trio.open_nursery() as running:
        for number in range(tasks):
            running.start_soon(run, number)
    assert interval_s / 2 - 0.001 < max(delays) < interval_s + 0.001


@pytest.mark.parametrize("action", ["stop", "cancel", "restart"])
async def test_batched_result_survives_stop_cancel_and_restart(autojump_clock, nursery, action):
    runs = []

    async def slow(process, number):
        runs.append(number)
        return await process.call(*get(3))

    world = await World(nursery, slow).begin()
    supervisor = world.supervisor
    outcomes = []

    async def run(number):
        outcomes.append(await supervisor.run_task(task(number)))

    await trio.sleep(0.05)  # finish between two batches
    async with trio.open_nursery() as running:
        for number in range(40):
            running.start_soon(run, number)
            await trio.testing.wait_all_tasks_blocked()
        await trio.sleep(3.05)
        assert not outcomes
        assert supervisor.waiting() == []  # a shutdown would record them as never started
        agent = supervisor.agent(spec().name)
        if action == "stop":
            agent.stop("the node is stopping", node_stops=True)
            await trio.testing.wait_all_tasks_blocked()
            assert len(outcomes) == 40  # the node exits before the next batch
        elif action == "cancel":
            assert agent.cancel(task(0).id)
        else:
            agent.restart()
    assert [type(outcome) for outcome in outcomes] == [AttemptCompleted] * 40
    assert sorted(runs) == list(range(40))


async def test_a_result_is_not_delayed_while_its_task_holds_the_journal(autojump_clock, nursery):
    async def appends(process, _number):
        await process.call(*get(3))
        await process.call("journal.read", "", 1)
        await process.call("journal.append", "n", "x")
        return "done"

    world = await World(nursery, appends).begin()
    await trio.sleep(0.05)  # finish between two batches
    assert await world.run(*range(60)) == (["done"] * 60, 3)
    assert trio.current_time() < 3.15
