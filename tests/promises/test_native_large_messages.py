"""A native `serve` agent receives and returns messages that do not fit into an envelope."""

import json

import pytest

from akshi_mesh.features.task import operations
from tests.promises import world
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow("processes"), needs_jail]

AGENT = """
from akshi_agent import serve

def answer(task):
    first = task.parts[0].get("text", "")
    if first == "describe":
        return {"text": task.text, "parts": task.parts}
    if first == "ask":
        return task.ask("?" * 60_000).text
    if first == "too large":
        return "a" * ((32 << 20) + 1)
    if first == "not a number":
        return [float("nan")] * 20_000
    if first == "many":
        return [{"text": letter * 20_000} for letter in "abcd"]
    return task.text if task.data is None else task.data

serve(answer)
"""
FLOATS = [number / 7 for number in range(5_000)]


@pytest.fixture(scope="module")
def client():
    with world.directory() as parent:
        (parent / "echo").mkdir()
        (parent / "echo/main.py").write_text(AGENT)
        config = f'name = "echo"\ntier = 2\nsource = "{parent}/echo"\n'
        node = world.node(parent, "ada", f'[[agents]]\n{config}command = ["python3", "main.py"]\n')
        with world.running(node):
            yield node.process.client


def run(client, *parts, until=lambda task: task["final"]):
    task = client.call(operations.send, "self/echo", parts=list(parts))
    return wait(client, task, until)


def wait(client, task, until):
    while not (task["final"] or until(task)):
        task = client.call(operations.wait, task["id"], wait_s=0.2)
    return task


@pytest.mark.parametrize(
    ("letter", "count"),
    [("a", 49_139), ("a", 49_140), ("a", 60_000), ("ø", 20_000), ('"', 30_000), ("€", 200_000)],
)
def test_text_comes_back_whole(client, letter, count):
    assert client.ask("self/echo", letter * count) == letter * count


@pytest.mark.parametrize("value", [{"vector": FLOATS}, FLOATS, {"zeros": [0] * 20_000}, []])
def test_data_comes_back_whole(client, value):
    assert client.request("self/echo", value) == value


def test_parts_and_the_lines_of_files_keep_their_references(client):
    file = client.upload(b"\0" * 70_000)
    parts = [{"text": "describe"}, client.upload("a" * 70_000), client.data_part(FLOATS), file]
    seen = json.loads(client.json_of(run(client, *parts)))
    assert seen["parts"] == parts
    _, text, data_line, file_line = seen["text"].split("\n")
    assert text == "a" * 70_000
    assert json.loads(data_line)["data"] == FLOATS
    assert json.loads(file_line) == file


def test_parts_that_only_fit_one_by_one_keep_their_order(client):
    text = client.text_of(run(client, {"text": "many"}))
    assert text.replace("\n", "") == "".join(letter * 20_000 for letter in "abcd")


def test_question_and_reply_can_be_long(client):
    task = run(client, {"text": "ask"}, until=lambda task: "INPUT" in task["state"].upper())
    client.call(operations.reply, task["id"], parts=[client.upload("b" * 70_000)])
    assert client.text_of(wait(client, task, lambda task: task["final"])) == "b" * 70_000


@pytest.mark.parametrize(("text", "why"), [("too large", "32 MiB"), ("not a number", "JSON")])
def test_result_that_cannot_be_sent_fails_the_task(client, text, why):
    assert why in run(client, {"text": text})["why"]
