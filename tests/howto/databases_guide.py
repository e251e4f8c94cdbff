"""Follow the guide's section on PostgreSQL, with psycopg."""

import os
import re
from contextlib import closing
from dataclasses import replace

from tests.howto.page import Page
from tests.howto.workbench import ROOT, Workbench
from tests.postgres import running_postgres
from tests.promises import world


def follow(text, monkeypatch, kind=Workbench):
    (sql,) = re.findall(r"```sql\n(.*?)```", text, re.S)
    (password,) = re.findall(r"PASSWORD '(.*)'", sql)
    monkeypatch.setenv("PATH", f"{ROOT / '.venv/bin'}{os.pathsep}{os.environ['PATH']}")
    with running_postgres() as server, world.directory() as directory:
        server.sql(f"DROP OWNED BY quoter; DROP ROLE quoter; {sql}")
        (directory / "guide.md").write_text(text)
        page = replace(Page.read(directory / "guide.md"), name="libraries")
        (directory / "password.txt").write_text(f"{password}\n")
        monkeypatch.chdir(directory)
        monkeypatch.setenv("AKSHI_HOME_DIR", str(directory / "home"))
        ports = dict.fromkeys(page.ports, str(server.port))
        with closing(kind(page, directory, ports)) as bench:
            for step in page.steps:
                bench.do(step)
