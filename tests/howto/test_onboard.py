"""What a coding agent reads first is short, and does what it says."""

import os
import tempfile
from pathlib import Path

import pytest

from akshi_mesh.program.main import main
from tests.howto.page import Page
from tests.howto.workbench import ROOT, Workbench

pytestmark = pytest.mark.slow

PATH = ROOT / "llms.txt"


def test_the_command_prints_the_page(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["onboard"]) == 0
    printed = capsys.readouterr().out
    assert printed == PATH.read_text(encoding="utf-8")
    assert len(printed.splitlines()) < 60


def test_the_page_does_what_it_says(monkeypatch: pytest.MonkeyPatch) -> None:
    with tempfile.TemporaryDirectory(prefix="akshi") as short:
        directory = Path(short).resolve()
        monkeypatch.chdir(directory)
        monkeypatch.setenv("AKSHI_HOME_DIR", str(directory / "home"))
        monkeypatch.delenv("XDG_RUNTIME_DIR", raising=False)
        monkeypatch.setenv("PATH", os.pathsep.join([str(ROOT / ".venv/bin"), os.environ["PATH"]]))
        page = Page.read(PATH)
        bench = Workbench(page, directory, {})
        try:
            for step in page.steps:
                bench.do(step)
        finally:
            bench.close()
