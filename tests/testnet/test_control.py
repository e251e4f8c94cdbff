"""The commands and the pytest fixture that control a testnet of real nodes."""

import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from akshi_mesh.errors import CommandFailed, UsageError
from akshi_mesh.features.task import operations as tasks
from testnet import control
from testnet.fleet import free_ports
from testnet.mesh import LocalMesh, running_mesh
from testnet.processes import COMMAND, wait_for
from testnet.pytest_plugin import akshi_testnet  # noqa: F401 - a fixture
from tests import forks
from tests.agents.outside import serving
from tests.cli.runner import run
from tests.howto.model import SAYS, model
from tests.testnet.forked_launcher import WITH_FORKS

pytestmark = pytest.mark.slow("extended")

AGENT = """
import akshi

def answer(task):
    page = akshi.http.fetch(task.text)
    reply = akshi.inference.prompt([("system", "Be brief."), ("user", "Why?")])
    akshi.database.execute("CREATE TABLE IF NOT EXISTS seen (n INTEGER PRIMARY KEY)")
    count = akshi.database.execute("INSERT INTO seen VALUES (NULL) RETURNING n").rows[0][0]
    return f"{count} {page.status} {reply.text}"
"""
CONFIG = """
[[router.routes]]
name = "paid"
provider = "ollama"
model = "llama3.2"
base_url = "http://127.0.0.1:{port}"
price_in = "1.00USD"
price_out = "1.00USD"

[[agents]]
name = "mine"
source = "mine.py"
capabilities = {{ inference = true, database = true, http_fetch = true }}
endpoints = {{ allowed = ["private {url}"] }}
spend = {{ daily = "1.00USD" }}
"""


@pytest.fixture(autouse=True)
def directory(monkeypatch):
    """Work in a private temporary directory, where commands find only this test's testnets."""
    with tempfile.TemporaryDirectory(prefix="akshi") as name, monkeypatch.context() as patch:
        patch.chdir(name)
        patch.setenv("TMPDIR", name)
        patch.setenv("AKSHI_HOME_DIR", f"{name}/none")
        patch.setattr(tempfile, "tempdir", name)
        patch.setattr("testnet.mesh.NodeProcess", forks.ForkedNode)
        yield Path(name)
        for path in Path(name).glob(f"*/{control.SOCKET_NAME}"):
            control.request(path.parent, "down")


def must(command):
    code, out, err = run(f"akshi-node testnet {command}")
    assert code == 0, err
    return out


def listed(field):
    return [json.loads(line)[field] for line in must("list --json").splitlines()]


def test_agent_with_model_database_and_http_survives_cut_and_kill(akshi_testnet):  # noqa: F811
    (port,) = free_ports(1)
    with model(port), serving() as web:
        Path("mine.py").write_text(AGENT)
        Path("runtime.toml").write_text(CONFIG.format(port=port, url=web.url))
        mesh = akshi_testnet(3, config="runtime.toml")
        client = mesh["node-1"].client
        message = ("node-2/mine", f"{web.url}/today")
        answer = f"200 {''.join(SAYS)}"
        assert client.ask(*message) == f"1 {answer}"
        for count, fail, recover in ((2, mesh.cut, mesh.heal), (3, mesh.kill, mesh.restart)):
            fail("node-2")
            task = client.call(tasks.send, *message, wait_s=0.5)
            assert task["state"] == "TASK_STATE_SUBMITTED"
            recover("node-2")
            assert client.call(tasks.wait, task["id"], wait_s=60)["text"] == f"{count} {answer}"
        assert any("link.down" in line for line in mesh.logs("node-2"))

        for typo in ("mash", "mush"):
            Path("runtime.toml").write_text(f"[{typo}]\n")
            with pytest.raises(CommandFailed, match=typo):
                mesh.restart("node-3")


def test_commands_control_a_background_testnet(directory):
    assert run("akshi-node testnet list")[0] == 4
    up = [sys.executable, "-c", WITH_FORKS, "testnet", "up", "2", "--detach", "--json"]
    started = forks.run(up, timeout=120)
    assert started.returncode == 0, started.stderr
    first, second = map(json.loads, started.stdout.splitlines())
    root = Path(first["home"]).parent
    assert (root / control.SOCKET_NAME).stat().st_mode & 0o077 == 0
    assert run(f"akshi-node testnet up --home {root}")[0] == 5

    for mistake in ("kill node-9", "logs node-9", "cut node-1 node-1", "heal node-1 node-9"):
        assert run(f"akshi-node testnet {mistake}")[0] == 2
    for garbage in (b"\xff\n", b"{}\n", b'["kill"]\n', b'["cut", [], 1]\n'):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(root / control.SOCKET_NAME))
            connection.sendall(garbage)

    must("cut node-1 node-2")
    assert listed("linked") == [[], []]
    assert "cut: node-2" in must("list")
    must("heal")
    os.kill(second["pid"], signal.SIGKILL)
    wait_for(lambda: listed("state") == ["running", "crashed"], "the crash")
    must("restart node-2")
    wait_for(lambda: listed("linked") == [["node-2"], ["node-1"]], "the link")
    must("kill node-1")
    assert listed("state") == ["killed", "running"]
    assert {line.split()[0] for line in must("logs node-1").splitlines()} == {"node-1"}

    with forks.Fork([*COMMAND, "testnet", "logs", "-f"], stdout=subprocess.PIPE) as follower:
        assert follower.stdout.readline().startswith(b"node-")
        must("down")
        assert follower.wait(60) == 0
    assert list(directory.iterdir()) == []


def test_a_restart_runs_the_edited_code_of_an_agent(directory):
    config = directory / "runtime.toml"
    config.write_text('[[agents]]\nname = "mine"\nsource = "mine.py"\n')

    def edit(answer):
        (directory / "mine.py").write_text(f"def answer(task):\n    return {answer!r}\n")

    def ask(mesh):
        return mesh["node-1"].client.ask("self/mine", "hello", wait_s=120)

    edit("first")
    with running_mesh(directory / "net", 1, config=config) as mesh:
        assert ask(mesh) == "first"
        edit("second")
        mesh.restart("node-1")
        assert ask(mesh) == "second"
    edit("third")
    with running_mesh(directory / "net", 1, config=config) as mesh:
        assert ask(mesh) == "third"


def test_node_home_is_not_mistaken_for_a_stopped_testnet(directory):
    with control.listening(directory):
        code, _, err = run(f"akshi-node testnet list --home {directory}/node-1")
    assert code == 4
    assert "testnet up" not in err
    assert f"--home {directory}\n" in err


def test_commands_reject_ambiguous_testnets_and_those_of_other_users(directory, monkeypatch):
    first, second = (Path(tempfile.mkdtemp(prefix="akshi-")) for _ in range(2))
    with control.listening(first):
        assert control.find_running() == first
        with control.listening(second), pytest.raises(UsageError):
            control.find_running()
        monkeypatch.setattr(os, "geteuid", lambda: directory.stat().st_uid + 1)
        assert not control.is_running(first)


def test_links_through_a_broker_cannot_be_cut():
    with pytest.raises(UsageError, match="broker"):
        LocalMesh([]).cut("node-1")


def test_cutting_one_link_leaves_the_other_links_of_both_nodes(monkeypatch):
    monkeypatch.setattr("testnet.mesh.wait_for", Mock())
    nodes = [SimpleNamespace(name=name, stderr_lines=[]) for name in "abc"]
    proxies = Mock()
    LocalMesh(nodes, proxies).cut("a", "b")
    proxies.cut.assert_called_once_with("a", "b")
