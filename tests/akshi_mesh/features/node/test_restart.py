"""`restart` starts the node again in its own process, or leaves it running."""

import os
import socket
import subprocess
import time
from pathlib import Path

import pytest

from akshi_mesh.features.node import operations
from akshi_mesh.features.task import operations as tasks
from testnet.processes import COMMAND, NodeProcess
from tests.akshi_mesh.features.service.reader_agent import READER
from tests.machines import command
from tests.testnet.pair import reserved_port

pytestmark = pytest.mark.slow("extended")

WAITER = READER.replace("reader", "waiter")
SOURCE = """import akshi, time
def answer(task):
    while True:
        try:
            return akshi.filesystem.read_file("/shelf/go").decode()
        except akshi.Fault:
            time.sleep(0.1)
"""


def typed(node: NodeProcess, *argv: str, **environment: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*node.command, *argv, "--home", str(node.home.path)],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
        env={**os.environ, **environment},
    )


def test_restart_applies_new_listen_address_in_same_process(tmp_path: Path) -> None:
    node = NodeProcess.create("n", tmp_path / "n", '[mesh]\nlisten = "off"\n')
    reserved = reserved_port()
    port = reserved.getsockname()[1]
    try:
        started = typed(node, "run", "-d")
        assert (len(started.stdout.splitlines()), started.stderr) == (3, "")
        assert "host.scanned" in node.home.log_path.read_text()
        before = node.client.call(operations.status)
        with socket.create_server(("127.0.0.1", port)):
            node.config.write_text(f'[mesh]\nlisten = "127.0.0.1:{port}"\n')
            assert " restart" in typed(node, "reload").stderr
            assert "already in use" in typed(node, "restart").stderr
        text = node.config.read_text()
        node.config.write_text("[mesh")
        assert "nothing has changed" in typed(node, "restart").stderr
        node.config.write_text(text)
        assert f"listens on 127.0.0.1:{port}" in typed(node, "restart").stdout
        assert node.client.call(operations.status)["pid"] == before["pid"]
        node.client.call(operations.restart)
    finally:
        stopped = typed(node, "stop")  # while it restarts
        reserved.close()
    assert "nothing is running" not in stopped.stdout
    assert not node.home.is_held()
    assert node.home.log_path.read_text().count("node.ready") >= 2


def test_restart_succeeds_if_the_watchdog_performs_it_before_the_response(tmp_path: Path) -> None:
    node = NodeProcess.create("n", tmp_path / "n", "")
    node.command = command(
        "import trio; from akshi_mesh.features.node.shutdown import NodeShutdown; "
        "NodeShutdown._wait_killed = lambda _: trio.sleep_forever()"
    )
    node.launch()
    try:
        node.wait_ready()
        restarted = typed(node, "restart")
        assert restarted.returncode == 0, restarted.stderr
        assert not node.has_ended
    finally:
        node.stop()


def test_restart_under_systemd_keeps_process_and_resumes_tasks(tmp_path: Path, monkeypatch) -> None:
    node = NodeProcess.create("n", tmp_path / "n", "")
    node.config = tmp_path / "runtime.toml"
    node.config.write_text(WAITER)
    (tmp_path / "waiter.py").write_text(SOURCE)
    (tmp_path / "shelf").mkdir()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(60)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        node.launch()
        try:
            node.wait_ready()
            sent = node.client.call(tasks.send, "self/waiter", "")
            while not node.client.call(operations.status)["agents"][0]["calls"]:
                assert not node.client.call(tasks.wait, sent["id"], wait_s=0.0)["final"]
                time.sleep(0.05)
            assert typed(node, "restart").returncode == 0
            (tmp_path / "go").write_text("went on")
            (tmp_path / "go").rename(tmp_path / "shelf" / "go")
            assert node.client.call(tasks.wait, sent["id"], wait_s=60.0)["text"] == "went on"
            assert not node.has_ended
            assert [manager.recv(99), manager.recv(99)] == [b"READY=1"] * 2
        finally:
            node.stop()


def test_restart_is_refused_if_passphrase_cannot_be_prompted(tmp_path: Path) -> None:
    node = NodeProcess.create("n", tmp_path / "n", '[mesh]\nlisten = "off"\n')
    node.command = command(
        "from akshi_mesh.process.passphrase import _prompted; _prompted.add('key')"
    )
    elsewhere = node.config.rename(tmp_path / "runtime.toml")
    try:
        typed(node, "run", "-d", "-c", str(elsewhere))
        node.command = COMMAND
        refusal = typed(node, "restart").stderr
        assert "no terminal to ask for its passphrase" in refusal
        assert f" run -c {elsewhere} --detach" in refusal
        assert node.home.is_served
    finally:
        typed(node, "stop")
