"""`agents add documents` grants only the required capabilities, and runs built-in code."""

import json
import tomllib
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from akshi_mesh.assistant.setup.builtin import is_builtin
from akshi_mesh.cli.agent_choices import Choices
from akshi_mesh.config.load import load_config
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.features.agents.service import module_problem
from akshi_mesh.program.main import main
from sandbox.runtimes.python.source import agent_source
from tests.promises import world

ADD = ("agents", "add", "documents")


@pytest.fixture
def user(monkeypatch, capsys):
    with world.directory() as home:
        monkeypatch.chdir(home)
        monkeypatch.setenv("HOME", str(home))
        monkeypatch.setenv("AKSHI_HOME_DIR", str(home / "node"))
        (home / "My Papers").mkdir()

        def type_(*argv: str) -> tuple[int, str]:
            return main(list(argv)), "".join(capsys.readouterr())

        assert type_("init")[0] == 0
        yield SimpleNamespace(home=home, config=home / "node" / "runtime.toml", type=type_)


def test_add_documents_grants_required_capabilities_and_hints_next_step(user) -> None:
    code, said = user.type(*ADD, "--cap", "filesystem:~/My Papers")
    assert code == 0
    assert tomllib.loads(user.config.read_text())["agents"] == [
        {
            "name": "documents",
            "builtin": "documents",
            "capabilities": {"filesystem": True, "database": True, "inference": True},
            "filesystem": {"allowed": [str(user.home / "My Papers")]},
        }
    ]
    for words in ("read your documents in /", "database, to", "inference, to", "models add"):
        assert words in said
    assert "agents allow documents" in user.type(*ADD, "--cap", "filesystem:~")[1]
    assert user.type(*ADD, "--cap", "filesystem:~", "--name", "all")[0] == 0
    assert load_config(user.config, home=user.config.parent).agents[1].filesystem_allowed == (
        str(user.home),
    )
    assert "is built into every node" in user.type("agents", "pack", "documents")[1]
    assert user.type("agents", "remove", "documents", "--purge", "--yes")[0] == 0


@pytest.mark.parametrize(
    ("options", "why"),
    [
        ((), "--cap filesystem:DIR"),
        (("--cap", "filesystem"), "--cap filesystem:DIR"),
        (("--cap", "filesystem:Papers"), "Papers is not a directory"),
        (("--cap", "filesystem:.", "--cap", "http_fetch"), "does not use http_fetch"),
        (("--cap", "filesystem:.", "--tier", "2"), "runs in tier 1"),
    ],
)
def test_invalid_documents_options_are_reported_and_write_nothing(user, options, why) -> None:
    before = user.config.read_bytes()
    code, said = user.type(*ADD, *options)
    assert (code, user.config.read_bytes()) == (2, before)
    assert why in said


@pytest.mark.parametrize(
    ("file", "word", "is_ours"),
    [
        ("documents.py", "documents.py", False),
        ("documents.py", "documents", True),
        ("documents", "documents", False),
        ("documents/agent.py", "documents", False),
        ("documents/package.json", "documents", False),
        ("documents/lease.pdf", "documents", True),
        ("documents/lease.pdf", "./documents", False),
    ],
)
def test_user_agent_takes_precedence_over_builtin_name(
    tmp_path, monkeypatch, file, word, is_ours
) -> None:
    monkeypatch.chdir(tmp_path)
    Path(file).parent.mkdir(exist_ok=True)
    Path(file).write_text("def answer(task): ...")
    assert is_builtin(word, Choices("")) is is_ours


def test_builtin_code_change_needs_no_approval(user) -> None:
    user.type(*ADD, "--cap", "filesystem:My Papers")
    (spec,) = load_config(user.config, home=user.config.parent).agents
    assert "sandbox.builtin.documents.search" in json.loads(agent_source(spec).order)["modules"]
    assert module_problem(spec, file_cid(spec), approved="an earlier one") is None
    assert module_problem(replace(spec, builtin=""), file_cid(spec), approved="an earlier one")


@pytest.mark.parametrize(
    ("lines", "why"),
    [
        ('builtin = "../sdk"', "expected one of"),
        ('builtin = "documents"\nsource = "mine.py"', "mutually exclusive"),
        ('builtin = "documents"\nurl = "https://example.org"', "mutually exclusive"),
    ],
)
def test_config_rejects_builtin_with_foreign_code(user, lines, why) -> None:
    user.config.write_text(f'[[agents]]\nname = "a"\n{lines}\n')
    code, said = user.type("config", "check")
    assert code != 0
    assert why in said


def test_allow_with_an_empty_folder_does_not_grant_the_working_directory(user) -> None:
    """An unset shell variable in `filesystem:$NOTES` leaves the folder empty."""
    assert user.type("agents", "add", "assistant")[0] == 0
    code, said = user.type("agents", "allow", "assistant", "filesystem:")
    (assistant,) = load_config(user.config, home=user.config.parent).agents
    assert assistant.filesystem_allowed == ()
    assert code == 0
    assert "has no effect" in said
