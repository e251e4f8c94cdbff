"""Mesh agents call external A2A servers, and send each task at most once."""

import os
import signal
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from threading import Event
from typing import Any

import pytest

from akshi_mesh.features.agents.service import module_problem
from akshi_mesh.features.task import operations as task_operations
from sandbox.agent_spec import A2A_SERVER, AgentSpec
from sandbox.errors import MalformedInput
from tests.akshi_mesh.gateways import stock
from tests.akshi_mesh.gateways.a2a.external_server import python_server, server_agent
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import Node

pytestmark = pytest.mark.slow("processes")

Json = dict[str, Any]
COMPLETED = "TASK_STATE_COMPLETED"


@contextmanager
def javascript_server() -> Iterator[str]:
    command = ["node", str(stock.FOLDER / "server.mjs")]
    # `node` is a wrapper script, so start a new session to end it together with the program.
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, text=True, start_new_session=True
    ) as process:
        assert process.stdout is not None, "it has a pipe"
        try:
            yield process.stdout.readline().strip()
        finally:
            os.killpg(process.pid, signal.SIGKILL)


@dataclass
class UnresponsiveServer:
    """An A2A server that does not respond to the first message. `tasks` are those it created."""

    url: str = ""
    interface: str = "/"
    tasks: list[Json] = field(default_factory=list)
    asked: Counter[str] = field(default_factory=Counter)
    got: Event = field(default_factory=Event)
    over: Event = field(default_factory=Event)
    has_oversized_task: bool = False

    def answer(self, method: str) -> Json:
        self.asked[method] += 1
        if self.has_oversized_task:
            task = {"id": "1", "status": {"state": "TASK_STATE_WORKING"}}
            return {"task": task} if method == "SendMessage" else {**task, "more": "x" * (33 << 20)}
        if method == "SendMessage":
            self.got.set()
            self.over.wait(world.WAIT_S)
        if method == "GetTask":
            return self.tasks[0]
        # The specification omits artifacts from a list unless they are requested.
        tasks = [{key: task[key] for key in ("id", "status")} for task in self.tasks]
        return {"tasks": tasks, "nextPageToken": "", "pageSize": 50, "totalSize": 1}


@contextmanager
def unresponsive_server() -> Iterator[UnresponsiveServer]:
    server = UnresponsiveServer()

    class Handler(QuietHandler):
        def do_GET(self) -> None:
            interface = {
                "url": server.interface,
                "protocolBinding": "JSONRPC",
                "protocolVersion": "1.0",
            }
            self.send_json(200, {"supportedInterfaces": [interface]})

        def do_POST(self) -> None:
            request = self.read_json()
            result = server.answer(request["method"])
            self.send_json(200, {"jsonrpc": "2.0", "id": request["id"], "result": result})

    with LoopbackServer(Handler) as listening:
        server.url = listening.url
        try:
            yield server
        finally:
            server.over.set()


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    """A node with agents for two servers, one of which is called through another agent."""
    with world.directory() as parent, python_server() as url:
        config = (
            server_agent("capitals", url) + server_agent("stranger", url).partition("[agents.")[0]
        )
        config += server_agent("quiet", url, "hide_thoughts = true")
        config += world.agent("relay", "relay", capabilities=["a2a"], peers=["self/capitals"])
        node = world.node(parent, "ada", config)
        with world.running(node):
            yield node


def test_agent_calls_external_server_through_url_agent(node: Node) -> None:
    ended = node.ask("self/relay", "self/capitals hello")
    assert (ended["state"], ended["text"]) == (COMPLETED, "HELLO"), ended
    assert "http-fetch.fetch" in node.must("audit", "tail", "--agent", "capitals").out


def test_streamed_chunks_are_joined_and_history_answer_is_used(node: Node) -> None:
    assert node.ask("self/capitals", "hello world. " * 9)["text"] == "HELLO WORLD. " * 9
    assert node.ask("self/capitals", "history")["text"] == "said before"


