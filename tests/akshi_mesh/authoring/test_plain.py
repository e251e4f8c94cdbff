"""`--plain` in a virtual environment whose Python is older than the node's."""

import subprocess
from pathlib import Path

import pytest

from akshi_mesh.authoring.plain import PlainAgent, PlainOutcome

pytestmark = pytest.mark.slow("processes")
SYSTEM_PYTHON = Path("/usr/bin/python3")


@pytest.fixture
def old_python() -> Path:
    is_old = "import sys; sys.exit(not (3, 10) <= sys.version_info < (3, 14))"
    if not SYSTEM_PYTHON.exists() or subprocess.call([SYSTEM_PYTHON, "-c", is_old]):
        pytest.skip("the system has no Python 3.10 to 3.13")
    return SYSTEM_PYTHON


def run(agent: PlainAgent) -> PlainOutcome:
    return agent.run([{"text": "tea"}], "did:key:zOwner", lambda *_: ("ok", ""), {})


def test_sdk_agent_on_an_old_python_is_told_which_version_it_needs(tmp_path, old_python):
    (tmp_path / "agent.py").write_text("def answer(task):\n    return task.text\n")
    assert "needs Python 3.14 or later" in run(PlainAgent(tmp_path, old_python)).failure


def test_program_runs_on_an_old_python(tmp_path, old_python):
    program = "import akshi_agent\nakshi_agent.serve(lambda task: task.text.upper())\n"
    (tmp_path / "main.py").write_text(program)
    agent = PlainAgent(tmp_path, old_python, (str(old_python), "main.py"))
    assert run(agent) == PlainOutcome([{"text": "TEA"}])
