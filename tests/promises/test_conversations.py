"""An agent asks questions, keeps history and streams, for a caller on another node."""

import json
import threading
from contextlib import contextmanager

import pytest
import trio

from akshi_mesh import client
from akshi_mesh.features.task import operations as tasks
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import WAIT_S

pytestmark = pytest.mark.slow("processes")

KEY = "sk-Zq7Lx2vRk9TbW4mHc8NyP3dJf6GsUa5E"
TALKER = """
import akshi

guide = akshi.Assistant("You plan trips.", ask_back=True)

def answer(task):
    verb, _, rest = task.text.partition(" ")
    if verb == "weather":
        task.write("One moment. ")
        city = task.ask("Which city?").text
        task.write("Looking … ")
        return f"first code: sunny in {city}"
    if verb == "file":
        reply = task.ask([{"text": "This?"}, akshi.files.part(b"q" * 100_000, "q.bin")])
        return f"{len(reply.text)} {len(akshi.files.read(reply.files[0]))}"
    if verb == "about":
        said = [(turn.role, turn.text[:20]) for turn in task.history]
        return {"about": [task.context_id, task.message_id, task.metadata, said]}
    if verb == "message":
        return akshi.Message("hello")
    if verb == "split":
        for piece in ("a key: ", rest[::-1][:20], rest[::-1][20:], " and more "):
            task.write(piece)
        return task.ask("Seen?").text
    if verb == "relay":
        sent = akshi.a2a.send("self/inner", "weather")
        while (ended := akshi.a2a.wait([sent], 600_000)).question:
            akshi.a2a.reply(sent, task.ask(ended.question.text).text)
        return ended.text
    if verb == "tidy":
        return f"{task.ask('Archive?').text} {task.ask('Delete?').text}"
    if verb == "delegate":
        sent = akshi.a2a.send("self/inner", "tidy")
        akshi.a2a.wait([sent], 600_000)
        task.ask(sent)
        try:
            akshi.a2a.reply(sent, "yes")
        except akshi.Fault as fault:
            assert "out of date" in str(fault)
            akshi.a2a.wait([sent], 600_000)
            akshi.a2a.reply(sent, "no")
        return akshi.a2a.wait([sent], 600_000).text
    return guide.run(task)
"""
CONFIG = """
[[router.routes]]
name = "m"
provider = "openai"
model = "m"
base_url = "{url}"
[[agents]]
name = "talker"
source = "talker.py"
labels = false
[agents.capabilities]
inference = true
a2a = true
[agents.peers]
allowed = ["self/inner"]
[[agents]]
name = "inner"
source = "inner.py"
"""


class Model(QuietHandler):
    """Sends its first word, and sends the rest only after a caller has seen it."""

    is_seen = threading.Event()

    def do_POST(self):
        messages = self.read_json()["messages"]
        self.send_response(200)
        self.end_headers()
        last = messages[-1]["content"]
        if last == "plan":
            function = {"name": "ask_user", "arguments": '{"question": "Where to?"}'}
            self.say({"tool_calls": [{"index": 0, "id": "c", "function": function}]})
        elif last == "slowly":
            self.say({"content": "First "})
            self.say({"content": "seen." if self.is_seen.wait(WAIT_S) else "unseen."})
        else:
            self.say({"content": " | ".join(message["content"] or "" for message in messages[1:])})
        self.say({}, finish_reason="stop")

    def say(self, delta, **more):
        self.wfile.write(
            f"data: {json.dumps({'choices': [{'delta': delta, **more}]})}\n\n".encode()
        )


@contextmanager
def serving():
    with LoopbackServer(Model) as server:
        yield server.url


@pytest.fixture(scope="module")
def nodes():
    with world.directory() as directory, serving() as url:
        ann, bob = (
            world.node(directory, "ann"),
            world.node(directory, "bob", CONFIG.format(url=url)),
        )
        for name in ("talker", "inner"):
            (bob.home / f"{name}.py").write_text(TALKER, encoding="utf-8")
        with world.running(ann, bob):
            secret = ("key", "--endpoint", "https://example.org/", "--agent", "inner")
            done = bob.type("secrets", "set", *secret, "--key", "file", stdin=KEY.encode())
            assert done.code == 0, done
            # Only one side dials, because chunks may be lost when a second link replaces the first.
            bob.trust(ann, "a2a:*", address=False, caps=("a2a", "inference"))
            ann.trust(bob)
            ann.wait_linked(bob)
            bob.wait_agents_ready()
            yield ann, bob


