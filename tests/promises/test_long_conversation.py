"""A long conversation with the built-in assistant is summarized, on a real node."""

import json
import re
import sqlite3
from contextlib import closing

import pytest

from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.task import operations as tasks
from tests.http_server import LoopbackServer, QuietHandler
from tests.obedient_model import ROUTE
from tests.promises import world

pytestmark = pytest.mark.slow
CODE_WORD = "pelican-4471"
PRICES = 'price_in = "1.00USD"\nprice_out = "1.00USD"\n'
TOKENS = 1_000  # per prompt, which costs 0.001 USD


class Parrot(QuietHandler):
    """A model that repeats the start of the last message, if the prompt fits its window."""

    def do_POST(self):
        server = self.server
        body = self.read_body().decode()
        # As in vLLM, the reply's token limit counts against the window.
        if len(body) + json.loads(body)["max_tokens"] > server.window_chars:
            server.rejected += 1
            error = {"message": "the request exceeds the available context size"}
            self.send_body(400, json.dumps({"error": error}))
            return
        server.prompts.append(body)
        last = json.loads(body)["messages"][-1]["content"]
        text = " ".join(re.findall(r"The code word is \S+", last)[:1]) or last[:200]
        choices = [{"delta": {"content": text}, "finish_reason": "stop"}]
        event = {"choices": choices, "usage": {"prompt_tokens": TOKENS - 9, "completion_tokens": 9}}
        self.send_body(200, f"data: {json.dumps(event)}\n\ndata: [DONE]\n\n")


@pytest.fixture(scope="module")
def model():
    with LoopbackServer(Parrot) as server:
        server.prompts = []
        yield server


@pytest.fixture(scope="module")
def node(model):
    with world.directory() as directory:
        node = world.node(directory, "ann", ROUTE.format(port=model.server_port) + PRICES)
        node.must("agents", "add", "assistant", "--budget", "5.00USD")
        node.must("memory", "on", "assistant")
        with world.running(node):
            yield node


def say(node, conversation, text):
    client = node.process.client
    task = client.call(tasks.send, "self/assistant", text, context_id=conversation)
    task = client.call(tasks.wait, task["id"], wait_s=world.WAIT_S)
    assert task["text"], task
    return task


def stored_notes(node):
    (path,) = node.home.rglob("node.db")
    with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as database:
        return str(database.execute("SELECT text FROM conversation_notes").fetchall())


@pytest.mark.parametrize(
    ("turns", "window_chars"),
    [
        (30, 15_000),
        pytest.param(300, 16_000, marks=pytest.mark.job("night")),
        pytest.param(300, 600_000, marks=pytest.mark.job("night")),
    ],
)
def test_summary_keeps_the_first_turn_and_its_label_until_deleted(node, model, turns, window_chars):
    model.window_chars = window_chars
    model.rejected = 0
    name = f"long-{window_chars}"
    letter = node.home.parent / "letter.txt"
    letter.write_text("Dear Ann")
    first = f"The code word is {CODE_WORD}"
    node.must(
        "task", "send", "self/assistant", first, "--conversation", name, "--file", str(letter)
    )
    notices = []
    for number in range(1, turns):
        task = say(node, name, f"Turn {number}." + " And so on." * 50)
        assert "summary" not in task["text"]
        notices += node.process.client.call(tasks.steps, task["id"])

    assert "Turn 1." not in model.prompts[-1]
    assert CODE_WORD in model.prompts[-1]
    assert model.rejected <= 2
    assert [(step.kind, "summary" in step.title) for step in notices] == [("notice", True)]
    label = node.process.client.call(agents.task_label, bytes.fromhex(task["id"]))
    assert "attachment" in repr(label)
    spent = node.must("spend", "show", "--json").out
    assert f"{len(model.prompts) * TOKENS / 1e6:g}" in spent  # the summaries were paid for, too

    assert CODE_WORD in stored_notes(node)
    node.must("task", "remove", "self/assistant", "--conversation", name, "--yes")
    world.wait_until(lambda: CODE_WORD not in stored_notes(node), "deletion of the summary")
