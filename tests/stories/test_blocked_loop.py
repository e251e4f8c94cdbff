"""A long blocking wait in an `async def answer` holds up no other task, on a real node."""

import sys

import pytest

from akshi_mesh.features.approvals import operations as approvals
from tests.promises import world
from tests.promises.world import wait_until
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.both_tiers import out_of, wait_question

pytestmark = [pytest.mark.slow, needs_jail]

SOURCE = """
import akshi

async def answer(task):
    if task.text == "decision":
        akshi.approval("Go on?")
    elif task.text == "event":
        akshi.receive("go")
    elif task.text == "notify":
        akshi.notify("go")
    else:
        return {"out": (await akshi.task.ask_async("Which?")).text}
    return {"out": task.text}
"""
NODE = """
from akshi_mesh.program.main import main
from sandbox.runtimes.native.warm import process

process.BLOCKED_S = 0.5
raise SystemExit(main())
"""
WAITS = ("decision", "event")


@pytest.fixture(scope="module")
def node():
    with world.directory() as at:
        (at / "mixed.py").write_text(SOURCE)
        agent = '[[agents]]\nname = "{}"\nsource = "../mixed.py"\ntier = 2\n'
        node = world.node(at, "ann", "".join(map(agent.format, WAITS)))
        node.process.command = (sys.executable, "-I", "-c", NODE)
        with world.running(node):
            node.wait_agents_ready()
            yield node


@pytest.mark.parametrize("wait", WAITS)
def test_neighbor_of_a_blocking_wait_continues_in_its_own_process(node, wait):
    client = node.process.client
    neighbor = client.send(f"self/{wait}", "ask")
    wait_question(neighbor, "Which?")
    blocker = client.send(f"self/{wait}", wait)
    wait_until(blocker.timeline, "the blocking wait")

    node.must("task", "reply", neighbor.id, "red", "--no-wait")
    assert neighbor.result(returns=dict, wait_s=8) == {"out": "red"}
    assert "NAME_async" in node.must("agents", "logs", wait).out

    if wait == "event":
        assert out_of(client.send("self/event", "notify")) == "notify"
    else:
        (request,) = client.call(approvals.list_, state="pending")
        node.must("approvals", "approve", request["id"])
    assert out_of(blocker) == wait
