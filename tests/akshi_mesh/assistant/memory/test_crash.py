"""A node that is killed after it has deleted a fact still deletes the recordings that hold it."""

import sys
from contextlib import closing

import apsw
import pytest

from tests.faults import dying_memory_node
from tests.obedient_model import call, obedient_model
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


def is_recorded(node, word):
    with closing(apsw.Connection(str(node.home / "node.db"), apsw.SQLITE_OPEN_READONLY)) as db:
        return any(word in trace for (trace,) in db.execute("SELECT trace FROM task_traces"))


@pytest.mark.parametrize(
    "command",
    [
        ("memory", "remove", "1"),
        ("task", "send", "self/assistant", call("forget", fact="parrot"), "--no-wait"),
    ],
    ids=["owner", "agent"],
)
def test_recordings_of_a_deleted_fact_are_erased_at_the_next_start(command):
    with world.directory() as directory, obedient_model() as model:
        node = world.node(directory, "ann", model.route)
        node.process.command = [sys.executable, dying_memory_node.__file__, str(node.home)]
        node.must("agents", "add", "assistant")
        node.must("memory", "on", "assistant")
        with world.running(node):
            node.ask("self/assistant", call("remember", fact="My parrot is called Zqx"))
            node.ask("self/assistant", "Hello")
            order = node.home / "die"
            order.write_text("before erasing")
            node.type(*command)
            world.wait_until(lambda: node.process.has_ended, "crash")
            node.process.kill()
            assert is_recorded(node, b"Zqx")

            node.start()
            assert node.must("memory", "list", "--json").objects == []
            world.wait_until(lambda: not is_recorded(node, b"Zqx"), "erasure of the recordings")
