"""The turns that release 0.8 recorded can be undone after an upgrade."""

import sys

import pytest

from tests.releases.assistant_home import ROUTE, call, scripted_model
from tests.releases.nodes import Node, python_of

pytestmark = pytest.mark.slow("releases_extended")

OF_0_8 = "68c61b45"
ASSISTANT = "self/assistant"


def undo(node):
    return str(node.post("chat_command", target=ASSISTANT, name="undo", argument="older"))


def test_recorded_note_and_reminder_are_undone_after_a_neighbor_was_reworded(tmp_path):
    note = tmp_path / "notes/list.md"
    note.parent.mkdir()
    note.write_text("- tea\n")
    with scripted_model() as model:
        node = Node(tmp_path / "home", python_of(OF_0_8))
        node.command("init")
        config = f'[mesh]\nlisten = "off"\n{ROUTE}base_url = "{model.url}"\n'
        (node.home / "runtime.toml").write_text(config)
        node.command("agents", "add", "assistant", "--labels")
        node.command("agents", "labels", "assistant", "--ask-less")
        node.command("agents", "allow", "assistant", f"filesystem:{note.parent}", "--write")
        with node.running():
            node.ask(ASSISTANT, call("set_reminder", text="Dentist", when="in 3 days"))
            for item in ("eggs", "jam"):
                node.ask(ASSISTANT, call("append_note", path="list", text=item))
            note.write_text("- green tea\n- eggs\n- jam\n")
            assert "Nothing was undone" in undo(node)
        node.python = sys.executable
        with node.running():
            undo(node)
            assert note.read_text() == "- green tea\n- jam\n"
            assert "Dentist" in undo(node)
            assert "Dentist" not in str(node.post("schedule_list"))
