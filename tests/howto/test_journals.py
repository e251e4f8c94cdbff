"""The guide to shared journals runs the field stations example as it is written."""

import os
from contextlib import ExitStack

import pytest

from tests.howto.page import File, Page
from tests.howto.workbench import ROOT, Workbench, ports_for
from tests.promises import world

pytestmark = pytest.mark.slow

EXAMPLE = ROOT / "examples" / "field_stations"
PAGE = Page.read(
    ROOT / "docs/howto/journals.md",
    "Collect readings from field stations",
    "Continue after a bad entry",
    "Follow a journal from a program",
)


def test_guide_shows_the_examples_agent():
    agent = (EXAMPLE / "monitor.py").read_text()
    assert PAGE.files["monitor.py"] == agent
    assert len(agent.splitlines()) <= 25


def test_guide_works_as_written(monkeypatch):
    monkeypatch.setenv("PATH", f"{ROOT / '.venv/bin'}{os.pathsep}{os.environ['PATH']}")
    ports, reserved = ports_for([PAGE])
    with world.directory() as directory, ExitStack() as stack:
        for port in reserved:
            stack.enter_context(port)
        monkeypatch.chdir(directory)
        bench = Workbench(PAGE, directory, ports)
        stack.callback(bench.close)
        bench.do(File("alarm_service.py", (EXAMPLE / "alarm_service.py").read_text()))
        for step in PAGE.steps:
            bench.do(step)
