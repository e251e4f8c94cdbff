"""Python agents in tier 2 give up their processes while they wait, on a real node."""

import re
import sqlite3
import sys
import textwrap
import time
from contextlib import closing

import pytest

from akshi_mesh.client import Rejected
from akshi_mesh.features.approvals import operations as approvals
from tests.promises import world
from tests.promises.world import WAIT_S, jails, wait_until
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.both_tiers import out_of, wait_question

pytestmark = [pytest.mark.slow, needs_jail]
LARGE = [pytest.mark.job("extended"), pytest.mark.timeout(3_600)]  # each task costs an import

# The agent runs its message as Python, and returns the variable `out`.
SOURCE = """
import asyncio, logging, os, time
from concurrent.futures import ThreadPoolExecutor
import akshi

logging.basicConfig(format="%(message)s")
PROCESS = os.urandom(8).hex()

def process():
    return PROCESS

def answer(task):
    names = globals() | {"task": task}
    exec(task.data or task.text, names)
    return {"out": names.get("out")}
"""
COROUTINE = """
import akshi

def name(text):
    return text

async def answer(task):
    await akshi.step_async(name, task.text)
    return {"out": task.text + (await akshi.task.ask_async("Which?")).text}
"""
AGENT = """
[[agents]]
name = "{name}"
source = "../puppet.py"
tier = {tier}
capabilities = {{ a2a = true, journal = true }}
peers = {{ allowed = ["self/light", "self/shop", "self/silent"] }}
limits = {{ memory_mb = 256{limits} }}
"""
NODE = """
from akshi_mesh.program.main import main
from sandbox.agents import tenancy

tenancy.PARK_AFTER_MS = 3_000
raise SystemExit(main())
"""


@pytest.fixture(scope="module")
def node():
    with world.directory() as at:
        (at / "puppet.py").write_text(SOURCE)
        config = AGENT.format(name="single", tier=2, limits=", workers = 1")
        config += AGENT.format(name="pooled", tier=2, limits="")
        config += AGENT.format(name="light", tier=1, limits="")
        config += AGENT.format(name="shop", tier=1, limits="")
        (at / "silent.py").write_text("import akshi\ndef answer(task):\n    akshi.sleep(3_600)\n")
        (at / "coroutine.py").write_text(COROUTINE)
        config += AGENT.format(name="shared", tier=2, limits="").replace("puppet", "coroutine")
        config += world.agent("silent", at / "silent.py")
        node = world.node(at, "ann", config)
        node.process.command = (sys.executable, "-I", "-c", NODE)
        with world.running(node):
            node.wait_agents_ready()
            yield node


def send(node, code, agent="single", **options):
    return node.process.client.send(f"self/{agent}", textwrap.dedent(code), **options)


def asking(node, code, agent="single"):
    task = send(node, code, agent)
    wait_question(task, "?")
    return task


def parked(node):
    with closing(sqlite3.connect(f"file:{node.home}/node.db?mode=ro", uri=True)) as database:
        return {
            task_id.hex() for (task_id,) in database.execute("SELECT task_id FROM tasks_parked")
        }


def test_question_gives_way_to_another_task_and_logs_each_line_once(node):
    code = """
    print("line", 1); logging.warning("line 2"); akshi.task.log("info", "line 3")
    out = task.ask("Which?").text
    print("line 4")
    """
    task = asking(node, code)
    assert out_of(send(node, "out = 7")) == 7
    assert task.id in parked(node)
    task.reply("red")
    assert out_of(task) == "red"
    wait_until(lambda: "line 4" in node.must("agents", "logs", "single").out, "the last line")
    assert sorted(re.findall(r"line (\d)", node.must("agents", "logs", "single").out)) == [*"1234"]


def test_replay_that_fails_keeps_its_lines(node):
    code = """
    print("in", PROCESS)
    assert akshi.step(process) == PROCESS, "another process"
    task.ask("Which?")
    """
    task = asking(node, code, "pooled")
    wait_until(lambda: task.id in parked(node), "the task with a step to be parked")
    task.reply("red")
    wait_until(lambda: task.info()["final"], "the failure")
    lines = node.must("agents", "logs", "pooled").out
    assert "AssertionError: another process" in lines
    assert len(set(re.findall(r"in ([0-9a-f]{16})\b", lines))) == 2


def test_sleep_and_subtask_give_way_to_another_task(node):
    code = """
    began = akshi.task.now()
    out = akshi.a2a.request("self/light", "akshi.approval('Go on?'); out = 1")["out"]
    akshi.sleep(5)
    assert out == 1 and akshi.task.now() - began >= 5_000
    akshi.task.progress("rested")
    asyncio.run(akshi.sleep_async(3_600))
    """
    task = send(node, code)

    def has_given_way(*texts):
        assert out_of(send(node, "out = 7")) == 7
        assert not task.info()["final"]
        why = node.type("why", task.id).out
        return task.id in parked(node) and all(text in why for text in texts)

    def pending():
        return list(node.process.client.call(approvals.list_, state="pending"))

    wait_until(lambda: has_given_way("waits for subtask"), "the wait for the subtask")
    wait_until(pending, "the subtask's decision")
    node.must("approvals", "approve", pending()[0]["id"])
    wait_until(lambda: has_given_way("rested", "the end of a pause"), "the long sleep")
    task.cancel()
    wait_until(lambda: task.info()["final"], "the cancellation")


