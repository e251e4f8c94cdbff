"""The owner can continue a conversation from any own device, and other peers cannot."""

import html
import os
import pty
import re
import subprocess

import pytest

from akshi_mesh.api.errors import ControlError
from akshi_mesh.client import connect
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.dashboard import operations as dashboard
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from testnet.processes import COMMAND
from tests import coding
from tests.akshi_mesh.assistant.chat.world import CONFIG, Terminal
from tests.promises import world
from tests.promises.world import WAIT_S, wait_until
from tests.stories.own_devices import browser, joined

pytestmark = pytest.mark.slow

MEMO = """import akshi
def answer(task):
    if task.text == "read":
        akshi.filesystem.read_file("/notes/a.md")
    if task.text == "pay":
        akshi.inference.prompt("Sky?")
    return f"{task.context_id} of {task.principal}: {[one.text for one in task.history][::2]}"
"""
BOSS = """import akshi
def answer(task):
    ended = akshi.a2a.wait([akshi.a2a.send("self/memo", task.text)], 600_000)
    return ended.text or ended.why
"""
SETTINGS = """
[[agents]]
name = "memo"
source = "{at}/memo.py"
capabilities = {{ filesystem = true, inference = true }}
filesystem.allowed = ["{at}/notes"]
labels = {{}}
[clients]
port = 0
"""


@pytest.fixture(scope="module")
def home():
    with world.directory() as at, coding.model() as (route, _):
        (at / "notes").mkdir()
        (at / "notes/a.md").write_text("940")
        (at / "memo.py").write_text(MEMO)
        (at / "boss.py").write_text(BOSS)
        boss = world.agent("boss", at / "boss.py", capabilities=["a2a"], peers=["self/memo"])
        config = route + CONFIG + boss + SETTINGS.format(at=at)
        with joined(at, config, guest=["--allow", "a2a:*", "--cap", "journal"]) as nodes:
            nodes.server.wait_agents_ready()
            yield nodes


def call(node, operation, *given, **named):
    return node.process.client.call(operation, *given, **named)


def ask(home, node, text, name, *, of=None, agent="memo"):
    target = f"{'self' if node is home.server else 'server'}/{agent}"
    context_id = name if of is None else call(node, tasks.context_of, of.did, name)
    return call(node, tasks.send, target, text, context_id=context_id, wait_s=WAIT_S)


def listed(node):
    found = call(node, tasks.conversations, of_devices=True)
    return {
        conversation["name"]: conversation for conversation in found if "device" in conversation
    }


def said(node, conversation):
    turns = call(node, tasks.turns, conversation["target"], conversation["context_id"])
    return [turn["text"] for turn in turns if turn["kind"] in {"task", "reply"}]


def in_script(node, *arguments):
    """Return a command's notes when stdout is piped and the terminal would answer yes."""
    ours, theirs = pty.openpty()
    with os.fdopen(ours, "wb"), os.fdopen(theirs, "rb") as terminal:
        os.write(ours, b"y\n")
        command = [*COMMAND, *arguments, "--home", str(node.home)]
        done = subprocess.run(command, stdin=terminal, capture_output=True, text=True, check=True)
    return done.stderr


def test_conversation_continues_on_server_with_history_and_label(home):
    server, laptop = home.server, home.laptop
    ask(home, laptop, "read", "fix")
    send = ("task", "send", "self/memo", "more", "--conversation")
    assert server.must(*send, "fix", "--device", "laptop").out == f"fix of {laptop.did}: ['read']\n"
    assert ask(home, laptop, "end", "fix")["text"].endswith("['read', 'more']")
    assert said(server, listed(server)["fix"]) == ["read", "more", "end"]
    label = call(server, tasks.turns, "self/memo", listed(server)["fix"]["context_id"])[2]
    assert call(server, agents.task_label, bytes.fromhex(label["task_id"])).label.private

    for name in ("fix", "laptop/fix"):  # both names refer to the server's own conversations
        own = ask(home, server, "mine", name)
        assert own["text"] == f"{name} of {server.did}: []"
        assert not call(server, agents.task_label, bytes.fromhex(own["id"])).label.private
    assert not any("device" in conversation for conversation in call(server, tasks.conversations))
    assert "fix (of laptop)" in server.must("task", "conversations", "--all").out

    assert ask(home, laptop, "yours", "fix", of=server)["text"] == f"fix of {server.did}: ['mine']"
    assert said(server, {"target": "self/memo", "context_id": "fix"}) == ["mine", "yours"]


