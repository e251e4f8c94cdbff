"""The onboarding page for coding agents is short and works as written."""

import pytest

from akshi_mesh.program.main import main
from tests.environments import real_wheels, use_wheels
from tests.howto.page import File, Page
from tests.howto.workbench import ROOT, workbench_for
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = pytest.mark.slow

PATH = ROOT / "llms.txt"


def test_onboard_command_prints_short_page(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["onboard"]) == 0
    printed = capsys.readouterr().out
    assert printed == PATH.read_text(encoding="utf-8")
    assert len(printed.split()) < 1_200


@pytest.mark.parametrize("tier", [1, pytest.param(2, marks=[needs_jail, pytest.mark.job("night")])])
def test_onboard_page_works_as_written(monkeypatch: pytest.MonkeyPatch, tier: int) -> None:
    page = Page.read(PATH)
    with workbench_for(page, monkeypatch) as (bench, directory, _):
        monkeypatch.setenv("AKSHI_HOME_DIR", str(directory / "home"))
        monkeypatch.delenv("XDG_RUNTIME_DIR", raising=False)
        monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
        for step in page.steps:
            if isinstance(step, File) and "import numpy" in step.text:
                if tier == 1:
                    break
                use_wheels(monkeypatch, directory / "wheels", real_wheels())
            bench.do(step)
