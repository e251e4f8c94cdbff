"""Workers are replaced, broken and rolled back under a standing deployment."""

import pytest

from akshi_mesh.features.agents.packages.format import WantedLimits
from akshi_mesh.features.deploy import operations as deploy
from akshi_mesh.features.metrics import operations as metrics
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.features.deploy.packing import package
from tests.brokers import needs_broker
from tests.promises import world
from tests.stories.worker_fleet import worker_fleet

pytestmark = [pytest.mark.slow("extended"), needs_broker]

SLEEPER = """
import time

def answer(task):
    time.sleep(float(task.text))
    return "VERSION"
"""


@pytest.fixture(scope="module")
def fleet():
    with worker_fleet(1) as fleet:
        yield fleet


def send(fleet, text):
    return fleet.call(tasks.send, "@gpu/clerk", text)["id"]


def ended(fleet, task_id):
    return fleet.call(tasks.wait, task_id, wait_s=world.WAIT_S)


def test_revoked_worker_releases_its_task_and_replacement_gets_the_backlog(fleet):
    fleet.deploy("1", SLEEPER, limits=WantedLimits(wall_clock_s=600))
    held = send(fleet, "500")
    world.wait_until(lambda: fleet.call(tasks.get, held)["delivery"] == "acknowledged", "receipt")
    for worker in list(fleet.workers):
        fleet.destroy(worker)
    backlog = [send(fleet, "0") for _ in range(10)]
    assert "10 waiting for up to" in fleet.hq.must("status").out
    fleet.add_worker()
    assert [ended(fleet, task_id)["text"] for task_id in backlog] == ["1"] * 10
    assert ended(fleet, held)["result"]["metadata"]["code"] == "unknown"
    assert fleet.call(deploy.status)[0].targets[0].state == "untrusted"


def test_rollback_spares_other_workers_and_does_not_wait_for_revoked_one(fleet):
    first = fleet.workers[0]
    second = fleet.add_worker()
    fleet.deploy("2", SLEEPER)
    fleet.deploy("3", SLEEPER)
    for scope in ("--everywhere", "--to=@gpu"):
        assert fleet.deploy("4", SLEEPER, to=first.name) == ["4", "3"]
        fleet.hq.must("agents", "rollback", "clerk", scope)
        assert fleet.versions() == ["3", "3"]
    fleet.destroy(second)
    fleet.hq.must("agents", "rollback", "clerk", "--everywhere")
    assert fleet.versions() == ["2"]


def test_sender_counts_failures_and_new_code_resets_the_member(fleet):
    def failed_in_row():
        return fleet.workers[0].process.client.call(node_api.status)["agents"][0]["failed_in_row"]

    fleet.deploy("5", SLEEPER)
    failed = [ended(fleet, send(fleet, "not a number"))["id"] for _ in range(4)]
    assert failed_in_row() == 4
    fleet.deploy("6", SLEEPER)
    assert failed_in_row() == 0
    count = len(fleet.call(tasks.list_, state="TASK_STATE_FAILED", limit=99))
    assert f"{count} failed (akshi-node why {failed[-1][:8]}" in fleet.hq.must("status").out
    assert "ValueError" in fleet.hq.must("why", failed[-1][:8]).out
    series = f'akshi_pool_tasks_total{{pool="@gpu",state="failed"}} {count}\n'
    assert series in fleet.call(metrics.read)


@pytest.mark.job("night")
def test_package_gets_more_memory_only_within_the_members_ceiling(fleet):
    source = "def answer(task):\n    return str(len(bytearray(60_000_000)))\n"
    greedy = package(fleet.folder, "clerk", "7", source=source, limits=WantedLimits(memory_mb=257))
    said = fleet.hq.must("agents", "deploy", greedy, "--to", "@gpu")
    assert "memory_mb=257 is beyond the ceiling" in said.out
    fleet.deploy("8", source, limits=WantedLimits(memory_mb=256))
    assert ended(fleet, send(fleet, "hi"))["text"] == "60000000"
    fleet.deploy("9", source)
    assert ended(fleet, send(fleet, "hi"))["text"] == "60000000"
    fleet.deploy("10", source, limits=WantedLimits(memory_mb=64))
    assert "out of memory" in ended(fleet, send(fleet, "hi"))["why"]
