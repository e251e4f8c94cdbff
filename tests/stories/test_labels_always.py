"""Answering a label's approval request with "always", in a terminal, a chat and a browser."""

import html
import re
import tomllib
from urllib.parse import urlsplit

import httpx
import pytest

from akshi_mesh.features.dashboard import operations as dashboard
from bench.web_server import web_server
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.promises import world

pytestmark = pytest.mark.slow

SOURCE = """import akshi
def answer(task):
    note = akshi.filesystem.read_file("/notes/a.md").decode()
    return f"status {akshi.http.fetch(f'{ORIGIN}/?d={note}').status}"
"""


@pytest.fixture(scope="module")
def ann():
    with world.directory() as parent, web_server() as port:
        (notes := parent / "notes").mkdir()
        (notes / "a.md").write_text("940")
        node = world.node(parent, "ann")
        origin = f"http://127.0.0.1:{port}"
        rights = ("--cap", f"filesystem:{notes}", "--cap", f"http_fetch:private {origin}")
        for name in ("terminal", "script", "chat", "browser"):
            (source := parent / f"{name}.py").write_text(f"ORIGIN = {origin!r}\n{SOURCE}")
            node.must("agents", "add", str(source), "--labels", "--no-trial", *rights)
        with world.running(node):
            yield node, origin


def question(node, agent):
    node.must("task", "send", f"self/{agent}", "go", "--no-wait")
    world.wait_until(lambda: node.must("approvals", "list", "--json").objects, "a question")
    return node.must("approvals", "list", "--json").objects[0]


def assert_allowed(node, origin, agent):
    agents = tomllib.loads(node.process.config.read_text())["agents"]
    (labels,) = (info["labels"] for info in agents if info["name"] == agent)
    assert labels == {"allow": [f"GET {origin}"]}
    assert node.ask(f"self/{agent}", "again")["text"] == "status 200"


def test_always_choice_option_accepts_only_offered_choices(ann):
    node, origin = ann
    always = ("approvals", "always", question(node, "script")["id"], "--yes", "--choice")
    refused = node.type(*always, "tool")
    assert refused.code != 0
    assert "destination" in refused.err
    node.must(*always, "destination")
    assert_allowed(node, origin, "script")


def test_always_in_terminal_saves_rule_and_task_get_shows_provenance(ann):
    node, origin = ann
    asked = question(node, "terminal")
    node.must("approvals", "always", asked["id"], "--yes")
    assert_allowed(node, origin, "terminal")
    labels = node.must("task", "get", asked["task_id"], "--json").objects[0]["labels"]
    source, act = labels["way"][:2]
    assert (source["added"]["private"], act["place"]) == (["files:/notes"], origin)


def test_always_in_chat_saves_rule(ann):
    node, origin = ann
    with Terminal("chat", "self/chat", "--home", str(node.home)) as terminal:
        terminal.say("go")
        terminal.see("the folder notes")
        terminal.say("a", at="allow it?")
        terminal.say("y", at="write it?")
        terminal.see("status 200")
    assert_allowed(node, origin, "chat")


def test_always_in_browser_saves_rule_and_task_page_shows_provenance(ann):
    node, origin = ann
    asked, url = question(node, "browser"), urlsplit(node.process.client.call(dashboard.open_).url)
    headers = {"host": url.netloc, "origin": f"http://{url.netloc}"}
    with httpx.Client(
        base_url=f"http://127.0.0.1:{url.port}", headers=headers, trust_env=False, timeout=60
    ) as web:
        web.headers["cookie"] = web.get(url.path).headers["set-cookie"].partition(";")[0]
        page = web.get(path := f"/approvals/self/{asked['id']}").text
        assert "[agents.labels]" in page
        fields = re.findall(r'name="(csrf|hash|rule)" value="([^"]*)"', page)
        form = {name: html.unescape(value) for name, value in fields} | {"answer": "always"}
        assert web.post(path, data=form).status_code == 303
        provenance = web.get(f"/tasks/{asked['task_id']}").text.partition("Data flow")[2]
    assert provenance.index("/notes/a.md") < provenance.index(f"needed approval for {origin}")
    assert_allowed(node, origin, "browser")
