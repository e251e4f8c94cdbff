"""The unmodified A2A SDK 0.3, as a client of the node and as a server behind it."""

import json
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest

from akshi_mesh.features.directory import operations as directory
from tests.akshi_mesh.gateways import stock
from tests.akshi_mesh.gateways.a2a.sdk_client import receiving
from tests.promises import world
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [
    pytest.mark.slow("processes"),
    pytest.mark.skipif(not stock.HAS_0_3, reason="make a2a-0.3"),
]
PROGRAMS = Path(__file__).with_name("v0_3")
ECHO = '"""Repeats it.\n\nNot for cards."""\ndef answer(task):\n    return task.parts\n'
SLOW = "import akshi\ndef answer(task):\n    while True:\n        akshi.task.wait(1000)\n"
CONFIG = """
[clients]
port = 0
push = ["private {receiver}"]
[[agents]]
name = "echo"
source = "{parent}/echo.py"
[[agents]]
name = "slow"
source = "{parent}/slow.py"
[[agents]]
name = "program"
tier = 2
source = "{parent}/programs"
command = ["{python}", "server.py", "9999"]
a2a_port = 9999
limits = {{ wall_clock_s = 120 }}
[[agents]]
name = "asker"
tier = 2
source = "{parent}/programs"
command = ["{python}", "client.py"]
capabilities = {{ a2a = true }}
limits = {{ wall_clock_s = 120 }}
peers = {{ allowed = ["self/echo"] }}
"""
ADDRESSES = {"server": "", "rpc": "/rpc", "card": "/.well-known/agent.json"}


@contextmanager
def old_server():
    command = [stock.PYTHON_0_3, PROGRAMS / "server.py", "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield f"http://127.0.0.1:{int(process.stdout.readline())}"
        finally:
            process.kill()


@pytest.fixture(scope="module")
def ada():
    with world.directory() as parent, old_server() as server, receiving() as (port, told):
        (parent / "echo.py").write_text(ECHO)
        (parent / "slow.py").write_text(SLOW)
        shutil.copytree(PROGRAMS, parent / "programs")
        receiver = f"http://127.0.0.1:{port}"
        config = CONFIG.format(parent=parent, receiver=receiver, python=stock.PYTHON_0_3)
        for name, path in ADDRESSES.items():
            config += f'[[agents]]\nname = "{name}"\nurl = "{server}{path}"\n'
            config += f'endpoints = {{ allowed = ["private {server}"] }}\n'
        node = world.node(parent, "ada", config)
        with world.running(node):
            added = node.must(
                "client", "add", "crew", "--allow", "a2a:*", "--links", "--json"
            ).objects[0]
            url = added["mcp_url"].removesuffix("mcp") + "a2a/self"
            yield SimpleNamespace(
                node=node, url=url, token=added["token"], receiver=receiver, told=told
            )


def call(ada, agent, method, params):
    body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    headers = {"authorization": f"Bearer {ada.token}"}
    return httpx.post(f"{ada.url}/{agent}", json=body, headers=headers, timeout=60).json()


def card(ada, agent):
    return httpx.get(f"{ada.url}/{agent}/.well-known/agent.json", timeout=60).json()


def wait_described(ada, agent, words):
    """A card waits only briefly for a docstring or a server's card to be read, so retry."""
    world.wait_until(lambda: card(ada, agent)["description"] == words, f"{agent} description")


def test_v0_3_client_uses_every_method(ada):
    wait_described(ada, "echo", "Repeats it.")
    command = [stock.PYTHON_0_3, PROGRAMS / "client.py", ada.url, ada.token, ada.receiver]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    seen = json.loads(done.stdout)
    task = seen.pop("task")
    assert seen == {
        "description": "Repeats it.",
        "scheme": "http",
        "sent": [{"kind": "text", "text": "hello"}, {"kind": "data", "data": {"n": 2**53 + 1}}],
        "file": 200_000,
        "streamed": [[{"kind": "text", "text": "streamed"}], "completed", True],
        "push": "p",
        "listed": 1,
        "cancelled": "canceled",
        "unknown": -32001,
    }
    headers, told = ada.told.get(timeout=world.WAIT_S)
    assert (told["kind"], told["id"], told["status"]["state"]) == ("task", task, "completed")
    assert headers["authorization"] == "Bearer c"
    push = {"id": task, "pushNotificationConfigId": "p"}
    found = call(ada, "echo", "tasks/pushNotificationConfig/get", push)
    assert found["result"]["pushNotificationConfig"]["url"] == ada.receiver  # it outlasts the task
    assert call(ada, "echo", "tasks/pushNotificationConfig/delete", push)["result"] is None
    assert call(ada, "echo", "tasks/pushNotificationConfig/list", push)["result"] == []


@pytest.mark.parametrize("message", [None, 7, {"role": 1}, {"role": "user", "parts": [3]}])
def test_malformed_message_gets_invalid_params_error(ada, message):
    assert call(ada, "echo", "message/send", {"message": message})["error"]["code"] == -32602


def test_client_that_mixes_versions_gets_task_in_both_forms(ada):
    """fasta2a 2.1 uses the method and role of 0.3, with the parts and result of 1.0."""
    message = {"messageId": "mixed", "role": "user", "parts": [{"text": "hello"}]}
    result = call(ada, "echo", "message/send", {"message": message})["result"]
    assert result["task"]["status"]["state"] == result["status"]["state"] == "completed"


def test_card_has_server_description_before_first_task(ada):
    wait_described(ada, "rpc", "Says it in capitals")
    skill = {"id": "up", "name": "Shout", "description": "Any text", "tags": ["loud"]}
    assert card(ada, "rpc")["skills"] == [skill]


@pytest.mark.parametrize("agent", ["rpc", "card"])
def test_server_is_found_by_rpc_or_card_url(ada, agent):
    ended = ada.node.ask(f"self/{agent}", "hello")
    assert ended["text"] == "HELLO", ended["why"]


@pytest.mark.parametrize("agent", ["server", pytest.param("program", marks=needs_jail)])
def test_each_kind_of_server_response_is_displayed(ada, agent):
    def send(text):
        return ada.node.type("task", "send", f"self/{agent}", text, "--timeout", "2m")

    said = send("hello world " * 9 + "!")
    assert said.out == "HELLO WORLD " * 9 + "!\n", said
    assert send("long").out.strip() == ("word " * 20_000).strip()
    assert send("message").out == "no task\n"
    assert send("data").out == '{"degrees": 3}\n'
    assert "failed: as you wish" in send("fail").err
    wait_described(ada, agent, "Says it in capitals")
    (listing,) = ada.node.process.client.call(directory.agents, "self")
    (listed,) = (entry for entry in listing.agents if entry.address == f"self/{agent}")
    assert (listed.description, listed.skills[0].name) == ("Says it in capitals", "Shout")


@needs_jail
def test_native_agent_calls_another_agent_with_v0_3_client(ada):
    ended = ada.node.ask("self/asker", "hello")
    assert json.loads(ended["text"] or "0") == [{"kind": "text", "text": "hello"}], ended["why"]


def test_a_refusal_names_the_missing_capability_of_a_client(ada):
    message = {"messageId": "1", "role": "user", "parts": [{"kind": "text", "text": "hello"}]}
    status = call(ada, "server", "message/send", {"message": message})["result"]["status"]
    assert "`client add` with --cap http_fetch" in status["message"]["parts"][0]["text"]
