"""On a real node, a replay gives each coroutine and job the result of its own identical step."""

import pytest

from akshi_mesh.features.approvals import operations as approvals
from tests.promises import world
from tests.promises.world import wait_until
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.both_tiers import out_of

pytestmark = [pytest.mark.slow("extended"), needs_jail]

# The decision shows the IDs, so a replay that swaps them fails as nondeterministic.
SOURCE = """
import asyncio, time, uuid
import akshi

slow = "b"

def note_first_run():
    global slow
    slow = "a"

def new_id():
    return uuid.uuid4().hex

async def in_coroutine(name):
    await asyncio.sleep(0.5 if name == slow else 0)
    return await akshi.step_async(new_id)

def in_job(name):
    time.sleep(0.5 if name == slow else 0)
    return akshi.step(new_id)

async def answer(task):
    akshi.step(note_first_run)
    ids = await asyncio.gather(*map(in_coroutine, "ab"))
    loop = asyncio.get_running_loop()
    ids += await asyncio.gather(*(loop.run_in_executor(None, in_job, name) for name in "ab"))
    await akshi.approval_async("Book?", data=ids)
    return {"out": [slow, len(set(ids))]}
"""


def test_replay_pairs_identical_steps_as_the_first_run_did():
    with world.directory() as at:
        (at / "ids.py").write_text(SOURCE)
        node = world.node(at, "ann", '[[agents]]\nname = "ids"\nsource = "../ids.py"\ntier = 2\n')
        with world.running(node):
            node.wait_agents_ready()
            task_id = node.process.client.send("self/ids", "go").id

            def pending():
                return list(node.process.client.call(approvals.list_, state="pending"))

            wait_until(pending, "the decision")
            node.start()
            node.must("approvals", "approve", pending()[0]["id"])
            assert out_of(node.process.client.task(task_id)) == ["b", 4]
