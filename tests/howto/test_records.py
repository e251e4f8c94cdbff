"""The guide to records runs as it is written, and its mirror survives a lost position."""

from pathlib import Path

import pytest

from akshi_mesh.client import File, connect
from tests.howto.page import Page, Step
from tests.howto.workbench import ROOT, WAIT_S, workbench_for

pytestmark = pytest.mark.slow

PAGE = Page.read(ROOT / "docs/howto/records.md")


def use_every_verb(node):
    Path("roof.jpg").write_bytes(b"roof")
    orders = node.records("orders")
    fields = {"status": "done", "photo": File("roof.jpg")}
    write = orders.update("20", fields, version="", idempotency_key="request-2")
    assert node.wait_synced(write, peer="office", wait_s=WAIT_S)
    assert orders.get("20").conflicts == {}
    assert orders.open("20", "photo").read() == b"roof"
    listed = orders.list(where={"status": "done"}, order_by="due")
    assert (len(listed), orders.list(conflicts=True)) == (1, [])
    assert len(orders.history("20")) == 2
    assert node.wait_synced(orders.delete("20"), peer="office", wait_s=WAIT_S)
    assert next(orders.watch(after=listed.position)).record is None
    assert orders.erase("20")["erased"] == 2


def derive_while_laptop_is_offline(bench):
    """The schema recipe revives no deleted record, and follows a record with a conflict."""

    def run(*commands):
        for command in commands:
            bench.do(Step(f"akshi-node {command}", ("…",)))

    run(
        "records update items i5 name=Saline price=1 expiry=2030-06-02 --home office",
        "records get items i5 --home laptop",
        "stop --home office",
        "records delete items i5 --home laptop",
        "records update items i2 name=Bandage --home laptop",
        "stop --home laptop",
        "run --detach --home office",
        "records update items i2 name=Swab --home office",
    )
    bench.do(Step("python3 derive.py", ("1",)))
    run("run --detach --home laptop")
    with connect(home="laptop") as laptop, connect(home="office") as office:
        write = laptop.records("items").update("i2", {"expiry": "2030-06-03"})
        assert laptop.wait_synced(write, peer="office", wait_s=WAIT_S)
        items = office.records("items")
        bench.do(Step("akshi-node records get items i2 --home office", ("…", "…conflict…", "…")))
        bench.do(Step("python3 derive.py", ("1",)))
        assert items.get("i5") is None
        assert [month.id for month in office.records("months").list()] == ["i2"]


def test_guide_works_as_written(monkeypatch):
    with workbench_for(PAGE, monkeypatch) as (bench, directory, _):
        for step in PAGE.steps:
            bench.do(step)
        derive_while_laptop_is_offline(bench)
        assert b"Harbor" not in (directory / "mirror.db").read_bytes()
        bench.do(Step("akshi-node trust add laptop --allow eraser:orders --home office", ("…",)))
        with connect(home="laptop") as node:
            use_every_verb(node)

        # Another node does not know the mirror's position, and is missing one of its rows.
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
