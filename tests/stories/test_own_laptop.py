"""The tutorial's laptop can approve requests for the owner, and other callers see why they wait."""

import asyncio
import html
import json
import os
import re
import tomllib
from contextlib import ExitStack

import httpx
import httpx2
import pytest
from mcp import Client
from mcp.client.streamable_http import streamable_http_client
from openai import OpenAI

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.audit import operations as audit
from akshi_mesh.features.dashboard import operations as dashboard
from akshi_mesh.features.task import operations as tasks
from bench.web_server import web_server
from tests.akshi_mesh.assistant.chat.world import CONFIG, Terminal
from tests.akshi_mesh.features.inference.scripted_model import serving_model
from tests.akshi_mesh.features.mcp import official
from tests.promises import world
from tests.promises.world import WAIT_S, wait_until
from tests.stories.own_devices import browser, joined
from tests.testnet.pair import reserved_port

pytestmark = pytest.mark.slow

WAITS = "it waits for an approval on server"
BOSS = """import akshi
def answer(task):
    return akshi.a2a.wait([akshi.a2a.send("self/clerk", task.text)], 600_000).text
"""
TELLER = """import akshi
def answer(task):
    note = akshi.filesystem.read_file("/notes/a.md").decode()
    return f"status {akshi.http.fetch(f'{task.text}/?d={note}').status}"
"""


@pytest.fixture(scope="module")
def home():
    with world.directory() as parent:
        (boss := parent / "boss.py").write_text(BOSS)
        config = CONFIG + world.agent("boss", boss, capabilities=["a2a"], peers=["self/clerk"])
        with joined(parent, config, guest=["--allow", "a2a:*", "--cap", "journal"]) as nodes:
            (nodes.client,) = nodes.guest.must(
                "client",
                "add",
                "program",
                "--allow",
                "a2a:server/clerk",
                "--cap",
                "journal",
                "--json",
            ).objects
            nodes.server.wait_agents_ready()
            yield nodes


def question_at(node):
    def waiting():
        return [
            question
            for question in node.process.client.call(approvals.list_)
            if not question["answer"]
        ]

    wait_until(waiting, "a question")
    return waiting()[0]


def allow(node):
    node.must("approvals", "approve", question_at(node)["id"])


@official.needs_servers
def test_after_the_tutorial_and_one_mcp_add_the_laptop_approves_a_write(tmp_path):
    def script(task, results):
        is_wish = task.startswith("{") and not results
        return [("files_write_file", json.loads(task))] if is_wish else "ready"

    offline = {"npm_config_offline": "true", "XDG_DATA_HOME": str(tmp_path)}
    with world.directory() as parent, serving_model(script) as url, joined(parent) as nodes:
        server, laptop = nodes.server, nodes.laptop
        (notes := parent / "notes").mkdir()
        server.must("models", "add", "ollama", "--url", url, "--model", "small")
        server.must("agents", "add", "documents", "--cap", f"filesystem:{notes}")
        words = ("mcp", "add", "files", "--home", str(server.home), "--write", str(notes), "--yes")
        variables = os.environ | official.ENVIRONMENT | offline
        with Terminal(*words, "--", *official.FILES, str(notes), env=variables) as terminal:
            terminal.see("assistant/files was added")

        wish = json.dumps({"path": f"{notes}/a.txt", "content": "buy milk\nbuy eggs"})
        chat = ("chat", "server/assistant", "--conversation", "shop", "--home", str(laptop.home))
        with Terminal(*chat) as terminal:
            terminal.say(wish)
            terminal.see("assistant on server wants to use the tool write_file of files")
            for row in ("> buy milk", "> buy eggs", "this tool may change things", "23 h"):
                terminal.see(row)
            assert not (notes / "a.txt").exists()
            terminal.say("y", at="allow it?")
            terminal.see("you>")
        assert (notes / "a.txt").read_text() == "buy milk\nbuy eggs"
        with browser(laptop.process.client.call(dashboard.open_)) as web:
            page = web.get("/chat/server/assistant?c=shop").text
        assert re.search(
            r"<summary>Tools: files/write_file.*allowed by a person", page, re.DOTALL
        ), page


def test_laptop_approves_subtask_request_in_its_chat(home):
    with Terminal("chat", "server/boss", "--home", str(home.laptop.home)) as terminal:
        terminal.say("note salt")
        terminal.see("clerk on server wants to write")
        terminal.say("y", at="allow it?")
        terminal.see("saved")


def test_guest_sees_wait_reason_but_not_request_or_calls(home):
    call = home.guest.process.client.call
    id = call(tasks.send, "server/clerk", "note milk", context_id="own")["id"]
    with browser(call(dashboard.open_)) as web:
        path = "/chat/server/clerk?c=own"
        wait_until(lambda: WAITS.capitalize() in web.get(path).text, "the reason")
        assert "apr-" not in web.get(path).text
        assert "on the other machine" in call(tasks.get, id)["hint"]
        allow(home.laptop)
        assert call(tasks.wait, id, wait_s=WAIT_S)["text"] == "saved"
    span = {"since_ms": 0, "until_ms": 2**50}
    assert home.server.process.client.call(audit.calls_at, "self", id, **span)
    for node in (home.guest, home.laptop):  # an own device is told only of its own tasks
        assert node.process.client.call(audit.calls_at, "server", id, **span) == []


