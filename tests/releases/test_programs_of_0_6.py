"""Programs that release 0.7 broke give the same results as in release 0.6."""

import json
import os
import pty
import subprocess
import sys

import pytest
from jsonschema import Draft202012Validator

from tests.obedient_model import obedient_model
from tests.releases.nodes import TIMEOUT_S, Node, python_of
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow("releases"), needs_jail]

RATER = """
from dataclasses import dataclass
from typing import Any, Literal
import akshi

@dataclass
class Rating:
    stars: Literal[1, 2, 3]
    mood: Literal["", "glad"]
    details: Any

def rate(stars: Literal[1, 2, 3], mood: Literal["", "glad"], details: Any) -> str:
    return "rated"

def answer(task):
    return str(akshi.Assistant("Rate it.", tools=[rate], returns=Rating).run(task).stars)
"""
CONFIG = '[[agents]]\nname = "rater"\nsource = "rater.py"\ncapabilities.inference = true\n'
RATING = {"stars": 2, "mood": "", "details": [[[[1]]]]}


@pytest.fixture(params=["6627d3b8", None], ids=["0.6", "today"])
def node(request, tmp_path):
    node = Node(tmp_path / "home", python_of(request.param) if request.param else sys.executable)
    node.command("init")
    return node


def test_server_receives_the_whole_constraint_of_a_tool_and_an_answer(node):
    (node.home / "rater.py").write_text(RATER)
    with obedient_model() as model:
        model.reply_to = lambda _messages: {"content": json.dumps(RATING)}
        (node.home / "runtime.toml").write_text(f'[mesh]\nlisten = "off"\n{model.route}{CONFIG}')
        with node.running():
            assert node.ask("self/rater", "The soup.") == "2"
    (request,) = model.requests
    of_tool = request["tools"][0]["function"]["parameters"]
    of_answer = request["response_format"]["json_schema"]["schema"]
    values = (RATING, RATING | {"stars": 4}, RATING | {"mood": "sad"})
    for schema in (of_tool, of_answer):
        assert list(map(Draft202012Validator(schema).is_valid, values)) == [True, False, False]


def run_in_terminal(node, *words):
    """Run a command under a pseudo-terminal, and return its output and the input that it left."""
    ours, theirs = pty.openpty()
    try:
        os.write(ours, b"none\n")  # a question would read this line, instead of waiting forever
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), theirs)
        subprocess.run(node.argv(*words), **streams, check=True, timeout=TIMEOUT_S)
        os.write(ours, b"end\n")
        return os.read(ours, 65_536).decode(), os.read(theirs, 100).decode()
    finally:
        os.close(ours)
        os.close(theirs)


def test_complete_models_add_asks_nothing_under_a_pseudo_terminal(node):
    with (node.home / "runtime.toml").open("a") as config:
        config.write('[[agents]]\nname = "assistant"\nbuiltin = "assistant"\n')
        config.write("capabilities.inference = true\n")
    options = "--name paid --model m --no-key --no-test --default --price-in 1USD --price-out 2USD"
    shown, unread = run_in_terminal(
        node, "models", "add", "http://127.0.0.1:1/v1", *options.split()
    )
    assert unread == "none\n", shown
    assert "agents allow assistant --budget 2.00USD" in shown
