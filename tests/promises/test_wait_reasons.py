"""The sender of a blocked task is told the reason, and the command that unblocks it."""

import contextlib
import shlex
import shutil
import signal
import subprocess
from collections.abc import Iterator

import pytest

from akshi_mesh.features.task import operations as task_operations
from testnet.processes import COMMAND
from tests.forks import Fork
from tests.promises import world
from tests.promises.world import EXAMPLES, HOSTILE, Node, agent

pytestmark = pytest.mark.slow("processes")

LIMIT_S = 60.0


@pytest.fixture
def changed() -> Iterator[Node]:
    """Yield a stopped node whose agent file was replaced with another component."""
    with world.directory() as directory:
        file = directory / "echo.wasm"
        shutil.copy(EXAMPLES / "echo.wasm", file)
        node = world.node(directory, "host", agent("echo", file))
        with world.running(node):
            assert node.must("task", "send", "self/echo", "hi").out == "hi\n"
            node.must("stop")
            shutil.copy(HOSTILE / "caller.wasm", file)
            yield node


@contextlib.contextmanager
def heard(number: signal.Signals) -> Iterator[None]:
    """Make child processes receive the signal, even if the tests ignore it (`nohup`)."""
    before = signal.signal(number, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(number, before)


def hints(text: str) -> list[list[str]]:
    """Return the hinted commands as argument lists, without the program name."""
    begin = "akshi-node: hint: akshi-node "
    return [shlex.split(line.removeprefix(begin)) for line in text.splitlines() if begin in line]


def test_config_check_shows_how_to_approve_a_changed_agent(changed: Node) -> None:
    checked = changed.must("config", "check")
    assert "agent echo cannot run: its file has changed" in checked.err
    (command,) = hints(checked.err)
    approved = changed.must(*command)
    assert "is approved" in approved.out
    assert changed.must("config", "check").err == ""
    changed.start()
    world.wait_until(lambda: changed.must("agents", "list").out.startswith("echo  ready"), "agent")


def test_task_for_changed_agent_fails_immediately_with_hint(changed: Node) -> None:
    changed.start()
    assert changed.process.status is not None
    (info,) = changed.process.status["agents"]
    assert info["state"] == "stopped", "known when the node is ready"
    sent = changed.type("task", "send", "self/echo", "hi")
    assert sent.code == 3
    assert "its file has changed" in sent.err
    (command,) = hints(sent.err)
    changed.must(*command)
    assert changed.type("agents", "list").out.startswith("echo  ")


def test_reload_approve_approves_the_current_file(changed: Node) -> None:
    changed.start()
    refused = changed.type("agents", "reload", "echo")
    assert refused.code == 3
    assert hints(refused.err)[0][:3] == ["agents", "reload", "echo"]
    changed.must("agents", "reload", "echo", "--approve")


def test_interrupted_send_says_that_the_task_continues() -> None:
    with world.directory() as directory:
        here, there = (world.node(directory, name, "") for name in ("here", "there"))
        with world.running(here):
            with world.running(there):
                here.must("trust", "add", there.did, "--name", "there", "--address", there.address)
            command = [*COMMAND, "task", "send", "there/echo", "hi", "--home", str(here.home)]
            with heard(signal.SIGINT):
                sender = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
            with sender:
                assert sender.stderr is not None
                assert "waits: there is not linked" in sender.stderr.readline()
                sender.send_signal(signal.SIGINT)
                left = sender.stderr.read()
                assert sender.wait(LIMIT_S) == 130
            assert "is still running" in left
            cancel = left.rstrip().splitlines()[-1].partition("to cancel it: akshi-node ")[2]
            assert here.must(*shlex.split(cancel)).out.endswith("canceled\n")


def test_python_timeout_says_that_the_peer_is_offline() -> None:
    with world.directory() as directory:
        ann, bob = world.node(directory, "ann"), world.node(directory, "bob")
        with world.running(ann, bob):
            ann.trust(bob)
            bob.must("stop")
            with pytest.raises(TimeoutError, match=r"still running: .*bob is not linked"):
                ann.process.client.request("bob/echo", {}, wait_s=0.5)


def test_peer_without_address_is_reported_at_startup() -> None:
    with world.directory() as directory:
        here, there = (world.node(directory, name, "") for name in ("here", "there"))
        with world.running(there):
            other = there.did
        here.must("trust", "add", other, "--name", "there")
        options = ["--peer", other, "--listen", "off", "--home", str(here.home)]
        with Fork([*COMMAND, *options], stderr=subprocess.PIPE) as node:
            assert node.stderr is not None
            try:
                assert any(b"no known address for there" in line for line in node.stderr)
                assert f"trust add {other} --address HOST:PORT" in next(node.stderr).decode()
            finally:
                node.terminate()


def test_waiting_sender_sees_who_must_approve() -> None:
    with world.directory() as directory:
        asking = agent("scribe", "scribe", capabilities=["journal"])
        asking += "[agents.approval]\njournal = true\n"
        node = world.node(directory, "host", asking)
        with world.running(node):
            node.wait_agents_ready()
            sent = node.type("task", "send", "self/scribe", "buy milk", "--timeout", "10s")
            assert sent.code == 4
            assert "must be approved by the owner of this node" in sent.err
            show = hints(sent.err)[-1]
            (approve,) = hints(node.must(*show).err)
            node.must(*approve)
            task = sent.err.rpartition("; task ")[2].split()[0]
            done = node.process.client.call(task_operations.wait, task, wait_s=world.WAIT_S)
            assert done["state"] == "TASK_STATE_COMPLETED"