def test_laptop_gets_hint_to_approve_its_own_task(home):
    call = home.laptop.process.client.call
    id = call(tasks.send, "server/clerk", "note rye")["id"]
    wait_until(lambda: call(tasks.get, id)["hint"] == "akshi-node approvals list", "the hint")
    allow(home.laptop)
    assert call(tasks.wait, id, wait_s=WAIT_S)["text"] == "saved"


def test_v1_stream_reports_wait_for_approval(home):
    base, token = home.client["mcp_url"].replace("/mcp", "/v1"), home.client["token"]
    asked = {"model": "server/clerk", "messages": [{"role": "user", "content": "note tea"}]}
    with OpenAI(base_url=base, api_key=token) as program:
        with program.chat.completions.stream(**asked) as stream:
            chunks = (event.chunk for event in stream if event.type == "chunk")
            next(chunk for chunk in chunks if WAITS in chunk.model_dump_json())
            allow(home.laptop)
            answer = stream.get_final_completion().choices[0].message
    assert answer.role == "assistant"
    assert answer.content.endswith("saved")
    body, headers = asked | {"stream": True, "max_tokens": 9}, {"x-api-key": token}
    with httpx.stream(
        "POST", f"{base}/messages", json=body, headers=headers, timeout=WAIT_S, trust_env=False
    ) as stream:
        lines = stream.iter_lines()
        assert f': "{WAITS}"' in lines
        allow(home.laptop)
        assert "event: message_stop" in lines


def test_a2a_stream_reports_wait_for_approval(home):
    url = home.client["mcp_url"].replace("/mcp", "/a2a/server/clerk/message:stream")
    headers = {"authorization": f"Bearer {home.client['token']}", "a2a-version": "1.0"}
    body = {"message": {"messageId": "m", "role": "ROLE_USER", "parts": [{"text": "note rum"}]}}
    with httpx.stream(
        "POST", url, json=body, headers=headers, timeout=WAIT_S, trust_env=False
    ) as stream:
        lines = stream.iter_lines()
        assert any(WAITS in line for line in lines)
        allow(home.laptop)
        assert any("TASK_STATE_COMPLETED" in line for line in lines)


def test_mcp_progress_reports_wait_for_approval(home):
    async def note(_progress, _total, message):
        if message == WAITS:
            allow(home.laptop)

    async def ask():
        headers = {"authorization": f"Bearer {home.client['token']}"}
        async with (
            httpx2.AsyncClient(headers=headers, timeout=WAIT_S) as http,
            Client(streamable_http_client(home.client["mcp_url"], http_client=http)) as client,
        ):
            asked = {"agent": "server/clerk", "text": "note oil", "seconds": 100}
            return await client.call_tool("ask_agent", asked, progress_callback=note)

    assert asyncio.run(ask()).content[0].text == "saved"


@pytest.mark.parametrize("where", ["laptop", "server"])
def test_phone_can_always_allow_labeled_destination(home, where, tmp_path):
    """The phone is paired with the laptop, or with the server itself."""
    (notes := tmp_path / "notes").mkdir()
    (notes / "a.md").write_text("940")
    (source := tmp_path / f"teller-{where}.py").write_text(TELLER)
    node, server, target = getattr(home, where), home.server, f"server/{source.stem}"
    with ExitStack() as stack:
        origin = f"http://127.0.0.1:{stack.enter_context(web_server())}"
        rights = ("--cap", f"filesystem:{notes}", "--cap", f"http_fetch:private {origin}")
        server.must("agents", "add", str(source), "--labels", "--no-trial", *rights)
        with node.process.config.open("a") as file:
            file.write(
                f"[dashboard]\nport = {stack.enter_context(reserved_port()).getsockname()[1]}\n"
            )
        link = node.process.client.call(dashboard.pair, is_limited=True, public_url="n.example")
        web = stack.enter_context(browser(link))
        id = home.laptop.process.client.call(tasks.send, target, origin)["id"]
        asked = question_at(node)
        assert "peer:laptop" not in asked["why"], "its words are the owner's"
        place = "self" if node is server else server.did
        page = web.get(path := f"/approvals/{place}/{asked['id']}").text
        assert all(text in page for text in ("[agents.labels]", "folder notes", f"GET {origin}"))
        fields = re.findall(r'name="(csrf|hash|rule)" value="([^"]*)"', page)
        form = {name: html.unescape(value) for name, value in fields} | {"answer": "always"}
        reloads = len(server.events("config.reloaded"))
        assert web.post(path, data=form).status_code == 303
        wait_until(lambda: len(server.events("config.reloaded")) > reloads, "the rule in force")
        assert home.laptop.ask(target, origin)["text"] == "status 200"
        assert web.get(f"/tasks/{id}").status_code == 200
    agents = tomllib.loads(server.process.config.read_text())["agents"]
    assert agents[-1]["labels"] == {"allow": [f"GET {origin}"]}
