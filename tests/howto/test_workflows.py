"""The guide to workflows works as written, as do the README and tests of examples/claims."""

import re
import shutil
import subprocess
import sys
from dataclasses import replace

import pytest

from tests.howto.page import File, Page
from tests.howto.workbench import ROOT, workbench_for

pytestmark = pytest.mark.slow

EXAMPLE = ROOT / "examples/claims"
GUIDE = ROOT / "docs/howto/workflows.md"


@pytest.mark.job("extended")
def test_guide_builds_and_tests_a_workflow_between_two_nodes(monkeypatch):
    page = Page.read(GUIDE, "Build a workflow between two nodes", "Test it without a node")
    with workbench_for(page, monkeypatch) as (bench, _, _):
        for step in page.steps:
            bench.do(step)


def test_guide_shows_the_examples_workflow():
    guide = Page.read(GUIDE, "Call APIs and other nodes").text
    code = re.findall(r"```python\n(.*?)```", guide, re.S)[0]
    assert "def answer" in code
    assert (EXAMPLE / "insurer/claims.py").read_text().endswith(code)


def test_examples_tests_pass_under_plain_pytest(tmp_path):
    shutil.copytree(EXAMPLE, tmp_path, dirs_exist_ok=True)
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


@pytest.mark.job("extended")
def test_readme_pays_one_claim(monkeypatch):
    page = Page.read(EXAMPLE / "README.md")
    # The bank's port is in the example's files, where the workbench must replace it too.
    sources = [path for pattern in ("*.py", "*.toml") for path in EXAMPLE.rglob(pattern)]
    files = [File(str(path.relative_to(EXAMPLE)), path.read_text()) for path in sources]
    page = replace(page, text=page.text + (EXAMPLE / "insurer/claims.py").read_text())
    with workbench_for(page, monkeypatch) as (bench, folder, _):
        shutil.copy(EXAMPLE / "report.pdf", folder)
        for step in (*files, *page.steps):
            bench.do(step)
        assert (folder / "0.out").read_text() == "the bank is open\npaid 1250.00 to DE02\n"
