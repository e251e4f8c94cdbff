"""An awaited event may arrive at any scheduler step while a task is parked or resumed."""

import json
import math
import random
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from identity.trust import Capability
from sandbox.agents.worker_lease import LINGER_S
from sandbox.errors import FaultCode
from sandbox.ports import AttemptParked, EndedTask
from sandbox.rules.approvals import ApprovalRule
from tests.akshi_mesh.features.approvals import local_world
from tests.sandbox.agents.coroutine_world import FOREVER, World
from tests.sandbox.fakes import NOW_MS, PARTS

POST = "http-fetch.fetch", json.dumps({"url": "https://a.org/", "method": "POST"})
REPLY_KEY = b"reply"
SUBTASK = "00" * 32
SPURIOUS_WAKE_S = 2 * LINGER_S
STEPS = 10  # more scheduler steps than parking or resuming takes


class RacingWorld(World):
    """Has real approvals, and resumes a parked task only when its row is due."""

    def __init__(self, nursery, guest):
        super().__init__(nursery, guest)
        self.arrived = trio.Event()
        self.keys = ()
        self.due = trio.CancelScope()
        self.approvals = local_world.World(wall_ms=NOW_MS).approvals()
        self.approvals.wake = self.wake
        self.host.ports.approvals = self.approvals
        self.questions = []
        self.host.ports.conversations = SimpleNamespace(
            ask=lambda *question: self.questions.append(question),
            end_line=lambda *_: None,
            reply_key=lambda _: REPLY_KEY,
            reply_to=lambda *_: "yes" if self.arrived.is_set() else None,
        )
        self.node.flushed = trio.lowlevel.checkpoint
        self.node.wait = self.wait_for_subtask

    async def wait_for_subtask(self, **_):
        await self.arrived.wait()
        return EndedTask(SUBTASK, "{}")

    def park(self, task_id, *, keys, until_ms, why):
        self.keys = keys
        wait_s = math.inf if until_ms is None else (until_ms - self.host.wall_ms()) / 1_000
        self.due = trio.CancelScope(deadline=trio.current_time() + wait_s)

    def wake(self, key):
        if key in self.keys:
            self.due.cancel()
        self.host.wake(key)

    async def deliver(self, at_s, steps):
        await trio.sleep_until(at_s)
        if at_s == SPURIOUS_WAKE_S:
            self.due.cancel()
        for _ in range(steps):
            await trio.lowlevel.checkpoint()
        self.arrived.set()
        self.wake(REPLY_KEY)
        self.wake(bytes.fromhex(SUBTASK))
        while not (requests := self.approvals.table.open()):
            await trio.sleep(1)
        local_world.yes(self.approvals, requests[0])

    async def finish(self):
        while (outcome := (await self.run(1))[0][0]) == AttemptParked():
            with self.due:
                await trio.sleep_forever()
        return outcome


async def approval(process, _number):
    return str(await process.call(*POST))


async def approval_of_started_call(process, _number):
    process.start(*POST)
    return str(await process.take(int(await process.call("task.next", FOREVER))))


async def approval_of_subtask(process, number):
    assert await process.call("a2a.send", "friend/reader", PARTS) == SUBTASK
    return await approval(process, number)


async def reply(process, number):
    assert await process.call("task.ask", PARTS) == "yes"
    return await approval(process, number)


async def timer(process, number):
    assert await process.call("task.wait", int(1_000 * LINGER_S)) == ""
    return await approval(process, number)


async def subtask(process, number):
    await process.call("a2a.send", "friend/reader", PARTS)
    assert await process.call("a2a.wait", json.dumps([SUBTASK]), 600_000) == "{}"
    return await approval(process, number)


async def slow_server(process, _number):
    """As with a model call, the request is in flight, so only the process may be released."""
    started = process.start(*POST)
    await process.call("task.wait", int(3_000 * LINGER_S))
    await process.call("task.next", FOREVER)
    return str(await process.take(started))


NEEDS_APPROVAL = {
    approval: [Capability.HTTP_FETCH],
    approval_of_started_call: [Capability.HTTP_FETCH],
    approval_of_subtask: [Capability.A2A],
    reply: [],
    timer: [],
    subtask: [],
    slow_server: [],
}


@pytest.mark.parametrize("guest", NEEDS_APPROVAL)
@pytest.mark.job("long")
def test_an_action_runs_exactly_once_whenever_the_wait_ends(guest, monkeypatch):
    rules = {Capability.HTTP_FETCH: ApprovalRule("never")}
    rules |= dict.fromkeys(NEEDS_APPROVAL[guest], ApprovalRule("always"))

    async def race(at_s, steps):
        sent = []

        async def perform(call, context, _target):
            sent.append(call)
            await context.waited(world.arrived.wait(), leaves=True)
            return "sent"

        monkeypatch.setattr("sandbox.capabilities.http_fetch.Fetch.perform", perform)
        async with trio.open_nursery() as nursery:
            world = await RacingWorld(nursery, guest).begin(approval=rules)
            nursery.start_soon(world.deliver, at_s, steps)
            with trio.fail_after(60):
                outcome = await world.finish()
            nursery.cancel_scope.cancel()
        assert (outcome, len(sent)) == ("sent", 1), (at_s, steps)
        assert len(world.questions) == (guest is reply)
        assert len(world.node.state.sent) == (guest in (subtask, approval_of_subtask))

    # trio shuffles the tasks that are ready in one step; these two hooks seed that order.
    monkeypatch.setattr("trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING", True)
    monkeypatch.setattr("trio._core._run._r", random.Random(1))
    for at_s in (0, LINGER_S, SPURIOUS_WAKE_S):
        for steps in (*range(STEPS), *[0] * 6):
            trio.run(race, at_s, steps, clock=trio.testing.MockClock(autojump_threshold=0))


async def test_request_of_a_parked_task_is_withdrawn_if_its_replay_ends_without_asking(
    autojump_clock, nursery
):
    rules = {Capability.HTTP_FETCH: ApprovalRule("always")}
    world = await RacingWorld(nursery, approval).begin(approval=rules)
    outcomes, _ = await world.run(1)
    assert outcomes == [AttemptParked()]
    assert world.approvals.table.open()

    await world.begin(approval=rules, capabilities=frozenset())
    (answer,), _ = await world.run(1)
    assert answer.startswith(FaultCode.CAPABILITY_DENIED.value)
    assert world.approvals.table.open() == []


@pytest.mark.parametrize("has_subtask", [False, True])
async def test_timer_around_a_question_does_not_make_stop_pause_the_task(
    autojump_clock, nursery, has_subtask
):
    async def asks_under_wait_for(process, _number):
        if has_subtask:
            await process.call("a2a.send", "friend/reader", PARTS)
            process.start("a2a.wait", json.dumps([SUBTASK]), 600_000)
        process.start("task.ask", PARTS)
        return await process.call("task.next", 600_000)

    world = await RacingWorld(nursery, asks_under_wait_for).begin()
    await world.run(1)
    assert world.for_person == {1: not has_subtask}
