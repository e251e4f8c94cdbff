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
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.features.task import operations as tasks
from akshi_mesh.process.config_change import changing
from sandbox.errors import ProtocolBroken
from sandbox.formats.agent_schemas import SCHEMA_KEYS
from sandbox.hostcall import Call
from sandbox.runtimes.native.in_jail.runner.frames import NO_TASK, addressed
from sandbox.runtimes.native.runner import channel
from tests.promises import world
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow("processes"), needs_jail]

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
        *((kind, True) for kind in ("small", "logs", "results", "prompts")),
        *((kind, False) for kind in ("small", "sleeps")),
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


async def serve_without_reading(frame, call):
    """Send `frame` 1,000 times to a channel whose task uses `call`, until nothing moves."""
    task = SimpleNamespace(is_taken=True, blocks=False, calls=SimpleNamespace(call=call))
    table = SimpleNamespace(tasks={NO_TASK: task}, next=lambda **_: trio.sleep_forever())
    ours, theirs = socket.socketpair()
    with ours, trio.socket.from_stdlib_socket(theirs) as agent, trio.move_on_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(channel.RunnerChannel(ours, table, None, None).serve)
            for _ in range(1_000):
                await trio.SocketStream(agent).send_all(addressed(NO_TASK, frame))


@pytest.mark.parametrize(("size_bytes", "count"), [(1, 512), (1 << 19, 80)])
async def test_node_stops_reading_while_too_much_is_open(autojump_clock, size_bytes, count):
    opened = []

    async def wait(function, _text):
        opened.append(function)
        await trio.sleep_forever()

    await serve_without_reading(Call(0, "task.write", ("x" * size_bytes,)), wait)
    assert len(opened) == count


async def test_unread_results_end_the_channel(autojump_clock):
    text = "x" * (1 << 20)

    async def answer(_function):
        return text

    with pytest.raises(ExceptionGroup) as caught:
        await serve_without_reading(Call(0, "task.now", ()), answer)
    assert caught.group_contains(ProtocolBroken, match="does not read")
