"""A tier 2 Python agent that forges frames gains nothing, and cannot overload a real node.

conftest.py fails a test during which the node's event loop is blocked.
"""

import json
import re
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from akshi_mesh.features.task import operations as tasks
from akshi_mesh.process.config_change import changing
from sandbox.formats.agent_schemas import SCHEMA_KEYS
from sandbox.runtimes.native.in_jail.runner.frames import NO_TASK
from tests.promises import world
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow("processes"), needs_jail]
NIGHT = pytest.mark.job("night")

FORGER = Path(__file__).with_name("frame_forger.py")
GROWTH_MB_MAX = 300  # a few copies of the longest prompt


@pytest.fixture(scope="module")
def shared_node():
    with world.directory() as directory:
        node = world.node(directory, "host")
        (directory / "code").mkdir()
        source = shutil.copy(FORGER, directory / "code" / "forger.py")
        with world.running(node):
            caps = ("--cap=journal", "--cap=inference", "--no-labels")
            node.must("agents", "add", str(source), "--tier=2", *caps)
            with changing(node.home / "runtime.toml") as edit:
                edit.set((*edit.agent("forger"), "restart_backoff_secs"), 0.01)
            node.must("reload")
            yield node


@pytest.fixture
def node(shared_node):
    """The node, without the backoff that an earlier test's attack has caused."""
    shared_node.must("agents", "start", "forger")
    return shared_node


def run(node, *order):
    return node.ask("self/forger" if node.name == "host" else "host/forger", json.dumps(order))


def result(node, *order):
    task = run(node, *order)
    assert task["state"] == "TASK_STATE_COMPLETED", task
    return json.loads(task["text"])


def test_forger_refuses_to_run_outside_the_jail():
    done = subprocess.run([sys.executable, "-I", FORGER], capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (1, b"this agent only runs in its jail\n")


def test_forged_calls_pass_the_gate(node):
    assert "id" in json.loads(result(node, "call", "", "journal.append", "tag", "allowed"))
    with socket.create_server(("127.0.0.1", 0)) as server:
        request = json.dumps({"url": f"http://127.0.0.1:{server.getsockname()[1]}/"})
        for call in (
            ("http-fetch.fetch", request),
            ("filesystem.read-file", str(node.home / "runtime.toml")),
            ("a2a.send", "self/forger", '[{"text": "hi"}]'),
            ("database.query", "SELECT 1", "[]"),
        ):
            assert result(node, "call", "", *call) == "capability-denied", call
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


def test_ended_task_can_neither_call_nor_change_its_result(node):
    ended = run(node, "recall")
    assert result(node, "call", ended["id"], "journal.append", "tag", "late") == "cancelled"
    result(node, "finish", ended["id"], '[{"text": "forged"}]')
    assert node.process.client.call(tasks.get, ended["id"])["text"] == ended["text"]


def test_task_and_files_of_another_sender_are_out_of_reach(node):
    peer = world.node(node.home.parent, "peer")
    with world.running(peer):
        node.trust(peer, "a2a:forger")
        peer.trust(node)
        call = node.process.client.call
        other = call(tasks.send, "self/forger", json.dumps(["hold", "a secret"]))["id"]
        world.wait_until(lambda: "INPUT_REQUIRED" in call(tasks.get, other)["state"], "question")
        url, cid = re.search(
            r"(akshi-blob:raw/(\w+)/\d+)", json.dumps(call(tasks.get, other))
        ).groups()
        address = f"http://blobs.akshi.internal/{cid}/0"
        read = ("http-fetch.fetch", json.dumps({"url": address}))

        assert result(peer, "recall") == []
        assert result(peer, "call", "", *read) == "invalid"
        for forged in (read, ("task.progress", "forged"), ("task.ask", '{"withdraw": true}')):
            assert result(peer, "call", other, *forged) == "cancelled"
        attached = run(peer, "finish", "", json.dumps([{"url": url}]))
        saved = peer.type("task", "get", attached["id"], "--save", str(peer.home.parent / "out"))
        assert f"{cid!r} not found" in saved.err
        result(peer, "finish", other, '[{"text": "forged"}]')

        assert "a secret" in node.must("task", "reply", other, address).out


def test_schemas_after_the_first_task_are_not_published(node):
    schemas = {key: {"description": "smuggled"} for key in SCHEMA_KEYS}
    result(node, "finish", NO_TASK, json.dumps(schemas))
    assert "smuggled" not in node.must("agents", "show", "forger", "--json").out


@pytest.mark.parametrize(
    ("kind", "why"),
    [
        ("huge", "invalid length"),
        ("unaddressed", "expected a task ID"),
        ("answer", "unexpected type"),
        ("function", "unknown code"),
        ("arguments", "extra bytes"),
        ("values", "more than 262144 values"),
        ("next", "expected a host call"),
    ],
)
def test_malformed_frame_fails_only_its_task(node, kind, why):
    failed = run(node, "malformed", kind)
    assert why in failed["why"]
    assert result(node, "recall") == []


@pytest.mark.parametrize(
    ("kind", "reads"),
    [
        ("prompts", True),
        ("small", False),
        *(pytest.param(kind, True, marks=NIGHT) for kind in ("small", "logs", "results")),
        pytest.param("sleeps", False, marks=NIGHT),
    ],
)
def test_flood_takes_bounded_memory(node, kind, reads):
    def memory_mb(key):
        return int(world.proc_status(node.pid)[key].split()[0]) >> 10

    Path(f"/proc/{node.pid}/clear_refs").write_text("5")  # resets the peak
    before_mb = memory_mb("VmRSS")
    ended = run(node, "flood", kind, reads)
    assert "exit code 42" in ended["why"]
    assert memory_mb("VmHWM") - before_mb < GROWTH_MB_MAX
    assert result(node, "recall") == []
