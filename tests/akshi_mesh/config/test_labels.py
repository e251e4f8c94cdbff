"""[agents.labels] of runtime.toml, and the `world` of an MCP server."""

import pytest

from sandbox.agent_spec import fingerprint
from sandbox.rules.labels import LabelRules
from tests.akshi_mesh.config.reading import AGENT, read, wrong

SERVER = '[[agents.mcp_servers]]\nname = "s"\nargv = ["s"]\ntools = ["*"]\n'
NOTES = '[agents.filesystem]\nallowed = ["/srv/notes"]\n'


def test_agent_without_labels_section_keeps_its_fingerprint():
    (agent,) = read(AGENT + SERVER).agents
    assert agent.labels is None
    assert b"labels" not in fingerprint(agent)
    assert b"world" not in fingerprint(agent)


def test_empty_labels_section_enables_labels():
    (agent,) = read(AGENT + "[agents.labels]\n" + SERVER + 'world = "own"').agents
    assert agent.labels == LabelRules()
    assert agent.mcp_servers[0].world == "own"


@pytest.mark.parametrize(
    ("text", "part"),
    [
        ('[agents.labels]\ntrusted = ["notes"]', "trusted: expected files:/FOLDER"),
        ("[agents.labels]\nalow = []", "did you mean 'allow'"),
        ("labels = true", "expects a table"),
        (SERVER + 'world = "mine"', '"own" or "web" or "both"'),
    ],
)
def test_invalid_label_setting_error_suggests_fix(text, part):
    assert part in str(wrong(AGENT + text))


def test_remote_agent_cannot_have_labels():
    text = '[[agents]]\nname = "a"\nurl = "https://a.example"\n[agents.labels]'
    assert "cannot see what its server reads" in str(wrong(text))


@pytest.mark.parametrize("key", ["trusted", "public"])
@pytest.mark.parametrize("written", ["/srv/notes", "/srv/notes/inbox"])
def test_label_rule_for_directory_writable_by_mcp_server_is_rejected(key, written):
    mine = f'{AGENT}{NOTES}[agents.labels]\n{key} = ["files:/notes"]\n'
    other = f'[[agents]]\nname = "other"\n{SERVER}write = ["{written}"]'
    assert "MCP server other/s may write in files:/notes" in str(wrong(mine + other))
    read(mine + other.replace(written, "/srv/notes-2"))


def test_label_for_unavailable_source_gets_note():
    config = read(f'{AGENT}{NOTES}[agents.labels]\ntrusted = ["files:/note"]')
    assert any("'files:/note' has no effect" in str(note) for note in config.notes)


def test_labels_false_turns_labels_off():
    (agent,) = read(AGENT + "labels = false").agents
    assert agent.labels is None


@pytest.mark.parametrize("builtin", ["assistant", "documents", "research"])
@pytest.mark.parametrize(("line", "expected"), [("", LabelRules()), ("labels = false", None)])
def test_builtin_with_a_model_has_labels_unless_it_says_false(builtin, line, expected):
    (agent,) = read(f'[[agents]]\nname = "a"\nbuiltin = "{builtin}"\n{line}').agents
    assert agent.labels == expected
