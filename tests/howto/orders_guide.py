"""Follow the guide to orders, with psycopg and two nodes."""

import re

from tests.howto.workbench import Workbench, workbench_for
from tests.postgres import running_postgres


def follow(page, monkeypatch, kind=Workbench):
    """Follow `page`, and check that it books one order."""
    (sql,) = re.findall(r"```sql\n(.*?)```", page.text, re.S)
    (password,) = re.findall(r"PASSWORD '(.*)'", sql)
    with (
        running_postgres() as server,
        workbench_for(page, monkeypatch, kind) as (bench, folder, ports),
    ):
        ports["5432"] = str(server.port)
        server.sql(sql)
        (folder / "password.txt").write_text(f"{password}\n")
        for step in page.steps:
            bench.do(step)
        assert server.sql("SELECT po FROM sales").split() == ["PO-1"]
        assert server.sql("SELECT quantity FROM stock WHERE item = 'tea'").strip() == "5"
