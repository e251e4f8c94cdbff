"""A coding agent uses its own tools, so it gets a server only by its name."""

from types import SimpleNamespace

import pytest

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.features.mcp.adding import steps

CODER = '[[agents]]\nname = "coder"\nprotocol = "acp"\n'
SERVER = '[[agents.mcp_servers]]\nname = "files"\nurl = "https://tools.example/mcp"\n'
ASSISTANT = '[[agents]]\nname = "assistant"\nbuiltin = "assistant"\n'


@pytest.fixture
def edit_of(tmp_path):
    def written(text):
        (tmp_path / "runtime.toml").write_text(text)
        return ConfigEdit(tmp_path / "runtime.toml")

    return written


def test_it_is_no_choice_for_a_new_server(edit_of):
    assert steps._agent(edit_of(CODER + ASSISTANT), None) == "assistant"
    assert steps.needs_assistant(edit_of(CODER), None)


def test_an_owner_who_names_it_is_warned_unless_it_has_a_server(edit_of):
    edit, notes = edit_of(CODER + ASSISTANT), []
    dialog = SimpleNamespace(note=lambda text, hint: notes.append(text))
    assert steps._agent(edit, "coder") == "coder"
    for name in ("coder", "assistant"):
        steps._warn_of_coding_agent(edit, name, dialog)
    steps._warn_of_coding_agent(edit_of(CODER + SERVER), "coder", dialog)
    assert [note.partition(":")[0] for note in notes] == ["coder is a coding agent"]
