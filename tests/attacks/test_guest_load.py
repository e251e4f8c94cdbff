"""A guest without capabilities cannot stall the node, even at full load."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from akshi_mesh.features.node import operations as node_api
from tests.attacks.pressure import GUEST_WAYS, LIMITS, guests_at, pressed_node
from tests.patient import PATIENT
from tests.promises import world
from tests.promises.world import HOSTILE, Node, agent

pytestmark = pytest.mark.slow("processes")

ASKED = 100
TURN_CPU_MS = 100  # measured: 5 to 15 ms; CPU time, so a busy machine changes nothing


@pytest.fixture(scope="module", params=world.CALLERS, ids=lambda path: path.suffix)
def node(request: pytest.FixtureRequest) -> Iterator[Node]:
    with pressed_node(caller=request.param) as node:
        yield node


@pytest.fixture(scope="module")
def idle_node() -> Iterator[Node]:
    """Yield a node whose agents have running workers that no test kills."""
    with pressed_node() as node:
        node.wait_agents_ready()
        world.wait_until(lambda: len(node.workers()) == 2, "end of the compilers")
        yield node


@pytest.mark.parametrize("way", GUEST_WAYS)
def test_guest_at_full_load_does_not_block_event_loop(node: Node, way: str) -> None:
    client = node.process.client
    with guests_at(node, GUEST_WAYS[way]):
        for _ in range(ASKED):
            client.call(node_api.whoami)
        worst = client.call(node_api.status)["loop"]["worst"]
    assert worst is None or worst["cpu_ms"] < TURN_CPU_MS, worst
    assert node.ask("self/echo", "hi")["text"] == "hi"


def test_log_flood_with_unread_stderr_does_not_block_node() -> None:
    """Lines are dropped and counted. The node keeps responding, and stops on request."""
    caller = agent("presser0", HOSTILE / "caller.wasm", limits=LIMITS)
    with world.directory() as directory:
        level = 'log_level = "debug"\n'  # this continues [telemetry], and logs what agents print
        node = world.node(directory, "host", level + caller + agent("echo", "echo"))
        command = [*PATIENT, "run", "--home", str(node.home), "--listen", "off"]
        with subprocess.Popen(command, stderr=subprocess.PIPE, stdout=subprocess.DEVNULL) as mute:
            try:
                world.wait_until(lambda: node.process.home.is_served, "answer")
                client = node.process.client
                with guests_at(node, GUEST_WAYS["log lines"]):
                    world.wait_until(
                        lambda: client.call(node_api.status)["log_lines_dropped"] > 0, "full pipe"
                    )
                    assert node.ask("self/echo", "hi")["text"] == "hi"
                node.must("stop")
                assert mute.wait(world.WAIT_S) == 0
            finally:
                mute.kill()


def test_workers_run_at_lower_priority_than_node(idle_node: Node) -> None:
    """Without this, four busy guests made `whoami` seven times slower."""
    workers = idle_node.workers()
    own = os.getpriority(os.PRIO_PROCESS, idle_node.pid)
    assert all(os.getpriority(os.PRIO_PROCESS, worker) > own for worker in workers)
    assert {os.sched_getscheduler(worker) for worker in workers} == {os.SCHED_BATCH}


def test_oom_killer_prefers_workers_over_node(idle_node: Node) -> None:
    """The agents' memory limits may add up to more than the machine has."""
    assert _ended_first(idle_node.pid) < 1_000
    assert {_ended_first(worker) for worker in idle_node.workers()} == {1_000}


def _ended_first(pid: int) -> int:
    return int(Path(f"/proc/{pid}/oom_score_adj").read_text())
