"""A coding agent cannot call the tools of a server, so it is given none."""

from types import SimpleNamespace

import pytest

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import UsageError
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


def test_to_name_it_is_refused_unless_its_owner_has_connected_it(edit_of):
    edit = edit_of(CODER + ASSISTANT + SERVER)
    with pytest.raises(UsageError, match="coder is a coding agent"):
        steps._agent(edit, "coder")
    with pytest.raises(UsageError, match="coder is a coding agent"):
        steps.give(SimpleNamespace(config_path=edit.path), "assistant", "files", "coder")
    assert steps._agent(edit_of(CODER + SERVER), "coder") == "coder"
