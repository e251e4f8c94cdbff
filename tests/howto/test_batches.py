"""The README of the support tickets example works as it is written."""

import os
from contextlib import ExitStack

import pytest

from tests.howto.page import Page
from tests.howto.workbench import ROOT, Workbench, ports_for
from tests.promises import world

pytestmark = pytest.mark.slow

PAGE = Page.read(ROOT / "examples" / "tickets" / "README.md")


@pytest.mark.parametrize("name", ["triage.py", "tickets.csv"])
def test_readme_shows_the_examples_files(name):
    assert PAGE.files[name] == (ROOT / "examples" / "tickets" / name).read_text()


def test_readme_works_as_written(monkeypatch):
    monkeypatch.setenv("PATH", f"{ROOT / '.venv/bin'}{os.pathsep}{os.environ['PATH']}")
    ports, reserved = ports_for([PAGE])
    with world.directory() as directory, ExitStack() as stack:
        for port in reserved:
            stack.enter_context(port)
        monkeypatch.chdir(directory)
        bench = Workbench(PAGE, directory, ports)
        stack.callback(bench.close)
        for step in PAGE.steps:
            bench.do(step)
