"""The onboarding page for coding agents is short and works as written."""

import os
import tempfile
from dataclasses import replace
from pathlib import Path

import pytest

from akshi_mesh.program.main import main
from tests.howto.page import Page, Step
from tests.howto.workbench import ROOT, Workbench

pytestmark = pytest.mark.slow

PATH = ROOT / "llms.txt"


def test_onboard_command_prints_short_page(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["onboard"]) == 0
    printed = capsys.readouterr().out
    assert printed == PATH.read_text(encoding="utf-8")
    assert len(printed.splitlines()) < 75


def without_listening(step):
    """Keep the node off the default port, which another node on this machine may be using."""
    if isinstance(step, Step) and step.typed == "akshi-node run --detach":
        return replace(step, typed=f"{step.typed} --listen off")
    return step


def test_onboard_page_works_as_written(monkeypatch: pytest.MonkeyPatch) -> None:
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
                bench.do(without_listening(step))
        finally:
            bench.close()
