"""Zero the unused space in the pages of a running node's database.

`secure_delete` overwrites a row where it is. But when SQLite rebalances pages, it leaves copies of
the rows that it has moved in the gap between a page's cell pointers and its cells. Only the virtual
table `sqlite_dbpage` can write there in a transaction. apsw's library lacks it, so this runs the
SQLite shell from the same package, with the same checksums. All functions block.

The page layout is described at https://www.sqlite.org/fileformat.html, section 1.6.
"""
# ruff: noqa: S608 - only integers and constants are interpolated into SQL

import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import apsw.sqlite_extra

from sync.errors import StoreUnreadable
from sync.storage.database import Database

SCAN_PAGES: Final = 8_192  # read in one transaction, which keeps the WAL from being emptied
WRITE_PAGES: Final = 256  # written in one transaction, for which the node's writes wait
# Any other page starts with a page number. Below this one, that cannot look like a b-tree's type.
PAGES_MAX: Final = 2 << 24
_TIMEOUT_S: Final = 60


def _byte(offset: int) -> str:
    return f"(instr(x'{bytes(range(256)).hex()}', substr(data, {offset + 1}, 1)) - 1)"


_GAP_START: Final = f"(iif({_byte(0)} < 10, 12, 8) + 2 * (256 * {_byte(3)} + {_byte(4)}))"
_GAP_END: Final = f"(256 * {_byte(5)} + {_byte(6)})"
_ZEROS: Final = f"zeroblob({_GAP_END} - {_GAP_START})"
_IS_DIRTY: Final = (
    f"{_byte(0)} IN (2, 5, 10, 13) AND {_GAP_START} < {_GAP_END}"
    f" AND substr(data, {_GAP_START} + 1, {_GAP_END} - {_GAP_START}) != {_ZEROS}"
)


def dirty_pages(database: Database, first: int) -> list[int]:
    """Return which of the `SCAN_PAGES` from `first` need `zero_gaps`. Raises StoreError."""
    numbers = f"generate_series({first}, {first + SCAN_PAGES - 1})"
    sql = f"SELECT pgno FROM {numbers} CROSS JOIN sqlite_dbpage ON pgno = value WHERE {_IS_DIRTY}"
    return [int(number) for number in _run(database, sql)]


def zero_gaps(database: Database, pages: Sequence[int]) -> None:
    """Zero the unused space of `pages`, as they are now. Raises StoreError."""
    clean = f"substr(data, 1, {_GAP_START}) || {_ZEROS} || substr(data, {_GAP_END} + 1)"
    updates = f"UPDATE sqlite_dbpage SET data = CAST({clean} AS BLOB)"
    chosen = f"pgno IN ({', '.join(map(str, pages))}) AND {_IS_DIRTY}"
    with database.lending_lock():
        _run(database, f"BEGIN IMMEDIATE; {updates} WHERE {chosen}; COMMIT")


def _run(database: Database, sql: str) -> list[str]:
    path = Path(database.path)
    extension = str(apsw.sqlite_extra.path("cksumvfs")).replace("'", "''")
    script = f"""
.output /dev/null
SELECT load_extension('{extension}');
.open --ifexists '{path.name}'
.dbconfig defensive off
.dbconfig no_ckpt_on_close on
.timeout 2000
PRAGMA wal_autocheckpoint = 0;
PRAGMA synchronous = NORMAL;
.output
{sql};
"""
    command = [str(apsw.sqlite_extra.path("sqlite3_shell")), "-noinit", "-batch", "-bail", "-list"]
    done = subprocess.run(
        command,
        input=script,
        cwd=path.parent,
        env={},
        timeout=_TIMEOUT_S,
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise StoreUnreadable(database.path, done.stderr.strip().lower())
    return done.stdout.split()
