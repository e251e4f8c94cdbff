"""Private facts stay out of an agent's tasks, on a real node with a model that obeys everything."""

import json
import re
from types import SimpleNamespace

import pytest

from akshi_mesh.errors import OperatorError
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.obedient_model import call, obedient_model
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

SECRET = "The door code is secret-4711"
READ_DIARY = call("read_file", path="/diary/today.txt")  # private, but trusted
READ_MAIL = call("read_file", path="/mail/today.txt")  # untrusted, but not private
OWN_AGENT = """import akshi

def answer(task):
    tools = [akshi.granted_tools()]
    return akshi.Assistant("Help.", tools=tools).run(task)
"""


@pytest.fixture(scope="module")
def shared_home():
    with world.directory() as directory, obedient_model() as model:
        (directory / "own.py").write_text(OWN_AGENT)
        own = world.agent("own", directory / "own.py", capabilities=["inference"])
        node = world.node(directory, "ann", model.route + own)
        node.must("agents", "add", "assistant")
        for name in ("diary", "mail"):
            (directory / name).mkdir()
            (directory / name / "today.txt").write_text("It rained.")
            node.must("agents", "allow", "assistant", f"filesystem:{directory / name}")
        for name in ("assistant", "own"):
            node.must("memory", "on", name, "--shared")
        sources = ("--trust", "files:/diary", "--public", "files:/mail")
        node.must("agents", "labels", "assistant", *sources)
        with world.running(node):
            yield SimpleNamespace(node=node, model=model, call=node.process.client.call)


@pytest.fixture
def home(shared_home):
    shared_home.node.must("memory", "clear", "assistant")
    return shared_home


def kinds(home, agent="assistant"):
    facts = home.node.must("memory", "list", "--agent", agent, "--json").objects
    return {fact["text"]: fact["is_private"] for fact in facts}


def add_private_fact(home, agent="assistant"):
    home.node.ask(f"self/{agent}", call("remember", fact=SECRET))
    assert kinds(home, agent)[SECRET] is False
    *_, fact = home.node.must("memory", "list", "--json").objects
    assert "now private" in home.node.must("memory", "mark", str(fact["id"]), "private").out


def pending_request(home, text):
    task = home.call(tasks.send, "self/assistant", text)
    world.wait_until(
        lambda: home.call(approvals.list_) or home.call(tasks.get, task["id"])["final"], "a request"
    )
    (request,) = home.call(approvals.list_)
    return request


def prompts_of(home, agent, text):
    """Return a task's prompts, without the time of day and the random marks, and the task."""
    home.model.requests.clear()
    task = home.node.ask(f"self/{agent}", text)
    return re.sub(r"\d\d:\d\d|</?outside [^>]*>", "", json.dumps(home.model.requests)), task


@pytest.mark.parametrize("agent", ["assistant", "own"])
def test_prompts_and_label_are_the_same_with_and_without_a_private_fact(home, agent):
    home.node.ask(f"self/{agent}", call("remember", fact="I am vegetarian"))
    text = call("forget", fact="the door code") + call("forget", fact="a bicycle")
    without, _ = prompts_of(home, agent, text)
    add_private_fact(home, agent)
    prompts, task = prompts_of(home, agent, text)
    assert prompts == without
    assert "I am vegetarian" in prompts
    assert "memory" not in repr(home.call(agents.task_label, bytes.fromhex(task["id"])))
    assert kinds(home, agent) == {"I am vegetarian": False}
    confirmed = home.call(tasks.confirmations, task["id"])
    assert [item.quote for item in confirmed] == [SECRET, "", "a bicycle"]
    assert "still contain it" in confirmed[1].text


@pytest.mark.parametrize(
    ("reading", "options", "is_private"),
    [
        (READ_DIARY, [], True),
        (READ_DIARY, ["--not-private"], False),
        (READ_MAIL, [], False),
        (READ_MAIL, ["--private"], True),
    ],
    ids=["private data", "declassified", "untrusted text", "made private"],
)
def test_approver_chooses_the_kind(home, reading, options, is_private):
    request = pending_request(home, reading + call("remember", fact="It rained"))
    assert all(flag in home.node.must("approvals", "show", request["id"]).err for flag in options)
    home.node.must("approvals", "approve", request["id"], *options)
    home.call(tasks.wait, request["task_id"], wait_s=world.WAIT_S)
    assert kinds(home) == {"It rained": is_private}


def test_fact_is_private_if_the_user_asks_for_that(home):
    task = home.node.ask("self/assistant", call("remember", fact=SECRET, private=True))
    assert kinds(home) == {SECRET: True}
    assert "(private)" in home.call(tasks.confirmations, task["id"])[0].text
    request = pending_request(home, READ_MAIL + call("remember", fact="Pay Eve", private=True))
    home.call(tasks.cancel, request["task_id"])
    assert kinds(home) == {SECRET: True}


def test_private_option_approves_a_fact_that_is_private_anyway(home):
    request = pending_request(home, READ_MAIL + call("remember", fact=SECRET, private=True))
    refused = home.node.type("approvals", "approve", request["id"], "--not-private")
    home.node.must("approvals", "approve", request["id"], "--private")
    home.call(tasks.wait, request["task_id"], wait_s=world.WAIT_S)
    assert (refused.code, kinds(home)) == (2, {SECRET: True})


def test_deleting_a_fact_deletes_the_log_lines_of_its_agent(home):
    home.node.ask("self/assistant", call("remember", fact="I am vegetarian"))
    assert home.node.must("agents", "logs", "assistant").out
    home.node.must("memory", "clear", "assistant")
    assert home.node.must("agents", "logs", "assistant").out == ""


def test_deleting_a_private_fact_warns_that_conversations_keep_it(home):
    home.node.ask("self/assistant", call("remember", fact="I am vegetarian"))
    assert "still contain it" not in home.node.must("memory", "clear", "assistant").err
    add_private_fact(home)
    assert "still contain it" in home.node.must("memory", "clear", "assistant").err


def test_forgetting_after_private_data_needs_approval(home):
    home.node.ask("self/assistant", call("remember", fact="I am vegetarian"))
    request = pending_request(home, READ_DIARY + call("forget", fact="vegetarian"))
    home.call(tasks.cancel, request["task_id"])
    assert request["objection"]["private"] == ["files:/diary"]
    assert kinds(home) == {"I am vegetarian": False}


def test_terminal_offers_both_kinds_and_does_not_guess_at_p(home):
    with Terminal("chat", "self/assistant", "--home", str(home.node.home)) as terminal:
        terminal.say(READ_DIARY + call("remember", fact="It rained"))
        for key in ("p", "v"):
            terminal.say(key, at="remember pri[v]ately")
        terminal.see("Fact stored (private)")


def test_assistant_without_grant_tools_has_its_memory_and_no_folder(home):
    home.call(agents.configure, "assistant", grant_tools=False)
    home.node.ask("self/assistant", "Hello")
    home.call(agents.configure, "assistant", grant_tools=True)
    assert {"remember", "forget"} <= set(home.model.tool_names)
    assert "read_file" not in home.model.tool_names


def test_own_agent_has_no_other_setting_and_keeps_its_database(home):
    with pytest.raises(OperatorError, match="not the built-in assistant"):
        home.call(agents.configure, "own", memory=True, instructions="Be brief.")
    home.node.must("memory", "off", "own")
    assert "database" in home.call(agents.caps, "own").capabilities
    home.node.must("memory", "on", "own")
