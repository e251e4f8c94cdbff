"""Create an agent's database."""

from contextlib import closing

import apsw

from sandbox.rules.sql import SqlLimits
from sandbox.worker.guest_sql import GuestSql


def fill(path, rows):
    path.parent.mkdir(exist_ok=True)
    GuestSql(str(path), limits=SqlLimits()).close()
    with closing(apsw.Connection(str(path))) as database, database:
        database.execute("CREATE TABLE notes (text BLOB)")
        database.executemany("INSERT INTO notes VALUES (randomblob(1000))", [()] * rows)
