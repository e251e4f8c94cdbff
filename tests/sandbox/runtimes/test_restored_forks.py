"""A fork that runs several tasks shows nothing of one task to the next."""

import string
from dataclasses import replace

import pytest
import trio
import trio.testing

from sandbox.hostcall import Call
from sandbox.runtimes.wasm import runtime as wasm_runtime
from tests.sandbox.runtimes import hoarder
from tests.sandbox.runtimes.python_world import Host, frames_of

pytestmark = pytest.mark.slow("processes")

ECHO = "def answer(task): return task.text\n"


async def test_hostile_agent_finds_its_secrets_in_freed_memory_within_one_task(python):
    worker = await python.worker(hoarder.SOURCE)
    look = "hide('secret-' + 'own'); seen.clear(); del builtins.left, os.environ['LEFT']"
    look += "; sys.path[:] = []; raise ValueError(leftovers())"
    assert "secret-own" in (await python.run(worker, f"secret-ann {look}")).splitlines()[-1]
    worker.close()


async def test_restored_fork_has_no_data_or_randomness_of_earlier_tasks(python):
    worker = await python.worker(hoarder.SOURCE)
    answers = []
    pids = set()
    for text in ("secret-ann", "secret-bob print(end=secret)", "secret-cyd", "secret-dan"):
        answers.append((await python.run(worker, text)).split())
        pids.add(worker.pid)
        assert worker.has_fork
    assert len(pids) == 1
    found, *drawn = zip(*answers, strict=True)
    assert set(found) == {"[]"}
    assert [len(set(values)) for values in drawn] == [4, 4, 4]
    worker.close()


async def test_task_that_raises_leaves_nothing_in_its_fork(python):
    worker = await python.worker(hoarder.SOURCE)
    assert "ValueError" in await python.run(worker, "secret-ann raise ValueError(secret)")
    pid = worker.pid
    assert (await python.run(worker, "secret-bob")).startswith("[] ")
    assert worker.pid == pid
    worker.close()


async def test_trap_is_not_explained_by_the_warning_of_an_earlier_task(python):
    worker = await python.worker(hoarder.SOURCE)
    warn = "print(secret, file=sys.stderr)"
    trap = "import posix; posix.abort()"
    assert "secret-ann" in await python.run(worker, f"secret-ann {warn}; {trap}")
    await python.run(worker, f"secret-bob {warn}")
    assert worker.has_fork
    assert "secret-bob" not in await python.run(worker, f"secret-cyd {trap}")
    worker.close()


async def test_restored_fork_repeats_the_calls_answer_and_fuel_of_a_new_one(python):
    worker = await python.worker(hoarder.SOURCE)
    text = "secret-ann print(time.time(), time.monotonic(), id(object()), {'a!', secret})"
    in_new_fork = await frames_of(python, worker, text)
    pid = worker.pid
    await python.run(worker, "secret-bob [str(number) for number in range(9_999)]; time.time()")
    assert await frames_of(python, worker, text) == in_new_fork
    assert worker.pid == pid
    assert in_new_fork[-1].ok
    worker.close()


