"""The temporary database of an import, which keeps its memory flat at any size of file."""

import json
from collections.abc import Iterator
from typing import Any, Final

import apsw

# An empty name makes SQLite use a private file, which it unlinks at once. Nothing is ever
# committed: the cache spills into that file as it fills.
_SCHEMA: Final = """
    PRAGMA temp_store = FILE;
    PRAGMA journal_mode = OFF;
    PRAGMA cache_size = -8000;
    BEGIN;
    CREATE TABLE rows (line INTEGER, data TEXT);
    CREATE TABLE updates (line INTEGER, id TEXT, fields TEXT);
    CREATE TABLE seen (key TEXT, id TEXT, line INTEGER, PRIMARY KEY (key, id)) WITHOUT ROWID;
    CREATE TABLE unclean (key TEXT, id TEXT, has_twin INTEGER, PRIMARY KEY (key, id)) WITHOUT ROWID
"""
_ALIKE_MAX: Final = 100  # spellings of one ID that are compared


class Staging:
    """The file's rows, the updates that they become, and the IDs of the file and the journal."""

    def __init__(self) -> None:
        self.row_count = 0
        self.update_count = 0
        self._db = apsw.Connection("")
        self._db.execute(_SCHEMA).fetchall()

    def close(self) -> None:
        self._db.close(force=True)

    def add_row(self, line: int, data: object) -> None:
        self._db.execute("INSERT INTO rows VALUES (?, ?)", (line, json.dumps(data)))
        self.row_count += 1

    def rows(self) -> Iterator[tuple[int, Any]]:
        for line, data in self._select("SELECT line, data FROM rows ORDER BY rowid"):
            yield line, json.loads(data)

    def add_update(self, line: int, record_id: str, fields: dict[str, Any]) -> None:
        row = (line, record_id, json.dumps(fields))
        self._db.execute("INSERT INTO updates VALUES (?, ?, ?)", row)
        self.update_count += 1

    def updates(self) -> Iterator[tuple[int, str, dict[str, Any]]]:
        for line, record_id, fields in self._select("SELECT * FROM updates ORDER BY rowid"):
            yield line, record_id, json.loads(fields)

    def see_id(self, key: str, record_id: str, line: int) -> dict[str, int]:
        """Add an ID of the file, and return the earlier ones with its key, and their lines."""
        sql = "SELECT id, line FROM seen WHERE key = ? ORDER BY id != ? LIMIT ?"
        earlier = dict(self._select(sql, key, record_id, _ALIKE_MAX))
        self._db.execute("INSERT OR IGNORE INTO seen VALUES (?, ?, ?)", (key, record_id, line))
        return earlier

    def add_unclean(self, key: str, record_id: str, *, has_twin: bool) -> None:
        """Add an ID of the journal. `has_twin` means that `key` itself is also an ID there."""
        row = (key, record_id, has_twin)
        self._db.execute("INSERT OR IGNORE INTO unclean VALUES (?, ?, ?)", row)

    def unclean(self, key: str, record_id: str) -> dict[str, bool]:
        """Return the journal's unclean IDs with this key, and whether they have a twin."""
        sql = "SELECT id, has_twin FROM unclean WHERE key = ? ORDER BY id != ? LIMIT ?"
        return dict(self._select(sql, key, record_id, _ALIKE_MAX))

    def _select(self, sql: str, *values: str | int) -> Iterator[Any]:
        return iter(self._db.execute(sql, values))
