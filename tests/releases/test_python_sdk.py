"""A project that the previous release created still passes its tests, and builds."""

import shutil
import subprocess
import sys

import pytest

from tests import cached_compilers
from tests.releases.nodes import PREVIOUS, ROOT, Node, python_of
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow("releases", first=True), needs_jail]

TOOLS = ROOT / ".venv-agents/bin"
needs_compiler = pytest.mark.skipif(
    not (TOOLS / "componentize-py").exists(), reason="componentize-py is missing: make agents"
)
TYPED = """import akshi, gc, tomllib

@akshi.typed
def answer(text: str) -> None:
    gc.collect()  # reads the clock
    tomllib.loads("number = 1.5")  # has a lazy import
    akshi.task.attach({"text": text.upper()})

WitWorld = akshi.agent(answer)
"""


def new_project(folder, python=sys.executable):
    node = Node(folder.with_name("home"), python)
    node.command("agents", "new", "old", "--lang", "python", "--dir", folder)
    return folder


def answer_of_component(project, input_schema=None):
    """Build a project, and return its answer on a node."""
    node = Node(project.with_name("home"))
    with pytest.MonkeyPatch.context() as monkeypatch:
        cached_compilers.use_tools(monkeypatch, project.parent)
        node.command("agents", "build", project)
    node.command("init")
    # test_project_templates.py checks that a node can compile such a component.
    cached_compilers.precompile(project / "old.wasm", node.home)
    agent = f'[[agents]]\nname = "old"\nwasm_path = "{project}/old.wasm"\nlimits.memory_mb = 64\n'
    (node.home / "runtime.toml").write_text(f'[mesh]\nlisten = "off"\n{agent}')
    with node.running():
        answer = node.ask("self/old", "to be")
        assert node.post("agents_show", agent="old").get("input_schema") == input_schema
        return answer


@pytest.mark.job("releases_extended")
@needs_compiler
def test_typed_component_has_its_schema(tmp_path):
    project = new_project(tmp_path / "project")
    (project / "agent.py").write_text(TYPED)
    assert answer_of_component(project, {"type": "string"}) == "TO BE"


@pytest.mark.parametrize("is_refreshed", [False, True], ids=["own SDK", "new SDK copied over it"])
def test_project_of_the_release_passes_its_tests(is_refreshed, tmp_path):
    project = new_project(tmp_path / "project", python_of(PREVIOUS))
    if is_refreshed:
        shutil.copytree(new_project(tmp_path / "new") / "sdk", project / "sdk", dirs_exist_ok=True)
    subprocess.run([sys.executable, "-m", "unittest"], cwd=project, check=True)
    assert "3 passed" in Node(tmp_path / "home").command("agents", "test", project)


@pytest.mark.job("releases_extended")
@needs_compiler
def test_project_of_the_release_builds(tmp_path):
    project = new_project(tmp_path / "project", python_of(PREVIOUS))
    assert answer_of_component(project) == "2 words, not noted: capability-denied"
