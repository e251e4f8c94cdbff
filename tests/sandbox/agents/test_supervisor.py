"""The supervisor with real processes: agents and tasks are isolated from each other."""

import sys
from typing import NoReturn

import pytest
import trio
import trio.testing

from sandbox.agents import agent as module
from sandbox.agents import pool
from sandbox.agents.agent import Condition
from sandbox.audit import AuditEvent
from sandbox.errors import AgentBusy
from sandbox.ports import AttemptCompleted, AttemptFailed, Outcome
from tests.sandbox.agents.world import WAIT_S, echo, hostile
from tests.sandbox.fakes import FRIEND, STRANGER

pytestmark = [
    pytest.mark.slow("processes"),
    pytest.mark.skipif(sys.platform != "linux", reason="the jail is Linux only"),
]


async def test_worker_is_reused_for_the_next_task(start: ...) -> None:
    world = await start(echo())
    for number in range(3):
        outcome = await world.run(f"hi {number}", number, agent="echo")
        assert outcome == AttemptCompleted(f'[{{"text":"hi {number}"}}]')
    await world.zygote.wait_killed()  # the compiler
    pids = {worker.pid for worker in world.zygote.workers}
    await world.run("hi", 9, agent="echo")
    assert {worker.pid for worker in world.zygote.workers} == pids
    assert world.status("echo").condition is Condition.READY
    assert world.status("echo").usage.completed == 4
    admitted = [r for r in world.node.state.audit if r.event == "admitted"]
    assert {record.agent for record in admitted} == {"echo"}


@pytest.mark.parametrize(
    ("attack", "code"),
    [
        ("spin", "timeout"),
        ("recurse", "trapped"),
        ("trap", "trapped"),
        ("badutf8-call", "trapped"),
        ("badutf8-result", "trapped"),
        ("wild-call", "trapped"),
        ("wild-result", "trapped"),
        ("wild-text", "trapped"),
        ("wrong-case", "trapped"),
        ("late", "timeout"),
        ("flood", "timeout"),
        ("exit-early", "invalid-result"),
        ("not-json", "invalid-result"),
        ("not-parts", "invalid-result"),
        ("many-parts", "invalid-result"),
        ("huge-result", "invalid-result"),
        ("no-such-attack", "guest-error"),
    ],
)
async def test_guest_error_fails_its_task_only(start: ..., attack: str, code: str) -> None:
    world = await start(hostile(wall_clock_s=0.5 if code == "timeout" else WAIT_S), echo())
    outcome = await world.run(attack)
    assert isinstance(outcome, AttemptFailed)
    assert outcome.code == code, outcome
    assert await world.run("hi", 3, agent="echo") == AttemptCompleted('[{"text":"hi"}]')
    killed = [record.code for record in world.node.state.audit if record.event == "killed"]
    assert killed == (["timeout"] if code == "timeout" else [])
    assert world.status().condition is not Condition.STOPPED
    assert world.status().restarts == 0


async def test_endless_loop_runs_out_of_fuel(start: ...) -> None:
    world = await start(hostile(fuel=1_000_000, wall_clock_s=WAIT_S))
    outcome = await world.run("spin")
    assert isinstance(outcome, AttemptFailed)
    assert outcome.code == "out-of-fuel"


async def test_guest_continues_at_its_memory_limit(start: ...) -> None:
    world = await start(hostile(memory_mb=2, wall_clock_s=WAIT_S))
    assert await world.run("grow") == AttemptCompleted('[{"text":"32"}]')


async def test_denied_calls_are_audited_and_do_not_stop_the_agent(start: ...) -> None:
    world = await start(hostile(capabilities=frozenset(), wall_clock_s=WAIT_S))
    assert await world.run("deny 500") == AttemptCompleted('[{"text":"500"}]')
    with trio.fail_after(WAIT_S):
        world.supervisor.stop_now()
        await world.zygote.wait_killed()
    refused = [r for r in world.node.state.audit if r.event == "refused"]
    assert {record.code for record in refused} == {"capability-denied"}


async def test_other_agents_work_while_a_guest_floods(start: ...) -> None:
    """This only checks that the other agent makes progress. `bench` measures the slowdown."""
    world = await start(hostile(wall_clock_s=2.0), echo())
    outcomes: list[Outcome] = []

    async def attack(number: int, text: str) -> None:
        outcomes.append(await world.run(text, number))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(attack, 1, "flood-log")
        for number in range(2, 50):
            outcome = await world.run("hi", number, agent="echo")
            assert outcome == AttemptCompleted('[{"text":"hi"}]')
    assert [outcome.code for outcome in outcomes if isinstance(outcome, AttemptFailed)] == [
        "timeout"
    ]


# Assignment of workers.


