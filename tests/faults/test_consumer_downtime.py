"""A consumer's task that was interrupted continues, however long the node was off."""

import shlex
import signal

import pytest

from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.schedule import operations as schedules
from akshi_mesh.features.schedule.config import ScheduleConfig
from akshi_mesh.features.task import operations as tasks
from testnet.clock import ShiftedClock
from tests.akshi_mesh.features.schedule.world import START_MS, Node
from tests.promises import world
from tests.promises.world import wait_until

pytestmark = pytest.mark.slow("processes")

DAY_S = 86_400
# The task runs until a day after its entry was written.
SLOW = """import time

def answer(task):
    (entry,) = task.entries
    print("begun", entry.id, flush=True)
    while time.time() < entry.at_ms / 1_000 + 86_400:
        time.sleep(0.2)
    return entry.text
"""


@pytest.fixture(scope="module")
def base():
    with world.directory() as directory:
        node = world.node(directory, "base")
        clock = ShiftedClock(node.process)
        (directory / "slow.py").write_text(SLOW)
        with world.running(node):
            node.must("agents", "add", str(directory / "slow.py"), "--cap=journal:readings")
            node.must("schedule", "add", "slow", "--on-journal", "readings", "--entries")
            yield node, clock


def consumer(node):
    return node.process.client.call(schedules.list_)[0]


def start_task(node):
    call = node.process.client.call
    before = consumer(node).task
    (entry,) = call(journals.append_batch, "readings", ["1"])["ids"]
    wait_until(lambda: consumer(node).task != before, "a task")
    task = consumer(node).task
    wait_until(lambda: entry in repr(node.must("agents", "logs", "slow")), "a running agent")
    return task


def assert_completes(node, task):
    call = node.process.client.call
    assert call(tasks.wait, task, wait_s=30)["text"] == "1"
    assert consumer(node).backlog == 0
    assert call(node_api.fsck)["ok"]


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL])
def test_task_continues_three_days_after_a_signal(base, how):
    node, clock = base
    task = start_task(node)
    node.process.process.send_signal(how)
    node.process.process.wait()
    clock.shift(3 * DAY_S)
    node.start()
    assert_completes(node, task)


def test_task_still_waits_for_the_owner_days_after_stop(base):
    node, clock = base
    task = start_task(node)
    node.must("stop")
    for _ in range(2):
        node.process.stop()
        clock.shift(3 * DAY_S)
        node.start()
        assert "task resume" in consumer(node).problem
    node.must(*shlex.split(consumer(node).problem.rpartition("akshi-node ")[2]))
    assert_completes(node, task)


def test_task_that_expired_before_it_was_accepted_is_replaced_without_blame():
    node = Node(monitor=ScheduleConfig(on_journal="notes", entries=True))
    with node.mesh.transaction():
        entries = {"tag": "", "texts": ["x"], "originator": "me", "now": node.now()}
        node.mesh.journals.append_batch("notes", node.mesh.me, **entries)
        node.mesh.journals.flush(node.now())
    node.service.consumers.poll()
    (lost,) = node.open_tasks()
    node.passes(3 * DAY_S)
    node.mesh.tasks._clock._settled_ms = lambda: START_MS
    node.service.consumers.poll()
    (task,) = node.open_tasks()
    assert task != lost
    assert not list(node.service.warnings())
