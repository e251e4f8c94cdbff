"""When the runner's processes start, which tasks share them, and when they end."""

# ruff: noqa: F811 - fixtures
import json
import os
import signal
from collections import defaultdict
from unittest.mock import AsyncMock

import pytest
import trio

from sandbox.agents.agent import Condition
from sandbox.ports import AttemptCancelled, AttemptCompleted
from sandbox.runtimes.native.loopback import task_finder
from sandbox.runtimes.native.program import COMMAND
from sandbox.runtimes.native.warm import pool, process, worker
from tests.sandbox.fakes import FRIEND, ME
from tests.sandbox.runtimes.native_scripts import WEATHER
from tests.sandbox.runtimes.native_world import Clerk, Weather, folder, needs_jail  # noqa: F401
from tests.sandbox.runtimes.runner_world import CodeInPlace, sdk_agent

pytestmark = [needs_jail, pytest.mark.slow("extended")]

SYNC = """
import akshi, ctypes, os, time
name = os.urandom(8).hex()
hoard = []
def answer(task):
    if "read" in task.text:
        akshi.journal.read()
    if "wait" in task.text:
        akshi.http.fetch(f"https://api.example.org/weather?{int(task.id, 16)}")
    while task.text == "leak":
        hoard.append(bytes(1 << 20))
    while task.text == "spin":
        pass
    if task.text == "crash":
        ctypes.string_at(0)
    if task.text == "fork":
        os.fork(), os.fork()
        hoard.append(b"x" * (40 << 20))
        time.sleep(600)
    return name
"""
ASYNC = SYNC.replace("def ", "async def ").replace(
    "akshi.http.fetch", "await akshi.http.fetch_async"
)
TYPED = "import akshi\n@akshi.typed\ndef answer(count: int) -> int:\n    return count"
HANGING = "import time\ntime.sleep(600)"


async def until(condition):
    with trio.fail_after(60):
        while not condition():
            await trio.sleep(0.01)


class PoolWorld(Clerk, CodeInPlace, Weather):
    """An agent whose installation and HTTP requests last until the test ends them."""

    def __init__(self, nursery, folder):
        super().__init__(nursery, COMMAND)
        self.folder = folder
        self.runtime.code = self
        self.cards = []
        self.runtime.on_card = lambda _agent, card: self.cards.append(card)
        self.runtime.__post_init__()
        self.is_installed = True
        self.waiting = defaultdict(trio.Event)
        self.outcomes = {}

    async def wait_installed(self, _code):
        await until(lambda: self.is_installed)

    async def fetch(self, order):
        await self.waiting[int(str(order.url).partition("?")[2])].wait()
        return await super().fetch(order)

    async def admit(self, code=SYNC, **changes):
        await self.start(sdk_agent(self.folder, code, endpoints=(WEATHER,), **changes), self)
        self.agent = self.supervisor.agent("clerk")

    def send(self, number, text="hi", sender=FRIEND, **facts):
        async def run():
            self.outcomes[number] = await self.run(text, number, sender=sender, **facts)

        self.nursery.start_soon(run)

    async def block(self, number, text="wait", **facts):
        self.send(number, text, **facts)
        await until(lambda: number in self.waiting)

    async def finish(self, number):
        """Let a task finish, and return the name of its process."""
        self.waiting[number].set()
        await until(lambda: number in self.outcomes)
        assert isinstance(self.outcomes[number], AttemptCompleted)
        return json.loads(self.outcomes[number].parts_json)[0]["text"]

    async def ask(self, number, **facts):
        self.send(number, **facts)
        return await self.finish(number)

    @property
    def pids(self):
        return [running.pid for running in self.runtime.runners.groups]


async def kill_import(world):
    await until(lambda: any(world.pids))
    (pid,) = world.pids
    os.kill(pid, signal.SIGKILL)
    await until(lambda: pid not in world.pids)


@pytest.fixture
async def world(nursery, folder, monkeypatch):
    monkeypatch.setattr(pool, "TICK_S", 0.02)
    monkeypatch.setattr(worker, "LONG_WAIT_S", 0.05)
    return PoolWorld(nursery, folder)


async def test_admission_publishes_schemas_and_the_first_sender_gets_that_process(world):
    await world.admit(TYPED)
    await until(lambda: world.agent.condition is Condition.READY)
    assert "integer" in world.cards[0].schemas
    assert world.agent.status.memory_bytes > 1 << 20
    (pid,) = world.pids
    assert isinstance(await world.run("3"), AttemptCompleted)
    assert world.pids == [pid]


