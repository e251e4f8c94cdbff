"""A newcomer reaches pydantic and NumPy by following the guide, or only the errors."""

import os
import re
import shlex
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from tests.cli.runner import run
from tests.environments import real_wheels, use_wheels
from tests.howto.page import Page, Step
from tests.howto.workbench import ROOT, Workbench
from tests.promises import world
from tests.readme import AGENT, BLOCKS

pytestmark = pytest.mark.slow("extended")

WITH_LIBRARIES = (
    AGENT.replace("from dataclasses import dataclass", "import numpy\nimport pydantic")
    .replace("@dataclass\nclass Parcel:", "class Parcel(pydantic.BaseModel):")
    .replace("parcel.weight_kg *", "numpy.ceil(parcel.weight_kg) *")
)
LOOKS_AROUND = """\
import os
def answer(task):
    return repr([os.listdir(), os.path.exists(task.text), os.path.exists("../alice")])
"""


@pytest.fixture
def folder(monkeypatch):
    with world.directory() as folder:
        monkeypatch.chdir(folder)
        monkeypatch.setenv("AKSHI_HOME_DIR", str(folder / "home"))
        monkeypatch.setenv("PATH", f"{ROOT / '.venv/bin'}{os.pathsep}{os.environ['PATH']}")
        monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
        use_wheels(monkeypatch, folder / "wheels", real_wheels())
        yield folder


def must(command):
    code, out, errors = run(command)
    assert code == 0, errors
    return out


def follow_hint(errors):
    """Do what the last hint says, and return its command and that command's output."""
    assert "numpy and pydantic" in errors
    assert "one kernel bug" in errors
    *steps, command = re.findall(r"hint: (.*)", errors)[-1].split(", then: ")
    for step in steps:
        names, file = re.fullmatch(r"add (.*) to (.*)", step).groups()
        Path(file).write_text(names.replace(" and ", "\n"))
    return command, must(command)


def readme_command(words):
    (line,) = (line for block in BLOCKS for line in block.splitlines() if words in line)
    return shlex.join(shlex.split(line, comments=True))


def test_errors_lead_the_readme_agent_to_pydantic_and_numpy(folder):
    alice, bob = (world.node(folder, name) for name in ("alice", "bob"))
    source = folder / "shipping.py"
    source.write_text(AGENT)
    must(readme_command("agents add shipping.py"))
    reload = "akshi-node agents reload shipping --approve --home alice"
    send = readme_command("task send alice/shipping").replace(": 3", ": 3.5")
    with world.running(alice, bob):
        alice.trust(bob, "a2a:shipping")
        bob.trust(alice)
        assert "17.5" in must(send)

        source.write_text(WITH_LIBRARIES)
        code, _, errors = run(reload)
        assert code == 2
        assert errors.endswith("agents reload shipping --approve --tier 2\n")
        assert "17.5" in must(send)  # the old code keeps running
        dev = f"{readme_command('agents dev shipping.py')} --name draft --home alice"
        assert "6.0" in follow_hint(run(dev)[2])[1]
        code, _, errors = run(reload)
        assert code == 2
        command, _ = follow_hint(errors)
        assert command == "akshi-node --home alice agents reload shipping --approve --tier 2"
        assert "20.0" in must(send)

        source.write_text(LOOKS_AROUND)
        must(reload)
        for node in (alice, bob):
            seen = bob.ask("alice/shipping", str(node.home / "security"))
            assert seen["text"] == "[['shipping.py'], False, False]"


def test_guide_works_as_written(folder):
    page = Page.read(ROOT / "docs/howto/libraries.md", "Use NumPy and pydantic")
    must("akshi-node init")
    with closing(Workbench(page, folder, {})) as bench:
        for step in page.steps:
            if isinstance(step, Step) and " agents test " in step.typed:
                bench.do(Step(f"{step.typed} 2>&1", step.printed))  # pytest needs its own process
            else:
                bench.do(step)


@pytest.mark.job("night")
def test_commands_that_new_suggests_work(folder):
    must("akshi-node init")
    _, _, notes = run("akshi-node agents new median --lang python --tier 2 --dir project")
    test, add = re.findall(r": (akshi-node .*)", notes)
    assert "1 passed" in subprocess.check_output(shlex.split(test), text=True)
    assert "median: " in must(add)
