"""Stopping, starting, restarting and reloading an agent, without losing tasks."""

import hashlib
import json
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import trio
import trio.testing

from identity.cid import wasm_cid
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.agents.agent import Condition
from sandbox.errors import InvalidAgent, ModuleRefused, UnknownAgent
from sandbox.ports import AttemptCancelled, AttemptCompleted, AttemptFailed, Outcome
from tests.sandbox.agents.world import ECHO, HOSTILE, ROOT, WAIT_S, World, echo, hostile
from tests.sandbox.fakes import spec, task

pytestmark = [
    pytest.mark.slow("processes"),
    pytest.mark.skipif(sys.platform != "linux", reason="the jail is Linux only"),
]


async def ready(world: World, name: str = "hostile") -> None:
    await world.wait_until(lambda: world.status(name).condition is Condition.READY)


async def test_stopped_agent_reruns_its_tasks_after_start(start: ...) -> None:
    world = await start(hostile())
    await ready(world)
    outcomes: list[Outcome] = []

    async def spin() -> None:
        outcomes.append(await world.run("spin"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(spin)
        await world.wait_until(lambda: world.status().running == 1)
        world.supervisor.agent("hostile").hold("its owner said stop")
        await world.wait_until(lambda: world.status().running == 0)
        status = world.status()
        assert (status.condition, status.why) == (Condition.STOPPED, "its owner said stop")
        assert (status.workers, status.waiting) == (0, 1)
        world.supervisor.agent("hostile").change(hostile(wall_clock_s=0.3))
        world.supervisor.agent("hostile").start()
    (outcome,) = outcomes
    assert isinstance(outcome, AttemptFailed)
    assert outcome.code == "timeout"  # the second attempt ran until its time limit


async def test_a_task_may_be_cancelled_while_its_agent_is_stopped(start: ...) -> None:
    world = await start(echo())
    await ready(world, "echo")
    world.supervisor.agent("echo").hold("its owner said stop")
    outcomes: list[Outcome] = []

    async def run() -> None:
        outcomes.append(await world.run("hi", agent="echo"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)
        await world.wait_until(lambda: world.status("echo").waiting == 1)
        world.supervisor.cancel(task(1).id)
    assert outcomes == [AttemptCancelled()]


async def test_agent_does_not_start_while_the_node_stops(start: ...) -> None:
    world = await start(echo())
    world.supervisor.agent("echo").hold("its owner said stop")
    world.supervisor.stop_now("the node is stopping")
    world.supervisor.agent("echo").start()
    assert world.status("echo").condition is Condition.STOPPED


async def test_late_failure_does_not_let_an_agent_start_while_the_node_stops(start: ...) -> None:
    world = await start(echo())
    agent = world.supervisor.agent("echo")
    world.supervisor.stop_now("the node is stopping")
    agent.stop("its worker could not start")
    agent.start()
    assert world.status("echo").condition is Condition.STOPPED


async def test_restart_runs_the_current_tasks_again(start: ...) -> None:
    world = await start(hostile())
    await ready(world)
    outcomes: list[Outcome] = []

    async def spin() -> None:
        outcomes.append(await world.run("spin"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(spin)
        await world.wait_until(lambda: world.status().running == 1)
        (first,) = world.supervisor._runners["hostile"].sessions.values()
        world.supervisor.agent("hostile").change(hostile(wall_clock_s=0.3))
        world.supervisor.agent("hostile").restart()
        await world.wait_until(
            lambda: first not in world.supervisor._runners["hostile"].sessions.values()
        )
    assert isinstance(outcomes[0], AttemptFailed)
    assert outcomes[0].code == "timeout"
    assert world.status().usage.failed == 1


async def test_commands_refuse_an_unknown_agent(start: ...) -> None:
    world = await start(echo())
    with pytest.raises(UnknownAgent):
        world.supervisor.agent("nobody")


async def test_a_changed_file_is_refused_until_it_is_approved(start: ..., tmp_path: Path) -> None:
    file = tmp_path / "agent.wasm"
    shutil.copy(ECHO, file)
    world = await start(echo(wasm_path=str(file)))
    await ready(world, "echo")
    before = world.status("echo").cid
    shutil.copy(HOSTILE, file)
    with pytest.raises(ModuleRefused, match="was approved"):
        await world.supervisor.agent("echo").reload()
    assert world.status("echo").cid == before
    assert isinstance(await world.run("hi", agent="echo"), AttemptCompleted)

    file.write_bytes(b"no component")
    with pytest.raises(InvalidAgent):
        await world.supervisor.agent("echo").reload()
    assert isinstance(await world.run("hi", 2, agent="echo"), AttemptCompleted)


async def test_spec_change_keeps_the_owners_stop_of_a_refused_agent(
    start: ..., tmp_path: Path
) -> None:
    file = tmp_path / "agent.wasm"
    shutil.copy(ECHO, file)
    world = await start(echo(wasm_path=str(file)))
    await ready(world, "echo")
    agent = world.supervisor.agent("echo")
    shutil.copy(HOSTILE, file)
    agent.change(echo(wasm_path=str(file), workers=2))
    await world.wait_until(lambda: agent.module_problem is not None)
    agent.hold("its owner said stop")
    agent.change(echo())
    assert world.status("echo").why == "its owner said stop"


async def test_refusal_of_code_that_was_loading_keeps_the_owners_stop(
    start: ..., monkeypatch: pytest.MonkeyPatch
) -> None:
    world = await start(echo())
    await ready(world, "echo")
    agent = world.supervisor.agent("echo")

    async def hash_while_stopped(_spec: AgentSpec) -> str:
        agent.hold("its owner said stop")
        return "bafkother"

    monkeypatch.setattr(agent._runtime, "cid", hash_while_stopped)
    agent.change(echo(workers=2))
    await world.wait_until(lambda: agent.condition is Condition.STOPPED)
    agent.try_again()  # as each reload of the configuration does
    assert world.status("echo").why == "its owner said stop"


async def test_reload_approves_exactly_one_component(start: ..., tmp_path: Path) -> None:
    file = tmp_path / "agent.wasm"
    shutil.copy(ECHO, file)
    world = await start(echo(wasm_path=str(file)))
    await ready(world, "echo")
    agent, before = world.supervisor.agent("echo"), world.node.approved["echo"]
    shutil.copy(HOSTILE, file)
    with pytest.raises(ModuleRefused, match=", not bafkanother"):
        await agent.reload(approved="bafkanother")
    # A CID that does not match the file approves nothing.
    assert world.node.approved["echo"] == before
    cid = wasm_cid(hashlib.sha256(file.read_bytes()).digest())
    assert await agent.reload(approved=cid) == cid
    assert world.node.approved["echo"] == cid


async def test_reload_forgets_the_failures_of_the_old_file(start: ...) -> None:
    world = await start(echo(restart_backoff_s=60.0))
    await ready(world, "echo")
    agent = world.supervisor.agent("echo")
    agent._pool.count_failure("its files have changed")
    assert agent.status.condition is Condition.BACKING_OFF
    agent.usage.failed_in_row = 10
    await agent.reload()
    assert agent.status.why == ""
    assert agent.usage.failed_in_row == 0
    await ready(world, "echo")


async def test_reload_lets_running_tasks_finish(start: ..., tmp_path: Path) -> None:
    file = tmp_path / "agent.wasm"
    shutil.copy(HOSTILE, file)
    world = await start(hostile(wasm_path=str(file), wall_clock_s=WAIT_S))
    await ready(world)
    outcomes: list[Outcome] = []

    async def spin() -> None:
        outcomes.append(await world.run("spin"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(spin)
        await world.wait_until(lambda: world.status().running == 1)
        (session,) = world.supervisor.agent("hostile").sessions.values()
        shutil.copy(ECHO, file)
        world.node.approved.clear()
        cid = await world.supervisor.agent("hostile").reload()
        await trio.testing.wait_all_tasks_blocked()
        assert world.status().running == 1
        assert not session.worker.process.is_killed
        session.expire()  # as its time limit would
    assert isinstance(outcomes[0], AttemptFailed)
    assert outcomes[0].code == "timeout"
    assert world.supervisor.agent("hostile").usage.failed_in_row == 0, "the old code failed"
    assert world.status().cid == cid
    assert isinstance(await world.run("hi", 2), AttemptCompleted)


async def test_agent_with_an_unapproved_component_does_not_start(
    start: ..., tmp_path: Path
) -> None:
    file = tmp_path / "agent.wasm"
    shutil.copy(ECHO, file)
    world = await start(echo(wasm_path=str(file)), approved={"echo": "bafkother"})
    await world.wait_until(lambda: world.status("echo").condition is Condition.STOPPED)
    assert "bafkother was approved" in world.status("echo").why
    world.node.approved.clear()
    await world.supervisor.agent("echo").reload()
    assert isinstance(await world.run("hi", agent="echo"), AttemptCompleted)


async def test_status_reports_agent_resource_usage(start: ...) -> None:
    world = await start(echo())
    await world.run("hi", agent="echo")
    status = world.status("echo")
    assert status.usage.completed == 1
    assert status.usage.fuel == status.usage.fuel_last > 0
    assert status.usage.run_s > 0
    assert status.memory_bytes > 1 << 20


def waits_then_writes(**changes: object) -> AgentSpec:
    """Return an agent whose message lists the calls to make."""
    caller = str(ROOT / "tests" / "agents" / "caller.wasm")
    settings = {"wasm_path": caller, "wall_clock_s": 60.0, "peers_allowed": ("friend/*",)}
    return spec(**{"name": "caller"} | settings | changes)


async def answer_after_change(world: World, change: Callable[[], object]) -> object:
    """Call `change` while a task waits for another agent, then let it append to its journal."""
    sent = (task(1).id[:31] + bytes([0])).hex()  # the id that `FakeNode` gives the first call
    calls = [
        ["a2a.send", "friend/reader", '[{"text":"?"}]'],
        ["a2a.wait", json.dumps([sent]), 60_000],
        ["journal.append", "", "late"],
    ]
    outcomes: list[Outcome] = []

    async def run() -> None:
        text = json.dumps(calls).replace("\\", "\\\\").replace('"', '\\"')
        outcomes.append(await world.run(text, agent="caller"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)
        await world.wait_until(lambda: "allowed:a2a.wait" in world.node.events)
        change()
        world.node.ended[sent] = "[]"
    (outcome,) = outcomes
    assert isinstance(outcome, AttemptCompleted)
    _, waited, appended = json.loads(json.loads(outcome.parts_json)[0]["text"])
    assert waited == {"ok": "[]"}, "else it did not wait for the change"
    return appended


async def test_running_task_loses_removed_capability(start: ...) -> None:
    world = await start(waits_then_writes())
    await ready(world, "caller")
    poorer = waits_then_writes(capabilities=frozenset({Capability.A2A}))
    answer = await answer_after_change(
        world, lambda: world.supervisor.agent("caller").change(poorer)
    )
    assert answer == {
        "code": "capability-denied",
        "why": "agent caller has no capability journal",
    }
    assert world.node.state.staged == []


async def test_running_task_does_not_gain_added_capability(start: ...) -> None:
    world = await start(waits_then_writes(capabilities=frozenset({Capability.A2A})))
    await ready(world, "caller")
    richer = waits_then_writes()
    answer = await answer_after_change(
        world, lambda: world.supervisor.agent("caller").change(richer)
    )
    assert "capability-denied" in str(answer)
    await world.run('[[\\"journal.append\\", \\"\\", \\"next\\"]]', 2, agent="caller")
    assert world.node.state.staged == ["next"]


async def test_running_task_can_be_cancelled_after_spec_change(start: ...) -> None:
    world = await start(hostile(wall_clock_s=60.0))
    outcomes: list[Outcome] = []

    async def attack() -> None:
        outcomes.append(await world.run("spin"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(attack)
        await world.wait_until(lambda: world.status().running == 1)
        world.supervisor.agent("hostile").change(hostile(wall_clock_s=0.5, workers=2))
        assert world.supervisor.cancel(task(1).id)
    assert outcomes == [AttemptCancelled()]


async def test_spec_change_restarts_failed_agent_but_not_one_stopped_by_owner(
    start: ..., tmp_path: Path
) -> None:
    file = tmp_path / "agent.wasm"
    world = await start(echo(wasm_path=str(file)), hostile())
    await world.wait_until(lambda: world.status("echo").condition is Condition.STOPPED)
    assert world.status("echo").why == f"{file}: no such file or directory"
    world.supervisor.agent("echo").change(echo())
    assert isinstance(await world.run("hi", agent="echo"), AttemptCompleted)
    world.supervisor.agent("hostile").hold("its owner said stop")
    world.supervisor.agent("hostile").change(hostile(workers=2))
    assert world.status("hostile").why == "its owner said stop"


async def test_stop_during_a_reload_stays(start: ..., monkeypatch: pytest.MonkeyPatch) -> None:
    world = await start(echo())
    await ready(world, "echo")
    agent = world.supervisor.agent("echo")
    prepare = agent._runtime.prepare

    async def prepare_while_stopped(spec: AgentSpec) -> object:
        agent.hold("its owner said stop")
        return await prepare(spec)

    monkeypatch.setattr(agent._runtime, "prepare", prepare_while_stopped)
    await agent.reload()
    assert world.status("echo").why == "its owner said stop"


async def test_stop_during_the_restart_of_a_stopped_agent_stays(
    start: ..., monkeypatch: pytest.MonkeyPatch
) -> None:
    world = await start(echo())
    agent = world.supervisor.agent("echo")
    agent.hold("its owner said stop")

    async def stop_again(*_: object) -> None:
        agent.hold("its owner said stop")

    monkeypatch.setattr(type(agent._ports.acts), "wait_arrived", stop_again)
    await agent.restart_in_order(lambda: None)
    assert world.status("echo").why == "its owner said stop"
