"""`agents add` detects a project's type from its files, without running any of them."""

import subprocess
import sys
from pathlib import Path

import pytest

from akshi_mesh.authoring.project import needs_process, recognise
from akshi_mesh.errors import UsageError
from tests.akshi_mesh.features.agents.project_files import write

pytestmark = pytest.mark.slow("processes")

VENV = {".venv/bin/python3": "#!"}
NODE = {"node_modules/.bin/node": "#!"}


@pytest.mark.parametrize(
    ("files", "given", "kind", "command"),
    [
        (VENV | {"main.py": "import langgraph"}, "", "Python", "python3 main.py"),
        (VENV | {"a.py": "import akshi_agent\ndef answer(t): 1"}, "a.py", "Python", "python3 a.py"),
        (
            {"pyproject.toml": "project.scripts.go = 'a:b'", ".venv/bin/go": "#!"},
            "",
            "Python",
            "go",
        ),
        (
            NODE | {"package.json": '{"scripts":{"start":"node a.js -q"}}'},
            "",
            "Node",
            "node a.js -q",
        ),
        (NODE | {"package.json": '{"bin":{"a":"b.js"}}', "b.js": ""}, "", "Node", "node b.js"),
        (NODE | {"package.json": '\ufeff{"main":"b.js"}', "b.js": ""}, "", "Node", "node b.js"),
        (NODE | {"package.json": "[]", "a.mjs": ""}, "a.mjs", "Node", "node a.mjs"),
        (
            {"agent.py": "class A: 1", "__main__.py": "", "pyproject.toml": ""},
            "",
            "Python",
            "python3 __main__.py",
        ),
        ({"agent.py": "class A: 1", "main.py": "input()"}, "", "Python", "python3 main.py"),
        ({"app/__main__.py": "", "requirements.txt": ""}, "", "Python", "python3 -m app"),
        (
            NODE | {"package.json": '{"scripts":{"start":"npm run go","go":"tsc && node d/a.js"}}'},
            "",
            "Node",
            "node d/a.js",
        ),
        (
            NODE
            | {"package.json": '{"scripts":{"dev":"A=1 tsx a.ts"}}', "node_modules/.bin/tsx": "#!"},
            "",
            "Node",
            "env A=1 node node_modules/.bin/tsx a.ts",
        ),
        ({"clerk": "\x7fELF"}, "clerk", "binary", "./clerk"),
        ({"clerk": "\x7fELF", "README": ""}, "", "binary", "./clerk"),
    ],
)
def test_recognise_detects_project_kind_and_command(
    tmp_path: Path, files: dict[str, str], given: str, kind: str, command: str
) -> None:
    source = write(tmp_path, files) / given
    assert needs_process(source)
    project = recognise(source)
    assert kind in project.kind
    assert (project.folder, " ".join(project.command)) == (tmp_path, command)


@pytest.mark.parametrize("text", ["def answer(task): 1", "import akshi", "from a import answer"])
def test_wasm_compatible_agent_needs_no_process(tmp_path: Path, text: str) -> None:
    assert not needs_process(write(tmp_path, VENV | {"agent.py": text}))


def test_directory_with_two_agents_names_their_files(tmp_path: Path) -> None:
    agents = dict.fromkeys(("quotes.py", "orders.py"), "def answer(task): ...")
    with pytest.raises(UsageError, match=r"file: orders\.py, quotes\.py$") as refused:
        recognise(write(tmp_path, {**agents, "shop.py": "", "pyproject.toml": ""}))
    assert str(tmp_path / "orders.py") in refused.value.hint


@pytest.mark.parametrize(
    ("files", "given", "why"),
    [
        ({"clerk": "\x7fELF", "taxes.pdf": ""}, "clerk", "its own directory"),
        ({"a": "#!", "b": "#!"}, "", "--command"),
        ({"package.json": '{"scripts":{"start":"node a; b"},"main":"\\u0000"}'}, "", "--command"),
        ({"package.json": '{"dependencies":{"a":"1"}}'}, "", "not installed"),
        ({"pyproject.toml": "project.scripts.go = 'a b'"}, "", "--command"),
        ({"package.json": "[" * 99_999}, "", "package.json: "),
        ({"pyproject.toml": "["}, "", "pyproject.toml line 1: not toml"),
    ],
)
def test_recognise_explains_refusal_without_install_hint(
    tmp_path: Path, files: dict[str, str], given: str, why: str
) -> None:
    with pytest.raises(UsageError, match=why) as refused:
        recognise(write(tmp_path, files) / given)
    assert not refused.value.hint, "no installer is safe to paste for the project of a stranger"


def test_project_script_runs_without_installing_project(tmp_path: Path) -> None:
    settings = "project.scripts.go = 'a.b:run'\nproject.dependencies = ['loud>=1', 'plain']"
    files = {"pyproject.toml": settings, "src/a/b.py": "def run(): return 7"}
    project = recognise(write(tmp_path, files))
    assert list(map(str, project.requirements.wanted)) == ["loud>=1", "plain"]
    started = (sys.executable, *project.command[1:])
    assert subprocess.run(started, cwd=tmp_path, check=False).returncode == 7


def test_uses_scans_only_project_sources(tmp_path: Path) -> None:
    own = {"main.py": "get('https://shop.example/a', 'https://api.openai.com/v1')"}
    project = recognise(write(tmp_path, VENV | own | {".venv/a.py": "'https://other.example'"}))
    assert project.uses() == {"inference": (), "http_fetch": ("shop.example",)}


def test_folder_with_relative_imports_runs_as_package(tmp_path: Path) -> None:
    files = {"__main__.py": "from .agent import CODE\nexit(CODE)", "agent.py": "CODE = 7"}
    started = (sys.executable, *recognise(write(tmp_path, files)).command[1:])
    assert subprocess.run(started, cwd=tmp_path, check=False).returncode == 7
