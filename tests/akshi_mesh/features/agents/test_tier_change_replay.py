"""A task that started in tier 1 keeps that tier's replay rules after its agent moves to tier 2."""

import pytest

from akshi_mesh.features.task import operations as tasks
from tests.promises import world
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow("night"), needs_jail]

SOURCE = """import akshi, asyncio, sys

async def answer(task):
    akshi.task.ask("first?")
    akshi.task.progress("half done")
    await asyncio.gather(akshi.task.ask_async("second?"), asyncio.sleep(0.01))
    return sys.platform
"""


def test_started_task_finishes_in_webassembly_across_restarts():
    with world.directory() as directory:
        node = world.node(directory, "n")
        source = directory / "code" / "asker.py"
        source.parent.mkdir()
        source.write_text(SOURCE)

        def has_asked(question):
            task = node.process.client.call(tasks.get, task_id)
            assert not task["final"], task["why"]
            return question in str(task["question"])

        with world.running(node):
            node.must("agents", "add", str(source))
            task_id = node.process.client.call(tasks.send, "self/asker", "hi")["id"]
            world.wait_until(lambda: has_asked("first?"), "first question")
            node.must("agents", "reload", "asker", "--tier=2", "--approve")
            node.start()
            node.must("task", "reply", task_id, "yes", "--no-wait")
            world.wait_until(lambda: has_asked("second?"), "second question")
            node.start()
            assert node.must("task", "reply", task_id, "yes").out == "wasi\n"
