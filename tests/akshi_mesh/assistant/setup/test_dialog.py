"""The dialog of `agents add assistant`, on a stopped node."""

import pytest

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.program.main import main
from tests.akshi_mesh.features.agents.terminal import terminal
from tests.promises import world

pytestmark = pytest.mark.slow


@pytest.fixture
def node():
    with world.directory() as directory:
        (directory / "my notes").mkdir()
        node = world.node(directory, "ann")
        node.must("agents", "add", "documents", "--cap", f"filesystem:{directory / 'my notes'}")
        yield node


def add_assistant(node, *answers):
    with terminal(*answers):
        assert main(["agents", "add", "assistant", "--home", str(node.home)]) == 0
    return assistant_of(node)


def assistant_of(node):
    specs = ConfigEdit(node.home / "runtime.toml").check().agents
    return next((spec for spec in specs if spec.name == "assistant"), None)


def test_dialog_grants_what_was_chosen_and_asks_again_after_a_mistake(node, capsys):
    notes = node.home.parent / "my notes"
    web = ("y", "ftp://search", "y", "http://localhost:8888")
    folder = ("/no/such/folder", f"'{notes}'")
    spec = add_assistant(
        node, *web, *folder, "y", "self/typo", "all", "y", "Berln", "EST", "berlin"
    )
    assert [rule.is_web for rule in spec.endpoints] == [True]
    assert spec.filesystem_allowed == spec.filesystem_writable == (str(notes),)
    assert spec.timezone == "Europe/Berlin"
    assert spec.memory
    assert spec.shared_memory
    assert spec.peers_allowed == ("self/research", "self/documents")
    assert spec.labels.allow == ("send self/documents if documents",)
    (pin,) = spec.peer_descriptions
    assert pin.description
    err = capsys.readouterr().err
    assert err.count("error:") == 3
    assert 'did you mean "Europe/Berlin"' in err


def test_dialog_grants_nothing_by_default(node):
    spec = add_assistant(node, "", "", "", "", "")
    assert spec.capabilities == {"inference", "mcp"}
    assert spec.timezone == "local"


def test_interrupted_dialog_keeps_the_earlier_answers(node):
    spec = add_assistant(node, "y", "", KeyboardInterrupt())
    assert (len(spec.endpoints), spec.memory) == (1, False)


def test_cap_option_grants_a_tool_without_a_dialog(node):
    invalid = node.type("agents", "add", "assistant", "--cap", "a2a:desktop")
    assert (invalid.code, assistant_of(node)) == (2, None)
    added = node.must("agents", "add", "assistant", "--cap", "a2a:desktop/coder")
    assert assistant_of(node).peers_allowed == ("desktop/coder",)
    assert "no trusted node is named desktop" in added.err
    assert assistant_of(node).labels is not None