def test_waits_that_a_replay_would_harm_keep_their_processes(node):
    codes = {
        "asyncio": """
        akshi.step(process)
        try:
            asyncio.run(asyncio.wait_for(akshi.task.ask_async("Now?"), 6))
        except TimeoutError:
            out = akshi.step(process) == PROCESS
        """,
        "futures": """
        akshi.step(process)
        try:
            ThreadPoolExecutor().submit(task.ask, "Now?").result(6)
        except TimeoutError:
            out = akshi.step(process) == PROCESS
        """,
        "no step": "out = task.ask('Now?').text",
    }
    tasks = {name: asking(node, code, "pooled") for name, code in codes.items()}

    def have_timed_out():
        assert not parked(node) & {task.id for task in tasks.values()}
        return tasks["asyncio"].info()["final"] and tasks["futures"].info()["final"]

    wait_until(have_timed_out, "the timeouts")
    tasks["no step"].reply("yes")
    assert [out_of(task) for task in tasks.values()] == [True, True, "yes"]


def test_decision_parks_a_task_only_after_its_other_coroutine_has_made_its_calls(node):
    code = """
    async def report():
        await asyncio.sleep(1)
        await akshi.task.ask_async("Also this?")

    async def both():
        await asyncio.wait_for(asyncio.gather(akshi.approval_async("Go on?"), report()), 3_600)

    asyncio.run(both())
    """
    task = asking(node, code, "pooled")
    wait_until(lambda: task.id in parked(node), "the task to be parked despite its timer")
    task.cancel()
    wait_until(lambda: task.info()["final"], "the cancellation")


def test_coroutines_that_share_a_process_are_parked_together(node):
    tasks = [asking(node, letter, "shared") for letter in "abc"]
    wait_until(lambda: parked(node) >= {task.id for task in tasks}, "three parked tasks")
    for number, task in enumerate(tasks):
        task.reply(str(number))
    assert [out_of(task) for task in tasks] == ["a0", "b1", "c2"]


def test_question_releases_the_lock_that_another_task_needs(node):
    task = asking(node, "akshi.journal.read(); out = task.ask('Now?').text", "pooled")
    assert out_of(send(node, "akshi.journal.read(); out = 7", "pooled")) == 7
    task.reply("yes")
    assert out_of(task) == "yes"


@pytest.mark.parametrize(
    ("agent", "is_async"), [("light", False), ("light", True), ("pooled", False)]
)
def test_request_all_collects_results_until_its_timeout(node, agent, is_async):
    request = "akshi.a2a.request_all_async" if is_async else "akshi.a2a.request_all"
    code = f"""
    photo = akshi.files.part(b"x" * 100_000, "car.jpg")
    targets = ["self/silent", "self/shop", "self/single"]
    code = "out = len(akshi.files.read(*task.files))"
    answers = {request}(targets, code, files=[photo], timeout=5)
    if {is_async}:
        async def both():
            return await asyncio.gather(answers, akshi.sleep_async(0.1))
        answers, _ = asyncio.run(both())
    out = [got if isinstance(got, dict) else type(got).__name__ for got in answers.values()]
    """
    assert out_of(send(node, code, agent)) == ["TimeoutError", {"out": 100_000}, "Fault"]


@pytest.mark.parametrize("agent", ["light", "pooled"])
def test_data_that_the_node_cannot_read_is_not_blamed_on_a_capability(node, agent):
    code = """
    out = []
    for data in (chr(0xD800), "x" * (2 << 20)):
        for call in (akshi.approval, lambda text: akshi.journal.open("notes").append("t", text)):
            try:
                call(data)
            except akshi.Fault as fault:
                out.append([fault.code, fault.why])
    """
    faults = out_of(send(node, code, agent))
    assert [code for code, _ in faults] == ["invalid"] * 4, faults


def test_question_with_a_timeout_continues_after_stop(node):
    code = "out = task.ask('Now?', timeout=3_600).text"
    task_ids = [asking(node, code, agent).id for agent in ("light", "single")]
    node.must("stop")
    node.start()
    for task in map(node.process.client.task, task_ids):
        task.reply("yes")
        assert out_of(task) == "yes"


def test_decision_stays_open_for_most_of_a_short_life(node):
    task = send(node, "akshi.approval('PO-1')", expires_s=300)
    wait_until(lambda: node.process.client.call(approvals.list_), "the decision")
    (request,) = node.process.client.call(approvals.list_)
    assert 150 < request["expires_ms"] / 1_000 - time.time() < 300
    node.must("approvals", "deny", request["id"])
    with pytest.raises(Rejected):
        task.result(wait_s=WAIT_S)


@pytest.mark.parametrize("count", [6, pytest.param(1_000, marks=LARGE)])
def test_many_tasks_wait_for_replies_within_the_agents_workers(count):
    with world.directory() as at:
        (at / "puppet.py").write_text(SOURCE)
        config = AGENT.format(name="desk", tier=2, limits=", workers = 4")
        with world.running(node := world.node(at, "bob", config)):
            tasks = []
            for number in range(count):
                tasks.append(send(node, f"out = task.ask('{number}?').text", "desk"))
                if number >= 4:
                    wait_question(tasks[number - 4], "?")
                wait_until(lambda: jails(node) <= 4, "end of the parked tasks' processes")
            assert out_of(send(node, "out = 7", "desk")) == 7
            for task in tasks:
                wait_question(task, "?")
            assert len(parked(node)) >= count - 4
            wait_until(lambda: 1 <= jails(node) <= 4, "process within the limit")
            for number, task in enumerate(tasks):
                task.reply(f"reply {number}")
            assert [out_of(task) for task in tasks] == [f"reply {n}" for n in range(count)]
