"""The guide to records runs as it is written, and its mirror survives a lost position."""

import pytest

from tests.howto.page import Page, Step
from tests.howto.workbench import ROOT, workbench_for

pytestmark = pytest.mark.slow

PAGE = Page.read(ROOT / "docs/howto/records.md")


def test_guide_works_as_written(monkeypatch):
    with workbench_for(PAGE, monkeypatch) as (bench, directory, _):
        for step in PAGE.steps:
            bench.do(step)
        assert b"Harbor" not in (directory / "mirror.db").read_bytes()

        # Another node does not know the mirror's position, and lacks one of its rows.
        for command in (
            "stop --home laptop",
            "records update orders 18 status=lost --home office",
        ):
            bench.do(Step(f"akshi-node {command}", ("…",)))
        bench.do(Step("python3 mirror.py", ("[('18', 'lost')]",)))
        bench.do(Step("akshi-node stop --home office", ("…",)))
        bench.do(Step("mv office gone && mv laptop office", ()))
        bench.do(Step("akshi-node run --detach --home office", ("…",)))
        bench.do(Step("akshi-node records update orders 19 status=new --home office", ("…",)))
        bench.do(Step("python3 mirror.py", ("[('19', 'new')]",)))
