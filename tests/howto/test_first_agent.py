"""The first agent of docs/howto/agents.md works as written, starting from an empty directory."""

import os
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.howto.page import Page
from tests.howto.workbench import ROOT, Workbench, ports_for

pytestmark = pytest.mark.slow

PAGE = Page.read(ROOT / "docs" / "howto" / "agents.md", "Write your first agent")


def test_first_agent_howto_works_as_written(monkeypatch: pytest.MonkeyPatch) -> None:
    with ExitStack() as stack:
        short = stack.enter_context(tempfile.TemporaryDirectory(prefix="akshi"))
        directory = Path(short).resolve()
        ports, keepers = ports_for([PAGE])
        for keeper in keepers:
            stack.enter_context(keeper)
        monkeypatch.chdir(directory)
        monkeypatch.delenv("XDG_RUNTIME_DIR", raising=False)
        monkeypatch.setenv("PYTHONUNBUFFERED", "1")
        monkeypatch.setenv("PATH", os.pathsep.join([str(ROOT / ".venv/bin"), os.environ["PATH"]]))
        bench = Workbench(PAGE, directory, ports)
        stack.callback(bench.close)
        for step in PAGE.steps:
            bench.do(step)
