"""The sections on files and read-only journals run as they are written."""

import pytest

from tests.howto.page import Page
from tests.howto.workbench import ROOT, workbench_for

pytestmark = pytest.mark.slow

PAGE = Page.read(ROOT / "docs/howto/journals.md", "Attach files", "Make a journal read-only")


def test_guide_works_as_written(monkeypatch):
    with workbench_for(PAGE, monkeypatch) as (bench, directory, _):
        for step in PAGE.steps:
            bench.do(step)
        assert (directory / "18.jpg").read_bytes() == (directory / "roof.jpg").read_bytes()
