"""Parked tasks in tier 2 leave their import to later tasks, without running any of their code."""

import re
import sqlite3
import sys
import textwrap
from contextlib import closing

import pytest

from akshi_mesh.features.approvals import operations as approvals
from tests.promises import world
from tests.promises.world import WAIT_S, jails, wait_until
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.both_tiers import wait_question

pytestmark = [pytest.mark.slow, needs_jail]

# The agents run their message as Python, and return the imports that began and finished the task.
HEAD = """
import ast, asyncio, os, signal, subprocess, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
import akshi

IMPORT = os.urandom(8).hex()
seen = set()

def current_import():
    return IMPORT

def run(task):
    assert task.id not in seen, "the replay has found the globals of its first attempt"
    seen.add(task.id)
    code = compile(task.text, "<task>", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    return eval(code, globals() | {"task": task})
"""
SOURCES = {
    "plain": """
def answer(task):
    first = akshi.step(current_import)
    run(task)
    return f"{first} {IMPORT}"
""",
    "coroutine": """
async def answer(task):
    first = await akshi.step_async(current_import)
    await (run(task) or asyncio.sleep(0))
    return f"{first} {IMPORT}"
""",
}
AGENT = """
[[agents]]
name = "{name}"
source = "../{source}"
tier = 2
limits = {{ memory_mb = 256{limits} }}
"""
NODE = """
from akshi_mesh.program.main import main
from sandbox.agents import tenancy
from sandbox.runtimes.native.warm import process

tenancy.QUIET_S = 600
process.RUNNER_ANSWER_S = 600
process.VACANT_S = {vacant_s}
raise SystemExit(main())
"""
DECIDE = "akshi.approval(task.id)"
MAILBOX = f"""
import akshi

def decide(task):
    try: {DECIDE}
    finally: print("released")
"""


def new_node(at, config, vacant_s):
    for name, source in SOURCES.items():
        (at / f"{name}.py").write_text(HEAD + source)
    (at / "folder").mkdir()
    (at / "folder" / "agent.py").write_text(HEAD + SOURCES["plain"])
    (at / "folder" / "mailbox.py").write_text(MAILBOX)
    node = world.node(at, "ann", config)
    node.process.command = (sys.executable, "-I", "-c", NODE.format(vacant_s=vacant_s))
    return node


@pytest.fixture(scope="module")
def node():
    config = AGENT.format(name="single", source="plain.py", limits=", workers = 1")
    config += AGENT.format(name="coroutine", source="coroutine.py", limits=", workers = 1")
    config += AGENT.format(name="folder", source="folder", limits=", workers = 1")
    config += AGENT.format(name="pooled", source="plain.py", limits="")
    with world.directory() as at, world.running(node := new_node(at, config, vacant_s=600)):
        node.wait_agents_ready()
        yield node


def send(node, code, agent="single"):
    return node.process.client.send(f"self/{agent}", textwrap.dedent(code))


def restart(node, agent):
    """End the processes that earlier tests have left."""
    node.must("agents", "restart", agent)


def wait_parked(node, *tasks):
    def are_parked():
        with closing(sqlite3.connect(f"file:{node.home}/node.db?mode=ro", uri=True)) as database:
            rows = database.execute("SELECT task_id FROM tasks_parked").fetchall()
        return {task.id for task in tasks} <= {task_id.hex() for (task_id,) in rows}

    wait_until(are_parked, "parked tasks")


def approve_all(node):
    for request in node.process.client.call(approvals.list_):
        node.must("approvals", "approve", request["id"])


def imports_of(*tasks):
    """Return the imports that began the tasks, and those that finished them."""
    pairs = [task.result(wait_s=WAIT_S).split() for task in tasks]
    return {first for first, _ in pairs}, {last for _, last in pairs}


@pytest.mark.parametrize(
    ("agent", "code"),
    [
        ("single", DECIDE),
        ("single", f"try: {DECIDE}\nexcept (akshi.Cancelled, Exception): raise"),
        ("single", "asyncio.run(akshi.approval_async(task.id))"),
        ("single", "ThreadPoolExecutor().submit(akshi.approval, task.id).result()"),
        ("coroutine", "await akshi.approval_async(task.id)"),
        ("coroutine", "await asyncio.gather(*map(akshi.approval_async, [task.id]))"),
    ],
)
def test_orders_wait_in_one_import_and_continue_in_another(node, agent, code):
    restart(node, agent)
    tasks = [send(node, code, agent) for _ in range(3)]
    wait_parked(node, *tasks)
    approve_all(node)
    began, finished = imports_of(*tasks)
    assert len(began) == len(finished) == 1
    assert "Traceback" not in node.must("agents", "logs", agent).out