async def test_a_worker_serves_one_originator(start: ...) -> None:
    world = await start(echo())

    async def pids_after(originator: str, number: int, sender: str = FRIEND) -> set[int]:
        facts = {"agent": "echo", "originator": originator, "sender": sender}
        await world.run("hi", number, **facts)
        return {warm.worker.pid for warm in world.supervisor._runners["echo"]._pool._warm}

    friends = await pids_after(FRIEND, 1)
    assert await pids_after(FRIEND, 2) == friends
    both = await pids_after(STRANGER, 3)
    assert len(both) == 2
    assert friends < both
    # An untrusted node that claims to work for the friend does not get the friend's worker.
    assert both < await pids_after(FRIEND, 4, sender=f"{STRANGER}/liar")


async def test_worker_is_recycled_after_task_limit_without_failing_tasks(
    start: ..., monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pool, "WORKER_TASKS_MAX", 3)
    world = await start(echo())
    kept: list[list[int]] = []
    for number in range(4):
        assert await world.run("hi", number, agent="echo") == AttemptCompleted('[{"text":"hi"}]')
        kept.append([warm.worker.pid for warm in world.supervisor._runners["echo"]._pool._warm])
    first, second, third, (fourth,) = kept
    assert first == second != [fourth]
    assert third == []
    assert world.status("echo").restarts == 0


async def test_api_clients_do_not_share_workers(start: ...) -> None:
    """An API client's tasks originate at the node, like the owner's tasks."""
    world = await start(echo())
    hops = [(), (f"{FRIEND}/client.a",), (f"{FRIEND}/client.b", f"{FRIEND}/relay")]
    seen: set[int] = set()
    for number, chain in enumerate(hops):
        await world.run("hi", number, agent="echo", originator=FRIEND, sender=FRIEND, chain=chain)
        seen |= {warm.worker.pid for warm in world.supervisor._runners["echo"]._pool._warm}
    assert len(seen) == len(hops)


async def test_a_new_token_with_an_old_name_gets_another_worker(start: ...) -> None:
    world = await start(echo())
    chain, seen = (f"{FRIEND}/client.a",), set[int]()
    for number, principal in enumerate(["old token", "new token"]):
        await world.run("hi", number, agent="echo", chain=chain, principal=principal)
        seen |= {warm.worker.pid for warm in world.supervisor._runners["echo"]._pool._warm}
    assert len(seen) == 2


async def test_task_forwarded_by_peer_does_not_share_the_peers_worker(start: ...) -> None:
    world = await start(echo())
    relay, seen = f"{FRIEND}/relay", set[int]()
    for number, chain in enumerate([(FRIEND, relay), (STRANGER, relay)]):
        await world.run("hi", number, agent="echo", originator=relay, sender=relay, chain=chain)
        seen |= {warm.worker.pid for warm in world.supervisor._runners["echo"]._pool._warm}
    assert len(seen) == 2


async def test_a_peer_cannot_claim_the_worker_of_another_sender(start: ...) -> None:
    world = await start(echo())
    relay, helper, seen = f"{FRIEND}/relay", f"{STRANGER}/helper", set[int]()
    for number, chain in enumerate([(relay, helper), (helper, relay)]):
        await world.run("hi", number, agent="echo", originator=relay, sender=chain[-1], chain=chain)
        seen |= {warm.worker.pid for warm in world.supervisor._runners["echo"]._pool._warm}
    assert len(seen) == 2


async def test_an_agent_may_share_its_worker_between_originators(start: ...) -> None:
    world = await start(echo(share_originators=True))
    for number, originator in enumerate([FRIEND, STRANGER, FRIEND]):
        await world.run("hi", number, agent="echo", originator=originator)
    assert len(world.supervisor._runners["echo"]._pool._warm) == 1


async def test_workers_of_many_originators_do_not_pile_up(start: ...) -> None:
    world = await start(echo())
    for number in range(12):
        await world.run("hi", number, agent="echo", originator=f"{FRIEND}/{number}")
    assert world.status("echo").workers <= 1 + pool.IDLE_EXTRA + 1


async def test_a_pinned_worker_is_not_evicted(start, monkeypatch):
    world = await start(echo())
    await world.run("hi", 0, agent="echo", originator=FRIEND)
    warm = world.supervisor._runners["echo"]._pool._warm
    pinned = warm[0].worker
    monkeypatch.setattr(pool, "_is_pinned", lambda worker: worker is pinned)
    for number in range(1, pool.IDLE_EXTRA + 3):
        await world.run("hi", number, agent="echo", originator=f"{FRIEND}/{number}")
    assert warm[0].worker is pinned


async def test_task_concurrency_is_limited_to_worker_count(start: ...) -> None:
    world = await start(hostile(workers=2))
    sessions = world.supervisor.agent("hostile").sessions
    async with trio.open_nursery() as nursery:
        for number in range(4):
            nursery.start_soon(world.run, "spin", number)
        for ended, running in enumerate((2, 2, 2, 1)):
            await world.wait_until(lambda ended=ended: world.status().usage.failed == ended)
            await world.wait_until(lambda running=running: len(sessions) >= running)
            await trio.testing.wait_all_tasks_blocked(0.1)  # give another task the chance to start
            assert world.status().running == running
            next(iter(sessions.values())).expire()  # as its time limit would
    assert world.status().usage.failed == 4


