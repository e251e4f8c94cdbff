"""Agents and projects that were written for the Python SDK of release 0.6 or 0.7 still work."""

import json
import shutil
import subprocess
import sys

import pytest

from sandbox.runtimes.python.source import sdk_source
from tests import cached_compilers
from tests.releases.nodes import ROOT, VERSIONS, Node, installed, oldest_and_newest, python_of
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow("releases", first=True), needs_jail]

RELEASE = "6627d3b8"
TOOLS = ROOT / ".venv-agents/bin"
needs_compiler = pytest.mark.skipif(
    not (TOOLS / "componentize-py").exists(), reason="componentize-py is missing: make agents"
)
# Prints the public names in each module of an SDK, except for those from the standard library.
LIST_NAMES = """
import importlib, inspect, json, pathlib, sys
sys.path.append(sys.argv[1])
import akshi_testing
akshi_testing.install()
def is_ours(value):
    has_origin = inspect.isclass(value) or inspect.isfunction(value)
    return value.__module__.startswith("akshi") if has_origin else not inspect.ismodule(value)
folder = pathlib.Path(sys.argv[1])
paths = (path.relative_to(folder).with_suffix("") for path in folder.glob(sys.argv[2]))
modules = {".".join(path.parts).removesuffix(".__init__") for path in paths} - {"akshi_testing"}
print(json.dumps({
    module: [
        name for name, value in vars(importlib.import_module(module)).items()
        if not name.startswith("_") and is_ours(value)
    ]
    for module in sorted(modules, reverse=True)
}))
"""
ANSWER = """
import akshi, akshi_assistant_tools

def answer(task):
    assert akshi_assistant_tools.Tool is akshi.Tool
    return "imported"

WitWorld = akshi.agent(answer)
"""
# Building a component is slow, so the same one also shows that a component can be typed.
AS_TYPED = """
@akshi.typed
def typed_answer(text: str, task: akshi.Task) -> None:
    akshi.task.attach({"text": answer(task)})

WitWorld = akshi.agent(typed_answer)
"""
TEST = """
import akshi_testing

def test_it():
    assert akshi_testing.ask("agent.py", "hi") == "imported"
"""
# Prints the host calls of a built-in assistant that uses each of the node's functions for it.
LIST_CALLS = """
import json, sys
from sandbox.builtin import FOLDER
from sandbox.builtin.assistant import settings
from sandbox.runtimes.python.source import SDK
sys.path.append(str(SDK))
import akshi_testing
akshi_testing.install()
for name in ("HAS_DATE", "TOOL_HISTORY", "SUMMARIZE", "SHOW_STEPS", "GRANT_TOOLS", "MEMORY"):
    setattr(settings, name, True)
wanted = [
    ("schedule", {"text": "ø", "when": "in 1h"}), ("list_schedules", {}),
    ("cancel_schedule", {"id": "r1"}), ("read_skill", {"name": "a"}),
    ("remember", {"fact": "ø"}), ("forget", {"fact": "ø"}),
]
def prompt(request):
    calls = [{"id": name, "name": name, "arguments": json.dumps(given)} for name, given in wanted]
    wanted.clear()
    return json.dumps({"text": "Done.", "model": "m", "finish": "stop", "tool_calls": calls})
def fetch(request):
    results = {
        "grants": {"has_schedules": True, "skills": {"a": "b"}}, "record-step": 1,
        "skill": {"text": "c", "files": []}, "load-tool-history": {},
    }
    result = results.get(json.loads(request)["url"].rpartition("/")[2], "text")
    return json.dumps({"status": 200, "headers": {}, "url": "", "body": json.dumps(result)})
host = akshi_testing.host({"inference.prompt": prompt, "http-fetch.fetch": fetch})
akshi_testing.ask(str(FOLDER / "assistant/agent.py"), "Go.", history=["Hello.", "Hi."])
print(*host.calls, sep="\\n")
"""


