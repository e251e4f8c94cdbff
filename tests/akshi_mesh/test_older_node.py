"""A new client with a node that was started before an upgrade. tests/releases uses real
old nodes.
"""

import json
import threading
from contextlib import closing
from importlib import metadata
from socketserver import UnixStreamServer

import pytest

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.client import Client
from akshi_mesh.commands.service import commands as service
from akshi_mesh.features.client import operations as clients
from akshi_mesh.features.node import operations as nodes
from akshi_mesh.features.workspace import operations as workspaces
from akshi_mesh.program.main import main
from tests.http_server import QuietHandler


class _Node(QuietHandler):
    def do_POST(self):
        self.server.bodies.append(self.read_json())
        status, answer = self.server.answer
        data = json.dumps(answer if status == 200 else {"error": answer, "hint": ""}).encode()
        self.send_body(status, data)


@pytest.fixture
def node(tmp_path):
    """Yield a server that gives its `answer` to each request."""
    assert main(["init", "--home", str(tmp_path / "h")]) == 0
    (tmp_path / "h/security/api.token").write_text("token")
    (tmp_path / "h/run").mkdir(exist_ok=True)
    with UnixStreamServer(str(tmp_path / "h/run/api.sock"), _Node) as server:
        server.bodies = []
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        with closing(Client(tmp_path / "h/run/api.sock", token="token")) as server.client:
            yield server
        server.shutdown()


def test_an_argument_at_its_default_is_not_sent(node):
    node.answer = 400, "no"
    for images in (False, True, 0):
        with pytest.raises(BadRequest, match=r"^no$"):
            node.client.call(clients.add, "p", allow=["a2a:a"], caps=[], spend=None, images=images)
    needed = {"name": "p", "allow": ["a2a:a"]}
    assert node.bodies == [needed, needed | {"images": True}, needed | {"images": 0}]


def test_unknown_argument_or_operation_suggests_restart(node):
    node.answer = 400, "client_add takes no 'images'"
    with pytest.raises(BadRequest, match=r"^the node runs an older release: .*'images'") as first:
        node.client.call(clients.add, "p", allow=["a2a:a"], images=True)
    node.answer = 404, "no such operation: workspace_list"
    with pytest.raises(NotFound, match=r"^the node runs an older release: ") as second:
        node.client.call(workspaces.list_)
    assert first.value.hint == second.value.hint
    assert first.value.hint == "upgrade the node if you have not yet, then run: akshi-node restart"


def restart_into(release, home, monkeypatch):
    """Run `restart` on a node that runs `release` afterwards, and return the exit code."""
    status = {"did": "d", "listen": None, "agents": [], "sandbox": {"level": "jail"}, "pid": 7}
    status |= {"up_s": 0, "start_to_ready_s": 1, "peers": [], "version": release}
    monkeypatch.setattr(Client, "call", lambda _, op, **__: status if op is nodes.status else "")
    return main(["restart", "--home", str(home)])


@pytest.mark.parametrize("release", ["0.2.0", "99.0.0"])
def test_restart_fails_if_another_release_still_runs(node, tmp_path, capsys, monkeypatch, release):
    capsys.readouterr()
    assert restart_into(release, tmp_path / "h", monkeypatch) != 0
    said = capsys.readouterr()
    assert f"still runs release {release}" in said.err
    assert "kill 7, then: " in said.err
    assert not said.out


def test_service_of_another_installation_is_told_to_install_again(
    node, tmp_path, capsys, monkeypatch
):
    (tmp_path / "akshi-node.service").touch()
    monkeypatch.setattr(service, "unit_path", lambda _: tmp_path / "akshi-node.service")
    assert restart_into("0.12.0", tmp_path / "h", monkeypatch) != 0
    assert capsys.readouterr().err.endswith(" service install\n")


def test_restart_works_if_the_old_node_lacks_the_operations_for_its_notes(
    node, tmp_path, monkeypatch
):
    status = {"did": "d", "listen": None, "agents": [], "sandbox": {"level": "jail"}, "pid": 7}
    status |= {"up_s": 0, "start_to_ready_s": 1, "version": metadata.version("akshi-mesh")}
    called = []

    def call(_client, operation, **_):
        if operation.name in ("agents_changed", nodes.under_way.name):
            raise NotFound(f"no such operation: {operation.name}")
        called.append(operation)
        return status if operation is nodes.status else ""

    monkeypatch.setattr(Client, "call", call)
    assert main(["restart", "--home", str(tmp_path / "h")]) == 0
    assert nodes.restart in called


@pytest.mark.parametrize(("release", "exit_code"), [("0.2.0", 2), (None, 1)])
def test_missing_response_key_is_bug_only_on_current_release(
    node, tmp_path, capsys, release, exit_code
):
    node.answer = 200, {"version": release or metadata.version("akshi-mesh")}
    assert main(["status", "--home", str(tmp_path / "h")]) == exit_code
    assert ("the node runs an older release, 0.2.0" in capsys.readouterr().err) == bool(release)