@pytest.mark.parametrize(
    ("code", "why"),
    [
        ("import absent", "absent"),
        ("import ctypes; ctypes.string_at(0)", "SIGSEGV"),
        (HANGING, "the import took over 0.3 s"),
    ],
)
async def test_broken_import_shows_without_a_task_until_a_reload(world, monkeypatch, code, why):
    with monkeypatch.context() as patch:
        patch.setattr(process, "IMPORT_S", 0.3 if code == HANGING else 60)
        patch.setattr(pool, "RETRY_S", 600)
        await world.admit(code, wall_clock_s=0.3, max_restarts=0)
        await until(lambda: why in world.agent.status.import_failure)
    assert why in (await world.run()).why
    await until(lambda: not world.pids)
    (world.folder / "agent.py").write_text(SYNC)
    await world.agent.reload()
    await until(lambda: world.agent.condition is Condition.READY)
    assert not world.agent.status.import_failure


async def test_queue_stays_when_imports_are_killed_from_outside(world):
    await world.admit("import time; time.sleep(0.5)" + SYNC, workers=4, restart_backoff_s=0.01)
    await kill_import(world)  # before the first task, so nothing else starts another import
    await until(lambda: any(world.pids))
    for number in range(1, 5):
        world.send(number)
    await until(lambda: any(len(group.queue) == 4 for group in world.runtime.runners.queued))
    for _ in range(3):
        await kill_import(world)
    for number in range(1, 5):
        await world.finish(number)
    assert world.agent.condition is Condition.READY


async def test_import_that_is_always_killed_shows_and_fails_a_task_as_a_lost_worker(world):
    await world.admit("import os; os.kill(os.getpid(), 9)", restart_backoff_s=0.01)
    await until(lambda: "killed" in world.agent.status.import_failure)
    assert not world.pids
    assert "the worker was lost 3 times" in (await world.run("hi")).why


async def test_tasks_have_not_begun_during_an_installation_and_can_be_cancelled(world):
    world.is_installed = False
    await world.admit(max_restarts=0)
    world.send(1)
    await until(lambda: world.agent.status.queue_reason)
    world.send(2)
    assert world.agent.status.why == "preparing its libraries"
    world.agent.cancel((1).to_bytes(32))
    await until(lambda: world.outcomes == {1: AttemptCancelled()})
    assert not world.node.begun
    world.is_installed = True
    await world.finish(2)


@pytest.mark.parametrize("is_installed", [True, False])
@pytest.mark.parametrize("action", ["stop", "change", "restart"])
async def test_owner_does_not_wait_for_an_import_or_installation(world, action, is_installed):
    world.is_installed = is_installed
    await world.admit(HANGING)
    world.send(1)
    await until(lambda: world.agent.status.queue_reason and any(world.pids) == is_installed)
    (first,) = world.runtime.runners.groups
    arguments = {"stop": ["enough"], "change": [sdk_agent(world.folder, SYNC)], "restart": []}
    getattr(world.agent, action)(*arguments[action])
    await until(lambda: first not in world.runtime.runners.groups)
    world.is_installed = True
    await until(lambda: world.outcomes)
    assert isinstance(world.outcomes[1], AttemptCompleted) == (action != "stop")


@pytest.mark.parametrize(("shares", "count"), [(False, 4), (True, 1)])
async def test_alternating_senders_keep_their_processes(world, shares, count):
    await world.admit(share_originators=shares)
    names = [await world.ask(number, sender=f"{ME}{number % 4}") for number in range(12)]
    assert names == names[:4] * 3
    assert len(set(names)) == count


@pytest.mark.parametrize(
    ("code", "facts", "is_shared"),
    [(SYNC, {}, False), (ASYNC, {}, True), (ASYNC, {"principal": "other"}, False)],
    ids=["def", "async def", "other rights"],
)
async def test_only_coroutines_with_equal_rights_overlap(world, code, facts, is_shared):
    await world.admit(code)
    await world.block(1)
    assert (await world.ask(2, **facts) == await world.finish(1)) == is_shared


async def test_workers_run_in_parallel_but_take_turns_with_the_journal(world):
    world.node.read = AsyncMock(return_value='{"entries": [], "next": null}')
    await world.admit(workers=2)
    await world.block(1, "read, wait")
    other = await world.ask(2)
    world.send(3, "read")
    await until(lambda: world.agent.tasks._turn.is_wanted or 3 in world.outcomes)
    assert 3 not in world.outcomes
    assert await world.finish(1) != await world.finish(3) == other


