"""A node whose event loop hangs leaves a crash record, and ends so that it is restarted."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from contextlib import contextmanager, suppress

import pytest

from akshi_mesh.client import NoNode
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.process.crash import last_crash
from testnet.processes import NodeProcess
from tests.faults import hanging_node
from tests.testnet.pair import wait_until

pytestmark = [
    pytest.mark.slow("extended", first=True),
    pytest.mark.skipif(sys.platform != "linux", reason="the CPU timers are Linux only"),
]

LIMIT_S = 120


@pytest.fixture
def node(tmp_path):
    return NodeProcess.create("a", tmp_path / "a", "")


def ready_status(node):
    with suppress(NoNode):
        status = node.client.call(node_api.status)
        return status if status["start_to_ready_s"] else None


@contextmanager
def running(node, *flags):
    argv = [sys.executable, hanging_node.__file__, "run", "--listen", "off", *flags]
    environment = {**os.environ, "AKSHI_HOME_DIR": str(node.home.path)}
    with subprocess.Popen(argv, env=environment) as process:
        try:
            wait_until(node.home.hang_path.exists, LIMIT_S, "the watchdog")
            wait_until(lambda: ready_status(node), LIMIT_S, "the start")
            yield process
        finally:
            if holder := node.home.lock_holder():
                holder.send_signal(signal.SIGKILL)
            process.kill()


def innermost_function(node):
    return json.loads(node.home.crash_path.read_text())["stack"][-1].split()[-1]


# In Python 3.15, `re.match` is an alias of `re.prefixmatch`.
@pytest.mark.parametrize(
    ("fault", "function"), [("spin", "spin"), ("backtrack", re.match.__name__)]
)
def test_detached_node_restarts_after_a_hang(node, fault, function):
    with running(node, "--detach"):
        pid = ready_status(node)["pid"]
        (node.home.path / fault).touch()
        log = node.home.log_path
        wait_until(lambda: log.read_text().count("node.ready") == 2, LIMIT_S, "the restart")
        status = ready_status(node)
    assert status["pid"] == pid
    assert any("hung" in warning for warning in status["warnings"])
    assert innermost_function(node) == function
    assert log.read_text().count("node.crashed") == 1


@pytest.mark.parametrize(
    ("fault", "ending"), [("block", signal.SIGKILL), ("compute_in_c", signal.SIGVTALRM)]
)
def test_hung_service_ends_by_a_signal_that_systemd_counts_as_failure(node, fault, ending):
    with running(node) as process:
        (node.home.path / fault).touch()
        assert process.wait(LIMIT_S) == -ending
    crash = last_crash(node.home)
    assert "hung" in crash["why"]
    with running(node):
        assert ready_status(node)["last_crash"] == crash == last_crash(node.home)
    assert innermost_function(node) == fault


def test_stopped_or_busy_node_does_not_hang(node):
    home = node.home.path
    with running(node) as process:
        (home / "be_stopped").touch()
        os.waitpid(process.pid, os.WUNTRACED)
        time.sleep(2 * hanging_node.HANG_S)
        process.send_signal(signal.SIGCONT)
        (home / "stay_busy").touch()
        wait_until(lambda: len(list(home.glob("survived-*"))) == 2, LIMIT_S, "both faults")
    assert last_crash(node.home) is None
