"""The node rebuilds the environments of tier 2 Python agents, and tasks keep their code."""

import shutil
from dataclasses import replace

import pytest
import trio

from akshi_mesh.authoring.environments import store
from akshi_mesh.authoring.environments.resolve import update_lock
from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.features.agents.running import runner_codes
from akshi_mesh.features.agents.running.runner_codes import FAILURES_TO_ANNOUNCE, RunnerCodes
from akshi_mesh.process.home import Home
from sandbox.agent_spec import AgentSpec
from sandbox.errors import InvalidAgent
from sandbox.pacing.backoff import Backoff
from tests.akshi_mesh.features.consumers.numpy_consumer import levels
from tests.environments import agent_needing, publish, use_wheels
from tests.promises import world
from tests.sandbox.runtimes.native_world import Clerk, clerk, folder, needs_jail  # noqa: F401

pytestmark = pytest.mark.slow("processes")

CLERK = """\
import os, akshi, plain

def answer(task):
    if task.text == "wait":
        akshi.journal.append("said", "WORD")
    elif task.text == "look":
        folders = [os.path.dirname(file) for file in (__file__, plain.__file__)]
        return str([os.path.exists("ORIGINAL"), *(os.access(path, os.W_OK) for path in folders)])
    return f"WORD {plain.VERSION}"
"""
CONSUMER = """\
import akshi, plain

def answer(task):
    for entry in task.entries:
        akshi.journal.append("seen", entry.text)
    return plain.VERSION
"""
CONFIG = """\
[[agents]]
name = "clerk"
source = "../project"
tier = 2
capabilities.journal = true
approval.journal = true
"""


@pytest.fixture
def spec(tmp_path):
    return AgentSpec("a", "", source=str(agent_needing(tmp_path / "project")), tier=2)


@pytest.fixture
def codes(tmp_path, spec):
    home = Home(tmp_path / "home")
    home.create()
    return RunnerCodes(home, {"a": spec}, set, lambda *_: None)


async def test_failing_install_is_retried_and_announced_once(codes, spec, monkeypatch):
    install = store.install
    warnings, notices = [], []

    def flaky(*arguments, **options):
        warnings.extend(codes.warnings())
        if len(warnings) <= FAILURES_TO_ANNOUNCE + 2:
            raise CommandFailed("index.example is down")
        install(*arguments, **options)

    monkeypatch.setattr(store, "install", flaky)
    monkeypatch.setattr(runner_codes, "RETRY", Backoff(0.001, 0.001))
    codes.announce = lambda *notice: notices.append(notice)
    code = await codes.copy(spec)
    async with trio.open_nursery() as nursery:
        for _ in range(2):
            nursery.start_soon(codes.wait_installed, code)
    assert code.environment.exists()
    assert "index.example" in warnings[1]
    ((agent, problem),) = notices
    assert agent == "a"
    assert "index.example" not in problem
    assert not list(codes.warnings())


async def test_sweep_keeps_only_needed_versions(codes, spec, tmp_path, monkeypatch):
    unused = (await codes.copy(spec)).source
    (tmp_path / "project/agent.py").write_text("edited = True")
    needed = (await codes.copy(spec)).source
    codes.needed = lambda: {needed.name}
    monkeypatch.setattr(store, "UNUSED_S", 0)
    monkeypatch.setattr(runner_codes, "FIRST_SWEEP_S", 0)
    monkeypatch.setattr(runner_codes, "SWEEP_S", 0.01)
    async with trio.open_nursery() as nursery:
        await nursery.start(codes.run)
        await trio.to_thread.run_sync(world.wait_until, lambda: not unused.exists(), "a sweep")
        nursery.cancel_scope.cancel()
    assert needed.exists()


async def test_agent_that_left_tier_2_runs_no_native_version(codes, spec):
    code = await codes.copy(spec)
    assert await codes.kept(spec, code.cid) == code
    with pytest.raises(InvalidAgent):
        await codes.kept(replace(spec, tier=1), code.cid)


@needs_jail
def test_tasks_wait_for_rebuild_and_keep_their_code_and_libraries(tmp_path, monkeypatch):
    def release(word, version):
        publish(wheels, "plain", version)
        agent = agent_needing(directory / "project", f"plain=={version}")
        agent.write_text(CLERK.replace("WORD", word).replace("ORIGINAL", str(agent)))
        update_lock(agent.parent)
        return file_cid(AgentSpec("clerk", "", source=str(agent.parent), tier=2))

    def send(text):
        return node.type("task", "send", "self/clerk", text, "--no-wait", "--json").objects[0]["id"]

    def result(task_id):
        task = node.type("task", "get", task_id, "--json").objects[0]
        return task["final"] and (task["text"] or task["why"])

    def approvals():
        return node.must("approvals", "list", "--json").objects

    wheels = use_wheels(monkeypatch, tmp_path / "wheels")
    with world.directory() as directory:
        release("first", "1.0")
        node = world.node(directory, "host", CONFIG)
        with world.running(node):
            assert node.ask("self/clerk", "look")["text"] == "[False, False, False]"
            started = send("wait")
            world.wait_until(approvals, "the task asks")
            node.process.kill()
            cid = release("second", "2.0")
            shutil.rmtree(Home(node.home).environments_path)
            away = wheels.rename(tmp_path / "away")
            node.start()
            node.must("agents", "reload", "clerk", "--cid", cid)
            queued = send("hello")
            node.wait_event("libraries.not_installed", agent="clerk")
            assert "its libraries are installed" in str(node.type("status"))
            away.rename(wheels)
            node.must("approvals", "approve", approvals()[0]["id"])
            world.wait_until(lambda: result(started) and result(queued), "the tasks end")
            assert (result(started), result(queued)) == ("first 1.0", "second 2.0")


@needs_jail
@pytest.mark.job("night")
def test_warm_process_is_replaced_when_its_folder_is_deleted():
    with world.directory() as directory:
        agent = agent_needing(directory / "project")
        agent.write_text("import os\ndef answer(task): return str(os.path.exists(__file__))\n")
        node = world.node(directory, "host", CONFIG)
        with world.running(node):
            assert node.ask("self/clerk", "hello")["text"] == "True"
            shutil.rmtree(Home(node.home).environments_path)
            world.wait_until(lambda: node.ask("self/clerk", "hello")["text"] == "True", "a rebuild")


@needs_jail
@pytest.mark.job("night")
def test_consumer_waits_for_rebuild_and_sets_nothing_aside(tmp_path, monkeypatch):
    wheels = use_wheels(monkeypatch, tmp_path / "wheels")
    publish(wheels, "plain")
    with world.directory() as directory:
        agent = agent_needing(directory / "project", "plain")
        agent.write_text(CONSUMER)
        node = world.node(directory, "host")
        with world.running(node):
            node.must(
                "agents", "add", str(agent), "--tier=2", "--cap=journal", "--cap=journal:inbox"
            )
            node.must(
                "schedule",
                "add",
                "agent",
                "--on-journal=inbox",
                "--entries",
                "--on-failure=set-aside",
            )
            node.process.stop()
            shutil.rmtree(Home(node.home).environments_path)
            away = wheels.rename(tmp_path / "away")
            node.start()
            for level in "12":
                node.must("journal", "append", "inbox", level)
            node.wait_event("libraries.not_installed", agent="agent")
            assert levels(node, "agent", "seen") == []
            away.rename(wheels)
            world.wait_until(lambda: 2 in levels(node, "agent", "seen"), "last entry")
            assert levels(node, "agent", "seen") == [1, 2]
            assert not node.events("task.failed")
