"""A change to a secret reaches the processes and connections that already hold its value."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from akshi_mesh.features.task import operations as tasks
from testnet.broker import mesh_broker, running_broker
from tests.akshi_mesh.features.mcp import password_server
from tests.akshi_mesh.features.mcp.password_server import fingerprint
from tests.akshi_mesh.features.mcp.world import OURS, open_place, running_servers
from tests.brokers import needs_broker
from tests.promises import world
from tests.promises.world import WAIT_S, Node, wait_until

pytestmark = pytest.mark.slow("processes")

OLD = "7f3c9a1e5b7d2468c0ffee42"
NEW = "b81d04c6e92f5a37d1e6a905"
AGENT = """
import akshi

def answer(task: akshi.Task) -> str:
    arguments = {} if task.text == "now" else {"until": task.text}
    try:
        return akshi.mcp.call_tool("db", "query", arguments).text
    except akshi.Fault as refusal:
        return f"refused: {refusal}"
"""
SECRET = "mcp.reader.db.PGPASSWORD"


@pytest.fixture(scope="module")
def started() -> Iterator[tuple[Node, Path]]:
    with (
        world.directory() as directory,
        open_place() as place,
        open_place() as data,
        pytest.MonkeyPatch.context() as patch,
    ):
        (source := directory / "reader.py").write_text(AGENT)
        config = world.agent("reader", source) + '[risk]\nmcp.arguments.until = "low"\n'
        node = world.node(directory, "node", config)
        with world.running(node):
            patch.setenv("PGPASSWORD", OLD)
            patch.setenv("XDG_DATA_HOME", str(data))
            script = password_server.__file__
            options = ("--agent", "reader", "--env", "PGPASSWORD", "--write", str(place), "--yes")
            program = (sys.executable, "-I", "-S", *OURS, script)
            node.must("mcp", "add", "db", *options, "--read", script, "--", *program)
            yield node, place


@pytest.fixture
def node(started: tuple[Node, Path]) -> Node:
    """A node whose server runs with the password OLD."""
    node, _ = started
    node.type("secrets", "restore", SECRET)
    store(node, "set", OLD)
    assert query(node) == fingerprint(OLD)
    return node


@pytest.fixture
def gate(started: tuple[Node, Path], tmp_path: Path) -> Path:
    """The file for which a slow query waits."""
    return started[1] / tmp_path.name


def store(node: Node, command: str, value: str, *options: str, name: str = SECRET) -> str:
    done = node.type("secrets", command, name, *options, stdin=value.encode())
    assert done.code == 0, done
    return done.out


def query(node: Node) -> str:
    return node.ask("self/reader", "now")["text"]


def begin_query(node: Node, gate: Path) -> str:
    task_id = node.process.client.call(tasks.send, "self/reader", str(gate))["id"]
    wait_until(Path(f"{gate}.began").exists, "running query")
    return task_id


def result(node: Node, task_id: str) -> str:
    return node.process.client.call(tasks.wait, task_id, wait_s=WAIT_S)["text"]


@pytest.mark.parametrize(("command", "why"), [("revoke", "is revoked"), ("remove", "has no value")])
def test_withdrawn_secret_stops_server_and_its_running_call(node, gate, command, why):
    running = begin_query(node, gate)
    node.must("secrets", command, SECRET)
    wait_until(lambda: not running_servers(), "end of the server")
    assert why in result(node, running)
    assert why in query(node)


@pytest.mark.parametrize("command", ["rotate", "set"])
def test_new_value_serves_next_call_while_running_call_finishes(node, gate, command):
    running = begin_query(node, gate)
    store(node, command, NEW)
    gate.touch()
    assert result(node, running) == fingerprint(OLD)
    assert query(node) == fingerprint(NEW)
    wait_until(lambda: len(running_servers()) == 1, "end of the old server")


def test_revoke_stops_server_that_is_finishing_a_call_after_rotation(node, gate):
    running = begin_query(node, gate)
    store(node, "rotate", NEW)
    node.must("secrets", "revoke", SECRET)
    assert "is revoked" in result(node, running)
    wait_until(lambda: not running_servers(), "end of the server")


def test_changes_that_leave_its_value_usable_do_not_restart_server(node):
    before = running_servers()
    node.must("secrets", "revoke", SECRET, "--agent", "other")
    store(node, "rotate", OLD)
    store(node, "set", NEW, "--endpoint", "https://api.example.com", name="unrelated")
    assert query(node) == fingerprint(OLD)
    assert running_servers() == before


def test_messages_name_the_variable_and_json_keeps_its_fields(node):
    texts = [store(node, "rotate", NEW), node.must("secrets", "list").out]
    texts += [node.must("secrets", command, SECRET).out for command in ("revoke", "restore")]
    for text in texts:
        (line,) = (line for line in text.splitlines() if SECRET in line)
        assert "$PGPASSWORD" in line
        assert "mcp.invalid" not in line
        assert "Authorization" not in line
    (row,) = node.must("secrets", "revoke", SECRET, "--json").objects
    assert row["endpoint"] == "https://mcp.invalid/db/PGPASSWORD"


def test_changes_on_stopped_node_apply_when_it_starts(node):
    node.process.stop()
    assert not running_servers()
    store(node, "rotate", NEW)
    node.must("secrets", "revoke", SECRET)
    node.start()
    assert "is revoked" in query(node)
    node.must("secrets", "restore", SECRET)
    assert query(node) == fingerprint(NEW)


@needs_broker
def test_broker_connection_follows_its_secret():
    with (
        world.directory() as directory,
        running_broker(directory / "nats", f'authorization {{ token: "{OLD}" }}') as nats,
    ):
        node = world.node(directory, "node", mesh_broker(nats.url))
        place = ("--agent", "broker", "--endpoint", nats.url.replace("nats://", "http://"))
        store(node, "set", OLD, *place, name="broker")

        def wait_state(is_expected):
            def has_state():
                rows = node.must("peers", "brokers", "--json").objects
                return is_expected(rows[0]["why"])  # the broker stays listed while it reconnects

            wait_until(has_state, "change of the connection")

        with world.running(node):
            wait_until(lambda: node.must("peers", "brokers", "--json").objects, "first attempt")
            wait_state(lambda why: not why)
            node.must("secrets", "revoke", "broker")
            wait_state(lambda why: "is revoked" in why)
            node.must("secrets", "restore", "broker")
            wait_state(lambda why: not why)
            store(node, "rotate", NEW, name="broker")
            wait_state(lambda why: "rejected the credentials" in why)
            store(node, "rotate", OLD, name="broker")
            wait_state(lambda why: not why)
            node.must("secrets", "remove", "broker")
            wait_state(lambda why: "requires credentials" in why)
