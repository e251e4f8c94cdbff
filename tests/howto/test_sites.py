"""The guide to a tree of sites works as it is written."""

import pytest

from tests.howto.page import Page
from tests.howto.workbench import ROOT, workbench_for

pytestmark = pytest.mark.slow

PAGE = Page.read(
    ROOT / "docs/howto/sites.md",
    "Build a tree",
    "Keep a journal inside a branch",
    "Remove a stolen laptop",
    "Erase a record everywhere",
    "Move a laptop",
    "Recover from a stolen headquarters",
    "Close a site",
)


def test_guide_works_as_written(monkeypatch):
    with workbench_for(PAGE, monkeypatch) as (bench, _, _):
        for step in PAGE.steps:
            bench.do(step)
