"""What worked on release 0.7 gives the same result after its home is upgraded."""

import json
import sys
from types import SimpleNamespace

import pytest

from tests.releases.assistant_home import ROUTE, call, scripted_model
from tests.releases.nodes import Node, python_of, wait_for
from tests.strict_providers import serving_providers

pytestmark = pytest.mark.slow("releases_extended")

OF_0_7 = "59b397eb"
BEFORE_PURGE = "The plumber is called Okonkwo."
AFTER_PURGE = "The plumber comes on Friday."
NOTE = "# Shopping\n\n- bread\n- tea\n- milk\n"
EDITED_LINES = ("bread", "milk", "Shopping")  # a distant line, the neighbor and the heading
RATER = """import akshi, typing

def rate(stars: typing.Literal[1, 2, 3], tags: list):
    return f"{stars} stars"

def answer(task):
    return akshi.Assistant("Rate it.", tools=[rate]).run(task)
"""
RATER_CONFIG = '[[agents]]\nname = "rater"\nsource = "rater.py"\ncapabilities.inference = true\n'


def old_node(work, model_url, agents=""):
    node = Node(work / "home", python_of(OF_0_7))
    node.command("init")
    config = f'[mesh]\nlisten = "off"\n{ROUTE}base_url = "{model_url}"\n{agents}'
    (node.home / "runtime.toml").write_text(config)
    return node


def chat(node, conversation, text):
    node.command("task", "send", "self/assistant", text, "--conversation", conversation)


def history(node, model, conversation):
    """Continue a conversation, and return what the model receives."""
    chat(node, conversation, "say Yes.")
    return json.dumps(model.prompts[-1])


def recall(node, model):
    def result():
        node.ask("self/assistant", call("recall", query="plumber"))
        text = model.prompts[-1][-1]["content"]
        return AFTER_PURGE in text and "still being indexed" not in text and text

    return wait_for(result)


def add_line(node, note):
    note.write_text(NOTE)
    node.ask("self/assistant", call("append_note", path=note.name, text="eggs"))
    assert note.read_text() == f"{NOTE}- eggs\n"


def check_undo_after_edit(node, note, word):
    note.write_text(note.read_text().replace(word, "other"))
    node.post("chat_command", target="self/assistant", name="undo", argument="older")
    assert note.read_text() == NOTE.replace(word, "other")


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory):
    """A home in which release 0.7 purged the assistant, added it again, and changed notes."""
    work = tmp_path_factory.mktemp("upgrade")
    notes = work / "notes"
    notes.mkdir()
    with scripted_model() as model:
        node = old_node(work, model.url)
        node.command("agents", "add", "assistant")
        with node.running():
            chat(node, "hidden", BEFORE_PURGE)
            for conversation in ("first", "second"):
                chat(node, conversation, f"This is the {conversation} topic.")
            node.command("agents", "remove", "assistant", "--purge", "--yes")
        node.command("agents", "add", "assistant", "--labels")
        node.command("memory", "on", "assistant")
        node.command("agents", "allow", "assistant", f"filesystem:{notes}", "--write")
        with node.running():
            chat(node, "visible", AFTER_PURGE)
            assert BEFORE_PURGE not in recall(node, model)
            assert "the first topic" in history(node, model, "first")
            for word in EDITED_LINES:
                add_line(node, notes / f"{word}.md")
                check_undo_after_edit(node, notes / f"{word}.md", word)
                add_line(node, notes / f"{word}.md")
        node.python = sys.executable
        with node.running():
            yield SimpleNamespace(node=node, model=model, notes=notes)


def test_conversation_from_before_a_purge_keeps_its_history(upgraded):
    assert "the second topic" in history(upgraded.node, upgraded.model, "second")


def test_recall_omits_a_conversation_from_before_a_purge(upgraded):
    assert BEFORE_PURGE not in recall(upgraded.node, upgraded.model)


def test_added_line_is_undone_after_an_edit_to_another_line(upgraded):
    for word in reversed(EDITED_LINES):
        check_undo_after_edit(upgraded.node, upgraded.notes / f"{word}.md", word)


@pytest.mark.parametrize("provider", ["gemini", "kimi"])
def test_tool_works_with_a_strict_model_that_a_gateway_has_renamed(tmp_path, provider):
    with serving_providers() as gateway:
        node = old_node(tmp_path, gateway.url(provider), RATER_CONFIG)
        (node.home / "rater.py").write_text(RATER)
        for python in (node.python, sys.executable):
            node.python = python
            with node.running():
                assert "2 stars" in node.ask("self/rater", call("rate", stars=2, tags=[]))