async def test_more_tasks_than_the_queue_holds_are_refused(start: ...) -> None:
    world = await start(hostile(queue=1))
    async with trio.open_nursery() as nursery:
        for number in range(2):
            nursery.start_soon(world.run, "spin", number)
        await world.wait_until(lambda: world.status().running == 1)
        assert world.status().waiting == 1
        with pytest.raises(AgentBusy):
            await world.supervisor.run_task(world.task("spin", 3, agent="hostile"))
        nursery.cancel_scope.cancel()


async def test_task_slots_increase_when_tasks_are_short(start: ...) -> None:
    world = await start(echo(workers=2), hostile(workers=2, queue=3))
    task_slots, agent = world.supervisor.task_slots, world.supervisor.agent("echo")
    assert task_slots("echo") == 2, "nobody knows yet how long they take"
    for expected_s, most in ((0.0, 16), (0.004, 16), (0.02, 4), (0.03, 2), (60.0, 2)):
        agent.tasks.run_times.expected_s = expected_s
        assert task_slots("echo") == most
    agent.tasks.run_times.expected_s = world.supervisor.agent(
        "hostile"
    ).tasks.run_times.expected_s = 0.0
    assert task_slots("hostile") == 5, "the others would find its queue full"
    world.node.has_crash_suspects = True
    assert task_slots("echo") == 2, "it must be clear under which task the node crashes"
    assert task_slots("nobody") == 0


async def test_a_task_is_stored_as_running_once_before_a_worker_gets_it(start: ...) -> None:
    world = await start(hostile(wall_clock_s=0.1))
    stored, new = (world.task("spin", number, agent="hostile") for number in range(2))
    await world.supervisor.run_task(stored, is_begun=True)
    await world.supervisor.run_task(new)
    assert world.node.begun == [new.id]


async def test_an_agent_is_ready_only_while_it_has_a_worker(start: ...) -> None:
    world = await start(echo())
    await world.wait_until(lambda: world.supervisor.is_ready("echo"))
    world.supervisor.agent("echo").hold("by its owner")
    assert not world.supervisor.is_ready("echo")
    assert not world.supervisor.is_ready("nobody")


async def test_cancelling_queued_task_does_not_wait_for_running_task(start: ...) -> None:
    world = await start(hostile(wall_clock_s=WAIT_S / 2))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(world.run, "spin", 1)
        await world.wait_until(lambda: world.status().running == 1)
        async with trio.open_nursery() as waiting:
            waiting.start_soon(world.run, "spin", 2)
            await world.wait_until(lambda: world.status().waiting == 1)
            assert world.supervisor.cancel(world.task("spin", 2).id)
        assert (world.status().running, world.status().waiting) == (1, 0)
        world.supervisor.cancel(world.task("spin", 1).id)


async def test_repeated_calls_are_recorded_while_the_task_runs(
    start: ..., monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the node dies during a long task, only the last second of counts is lost."""
    monkeypatch.setattr("sandbox.agents.supervisor.FLUSH_S", 0.01)
    world = await start(hostile(wall_clock_s=WAIT_S))
    agent, agent_context = world.supervisor.agent("hostile"), world.supervisor._contexts[0]
    agent.hold("its owner said stop")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(world.run, "spin")
        await world.wait_until(lambda: world.status().waiting == 1)
        await trio.sleep(0.1)  # several flushes pass while nothing runs
        agent.start()
        await world.wait_until(lambda: world.status().running == 1)
        for _ in range(3):
            agent_context.note(AuditEvent.REFUSED, code="again", detail="", task=None)
        world.node.now_ms += 2_000
        await world.wait_until(lambda: [r.count for r in world.node.state.audit][-1:] == [2])
        assert world.status().running == 1, "it was written at the end"
        agent.stop("enough")


async def test_file_removed_during_start_stops_only_that_agent(start: ...) -> None:
    """An agent's files are read several times, and may be replaced or removed in between."""
    world = await start()
    runner = world.supervisor.agent("echo")
    runner.hold("its owner said stop")

    def read(*_: object) -> NoReturn:
        raise FileNotFoundError("echo.py is gone")

    await trio.testing.wait_all_tasks_blocked(0.05)  # let it stop if it was already ready
    world.node.problem = read  # type: ignore[method-assign]
    runner.start()
    await world.wait_until(lambda: world.status("echo").condition is Condition.STOPPED)
    assert world.status("echo").why == "echo.py is gone"
    assert isinstance(await world.run("spin"), AttemptFailed), "the other agent still runs"


async def test_agent_retries_start_until_audit_log_is_writable(
    start: ..., monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "RETRY_S", 0.01)
    world = await start(echo())
    agent = world.supervisor.agent("echo")
    world.node.audit_full = True
    agent.change(echo())
    await world.wait_until(lambda: "retrying in" in agent.status.why)
    world.node.audit_full = False
    await world.wait_until(lambda: agent.status.condition is Condition.READY)

    world.node.audit_full = True
    agent.change(echo())
    await world.wait_until(lambda: "retrying in" in agent.status.why)
    agent.stop("violation")
    assert agent._pauses.retry_at_s == float("inf"), "another reason to stop does not end by itself"
