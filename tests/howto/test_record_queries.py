"""The guide to queries, counters and sets runs as it is written."""

import pytest

from akshi_mesh.client import connect
from tests.howto.page import Page, Step
from tests.howto.workbench import ROOT, WAIT_S, workbench_for

pytestmark = pytest.mark.slow

PAGE = Page.read(ROOT / "docs/howto/record-queries.md")


def test_guide_works_as_written(monkeypatch):
    with workbench_for(PAGE, monkeypatch) as (bench, _, _):
        for step in PAGE.steps:
            bench.do(step)
        derive_while_depot_is_offline(bench)


def derive_while_depot_is_offline(bench):
    """The schema recipe revives no deleted record, and follows a record with a conflict."""

    def run(*commands):
        for command in commands:
            bench.do(Step(f"akshi-node {command}", ("…",)))

    run(
        "records update items i5 name=Saline price=1 expiry=2030-06-02 --home office",
        "records get items i5 --home depot",
        "stop --home office",
        "records delete items i5 --home depot",
        "records update items i2 name=Bandage --home depot",
        "stop --home depot",
        "run --detach --home office",
        "records update items i2 name=Swab --home office",
    )
    bench.do(Step("python3 derive.py", ("1",)))
    run("run --detach --home depot")
    with connect(home="depot") as depot, connect(home="office") as office:
        write = depot.records("items").update("i2", {"expiry": "2030-06-03"})
        assert depot.wait_synced(write, peer="office", wait_s=WAIT_S)
        items = office.records("items")
        bench.do(Step("akshi-node records get items i2 --home office", ("…", "…conflict…", "…")))
        bench.do(Step("python3 derive.py", ("1",)))
        assert items.get("i5") is None
        assert [month.id for month in office.records("months").list()] == ["i2"]