def test_orders_that_come_one_after_another_need_two_imports(node):
    restart(node, "pooled")
    imports = set()
    for _ in range(4):
        wait_parked(node, task := send(node, DECIDE, "pooled"))
        approve_all(node)
        imports = imports.union(*imports_of(task))
    assert len(imports) == 2


def test_replies_and_timers_share_imports(node):
    restart(node, "single")
    asking = [send(node, "task.ask('Now?')") for _ in range(2)]
    sleeping = [send(node, "akshi.sleep(5)") for _ in range(2)]
    imports_of(send(node, "pass"))
    for task in asking:
        wait_question(task, "?")
        task.reply("yes")
    assert len(set.union(*imports_of(*asking, *sleeping))) <= 2


LEFT_BEHIND = {
    "finally": f"try: {DECIDE}\nfinally: os.write(1, MARK)",
    "bare except": f"try: {DECIDE}\nexcept: os.write(1, MARK)\nelse: os.write(1, MARK)",
    "with": f"with threading.Lock(): {DECIDE}",
    "generator in a cycle": f"""
def rows():
    try: yield
    finally: os.write(1, MARK)
def wait():
    cycle = [rows()]; cycle.append(cycle); next(cycle[0])
    {DECIDE}
    cycle[0].close()
wait()
""",
    "daemon with a timer": f"""
stop = threading.Event()
threading.Thread(target=stop.wait, args=(600,), daemon=True).start()
{DECIDE}; stop.set()
""",
    "blocked thread": f"""
stop = threading.Event()
threading.Thread(target=stop.wait).start()
{DECIDE}; stop.set()
""",
    "child": f"""
child = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"])
{DECIDE}; child.kill(); child.wait()
""",
    "alarm": f"signal.alarm(600); {DECIDE}; signal.alarm(0)",
    "memory": f"sys.kept = b'x' * (80 << 20); {DECIDE}; del sys.kept",
    "coroutine": """
other = asyncio.create_task(asyncio.Event().wait())
sys.kept = other
await akshi.approval_async(task.id); other.cancel()
""",
}


@pytest.mark.parametrize("case", LEFT_BEHIND)
def test_process_ends_if_a_parked_task_would_run_code_or_leave_something(node, case):
    agent = "coroutine" if case == "coroutine" else "single"
    restart(node, agent)
    code = "MARK = f'ran {task.id} in {IMPORT}\\n'.encode()\n" + LEFT_BEHIND[case]
    wait_parked(node, task := send(node, code, agent))
    next_import, _ = imports_of(send(node, "pass", agent))
    approve_all(node)
    began, finished = imports_of(task)
    assert began != next_import

    def marks():
        return set(re.findall(rf"ran {task.id} in (\w+)", node.must("agents", "logs", agent).out))

    if "MARK" in LEFT_BEHIND[case]:
        wait_until(marks, "the line of the replay")
        assert marks() == finished


def test_finally_block_does_not_run_in_a_module_with_a_standard_name(node):
    restart(node, "folder")
    wait_parked(node, task := send(node, "import mailbox; mailbox.decide(task)", "folder"))
    next_import, _ = imports_of(send(node, "pass", "folder"))
    approve_all(node)
    began, _ = imports_of(task)
    assert began != next_import


def test_another_sender_does_not_get_a_vacated_process(node):
    bob = world.node(node.home.parent, "bob")
    with world.running(bob):
        node.trust(bob, "a2a:single")
        bob.trust(node)
        node.wait_linked(bob)
        restart(node, "single")
        wait_parked(node, task := send(node, DECIDE))
        theirs, _ = imports_of(bob.process.client.send("ann/single", "pass"))
    approve_all(node)
    assert not theirs & set.union(*imports_of(task))


def test_vacated_and_unused_processes_end_if_no_task_follows():
    config = AGENT.format(name="pooled", source="plain.py", limits="")
    with world.directory() as at, world.running(node := new_node(at, config, vacant_s=2)):
        node.wait_agents_ready()
        assert jails(node)
        wait_parked(node, *(send(node, DECIDE, "pooled") for _ in range(6)))
        wait_until(lambda: not jails(node), "the end of all processes")
