"""The guide to operation restores a backup as it is written."""

import pytest

from tests.howto.page import Page
from tests.howto.workbench import ROOT, workbench_for

pytestmark = pytest.mark.slow("extended")


def test_guide_restores_a_record_from_a_backup(monkeypatch):
    page = Page.read(ROOT / "docs/howto/operation.md", "Rehearse a backup and a restore")
    with workbench_for(page, monkeypatch) as (bench, _, _):
        for step in page.steps:
            bench.do(step)
