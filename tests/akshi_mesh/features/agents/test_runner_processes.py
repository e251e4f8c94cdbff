"""The runner's processes on a real node, whose memory budget is always exhausted."""

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.config.load import load_config
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.agents import operations as agent_operations
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.task import operations as tasks
from tests.promises import world
from tests.promises.world import wait_until
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [needs_jail, pytest.mark.slow]

SOURCE = """
import akshi, asyncio, os
name = os.urandom(8).hex()

def answer(task):
    if task.text.startswith("self/"):
        akshi.task.wait(200)
        assert akshi.a2a.wait([akshi.a2a.send(task.text, "hi")], 100_000).completed
    if task.text == "crash":
        os.abort()
    if task.text == "ask":
        task.ask("Now?")
    if task.text == "ask, with a timer":  # which keeps the task from being parked
        asyncio.run(asyncio.wait_for(akshi.task.ask_async("Now?"), 600))
    return name
"""
AGENT = """
[[agents]]
name = "clerk"
source = "../clerk.py"
tier = 2
capabilities = { a2a = true, journal = true }
peers = { allowed = ["self/*"] }
limits = { memory_mb = 256 }
"""


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory:
        (directory / "clerk.py").write_text(SOURCE)
        (directory / "other.py").write_text(SOURCE)
        agents = AGENT + AGENT.replace("clerk", "other")
        node = world.node(directory, "ann", "[sandbox]\nwarm_memory_mb = 1\n" + agents)
        with world.running(node):
            node.wait_agents_ready()
            yield node


def send(node, text, to="self/clerk"):
    return node.process.client.call(tasks.send, to, text)["id"]


def state(node, task_id):
    return node.process.client.call(tasks.get, task_id)["state"]


def load(node, source):
    (node.home.parent / "clerk.py").write_text(source)
    cid = file_cid(load_config(None, home=node.home).agent("clerk"))
    return node.must("agents", "reload", "clerk", "--cid", cid).out


def test_why_names_the_memory_budget(node):
    load(node, SOURCE)
    first = send(node, "ask, with a timer")
    wait_until(lambda: state(node, first) == "TASK_STATE_INPUT_REQUIRED", "the question")
    second = send(node, "hi")
    wait_until(lambda: "warm_memory_mb" in node.type("why", second).out, "the reason")
    node.must("task", "cancel", first)
    wait_until(lambda: state(node, second) == "TASK_STATE_COMPLETED", "the queued task")


def test_waiting_task_is_parked_when_memory_runs_out(node):
    load(node, SOURCE)
    first = send(node, "ask")
    wait_until(lambda: state(node, first) == "TASK_STATE_INPUT_REQUIRED", "the question")
    node.ask("self/clerk", "hi")
    node.must("task", "reply", first, "yes")
    assert state(node, first) == "TASK_STATE_COMPLETED"


def test_subtasks_pass_the_tasks_that_wait_for_memory(node):
    crossing = [("self/clerk", "self/other"), ("self/other", "self/clerk")]
    sent = [send(node, *targets) for targets in crossing * 2]
    wait_until(lambda: {state(node, id_) for id_ in sent} == {"TASK_STATE_COMPLETED"}, "the tasks")


def test_crash_points_to_the_log_which_has_the_line(node):
    assert "agents logs clerk" in node.type("task", "send", "self/clerk", "crash").err
    assert "in answer" in node.must("agents", "logs", "clerk").out


def test_erasures_end_the_warm_process(node):
    load(node, SOURCE)
    first = node.must("task", "send", "self/clerk", "hi", "--conversation", "x").out.strip()
    assert node.ask("self/clerk", "hi")["text"] == first
    node.must("task", "remove", "self/clerk", "--conversation", "x", "--yes")
    second = node.ask("self/clerk", "hi")["text"]
    assert second != first
    (entry,) = node.process.client.call(journals.append_batch, "clerk", ["private"])["ids"]
    node.must("journal", "erase", "clerk", entry, "--yes")
    assert node.ask("self/clerk", "hi")["text"] != second


def test_reload_by_cid_refuses_a_broken_import(node):
    try:
        (node.home.parent / "clerk.py").write_text(SOURCE + "def (")
        cid = file_cid(load_config(None, home=node.home).agent("clerk"))
        refused = node.type("agents", "reload", "clerk", "--cid", cid)
        assert (refused.code, "SyntaxError" in refused.err) == (2, True)
        with pytest.raises(BadRequest, match="SyntaxError"):
            node.process.client.call(agent_operations.reload, "clerk", cid=cid)
        node.must("task", "send", "self/clerk", "hi")
    finally:
        load(node, SOURCE)


def test_broken_import_shows_in_reload_list_and_status(node, monkeypatch):
    monkeypatch.setattr("akshi_mesh.commands.agents.reloading.try_import", lambda *_: None)
    monkeypatch.setattr("akshi_mesh.commands.agents.changes.IMPORT_REPORT_S", 120)
    try:
        # A reload would refuse this code, but a start runs whatever is approved.
        (node.home.parent / "clerk.py").write_text(SOURCE + "1 / 0")
        cid = file_cid(load_config(None, home=node.home).agent("clerk"))
        node.must("agents", "stop", "clerk")
        node.process.client.call(agent_operations.approve, "clerk", cid)
        node.must("agents", "start", "clerk")
        world.wait_until(lambda: "ZeroDivision" in node.type("agents", "list").out, "the failure")
        assert "ZeroDivisionError" in load(node, SOURCE + "1 / 0")
        assert "ZeroDivisionError" in node.type("status").err
    finally:
        assert load(node, SOURCE) == "clerk ready\n"


def test_microvm_minimum_rejects_the_runner(tmp_path):
    (tmp_path / "runtime.toml").write_text('[sandbox]\nminimum = "microvm"\n' + AGENT)
    with pytest.raises(OperatorError, match="the Python SDK cannot run in one"):
        load_config(None, home=tmp_path)
