"""The tasks of a Python agent run in forks of its template, and share nothing with each other."""

import json
from pathlib import Path

import pytest
import trio
import trio.testing

from sandbox.errors import WorkerLost
from sandbox.hostcall import Answer
from sandbox.runtimes.wasm import forks
from sandbox.runtimes.wasm import runtime as wasm_runtime
from sandbox.worker.confine import Jail
from sandbox.worker.python import RUNTIME_SHA256, jail_for_compiling
from tests.sandbox.runtimes.python_world import Host

pytestmark = pytest.mark.slow("processes")

ECHO = "def answer(task): return task.text\n"
CHANCE = """\
import _random, os, random, uuid
from random import getrandbits
seen = []
def answer(task):
    seen.append(1)
    drawn = os.urandom(8), uuid.uuid4(), getrandbits(64), _random.Random().random()
    return "|".join(map(str, (len(seen), hash(task.text + "y") + hash(task.text + "z"), *drawn)))
"""


async def wait_no_process(zygote):
    with trio.fail_after(60):
        for process in zygote.workers:
            await process.wait()


@pytest.mark.parametrize("has_templates", [True, False], ids=["forks", "plain"])
async def test_tasks_share_no_state_and_no_randomness(python, has_templates):
    assert python.zygote.has_templates
    python.zygote.has_templates = has_templates
    worker = await python.worker(CHANCE)
    host = Host()
    first, second = [(await python.run(worker, "x", host)).split("|") for _ in range(2)]
    assert isinstance(worker, forks.ForkedWorker) == has_templates
    assert first[0] == second[0] == "1"
    assert all(one != other for one, other in zip(first[1:], second[1:], strict=False))
    assert host.functions == ["task.random"] * 2
    assert python.runtime.early_call(python.cid) == ""
    worker.close()
    await wait_no_process(python.zygote)


OPENS_RECORDS = """\
import akshi, sys
def answer(task):
    before = set(sys.modules)
    akshi.records("jobs")
    return str(sorted(set(sys.modules) - before))
"""


async def test_task_that_opens_records_imports_nothing(python):
    worker = await python.worker(OPENS_RECORDS)
    assert await python.run(worker, "x", Host()) == "[]"
    worker.close()
    await wait_no_process(python.zygote)


LEAVES = """\
import builtins, gc, time
def answer(task):
    mark = task.text[::-1]
    found = [one for held in gc.get_objects() for one in gc.get_referents(held)
             if type(one) is str and one.startswith("left by") and len(one) > 7 and one != mark]
    builtins.left = [mark]
    return f"{found} {round(1000 * time.time())}"
"""


class AheadHost(Host):
    """Sends the answers to later calls along with the first one, as in a replay."""

    def answers(self, call):
        ahead = [Answer(number, "7") for number in range(1, 9)]
        return [*ahead, *super().answers(call)] if call.number == 0 else []


@pytest.mark.parametrize("has_templates", [True, False], ids=["forks", "plain"])
async def test_task_sees_no_objects_or_answers_of_the_previous_task(python, has_templates):
    python.zygote.has_templates = has_templates
    worker = await python.worker(LEAVES)
    assert await python.run(worker, "left by ann"[::-1], AheadHost()) == "[] 7"
    assert await python.run(worker, "left by bob"[::-1], Host(now_ms=9)) == "[] 9"
    worker.close()


@pytest.mark.parametrize(
    ("line", "does"),
    [
        ("import time; time.time()", "reads the clock"),
        ("import random; random.random()", "draws a random number"),
        # The table for the hashes of early strings is full.
        ("{str(number): 0 for number in range(100_000)}", "draws a random number"),
    ],
    ids=["clock", "random", "strings"],
)
async def test_import_that_makes_a_host_call_is_reported(python, line, does):
    (python.folder / "quiet.py").write_text("")
    (python.folder / "early.py").write_text(f"import quiet\n{line}\n")
    worker = await python.worker(f"import early\n{CHANCE}")
    assert python.runtime.early_call(python.cid) == f"the import of early {does}"
    first, second = [(await python.run(worker, "x")).split("|") for _ in range(2)]
    assert all(one != other for one, other in zip(first[1:], second[1:], strict=False))
    worker.close()


@pytest.mark.parametrize(
    ("source", "why"), [("1 / 0", "ZeroDivisionError"), ("while True: pass", "fuel")]
)
async def test_failing_import_fails_every_task(python, source, why):
    worker = await python.worker(source, fuel=500_000_000)  # enough to import the SDK
    for _ in range(2):
        assert why in await python.run(worker)
    worker.close()


async def test_slow_imports_fall_back_to_unforked_workers(python, monkeypatch):
    monkeypatch.setattr(forks, "IMPORTS_S_MIN", 0)
    worker = await python.worker("while True: pass", fuel=10**12, wall_clock_s=0.1)
    assert not isinstance(worker, forks.ForkedWorker)
    worker.close()
    await wait_no_process(python.zygote)


async def test_a_lost_template_is_replaced(python):
    worker = await python.worker(ECHO)
    (template,) = python.zygote.workers
    template.kill()
    await template.wait()
    assert await python.run(worker, "again") == "again"
    worker.close()


async def test_task_waits_for_a_fork_slot_and_can_be_killed_while_waiting(python, monkeypatch):
    monkeypatch.setattr(wasm_runtime, "FORKS_MAX", 1)
    runtime = python.runtime = wasm_runtime.WasmRuntime(python.zygote, python.runtime._compiler)
    image = await python.image(ECHO)
    first, killed, last = [await runtime.start(image, python.limits) for _ in range(3)]
    await python.begin(first)

    async def is_killed_while_waiting():
        with pytest.raises(WorkerLost):
            await python.begin(killed)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(is_killed_while_waiting)
        await trio.testing.wait_all_tasks_blocked()
        killed.kill()
    assert len(python.zygote.workers) == 2
    first.close()
    assert await python.run(last, "room") == "room"
    for resource in (killed, last, image):
        resource.close()
    await wait_no_process(python.zygote)


def test_only_the_bundled_runtime_is_compiled_with_threads():
    lock = json.loads((Path(__file__).parents[3] / "examples" / "agents.lock").read_text())
    built = lock["components"]["sandbox/runtimes/python/runtime.wasm.xz"]
    assert built["sha256"] == RUNTIME_SHA256, "write the new hash into sandbox/worker/python.py"
    assert jail_for_compiling(b"\0asm") is Jail.WORKER
