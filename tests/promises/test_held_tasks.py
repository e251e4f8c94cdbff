"""A task that was stopped, or that keeps crashing the node, is held after the next start."""

import os
import signal
import subprocess
from collections.abc import Iterator

import pytest

from akshi_mesh.features.task import operations as task_api
from akshi_mesh.features.task import operations as task_operations
from tests.forks import Fork
from tests.promises import world
from tests.promises.world import HOSTILE, Node, agent

pytestmark = pytest.mark.slow("processes")

FOREVER = "fuel = 1_000_000_000_000_000\nwall_clock_s = 3600"


@pytest.fixture
def node() -> Iterator[Node]:
    with world.directory() as directory:
        agents = agent("spin", HOSTILE / "hostile.wasm", limits=FOREVER) + agent("echo", "echo")
        node = world.node(directory, "host", agents)
        with world.running(node):
            yield node


def spin(node: Node) -> str:
    task_id = str(node.process.client.call(task_operations.send, "self/spin", "spin")["id"])
    world.wait_until(lambda: running(node) == 1, "spinning agent")
    return task_id


def running(node: Node) -> int:
    agents = node.must("agents", "list", "--json").objects
    return int(next(info for info in agents if info["name"] == "spin")["tasks_running"])


def test_task_interrupted_by_stop_waits_for_resume(node: Node) -> None:
    task_id = spin(node)
    node.must("stop")
    node.start()
    assert node.ask("self/echo", "hi")["text"] == "hi"
    assert running(node) == 0
    told = node.must("status").err
    assert f"task {task_id[:8]} is paused: it was running when its owner stopped the node" in told
    command = told.partition("to run it: akshi-node ")[2].partition(";")[0]
    (task,) = node.must("task", "get", task_id, "--json").objects
    assert "its owner stopped the node" in task["why"]
    assert task["hint"] == f"akshi-node task resume {task_id}"
    assert task["is_held"]
    node.must(*command.split())
    world.wait_until(lambda: running(node) == 1, "task that was resumed")
    assert node.type("task", "resume", task_id).code != 0, "it waits for nobody now"


def test_task_waits_after_two_crashes_and_can_be_cancelled(node: Node) -> None:
    task_id = spin(node)
    for _ in range(2):
        assert running(node) == 1
        node.process.kill()
        node.start()
        world.wait_until(lambda: node.ask("self/echo", "hi")["text"] == "hi", "neighbour")
        if "is waiting for an operator" in node.must("task", "get", task_id).out:
            break
        world.wait_until(lambda: running(node) == 1, "task that runs again")
    assert running(node) == 0
    assert "the node crashed twice" in node.must("why", task_id).out
    (paused,) = node.must("task", "list", "--paused").out.splitlines()
    assert (paused.split()[0], ", paused" in paused) == (task_id, True)
    node.must("task", "cancel", task_id)
    task = node.process.client.call(task_api.wait, task_id, wait_s=world.WAIT_S)
    assert task["state"] == "TASK_STATE_CANCELED"


def test_tasks_rerun_after_graceful_shutdown(node: Node) -> None:
    """Ctrl-C and a service manager's SIGTERM never cause tasks to be held, however often they
    occur.
    """
    spin(node)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGINT):
        os.kill(node.pid, number)
        node.process.process.wait()  # type: ignore[union-attr]
        node.start()
        world.wait_until(lambda: running(node) == 1, "task that runs again")


def test_run_hold_starts_no_agent(node: Node) -> None:
    node.must("stop")
    options = ("run", "--hold", "--listen", "off", "--home", str(node.home))
    options += ("-c", str(node.process.config))
    with Fork([*node.process.command, *options], stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            assert b"--hold" in b"".join(process.stdout.readline() for _ in range(2))
            assert node.must("agents", "list", "--json").objects[0]["state"] == "stopped"
            node.must("agents", "start", "echo")
            assert node.ask("self/echo", "hi")["text"] == "hi"
        finally:
            process.terminate()