def test_conversation_uses_budget_of_device_that_started_it(home):
    server, laptop = home.server, home.laptop
    ask(home, laptop, "begin", "paid")
    allow = ("agents", "allow", "memo", "--budget")
    assert "trust add laptop --budget 6.00USD/day" in in_script(server, *allow, "6.00USD")
    why = ask(home, laptop, "pay", "paid")["why"]
    assert "laptop was given no amount a day; on the agent's node, run: " in why
    assert "akshi-node trust add laptop --budget" in why
    ask(home, laptop, "begin", "paid", agent="boss")
    passed_on = ask(home, server, "pay", "paid", of=laptop, agent="boss")
    assert "was given no amount a day" in passed_on["text"], "a subtask has no more rights"

    with Terminal(*allow, "0.000001USD", "--home", str(server.home)) as terminal:
        terminal.say("y", at="Let laptop spend 0.000001USD/day?")
        wait_until(lambda: any(entry.spend for entry in call(server, trust.list_)), "the amount")
    assert "laptop" not in server.must(*allow, "6.00USD").err
    assert f"{laptop.did} was granted" in ask(home, server, "pay", "paid", of=laptop)["why"]
    assert ask(home, server, "pay", "paid")["state"] == "TASK_STATE_COMPLETED"
    assert ask(home, server, "pay", "paid", agent="boss")["text"].endswith(": []")


def test_server_chat_resumes_laptop_conversation_and_replies(home):
    task = ask(home, home.laptop, "weather", "trip", agent="clerk")
    with Terminal("chat", "self/clerk", "--home", str(home.server.home)) as terminal:
        terminal.say("/list")
        terminal.see("trip (of laptop)")
        terminal.say("/resume trip")
        terminal.see("Which city?")
        terminal.say("Bergen", at="reply>")
        terminal.see("sunny in Bergen")
        terminal.say("/quit")
        terminal.see("to continue")
        assert "--conversationtrip--devicelaptop" in "".join(terminal.rows).replace(" ", "")
    wait_until(lambda: call(home.laptop, tasks.get, task["id"])["final"], "the answer")
    assert said(home.server, listed(home.server)["trip"]) == ["weather", "Bergen"]


def test_page_of_unnamed_task_shows_answer_and_reply_box(home):
    task = home.laptop.ask("server/clerk", "**milk**")
    with browser(call(home.server, dashboard.open_)) as web:
        page = web.get(f"/tasks/{task['id']}").text
        assert "got **milk**" in page
        action, form = re.findall(r'(?s)action="([^"]*)" aria-label="Reply">(.*?)</form>', page)[0]
        fields = {k: html.unescape(v) for k, v in re.findall(r'name="(\w+)" value="(.*?)"', form)}
        chat = web.post(action, data=fields | {"text": "count"}).headers["location"]
        wait_until(lambda: "2 before" in web.get(chat).text, "the answer")
        assert "got <strong>milk</strong>" in web.get(chat).text
        assert "from laptop" in web.get("/chat?q=milk").text

        other = home.guest.ask("server/clerk", "mine")
        assert 'aria-label="Reply"' not in web.get(f"/tasks/{other['id']}").text