async def test_each_task_of_a_fork_gets_the_whole_fuel_and_no_more(python):
    worker = await python.worker("def answer(task): return str(sum(range(int(task.text))))")
    fuel = (await frames_of(python, worker, "1000000"))[-1].fuel_used
    worker.close()
    source = "def answer(task): return str(sum(range(int(task.text))))"
    worker = await python.worker(source, fuel=fuel + fuel // 50)
    for _ in range(3):
        assert await python.run(worker, "1000000") == "499999500000"
        assert worker.has_fork
    assert "fuel" in await python.run(worker, "1500000")
    worker.close()


READER = """\
from wit_world.imports import filesystem
def answer(task):
    for path in task.text:
        sum(range(300_000))
        filesystem.read_file(path)
    return "read"
"""


async def test_calls_of_an_earlier_task_still_renew_the_fuel_of_the_next(python):
    worker = await python.worker(READER)
    fuel = (await frames_of(python, worker, "ab"))[-1].fuel_used
    worker.close()
    image = await python.image(READER)
    python.limits = replace(python.limits, fuel=fuel, renews_fuel=True)
    worker = await python.runtime.start(image, python.limits)
    image.close()
    for _ in range(2):
        assert await python.run(worker, string.ascii_lowercase) == "read"
        assert worker.has_fork
    assert "fuel" in await python.run(worker, "a" * 26)
    worker.close()


@pytest.mark.parametrize(
    "code",
    [
        "import posix; posix.abort()",
        "import posix; posix._exit(0)",
        "while True: pass",
        "bytearray(20 << 20)",
        "os.write(1, secret.encode())",
        "os.isatty(0); os.read(0, 1)",
        "time.sleep(1)",
    ],
    ids=["trap", "exit", "fuel", "growth", "output", "input", "pollable"],
)
async def test_state_that_cannot_be_restored_gets_a_new_fork(python, code):
    worker = await python.worker(hoarder.SOURCE, fuel=3_000_000_000)
    await python.run(worker, "secret-ann")
    assert worker.has_fork
    await python.run(worker, f"secret-bob {code}")
    assert not worker.has_fork
    assert (await python.run(worker, "secret-cyd")).startswith("[] ")
    worker.close()


@pytest.mark.parametrize("line", ["import time; time.time()", "import os; os.isatty(1)"])
async def test_import_with_a_host_call_or_a_handle_leaves_no_snapshot(python, line):
    worker = await python.worker(f"{line}\n{ECHO}")
    assert await python.run(worker, "x") == "x"
    assert not worker.has_fork
    worker.close()


async def test_fork_of_another_runtime_is_not_kept(python, monkeypatch):
    monkeypatch.setattr(wasm_runtime, "runtime_digest", lambda: bytes(32))
    worker = await python.worker(ECHO)
    assert await python.run(worker, "x") == "x"
    assert not worker.has_fork
    worker.close()


THREAD_STATE = """\
import contextvars, sys, threading
variable, local = contextvars.ContextVar("variable"), threading.local()
variable.set("imported")
local.value = "imported"
sys.setrecursionlimit(777)
def answer(task):
    found = f"{variable.get()} {local.value} {sys.getrecursionlimit()}"
    variable.set(task.text)
    local.value = task.text
    return found
"""


async def test_each_task_has_the_thread_state_of_the_imports(python):
    worker = await python.worker(THREAD_STATE)
    for text in "ab":
        assert await python.run(worker, text) == "imported imported 777"
    worker.close()


async def test_idle_fork_that_has_died_is_replaced(python):
    worker = await python.worker(ECHO)
    await python.run(worker, "x")
    (fork,) = (process for process in python.zygote.workers if process.pid == worker.pid)
    fork.kill()
    await fork.wait()
    assert await python.run(worker, "y") == "y"
    worker.close()


@pytest.fixture
async def two_workers_for_one_slot(python, monkeypatch):
    monkeypatch.setattr(wasm_runtime, "FORKS_MAX", 1)
    python.runtime = wasm_runtime.WasmRuntime(python.zygote, python.runtime._compiler)
    workers = [await python.worker(ECHO) for _ in range(2)]
    yield workers
    for worker in workers:
        worker.close()


async def test_idle_fork_gives_its_slot_to_another_worker(python, two_workers_for_one_slot):
    first, second = two_workers_for_one_slot
    for busy, idle in ((first, second), (second, first), (first, second)):
        assert await python.run(busy, "x") == "x"
        assert busy.has_fork
        assert not idle.has_fork


async def test_fork_is_not_kept_while_a_task_waits_for_a_slot(python, two_workers_for_one_slot):
    first, second = two_workers_for_one_slot
    await python.begin(first, "x")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(python.run, second, "y")
        await trio.testing.wait_all_tasks_blocked()
        while isinstance(frame := await first.receive(), Call):
            await first.send(*Host().answers(frame))
        assert not first.has_fork


async def test_resumed_fork_keeps_its_slot_until_its_task_ends(python, two_workers_for_one_slot):
    first, second = two_workers_for_one_slot
    await python.run(first, "x")
    await python.begin(first, "x")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(python.run, second, "y")
        await trio.testing.wait_all_tasks_blocked()
        assert first.has_fork
        assert not second.has_fork
        nursery.cancel_scope.cancel()