@pytest.fixture
def ann(nodes):
    return nodes[0]


@pytest.fixture
def node(ann):
    with client.connect(home=ann.home) as connected:
        yield connected


def asking(node, text, **more):
    task = node.call(tasks.send, "bob/talker", text, wait_s=WAIT_S, **more)
    assert task["state"] == "TASK_STATE_INPUT_REQUIRED", task
    return task


def test_cli_shows_agent_question_and_accepts_reply(ann):
    asked = ann.type("task", "send", "bob/talker", "weather", "--conversation", "cli")
    assert (asked.code, asked.out) == (4, "Which city?\n")
    assert "  | One moment. \n" in asked.err
    assert "for your reply until" in asked.err
    task_id = asked.err.split("task reply ")[1].split()[0]

    def lasts_a_month():
        (task,) = ann.must("task", "get", task_id, "--json").objects
        return task["expires_ms"] - task["created_ms"] == 30 * 86_400_000

    world.wait_until(lasts_a_month, "extended expiry")
    assert "  | Which city?" in ann.must("task", "get", task_id).out
    assert ann.must("task", "reply", task_id, "Paris").out == "first code: sunny in Paris\n"
    late = ann.type("task", "reply", task_id, "Rome")
    assert (late.code, "has ended" in late.err) == (3, True)
    turns = ann.must("task", "turns", "bob/talker", "cli", "--json").objects
    assert [turn["kind"] for turn in turns] == ["task", "question", "reply", "answer"]
    assert "bob/talker  weather" in ann.must("task", "conversations").out


def test_task_send_prompts_for_reply_on_terminal(ann, monkeypatch):
    from akshi_mesh.program.main import main
    from tests.akshi_mesh.cli.screen import Screen

    screen = Screen()
    monkeypatch.setattr("sys.stdout", screen)
    monkeypatch.setattr("sys.stdin", Screen("Oslo\n"))
    assert main(["task", "send", "bob/talker", "weather", "--home", str(ann.home)]) == 0
    lines = screen.getvalue().splitlines()
    assert lines[:2] == ["  | One moment.", "  | Which city?"]
    assert lines[-1].endswith("first code: sunny in Oslo")


def test_the_client_answers_questions(node, ann):
    with pytest.raises(client.InputRequired) as asked:
        node.ask("bob/talker", "weather")
    assert asked.value.question == "Which city?"
    assert node.reply(asked.value.task["id"], "Rome").endswith("sunny in Rome")

    async def reply(_):
        return "Bern"

    async def talk():
        async with client.connect(home=ann.home) as other:
            return [text async for text in other.stream("bob/talker", "weather", on_question=reply)]

    assert "".join(trio.run(talk)) == "One moment. Looking … first code: sunny in Bern"


def test_watch_resumes_after_its_cursor(node):
    task = asking(node, "weather")
    steps = node.call(tasks.watch, task["id"], pieces=True)
    piece, question = next(steps), next(steps)
    steps.close()
    assert (piece.event["piece"], piece.event["offset"]) == ("One moment. ", 0)
    assert question.event["question"] == task["question"]
    node.call(tasks.reply, task["id"], "Riga", wait_s=WAIT_S)
    rest = [
        step.event for step in node.call(tasks.watch, task["id"], after=piece.cursor, pieces=True)
    ]
    assert [(event["offset"], event["piece"]) for event in rest if event["piece"]] == [
        (12, "Looking … ")
    ]
    assert not any(step.event["piece"] for step in node.call(tasks.watch, task["id"], after="0"))


def test_questions_and_replies_carry_files_and_long_text(node):
    task = asking(node, "file")
    assert node.download(task["id"], client.parts_of(task)[1]) == b"q" * 100_000
    parts = [node.upload("r" * 70_000), node.upload(b"f" * 90_000)]
    assert node.call(tasks.reply, task["id"], parts=parts, wait_s=WAIT_S)["text"] == "70000 90000"


