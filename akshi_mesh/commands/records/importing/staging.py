"""The temporary database of an import, which keeps its memory flat at any size of file."""

import json
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import apsw

# An empty name makes SQLite use a private file, which it unlinks at once. Nothing is ever
# committed: the cache spills into that file as it fills.
_SCHEMA: Final = """
    PRAGMA temp_store = FILE;
    PRAGMA journal_mode = OFF;
    PRAGMA cache_size = -8000;
    BEGIN;
    CREATE TABLE rows (line INTEGER, data TEXT);
    CREATE TABLE updates (data TEXT, is_stored INTEGER);
    CREATE TABLE seen (key TEXT, id TEXT, row INTEGER, PRIMARY KEY (key, id)) WITHOUT ROWID;
    CREATE TABLE unclean (key TEXT, id TEXT, has_twin INTEGER, PRIMARY KEY (key, id)) WITHOUT ROWID
"""
_ALIKE_MAX: Final = 100  # spellings of one ID that are compared


class StagedUpdate(NamedTuple):
    """The values of a row. `texts` has a table's cells, for the fields that would change."""

    line: int
    id: str
    fields: dict[str, Any]
    version: str
    texts: dict[str, str]


class Staging:
    """The file's rows, the updates that they become, and the IDs of the file and the journal."""

    def __init__(self) -> None:
        self.row_count = 0
        self.update_count = 0
        self._has_unclean = False
        self._db = apsw.Connection("")
        self._db.execute(_SCHEMA).fetchall()

    def close(self) -> None:
        self._db.close(force=True)

    def add_row(self, line: int, data: object) -> None:
        self._db.execute("INSERT INTO rows VALUES (?, ?)", (line, json.dumps(data)))
        self.row_count += 1

    def rows(self) -> Iterator[tuple[int, int, Any]]:
        """Yield the number, the line and the data of each row."""
        for number, line, data in self._select("SELECT rowid, * FROM rows ORDER BY rowid"):
            yield number, line, json.loads(data)

    def compare_rows(self, first: int, second: int) -> tuple[int, bool]:
        """Return the line of the first row, and whether the second has the same data."""
        sql = "SELECT a.line, a.data = b.data FROM rows a, rows b WHERE a.rowid = ? AND b.rowid = ?"
        line, is_same = next(self._select(sql, first, second))
        return line, bool(is_same)

    def add_update(self, update: StagedUpdate, *, is_stored: bool) -> None:
        self._db.execute("INSERT INTO updates VALUES (?, ?)", (json.dumps(update), is_stored))
        self.update_count += 1

    def updates(self, *, only_stored: bool = False) -> Iterator[StagedUpdate]:
        sql = "SELECT data FROM updates WHERE is_stored >= ? ORDER BY rowid"
        for (data,) in self._select(sql, only_stored):
            yield StagedUpdate(*json.loads(data))

    def see_id(self, key: str, record_id: str, row: int) -> int | None:
        """Add an ID of the file, and return the number of an earlier row that has it."""
        self._db.execute("INSERT OR IGNORE INTO seen VALUES (?, ?, ?)", (key, record_id, row))
        if self._db.changes():
            return None
        sql = "SELECT row FROM seen WHERE key = ? AND id = ?"
        return int(next(self._select(sql, key, record_id))[0])

    def seen_alike(self, key: str, record_id: str) -> str | None:
        """Return another ID of the file that has this key."""
        sql = "SELECT id FROM seen WHERE key = ? AND id != ? LIMIT 1"
        return next((other for (other,) in self._select(sql, key, record_id)), None)

    def add_unclean(self, key: str, record_id: str, *, has_twin: bool) -> None:
        """Add an ID of the journal. `has_twin` means that `key` itself is also an ID there."""
        self._has_unclean = True
        row = (key, record_id, has_twin)
        self._db.execute("INSERT OR IGNORE INTO unclean VALUES (?, ?, ?)", row)

    def unclean(self, key: str, record_id: str) -> dict[str, bool]:
        """Return the journal's unclean IDs with this key, and whether they have a twin."""
        sql = "SELECT id, has_twin FROM unclean WHERE key = ? ORDER BY id != ? LIMIT ?"
        return dict(self._select(sql, key, record_id, _ALIKE_MAX)) if self._has_unclean else {}

    def _select(self, sql: str, *values: str | int) -> Iterator[Any]:
        return iter(self._db.execute(sql, values))