def test_an_ordinary_peer_neither_enters_a_conversation_nor_shares_its_own(home):
    server, laptop, guest = home.server, home.laptop, home.guest
    for node in (server, laptop, guest):
        ask(home, node, "secret", "ours")
    for node, other in ((guest, laptop), (guest, server), (laptop, guest)):
        refused = ask(home, node, "let me in", "ours", of=other)
        assert (refused["delivery"], "only own devices" in refused["why"]) == ("refused", True)
    with pytest.raises(ControlError, match="guest is not registered as your own device"):
        ask(home, server, "let me in", "ours", of=guest)
    assert {conversation["device"] for conversation in listed(server).values()} == {laptop.did}

    name = call(guest, tasks.context_of, laptop.did, "ours")
    assert call(guest, tasks.forget, "server/memo", name).is_done
    assert ask(home, laptop, "still", "ours")["text"].endswith("['secret']")
    asking = ask(home, guest, "weather", "ours", agent="clerk")
    with pytest.raises(ControlError, match="only its sender"):
        call(server, tasks.reply, asking["id"], "Oslo")


@pytest.mark.parametrize("where", ["server", "laptop"])
def test_client_token_sees_only_its_own_conversations(home, where):
    node, server = getattr(home, where), home.server
    target = f"{'self' if node is server else 'server'}/memo"
    other = home.laptop if node is server else server
    ask(home, other, "secret", "keys")
    name = call(node, tasks.context_of, other.did, "keys")
    (client,) = node.must("client", "add", "bot", "--allow", f"a2a:{target}", "--json").objects
    with connect(client["mcp_url"].removesuffix("/mcp"), token=client["token"]) as bot:
        assert bot.call(tasks.turns, target, name) == []
        assert bot.call(tasks.conversations, of_devices=True) == []
        for context_id in (name, f"of the {where}"):
            answer = bot.ask(target, "bot", context_id=context_id)
            assert answer.startswith(f"{context_id} of {node.did}/client.bot#")
            assert answer.endswith(": []")
    assert f"of the {where}" not in listed(server)
    assert ask(home, other, "still", "keys")["text"].endswith("['secret']")


@pytest.mark.parametrize("where", ["server", "laptop"])
def test_forgetting_deletes_the_turns_of_both_devices_at_the_agent(home, where):
    server, name = home.server, f"gone-{where}"
    first = ask(home, home.laptop, "first", name)
    second = ask(home, server, "second", name, of=home.laptop)
    forget = ("task", "remove", "--yes", "--conversation", name)
    if where == "server":
        assert "laptop keeps its own" in server.must(*forget, "self/memo", "--device", "laptop").err
    else:
        home.laptop.must(*forget, "server/memo")

    def texts():
        found = [call(server, tasks.get, task["id"]) for task in (first, second)]
        return [task["title"] + task["text"] for task in found]

    wait_until(lambda: texts() == ["", ""] and name not in listed(server), "the deletion")


def test_device_without_own_device_permission_becomes_ordinary_peer(home):
    server, laptop = home.server, home.laptop
    mine = ask(home, laptop, "weather", "before", agent="clerk")
    call(server, tasks.cancel, mine["id"])
    wait_until(lambda: call(laptop, tasks.get, mine["id"])["final"], "the cancel")
    open_task = ask(home, laptop, "weather", "late", of=server, agent="clerk")
    before = listed(server)["before"]
    server.must("trust", "remove", "laptop", "--approves")
    try:
        wait_until(lambda: call(laptop, tasks.get, open_task["id"])["final"], "the end")
        assert "only own devices" in call(laptop, tasks.get, open_task["id"])["why"]
        assert "only own devices" in ask(home, laptop, "again", "late", of=server)["why"]
        ask(home, laptop, "alone", "after")
        assert (listed(server), said(server, before)) == ({}, [])
    finally:
        call(server, trust.add, "laptop", approves=True)
    assert said(server, listed(server)["after"]) == ["alone"], "the agent's history has it"
