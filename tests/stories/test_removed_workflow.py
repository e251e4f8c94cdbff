"""A removed agent's waiting tasks end, and say that their cleanup was skipped, on a real node."""

import pytest

from tests.promises import world
from tests.promises.world import wait_until
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.both_tiers import wait_question

pytestmark = [pytest.mark.slow, needs_jail]

SOURCE = """
import akshi

def answer(task):
    if task.text == "act":
        akshi.notify("booked")
    return task.text if task.text == "hello" else task.ask("Go on?").text
"""
AGENT = '[[agents]]\nname = "{}"\nsource = "../clerk.py"\ntier = 2\n'


@pytest.fixture(scope="module")
def node():
    with world.directory() as at:
        (at / "clerk.py").write_text(SOURCE)
        node = world.node(at, "ann", "".join(map(AGENT.format, ("online", "offline", "edited"))))
        with world.running(node):
            node.wait_agents_ready()
            yield node


def waiting(node, agent):
    tasks = [node.process.client.send(f"self/{agent}", text) for text in ("act", "ask")]
    for task in tasks:
        wait_question(task, "Go on?")
    return [task.id for task in tasks]


def outcomes(node, ids):
    tasks = [node.process.client.task(task_id) for task_id in ids]
    wait_until(lambda: all(task.info()["final"] for task in tasks), "the tasks' end")
    return [task.info()["outcome"] for task in tasks]


def test_task_that_has_acted_ends_as_unknown(node):
    ids = waiting(node, "online")
    node.must("agents", "remove", "online", "--yes")
    assert outcomes(node, ids) == ["unknown", "failed"]


def test_agent_that_takes_the_name_on_a_stopped_node_inherits_no_task(node):
    ids = waiting(node, "offline")
    node.process.stop()
    node.must("agents", "remove", "offline", "--yes", "--purge")
    (source := node.home.parent / "offline.py").write_text(SOURCE)
    node.must("agents", "add", str(source), "--tier", "2")
    node.start()
    assert outcomes(node, ids) == ["unknown", "failed"]

    later = waiting(node, "offline")
    node.process.stop()
    node.start()
    assert node.process.client.ask("self/offline", "hello") == "hello"
    assert not any(node.process.client.task(task_id).info()["final"] for task_id in later)


def test_added_agent_inherits_no_task_of_one_that_was_deleted_from_the_file(node):
    ids = waiting(node, "edited")
    node.process.stop()
    config = node.home / "runtime.toml"
    config.write_text(config.read_text().replace(AGENT.format("edited"), ""))
    node.start()
    (source := node.home.parent / "edited.py").write_text(SOURCE)
    node.must("agents", "add", str(source), "--tier", "2")
    assert outcomes(node, ids) == ["unknown", "failed"]
    assert node.process.client.ask("self/edited", "hello") == "hello"
