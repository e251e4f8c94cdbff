"""The guide's typed agent and the example of two companies work as they are written."""

import os
import shutil
from contextlib import ExitStack

import pytest

from tests.howto.page import Page
from tests.howto.workbench import ROOT, Workbench, ports_for
from tests.promises import world

pytestmark = pytest.mark.slow

GUIDE = ROOT / "docs/howto/agents.md"
EXAMPLE = ROOT / "examples/two_companies/README.md"


@pytest.mark.parametrize(
    ("path", "headings"),
    [
        pytest.param(GUIDE, ["Validate the input and the result"], id="guide"),
        pytest.param(EXAMPLE, [], id="example", marks=pytest.mark.job("night")),
    ],
)
def test_page_works_as_written(path, headings, monkeypatch):
    """This uses the editable install of `make install`. tests/test_install.py uses the wheel."""
    monkeypatch.setenv("PATH", f"{ROOT / '.venv/bin'}{os.pathsep}{os.environ['PATH']}")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")  # A reader has none of our plugins.
    page = Page.read(path, *headings)
    ports, reserved = ports_for([page])
    with world.directory() as directory, ExitStack() as stack:
        for port in reserved:
            stack.enter_context(port)
        if path == EXAMPLE:
            shutil.copytree(path.parent, directory, dirs_exist_ok=True)
        monkeypatch.chdir(directory)
        bench = Workbench(page, directory, ports)
        stack.callback(bench.close)
        for step in page.steps:
            bench.do(step)
