"""A detached node that crashes logs a traceback and restarts under the same pid, until stopped."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from akshi_mesh.client import NoNode
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.trust import operations as trust
from testnet.processes import COMMAND, NodeProcess
from tests import forks
from tests.promises.world import children
from tests.strategies import key_of
from tests.testnet.pair import wait_until

pytestmark = pytest.mark.slow("extended")

LIMIT_S = 120
SECRET = "sk-7f3a9c1e5b2d8f4a6c0e"
CONFIG = """
[[secrets]]
name = "weather"
endpoint = "https://api.example.com/v1"
secret_env_var = "WEATHER_TOKEN"
"""


@pytest.fixture
def node(tmp_path):
    node = NodeProcess.create("a", tmp_path / "a", CONFIG)
    program = Path(__file__).with_name("crashing_node.py")
    subprocess.run(
        [sys.executable, program, "run", "--detach", "--listen", "off"],
        env={**os.environ, "AKSHI_HOME_DIR": str(node.home.path), "WEATHER_TOKEN": SECRET},
        check=True,
    )
    holder = node.home.lock_holder()
    yield node
    holder.send_signal(signal.SIGKILL)


def command(node, name):
    return forks.run([*COMMAND, name, "--home", str(node.home.path)], timeout=LIMIT_S)


def has_recovered_from(node, reason):
    with suppress(NoNode):
        status = node.client.call(node_api.status)
        return status["start_to_ready_s"] and reason in str(status["last_crash"])


def test_a_detached_node_restarts_after_crashes_until_it_is_stopped(node):
    home = node.home
    holder = home.lock_holder()

    (home.path / "hang").touch()
    (home.path / "bug").touch()
    wait_until(lambda: has_recovered_from(node, "KeyError"), LIMIT_S, "first restart")
    status = node.client.call(node_api.status)
    assert status["pid"] == holder.pid
    assert any("crashed" in warning for warning in status["warnings"])
    report = node.client.call(node_api.machine)
    assert [found["ok"] for found in report["findings"] if found["what"] == "last crash"] == [True]
    assert "in fail" in home.log_path.read_text()
    assert SECRET not in home.log_path.read_text() + home.crash_path.read_text()

    (home.path / "long-delay").touch()
    (home.path / "fsync").touch()
    with pytest.raises(OperatorError):
        node.client.call(trust.add, str(key_of(1).did))
    wait_until(lambda: not (home.path / "long-delay").exists(), LIMIT_S, "second restart")
    assert "input/output error" in command(node, "status").stderr

    assert holder.is_running
    assert command(node, "stop").returncode == 0
    assert not holder.is_running


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_a_failed_restart_leaves_no_zombie_zygote(node):
    """The node keeps its pid across restarts, so it also keeps any child that it has not reaped."""
    home = node.home
    home.databases_path.mkdir(exist_ok=True)  # the next start needs a zygote
    (home.path / "failed-start").touch()
    (home.path / "bug").touch()
    wait_until(lambda: has_recovered_from(node, "Input/output error"), LIMIT_S, "second restart")
    assert len(children(home.lock_holder().pid)) == 1