async def test_budget_ends_the_longest_idle_process(world):
    await world.admit()
    await world.ask(1, sender="a")
    world.runtime.runners.budget_bytes = int(2.5 * world.agent.status.memory_bytes)
    kept = await world.ask(2, sender="b")
    await world.ask(3, sender="c")
    await until(lambda: len(world.pids) == 2)
    assert await world.ask(4, sender="b") == kept


@pytest.mark.parametrize("workers", [1, 2])
async def test_full_budget_queues_tasks_but_not_the_subtask_behind_them(world, workers):
    world.runtime.warm_memory_mb = 1
    await world.admit(workers=workers)
    await world.block(1)
    world.send(2)
    await until(lambda: "warm_memory_mb" in world.agent.status.queue_reason)
    await world.ask(3, chain=(FRIEND, f"{ME}/clerk"))
    assert 2 not in world.outcomes
    assert await world.finish(1) == await world.finish(2)
    await until(lambda: len(world.pids) == 1)


async def test_erasure_ends_only_processes_that_may_have_the_data(world):
    await world.admit(ASYNC)
    erased = await world.ask(1)
    other = await world.ask(2, sender=ME)
    await world.block(3)
    world.runtime.runners.forget_task((1).to_bytes(32))
    world.runtime.runners.forget_journal("unreadable")
    assert await world.ask(4) != erased
    assert await world.finish(3) == erased
    assert await world.ask(5, sender=ME) == other
    await until(lambda: len(world.pids) == 2)
    world.runtime.runners.forget_journal("clerk")
    await until(lambda: not world.pids)


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        ("leak", "raise memory_mb"),
        ("fork", "used more than 128 MiB; raise memory_mb"),
        ("crash", "SIGSEGV; a library may have crashed"),
        ("spin", "raise wall_clock_s"),
    ],
)
async def test_failure_has_a_remedy_and_the_next_task_gets_a_new_process(world, text, remedy):
    await world.admit(max_restarts=0, memory_mb=128, wall_clock_s=2 if text == "spin" else 60)
    first = await world.ask(1)
    assert remedy in (await world.run(text, 2)).why
    assert await world.ask(3) != first


@pytest.mark.parametrize(
    ("statement", "ends_process"),
    [
        ("raise ValueError('no such topic: MemoryError')", False),
        ("raise akshi.GiveUp('the report mentions a MemoryError')", False),
        ("raise ValueError('could not load') from MemoryError()", True),
        ("raise ExceptionGroup('jobs', [ValueError(), MemoryError()])", True),
    ],
)
async def test_memory_error_ends_the_process_but_its_name_does_not(world, statement, ends_process):
    failing = f"    if task.text == 'fail':\n        {statement}\n    return name"
    await world.admit(SYNC.replace("    return name", failing))
    first = await world.ask(1)
    assert "MemoryError" in (await world.run("fail", 2, sender=FRIEND)).why
    assert (await world.ask(3) != first) is ends_process


async def test_memory_error_in_a_coroutine_ends_the_process(world):
    failing = "    if task.text == 'fail':\n        raise MemoryError\n    return name"
    await world.admit(ASYNC.replace("    return name", failing))
    first = await world.ask(1)
    assert "MemoryError" in (await world.run("fail", 2, sender=FRIEND)).why
    assert await world.ask(3) != first


async def test_process_ends_with_the_last_cancellation_that_it_can_remember(world, monkeypatch):
    monkeypatch.setattr(task_finder, "CANCELLED_MAX", 1)
    await world.admit(ASYNC)
    first = await world.ask(1)
    await world.block(2)
    world.agent.cancel((2).to_bytes(32))
    await until(lambda: 2 in world.outcomes)
    assert await world.ask(3) != first


async def test_node_that_requires_microvms_starts_no_runner(world):
    world.runtime.requires_microvm = True
    await world.admit()
    assert "microvm" in (await world.run()).why
    assert not world.pids


async def test_erasure_ends_a_process_that_served_more_tasks_than_it_lists(world, monkeypatch):
    monkeypatch.setattr(process, "SERVED_MAX", 1)
    await world.admit(ASYNC)
    erased = await world.ask(1)
    assert await world.ask(2) == erased
    world.runtime.runners.forget_task((2).to_bytes(32))
    assert await world.ask(3) != erased
