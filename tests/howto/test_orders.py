"""The guide to orders works as it is written, with psycopg and two nodes."""

import re

import pytest

from tests.howto.page import Page
from tests.howto.workbench import ROOT, workbench_for
from tests.postgres import needs_postgres, running_postgres

pytestmark = [pytest.mark.slow("services"), needs_postgres]


def test_orders_guide_books_one_order(monkeypatch):
    page = Page.read(ROOT / "docs/howto/orders.md")
    (sql,) = re.findall(r"```sql\n(.*?)```", page.text, re.S)
    (password,) = re.findall(r"PASSWORD '(.*)'", sql)
    with running_postgres() as server, workbench_for(page, monkeypatch) as (bench, folder, ports):
        ports["5432"] = str(server.port)
        server.sql(sql)
        (folder / "password.txt").write_text(f"{password}\n")
        for step in page.steps:
            bench.do(step)
        assert server.sql("SELECT po FROM sales").split() == ["PO-1"]
        assert server.sql("SELECT quantity FROM stock WHERE item = 'tea'").strip() == "5"
