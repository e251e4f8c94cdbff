"""Guest deadlines are enforced even while the event loop is blocked."""

import math
import select
import sys
import time

import pytest
import trio

from sandbox.agents.deadlines import Deadlines
from sandbox.agents.task_context import TaskContext
from sandbox.ports import AttemptFailed, Outcome
from tests.sandbox.agents.timed_guest import Guest
from tests.sandbox.agents.world import WAIT_S, hostile
from tests.sandbox.fakes import FakeNode, spec, task

pytestmark = pytest.mark.slow("processes")


async def test_deadline_fires_while_event_loop_is_blocked() -> None:
    deadlines = Deadlines()
    with deadlines.running(), deadlines.watch(guest := Guest(trio.current_time() + 0.05)):
        assert guest.expired.wait(WAIT_S), "and the loop has not had a turn"
        assert not guest.abandoned.is_set()
        with trio.fail_after(WAIT_S):
            await guest.abandoned.wait()


async def test_shortened_deadline_fires() -> None:
    """A deadline moves closer when an approval wait ends or the task is cancelled."""
    deadlines = Deadlines()
    far, near = Guest(trio.current_time() + 3_600), Guest(math.inf)
    with deadlines.running(), deadlines.watch(far), deadlines.watch(near):
        near.deadline_s = trio.current_time()
        deadlines.moved(near.deadline_s)
        assert near.expired.wait(WAIT_S)
        assert not far.expired.is_set()


async def test_deadline_does_not_fire_after_watch_ends() -> None:
    deadlines = Deadlines()
    with deadlines.running():
        with deadlines.watch(ended := Guest(trio.current_time() + 3_600)):
            pass
        ended.deadline_s = trio.current_time()
        with deadlines.watch(later := Guest(trio.current_time() + 0.1)):
            assert later.expired.wait(WAIT_S)
    assert not ended.expired.is_set()


@pytest.mark.skipif(sys.platform != "linux", reason="the jail is Linux only")
async def test_spinning_guest_is_killed_while_event_loop_is_blocked(start: ...) -> None:
    world = await start(hostile())
    outcomes: list[Outcome] = []

    async def spin() -> None:
        outcomes.append(await world.run("spin"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(spin)
        runner = world.supervisor.agent("hostile")
        with trio.fail_after(WAIT_S):
            while not runner.sessions:
                await trio.sleep(0.01)
        (session,) = runner.sessions.values()
        session.attempt.context.end_in(0.5)
        give_up_s = time.monotonic() + WAIT_S
        while not select.select([session.worker.process.pidfd], [], [], 0.01)[0]:
            assert time.monotonic() < give_up_s, "killed without a turn of the loop"
    (outcome,) = outcomes
    assert isinstance(outcome, AttemptFailed)
    assert outcome.code == "timeout"


async def test_brief_forward_clock_jump_does_not_expire_running_task() -> None:
    node = FakeNode()
    host_context, began_ms = node.host_context(), node.now_ms
    host_context.settled_ms = lambda: began_ms
    context = TaskContext(host_context.agent_context(spec()), task(expires_ms=began_ms + 3_600_000))
    node.now_ms += 7 * 24 * 3_600_000
    context.extend_deadline()  # as after each report of progress
    assert context.deadline_s > trio.current_time()
    assert context.left_s() == 3_600