def about(node, target, **more):
    task = node.call(tasks.send, target, "about", wait_s=WAIT_S, **more)
    return client.parts_of(task)[0]["data"]["about"]


def test_agent_sees_only_history_of_its_own_conversation(node, nodes):
    first = node.call(tasks.send, "bob/talker", "message", context_id="c", wait_s=WAIT_S)
    assert (first["text"], first["is_message"]) == ("hello", True)
    given = about(node, "bob/talker", context_id="c", message_id="m", metadata={"a": 1})
    assert given == ["c", "m", {"a": 1}, [["user", "message"], ["agent", "hello"]]]
    owner = nodes[1].process.client
    assert about(owner, "self/talker", context_id="c")[3] == []
    assert len(owner.call(tasks.turns, "self/talker", "c")) == 2


def test_assistant_keeps_history_per_conversation_and_asks_questions(node):
    planned = node.ask("bob/talker", "plan", context_id="a", on_question=lambda text: text.upper())
    assert planned == "plan |  | WHERE TO?"
    then = node.ask("bob/talker", "then", context_id="a")
    assert then == f"plan | Where to? | WHERE TO? | {planned} | then"
    assert node.ask("bob/talker", "then", context_id="b") == "then"


def test_model_output_streams_before_it_is_complete(node):
    pieces = node.stream("bob/talker", "slowly")
    assert next(pieces) == "First "
    Model.is_seen.set()
    assert "".join(pieces) == "seen."


def test_secret_split_across_stream_chunks_is_redacted(node):
    task = asking(node, f"split {KEY[::-1]}")
    shown = node.call(tasks.wait, task["id"], wait_s=0, shown=0)["piece"]
    assert shown == "a key: [redacted] and more "


def test_an_agent_replies_to_its_subtask(node):
    assert node.ask("bob/talker", "relay", on_question=lambda _: "Graz").endswith("sunny in Graz")


def test_late_reply_of_an_agent_does_not_answer_the_next_question(nodes, node):
    def answer_first(subtask):
        asked = nodes[1].process.client.call(tasks.reply, subtask, "sure", wait_s=WAIT_S)
        assert asked["state"] == "TASK_STATE_INPUT_REQUIRED"
        return "go on"

    assert node.ask("bob/talker", "delegate", on_question=answer_first) == "sure no"


def test_a_cancel_ends_a_task_that_waits_for_a_reply(node):
    task = asking(node, "weather")
    node.call(tasks.cancel, task["id"])
    *_, last = node.call(tasks.watch, task["id"])
    assert last.event["state"] == "TASK_STATE_CANCELED"


def test_question_survives_crash_of_both_nodes_and_agent_source_change(nodes, node):
    ann, bob = nodes
    task = asking(node, "weather")
    addresses = [member.address for member in nodes]
    for member in nodes:
        member.process.kill()
    changed = TALKER.replace("first code", "second code").replace("Which city?", "Where?")
    (bob.home / "talker.py").write_text(changed, encoding="utf-8")
    ann.start(listen=addresses[0])
    assert ann.process.client.call(tasks.get, task["id"])["question"]["text"] == "Which city?"
    ann.must("task", "reply", task["id"], "Paris", "--no-wait")
    bob.start(listen=addresses[1])
    refused = bob.type("agents", "reload", "talker")
    bob.must("agents", "reload", "talker", "--cid", refused.err.split()[-1])
    *steps, last = ann.process.client.call(tasks.watch, task["id"], pieces=True)
    assert last.event["task"]["text"] == "first code: sunny in Paris"
    assert "One moment. Looking … ".startswith("".join(step.event["piece"] for step in steps))
    assert ann.ask("bob/talker", "weather")["question"]["text"] == "Where?"
    (bob.home / "talker.py").write_text(TALKER, encoding="utf-8")  # for the other tests
    refused = bob.type("agents", "reload", "talker")
    bob.must("agents", "reload", "talker", "--cid", refused.err.split()[-1])
