"""The guide to connections works as written: two nodes, the Python client and the OpenAI API."""

import os
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from akshi_mesh.program.main import main
from tests.howto.model import model
from tests.howto.page import Page
from tests.howto.workbench import ROOT, Workbench, ports_for, workbench_for

pytestmark = pytest.mark.slow

GUIDE = ROOT / "docs" / "howto" / "connections.md"
PAGE = Page.read(
    GUIDE, "Call an agent from Python", "Give a program a token", "Use the OpenAI-compatible API"
)
MODEL_PORT = "11434"


@pytest.mark.job("extended")
def test_two_nodes_connect_by_their_dids(monkeypatch: pytest.MonkeyPatch) -> None:
    page = Page.read(GUIDE, "Connect two nodes")
    with workbench_for(page, monkeypatch) as (bench, _, _):
        for step in page.steps:
            bench.do(step)


def test_client_examples_work_as_written(monkeypatch: pytest.MonkeyPatch) -> None:
    with ExitStack() as stack:
        short = stack.enter_context(tempfile.TemporaryDirectory(prefix="akshi"))
        directory = Path(short).resolve()
        ports, keepers = ports_for([PAGE])
        for keeper in keepers:
            stack.enter_context(keeper)
        stack.enter_context(model(int(ports[MODEL_PORT])))
        monkeypatch.chdir(directory)
        monkeypatch.setenv("AKSHI_HOME_DIR", str(directory / "home"))
        monkeypatch.delenv("XDG_RUNTIME_DIR", raising=False)
        monkeypatch.setenv("PATH", os.pathsep.join([str(ROOT / ".venv/bin"), os.environ["PATH"]]))
        assert main(["init"]) == 0
        bench = Workbench(PAGE, directory, ports)
        stack.callback(bench.close)
        for step in PAGE.steps:
            bench.do(step)
