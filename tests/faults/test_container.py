"""A node in a container: its pids are meaningless outside, and it must reap orphans."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from akshi_mesh.features.node import operations as node_api
from testnet.processes import COMMAND, NodeProcess
from tests import forks
from tests.patient import PATIENT
from tests.promises import world
from tests.testnet.pair import descendants, wait_until

LIMIT_S = 60.0  # enough for a busy machine
# A new pid namespace with the same user. --kill-child leaves no process behind.
CONTAINER = (
    *("unshare", "--map-root-user", "--pid", "--fork", "--kill-child", "--mount-proc"),
    *PATIENT,
)
pytestmark = [
    pytest.mark.slow("extended"),
    pytest.mark.skipif(
        shutil.which("unshare") is None or subprocess.call([*CONTAINER[:6], "true"]) != 0,
        reason="this host lets nobody make a container",
    ),
]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[NodeProcess]:
    node = NodeProcess.create("n", tmp_path / "n", "")
    node.command = CONTAINER
    node.launch()
    node.wait_ready()
    try:
        yield node
    finally:
        node.kill()


def stop(node: NodeProcess) -> subprocess.CompletedProcess[str]:
    return forks.run([*COMMAND, "stop", "--home", str(node.home.path)], timeout=LIMIT_S)


def processes(node: NodeProcess) -> list[int]:
    """Return the host pids of all processes in the container."""
    assert node.process is not None
    return sorted(pid for pid, _ in descendants(node.process.pid))


def test_responsive_containerized_node_can_be_stopped_from_host(node: NodeProcess) -> None:
    assert world.typed(node.home.path, "stop").code == 0
    assert node.process is not None
    assert node.process.wait(LIMIT_S) == 0


def test_stop_reports_a_paused_node_in_a_container(
    node: NodeProcess,
) -> None:
    """On the host, its pid belongs to another process."""
    inside = processes(node)
    for pid in inside:
        os.kill(pid, signal.SIGSTOP)
    try:
        stopped = stop(node)
        assert stopped.returncode == 4
        assert f"the node at {node.home.path} is running in another container" in stopped.stderr
        assert "on that machine or in that container, run: akshi-node stop" in stopped.stderr
        assert processes(node) == inside
    finally:
        for pid in inside:
            os.kill(pid, signal.SIGCONT)


def test_the_first_process_of_a_container_reaps_orphans(node: NodeProcess) -> None:
    """Orphans are reparented to pid 1, and no other process can wait for them."""
    status = node.client.call(node_api.status)
    assert status["pid"] != 1
    first = next(pid for pid in processes(node) if _inner(pid) == 1)
    orphan = "import os, sys; os.fork() and os._exit(0); print(os.getpid(), flush=True)"
    enter = ["nsenter", "--target", str(first), "--user", "--pid", "--preserve-credentials"]
    for _ in range(3):
        subprocess.run([*enter, sys.executable, "-IS", "-c", orphan], check=True, timeout=LIMIT_S)
    wait_until(lambda: not _zombies_of(first), LIMIT_S, "end of the orphans")
    assert node.client.call(node_api.whoami), "its own children are still its own to wait for"


def test_sigterm_to_container_init_stops_node_gracefully(node: NodeProcess) -> None:
    first = next(pid for pid in processes(node) if _inner(pid) == 1)
    os.kill(first, signal.SIGTERM)
    assert node.process is not None
    assert node.process.wait(LIMIT_S) == 0


def _inner(pid: int) -> int:
    """Return a process's pid inside its container."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(next(line for line in status.splitlines() if line.startswith("NSpid:")).split()[-1])


def _zombies_of(parent: int) -> list[str]:
    """Children of `parent` that have ended, and that it has not waited for."""
    found = []
    for place in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            state, its_parent = place.read_text().rpartition(")")[2].split()[:2]
            if state == "Z" and int(its_parent) == parent:
                found.append(place.parent.name)
    return found