@pytest.fixture(scope="module")
def importer():
    """The source of an agent that imports every name from every module of the release's SDK."""
    command = [python_of(RELEASE), "-I", "-c", LIST_NAMES, installed(RELEASE) / "sandbox/sdk"]
    names = json.loads(subprocess.check_output([*command, "*.py"]))
    assert len(names) == 21
    assert "PageReader" in names["akshi_web_tools"]
    lines = [f"from {module} import {', '.join(found)}" for module, found in names.items()]
    return "\n".join([*lines, ANSWER])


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


@pytest.mark.parametrize("options", [(), ("--plain",)], ids=["sandbox", "plain"])
def test_agent_imports_every_name_under_its_old_module(importer, options, tmp_path):
    (tmp_path / "agent.py").write_text(importer)
    (tmp_path / "test_agent.py").write_text(TEST)
    assert "1 passed" in Node(tmp_path / "home").command("agents", "test", tmp_path, *options)


@needs_compiler
def test_component_imports_every_name_under_its_old_module(importer, tmp_path):
    project = new_project(tmp_path / "project")
    (project / "agent.py").write_text(importer + AS_TYPED)
    assert answer_of_component(project, {"type": "string"}) == "imported"


@pytest.mark.parametrize("is_refreshed", [False, True], ids=["own SDK", "new SDK copied over it"])
def test_project_of_the_release_passes_its_tests(importer, is_refreshed, tmp_path):
    project = new_project(tmp_path / "project", python_of(RELEASE))
    if is_refreshed:
        shutil.copytree(new_project(tmp_path / "new") / "sdk", project / "sdk", dirs_exist_ok=True)
    (project / "importer.py").write_text(importer)
    with (project / "test_agent.py").open("a") as tests:
        tests.write("import importer\n")
    subprocess.run([sys.executable, "-m", "unittest"], cwd=project, check=True)
    assert "3 passed" in Node(tmp_path / "home").command("agents", "test", project)


@needs_compiler
def test_project_of_the_release_builds(tmp_path):
    project = new_project(tmp_path / "project", python_of(RELEASE))
    assert answer_of_component(project) == "2 words, not noted: capability-denied"


def test_assistant_makes_the_same_host_calls_apart_from_one_schema():
    old, new = (
        subprocess.check_output([python, "-I", "-c", LIST_CALLS], text=True)
        for python in (python_of(RELEASE), sys.executable)
    )
    assert all(f"internal/{path}" in old for path in ("skill", "forget", "cancel-schedule"))
    assert new == old.replace('{"enum": ', '{"type": "string", "enum": ')


SINCE_0_7 = list(VERSIONS)[list(VERSIONS).index("59b397eb") :]


@pytest.mark.parametrize("release", oldest_and_newest(SINCE_0_7, others=pytest.mark.job("night")))
def test_sdk_has_every_name_of_release(release, tmp_path):
    command = [
        python_of(release),
        "-I",
        "-c",
        LIST_NAMES,
        installed(release) / "sandbox/sdk/python",
    ]
    names = json.loads(subprocess.check_output([*command, "**/*.py"]))
    assert "portable" in names["akshi_schema"]
    lines = [f"from {module} import {', '.join(found)}" for module, found in names.items() if found]
    (tmp_path / "agent.py").write_text("\n".join([*lines, ANSWER]))
    (tmp_path / "test_agent.py").write_text(TEST)
    assert "1 passed" in Node(tmp_path / "home").command("agents", "test", tmp_path, "--plain")


def test_sdk_reserves_no_new_module_name():
    """An agent's own module of such a name would be refused."""
    folders = ("sandbox/sdk", "sandbox/runtimes/python/guest")
    old = {path.stem for name in folders for path in (installed(RELEASE) / name).glob("akshi*.py")}
    new = {name.partition(".")[0] for name in json.loads(sdk_source().order)["modules"]}
    assert new == old - {"akshi_testing"}
