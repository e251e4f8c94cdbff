"""Record the tables of node.db with its format number: `python -m tests.releases.schema`.

A release ignores tables that it does not know, so each change needs a number that it refuses.
"""

import re
import sys
from contextlib import closing

from akshi_mesh.tables import TABLES
from sync.storage.database import MEMORY, Database
from sync.storage.migrations import FORMAT
from tests.releases.nodes import FIXTURES

RECORDED = FIXTURES / "schema.sql"
REMEDY = (
    "append a step to STEPS in sync/storage/migrations.py if a release has written this format;"
    " then run: python -m tests.releases.schema"
)


def schema_lines(tables=TABLES):
    """Return the format and each table, index and trigger, without comments or layout."""
    with closing(Database.open(MEMORY, schemas=tables)) as database:
        rows = database.rows("SELECT sql FROM sqlite_schema WHERE sql NOT NULL ORDER BY name")
    words = (re.sub(r"--[^\n]*", "", sql).split() for (sql,) in rows)
    lines = (" ".join(statement).replace("( ", "(").replace(" )", ")") for statement in words)
    return [f"{line};" for line in (f"PRAGMA user_version = {FORMAT}", *lines)]


def record(lines, number=FORMAT):
    """Write `lines`, unless a release has written the format `number`."""
    if (FIXTURES / f"formats/{number}.db.xz").exists():
        sys.exit(f"a release has written format {number}: {REMEDY}")
    RECORDED.write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    record(schema_lines())