def test_thought_is_left_out_only_with_the_setting(node: Node) -> None:
    assert node.ask("self/capitals", "think")["text"] == "Hmm.\n42"
    assert node.ask("self/quiet", "think")["text"] == "42"


def test_hide_thoughts_is_refused_without_a_server() -> None:
    with pytest.raises(MalformedInput, match="url or a2a_port"):
        AgentSpec("plain", "", source="/agent.py", hide_thoughts=True)


def test_result_with_50000_parts_arrives_complete(node: Node) -> None:
    done = node.type("task", "send", "self/capitals", "long")
    assert (done.code, done.out.split() == ["abc"] * 50_000) == (0, True), done.err


def test_url_agent_code_update_needs_no_approval() -> None:
    spec = AgentSpec("server", "", source=A2A_SERVER, url="https://example.org")
    assert module_problem(spec, "new", approved="old") is None
    assert module_problem(replace(spec, url=""), "new", approved="old") is not None


def test_failure_of_a_server_is_reported_with_its_message(node: Node) -> None:
    ended = node.ask("self/capitals", "fail")
    assert ended["state"] == "TASK_STATE_FAILED"
    assert "as you wish" in ended["why"]


def test_loopback_server_is_refused_without_private_rule(node: Node) -> None:
    ended = node.ask("self/stranger", "hello")
    assert ended["state"] == "TASK_STATE_FAILED"
    assert "public" in ended["why"], ended["why"]


if stock.IS_THERE:

    def test_url_agent_works_with_javascript_server() -> None:
        with world.directory() as parent, javascript_server() as url:
            node = world.node(parent, "ada", server_agent("capitals", url))
            with world.running(node):
                ended = node.ask("self/capitals", "hello")
                assert (ended["state"], ended["text"]) == (COMPLETED, "HELLO"), ended


def test_agent_card_cannot_redirect_to_another_host() -> None:
    """The server at the URL could present the card of a server in the owner's network."""
    with (
        world.directory() as parent,
        unresponsive_server() as thief,
        unresponsive_server() as victim,
    ):
        thief.interface = victim.url
        node = world.node(parent, "ada", server_agent("server", thief.url))
        with world.running(node):
            ended = node.ask("self/server", "hello")
    assert "not-allowed: the card of" in ended["why"], ended
    assert not victim.asked


def test_an_oversized_task_fails_without_being_fetched_again():
    with world.directory() as parent, unresponsive_server() as server:
        server.has_oversized_task = True
        node = world.node(parent, "ada", server_agent("server", server.url))
        with world.running(node):
            client = node.process.client
            task = client.call(task_operations.send, "self/server", "hello")
            while task["state"] in {"TASK_STATE_SUBMITTED", "TASK_STATE_WORKING"}:
                task = client.call(task_operations.wait, task["id"], wait_s=1)
                assert server.asked["GetTask"] <= 1
    assert "32 MiB" in task["why"]


@pytest.mark.parametrize("arrived", [True, False])
def test_a_message_is_sent_once_even_if_the_node_is_killed(arrived: bool) -> None:
    """The node asks the server whether it has the task. If not, the outcome is unknown."""
    with world.directory() as parent, unresponsive_server() as server:
        node = world.node(parent, "ada", server_agent("server", server.url))
        with world.running(node):
            client = node.process.client
            sent = client.call(task_operations.send, "self/server", "pay the bill")
            assert server.got.wait(world.WAIT_S)
            node.process.kill()
            if arrived:
                done = {"artifactId": "a", "parts": [{"text": "paid"}]}
                server.tasks.append(
                    {"id": "1", "status": {"state": COMPLETED}, "artifacts": [done]}
                )
            node.start()
            client = node.process.client
            ended = client.call(task_operations.wait, sent["id"], wait_s=world.WAIT_S)
    assert server.asked["SendMessage"] == server.asked["ListTasks"] == 1
    if arrived:
        assert ended["text"] == "paid", ended
    else:
        assert "may have got this task, or not" in ended["why"]
        assert ended["outcome"] == "unknown"
