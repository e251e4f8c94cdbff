"""How tasks and agents end: cancellation, stop, jail violation, lost worker, failed start."""

import math
import os
import signal
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from sandbox.agents import deadlines
from sandbox.agents.agent import ATTEMPTS_MAX, Condition
from sandbox.agents.pool import Lease, WorkerPool
from sandbox.agents.supervisor import Supervisor
from sandbox.ports import (
    AttemptCancelled,
    AttemptCompleted,
    AttemptFailed,
    AttemptInterrupted,
    Outcome,
)
from tests.sandbox.agents.timed_guest import Guest
from tests.sandbox.agents.world import RELAY, ROOT, WAIT_S, echo, hostile
from tests.sandbox.fakes import spec, task

pytestmark = [
    pytest.mark.slow("processes"),
    pytest.mark.skipif(sys.platform != "linux", reason="the jail is Linux only"),
]


async def test_task_for_an_unknown_agent_fails(start: ...) -> None:
    world = await start()
    outcome = await world.run("hi", agent="nobody")
    assert outcome == AttemptFailed("agent-stopped", "no agent nobody on this node")


async def test_cancelled_task_is_killed_if_it_continues(start: ...) -> None:
    world = await start(hostile(wall_clock_s=60.0))
    outcomes: list[Outcome] = []

    async def attack() -> None:
        outcomes.append(await world.run("spin"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(attack)
        await world.wait_until(lambda: world.status().running == 1)
        assert world.supervisor.cancel(task(1).id)
        assert not world.supervisor.cancel(task(2).id)
    assert outcomes == [AttemptCancelled()]


async def test_a_task_cancelled_while_it_waits_never_starts(start: ...) -> None:
    world = await start(hostile())
    outcomes: dict[int, Outcome] = {}

    async def run(number: int) -> None:
        outcomes[number] = await world.run("spin", number)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run, 1)
        await world.wait_until(lambda: world.status().running == 1)
        nursery.start_soon(run, 2)
        await world.wait_until(lambda: world.status().waiting == 1)
        assert world.supervisor.cancel(task(2).id)
        await world.wait_until(lambda: 2 in outcomes)
        assert world.supervisor.cancel(task(1).id)
    assert outcomes[2] == AttemptCancelled()


@pytest.mark.parametrize("word", ["cancel", "stop"])
async def test_a_task_ended_while_it_gets_its_worker_never_starts(
    start: ..., monkeypatch: pytest.MonkeyPatch, word: str
) -> None:
    world = await start(hostile(wall_clock_s=60.0))
    lease = WorkerPool.lease

    async def ended_meanwhile(pool: WorkerPool, whose: str) -> Lease:
        leased = await lease(pool, whose)
        if word == "cancel":
            assert world.supervisor.cancel(task(1).id)
        else:
            world.supervisor.stop_now("stop")
        return leased

    monkeypatch.setattr(WorkerPool, "lease", ended_meanwhile)
    with trio.fail_after(WAIT_S):
        outcome = await world.run("spin")
    assert outcome == (AttemptCancelled() if word == "cancel" else AttemptInterrupted("stop"))


async def test_stop_now_interrupts_running_and_queued_tasks(start: ...) -> None:
    world = await start(hostile(workers=4, wall_clock_s=60.0), echo())
    outcomes: list[Outcome] = []

    async def attack(number: int) -> None:
        outcomes.append(await world.run("spin", number))

    async with trio.open_nursery() as nursery:
        for number in range(6):
            nursery.start_soon(attack, number)
        await world.wait_until(lambda: world.status().running == 4)
        world.supervisor.stop_now("the operator said stop")
        await world.zygote.wait_killed()
    assert sorted(
        outcome.why for outcome in outcomes if isinstance(outcome, AttemptInterrupted)
    ) == [
        *["the node is stopping"] * 4,
        *["the operator said stop"] * 2,
    ]
    assert world.host_context.stopped == "the operator said stop"
    assert await world.run("hi", 9, agent="echo") == AttemptInterrupted("the operator said stop")
    assert world.status().condition is Condition.STOPPED


async def test_jail_violation_stops_the_agent_and_is_recorded(start: ...) -> None:
    world = await start(hostile(wall_clock_s=60.0), echo())
    outcomes: list[Outcome] = []

    async def attack() -> None:
        outcomes.append(await world.run("spin"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(attack)
        await world.wait_until(lambda: world.status().running == 1)
        (session,) = world.supervisor._runners["hostile"].sessions.values()
        # The kernel sends this signal to a worker that makes a forbidden system call.
        os.kill(session.worker.pid, signal.SIGSYS)
    (outcome,) = outcomes
    assert isinstance(outcome, AttemptFailed)
    assert outcome.code == "violation"
    assert world.status().condition is Condition.STOPPED
    assert world.status().why.startswith("violation: ")
    assert [r.agent for r in world.node.state.audit if r.event == "violation"] == ["hostile"]
    assert [event for event, _ in world.node.notes] == ["agent.violation", "agent.stopped"]
    refused = await world.run("hi", 2)
    assert isinstance(refused, AttemptFailed)
    assert refused.code == "agent-stopped"
    assert await world.run("hi", 3, agent="echo") == AttemptCompleted('[{"text":"hi"}]')


async def test_killed_worker_is_replaced_a_limited_number_of_times(
    start: ...,
) -> None:
    world = await start(hostile(wall_clock_s=60.0, max_restarts=2, restart_backoff_s=0.05))
    outcomes: list[Outcome] = []

    async def attack(number: int) -> None:
        outcomes.append(await world.run("spin", number))

    sessions, killed = world.supervisor.agent("hostile").sessions, set()
    for number in range(3):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(attack, number)
            for _ in range(ATTEMPTS_MAX):
                await world.wait_until(lambda: bool(set(sessions.values()) - killed))
                (session,) = sessions.values()
                killed.add(session)
                os.kill(session.worker.pid, signal.SIGKILL)
        assert isinstance(outcomes[-1], AttemptFailed)
        assert outcomes[-1].code == "worker-fault"
        assert "lost 3 times" in outcomes[-1].why
    assert world.status().restarts == 3 * ATTEMPTS_MAX - 1
    assert world.status().condition is Condition.STOPPED
    assert world.status().why.startswith("gave up after 3 failures")


async def test_task_survives_the_death_of_the_zygote(start: ...) -> None:
    world = await start(hostile())
    outcomes: list[Outcome] = []

    async def attack() -> None:
        outcomes.append(await world.run("spin"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(attack)
        await world.wait_until(lambda: world.status().running == 1)
        (session,) = world.supervisor._runners["hostile"].sessions.values()
        parent = int(Path(f"/proc/{session.worker.pid}/stat").read_text().split()[3])
        world.supervisor.agent("hostile").change(hostile(wall_clock_s=0.3))
        os.kill(parent, signal.SIGKILL)
    assert isinstance(outcomes[0], AttemptFailed)
    assert outcomes[0].code == "timeout"  # of the second attempt
    assert world.status().restarts == 0


async def test_agent_with_an_invalid_file_is_stopped(start: ..., tmp_path: Path) -> None:
    (tmp_path / "bad.wasm").write_bytes(b"no wasm")
    bad = spec(name="bad", wasm_path=str(tmp_path / "bad.wasm"))
    gone = spec(name="gone", wasm_path=str(tmp_path / "gone.wasm"))
    foreign = spec(name="foreign", wasm_path=str(ROOT / "tests" / "agents" / "foreign_wasi.wasm"))
    world = await start(bad, gone, foreign, echo())
    for name in ("bad", "gone", "foreign"):
        outcome = await world.run("hi", agent=name)
        assert isinstance(outcome, AttemptFailed)
        assert outcome.code == "agent-stopped"
        assert outcome.why
        assert world.status(name).condition is Condition.STOPPED
        assert world.status(name).why == outcome.why
    assert "wasi" in world.status("foreign").why
    assert await world.run("hi", 3, agent="echo") == AttemptCompleted('[{"text":"hi"}]')


async def test_agent_does_not_start_without_required_jail(start: ...) -> None:
    world = await start(echo(), refusal="jail missing: no seccomp in this kernel")
    outcome = await world.run("hi", agent="echo")
    assert outcome == AttemptFailed("agent-stopped", "jail missing: no seccomp in this kernel")
    world.supervisor.agent("echo").start()  # otherwise its tasks would wait forever
    assert world.status("echo").condition is Condition.STOPPED
    assert world.zygote.workers == []


async def test_agent_does_not_start_if_audit_log_is_full(start: ...) -> None:
    world = await start(echo())
    world.node.audit_full = True
    other = Supervisor(
        [echo(name="late")],
        host_context=world.host_context,
        runtime=world.supervisor._runtime,
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(other.run)
        with trio.fail_after(WAIT_S):
            outcome = await other.run_task(world.task("hi", agent="late"))
        nursery.cancel_scope.cancel()
    assert isinstance(outcome, AttemptFailed)
    assert "audit log" in outcome.why


async def test_abandoned_task_ends_its_worker(start: ...) -> None:
    world = await start(hostile(wall_clock_s=60.0))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(world.run, "spin")
        await world.wait_until(lambda: world.status().running == 1)
        (session,) = world.supervisor._runners["hostile"].sessions.values()
        nursery.cancel_scope.cancel()
    with trio.fail_after(WAIT_S):
        assert (await session.worker.wait()).signal == signal.SIGKILL


async def test_waiting_for_a_subtask_does_not_count_against_time_limit(
    start: ..., mock_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The relay agent sends a task, waits longer than its time limit, and returns the result."""
    mock_clock.rate = 1.0
    monkeypatch.setattr(deadlines, "time", SimpleNamespace(monotonic=mock_clock.current_time))
    relay = spec(name="relay", wasm_path=RELAY, wall_clock_s=25.0, peers_allowed=("friend/*",))
    world = await start(relay)
    answer = '[{"text":"from afar"}]'

    async def far_away() -> None:
        await world.wait_until(lambda: len(world.node.state.sent) == 1)
        (session,) = world.supervisor.agent("relay").sessions.values()
        await world.wait_until(session.attempt.waiting)
        mock_clock.jump(relay.wall_clock_s + 1)
        with world.host_context.deadlines.watch(other := Guest(-math.inf)):
            await other.abandoned.wait()  # the thread has checked all deadlines
        id = next(iter(world.node.state.calls.values())).answer[1:].decode()
        world.node.ended[id] = (
            f'{{"id":"{id}","status":{{"state":"TASK_STATE_COMPLETED"}},'
            f'"artifacts":[{{"artifactId":"a","parts":{answer}}}]}}'
        )

    async with trio.open_nursery() as nursery:
        nursery.start_soon(far_away)
        outcome = await world.run("friend/reader question", agent="relay")
    assert outcome == AttemptCompleted(answer)


async def test_coalesced_refusals_are_flushed_to_audit_log(start: ...) -> None:
    world = await start(hostile(capabilities=frozenset(), wall_clock_s=WAIT_S))
    assert await world.run("deny 500") == AttemptCompleted('[{"text":"500"}]')
    world.node.now_ms += 1_000
    await world.wait_until(
        lambda: sum(r.count for r in world.node.state.audit if r.event == "refused") == 500
    )


async def test_full_audit_log_does_not_stop_running_agent(start: ...) -> None:
    world = await start(hostile(capabilities=frozenset(), wall_clock_s=WAIT_S))
    assert await world.run("deny 500") == AttemptCompleted('[{"text":"500"}]')
    world.node.audit_full = True
    world.node.now_ms += 1_000
    await world.wait_until(lambda: "audit.unavailable" in dict(world.node.notes))
    assert await world.run("deny 5", 2) == AttemptCompleted('[{"text":"5"}]')
