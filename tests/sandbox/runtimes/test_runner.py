"""What only the runner has. tests/stories/test_sdk_tiers.py has what both tiers share."""

# ruff: noqa: F811 - fixtures
import json
import sys

import pytest

from identity.trust import Capability
from sandbox.ports import AttemptCompleted
from sandbox.runtimes.native.program import COMMAND
from tests.sandbox.runtimes.native_world import Clerk, clerk, folder, needs_jail  # noqa: F401
from tests.sandbox.runtimes.runner_world import start_runner

pytestmark = [needs_jail, pytest.mark.slow]


def text_of(outcome):
    assert isinstance(outcome, AttemptCompleted), outcome
    return json.loads(outcome.parts_json)[0]["text"]


@pytest.mark.parametrize("kind", ["def", "async def"])
async def test_runner_imports_once_and_answers_in_the_main_thread(clerk, folder, kind):
    code = f"""
        import akshi, sqlite3
        local = sqlite3.connect(":memory:")
        local.execute("CREATE TABLE seen (text)")
        {kind} answer(task):
            count = local.execute("INSERT INTO seen VALUES (1)").lastrowid
            return task.text * len(akshi.task.random(count + 2))
    """
    await start_runner(clerk, folder, code)
    assert text_of(await clerk.run("a")) == "aaa"
    assert text_of(await clerk.run("b", 2)) == "bbbb"


@pytest.fixture
async def host(nursery):
    return Clerk(nursery, COMMAND)


async def test_agents_modules_do_not_clash_with_the_runners(host, folder):
    for name in ("sandbox", "identity", "calls", "akshi"):
        (folder / f"{name}.py").write_text(f"name = {name!r}")
    code = """
        import akshi, calls, identity, sandbox
        def answer(task):
            return calls.name + identity.name + sandbox.name + str(akshi.task.is_cancelled())
    """
    await start_runner(host, folder, code)
    assert text_of(await host.run()) == "callsidentitysandboxFalse"


@pytest.mark.parametrize("name", ["email", "statistics"])
async def test_agent_may_have_the_name_of_a_library(host, folder, name):
    main = folder / f"{name}.py"
    main.write_text("import statistics\ndef answer(task): return str(statistics.mean([1, 3]))")
    await start_runner(host, folder, "", source=str(main))
    assert text_of(await host.run()) == "2"


async def test_jail_has_cpu_information_but_not_the_nodes_code(host, folder):
    code = f"""
        import os
        def answer(task):
            assert not os.path.exists({sys.modules["sandbox.gate"].__file__!r})
            assert "processor" in open("/proc/cpuinfo").read()
            return open("/sys/devices/system/cpu/possible").read()
    """
    await start_runner(host, folder, code)
    assert text_of(await host.run()).startswith("0")


async def test_import_is_told_to_move_its_calls_into_answer(host, folder):
    code = """
        import akshi, os, urllib.request
        try:
            akshi.task.now()
        except akshi.Fault as fault:
            told = fault.why
        try:
            urllib.request.urlopen(os.environ["OPENAI_BASE_URL"] + "/models")
        except OSError as error:
            told += error.read().decode()
        def answer(task):
            return told
    """
    await start_runner(host, folder, code)
    assert text_of(await host.run()).count("move this call into answer()") == 2


@pytest.mark.parametrize("method", ["fork", "spawn"])
async def test_child_process_computes_and_its_host_call_raises_in_the_parent(host, folder, method):
    code = f"""
        import akshi, concurrent.futures, multiprocessing
        def double(text):
            return 2 * text
        def answer(task):
            context = multiprocessing.get_context({method!r})
            with concurrent.futures.ProcessPoolExecutor(1, context) as pool:
                doubled = pool.submit(double, task.text).result()
                return doubled + " " + pool.submit(akshi.task.now).exception().why
    """
    await start_runner(host, folder, code)
    assert text_of(await host.run()).startswith("hihi a child process cannot call the node")


async def test_thread_from_the_import_calls_for_the_only_task(host, folder):
    code = """
        import akshi, multiprocessing.pool
        pool = multiprocessing.pool.ThreadPool(1)
        def answer(task):
            return str(pool.apply(akshi.task.get)["id"] == task.id)
    """
    await start_runner(host, folder, code)
    assert [text_of(await host.run(number=number)) for number in (1, 2)] == ["True"] * 2


async def test_module_level_openai_client_serves_several_tasks(host, folder):
    code = """
        import openai
        create = openai.AsyncOpenAI().chat.completions.create
        async def answer(task):
            reply = await create(model="gpt", messages=[{"role": "user", "content": task.text}])
            return reply.choices[0].message.content
    """
    await start_runner(host, folder, code, capabilities=frozenset({Capability.INFERENCE}))
    assert text_of(await host.run("a")) == "user: a"
    assert text_of(await host.run("b", 2)) == "user: b"


async def test_failures_leave_the_process_running(host, folder):
    code = """
        import akshi, sys
        seen = []
        async def answer(task):
            seen.append(task.text)
            return str(eval(task.text))
    """
    await start_runner(host, folder, code)
    failures = {
        "sys.exit(3)": "SystemExit: 3",
        "akshi.task.wait(-1)": "unsigned",
        "akshi.task.progress(5)": "expected a str",
        "open(__file__ + 'x')": "directory: 'agent.pyx'",
    }
    for number, (text, why) in enumerate(failures.items(), 2):
        assert why in (await host.run(text, number)).why
    assert text_of(await host.run("len(seen)")) == "5"
    assert "memory_mb" in (await host.run("bytearray(1 << 30)", 9)).why


async def test_hundreds_of_concurrent_calls_fit_into_the_memory_limit(host, folder):
    code = """
        import akshi, asyncio
        async def answer(task):
            wait = akshi._turns._async(akshi.task.wait)
            return str(len(await asyncio.gather(*(wait(200) for _ in range(400)))))
    """
    await start_runner(host, folder, code, memory_mb=192)
    assert text_of(await host.run()) == "400"
