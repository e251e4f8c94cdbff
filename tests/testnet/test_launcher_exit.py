"""Nodes exit when their launcher is killed, and survive if it stops reading their output."""

import contextlib
import os
import select
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.cli import node_process
from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.node import operations as node_api
from sandbox.kernel import libc
from testnet.processes import READY_S, NodeProcess
from tests.forks import ForkedNode
from tests.patient import PATIENT
from tests.testnet.pair import wait_until

pytestmark = pytest.mark.slow("extended")

GONE_S = 60.0
PARENT = """
import sys, time
from pathlib import Path
node = Node.create("n", Path(sys.argv[1]), "")
node.launch()
print(node.wait_ready()["pid"], flush=True)
time.sleep(60)
"""


@pytest.mark.parametrize("kind", [NodeProcess, ForkedNode])
def test_node_exits_when_its_launcher_is_killed(tmp_path: Path, kind: type[NodeProcess]) -> None:
    program = f"from {kind.__module__} import {kind.__name__} as Node{PARENT}"
    command = [sys.executable, "-c", program, str(tmp_path / "n")]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as parent:
        assert parent.stdout is not None
        node = libc.pidfd_open(int(parent.stdout.readline()))
        parent.kill()
    try:
        assert _ended(node)
    finally:
        with contextlib.suppress(ProcessLookupError):
            libc.pidfd_send_signal(node, signal.SIGKILL)
        os.close(node)


def test_node_survives_the_reader_of_its_output(tmp_path: Path) -> None:
    """Its logs are discarded, and it keeps working."""
    node = NodeProcess.create("n", tmp_path / "n", "")
    with _with_closed_output(node) as process:
        wait_until(lambda: _answers(node), READY_S, "node that answers")
        assert node.client.call(node_api.status)["pid"] == process.pid
        assert node.client.call(node_api.stop)["note"]
        assert process.wait(GONE_S) == 0


def test_failed_start_reports_the_cause_and_a_hint(tmp_path: Path) -> None:
    first = NodeProcess.create("first", tmp_path / "n", "")
    second = NodeProcess.create("second", tmp_path / "n", "")
    first.launch()
    try:
        first.wait_ready()
        second.launch()
        with pytest.raises(
            CommandFailed, match=r"second did not start: process .* is already running the node"
        ) as no:
            second.wait_ready()
    finally:
        first.stop()
        second.stop()
    assert no.value.hint == f"akshi-node --home {tmp_path / 'n'} -c {first.config} stop"


def test_start_that_times_out_names_the_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(node_process, "READY_S", 0.1)
    node = NodeProcess.create("slow", tmp_path / "n", "")
    node.command = [sys.executable, "-c", "import time; time.sleep(60)"]
    node.launch()
    try:
        with pytest.raises(CommandFailed, match=r"slow did not start within 0\.1 s"):
            node.wait_ready()
    finally:
        node.kill()


@contextlib.contextmanager
def _with_closed_output(node: NodeProcess) -> Iterator[subprocess.Popen[bytes]]:
    read, write = os.pipe()
    os.close(read)
    options = ["--home", str(node.home.path), "--listen", "127.0.0.1:0"]
    process = subprocess.Popen([*PATIENT, "run", *options], stdout=write, stderr=write)
    os.close(write)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def _answers(node: NodeProcess) -> bool:
    try:
        return bool(node.client.call(node_api.whoami))
    except Unavailable:
        return False


def _ended(pidfd: int) -> bool:
    """Whether that process ends in time; a pidfd is readable when it has."""
    return bool(select.select([pidfd], [], [], GONE_S)[0])
