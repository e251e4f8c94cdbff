"""The index's schema in the agent's database, and read-only queries on it.

The high bits of a passage id are its folder's id. Counts and searches can therefore exclude the
folders that a sender may not read, without a join.
"""

import json
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import akshi

from sandbox.builtin.documents.folders import DirectoryListing, ListedName, State, is_same_version
from sandbox.builtin.documents.passages import Passage

FOLDER_SHIFT = 32
ROWS_AT_ONCE = 200  # keeps a query result under 1 MiB
COUNT_MAX = 20_000  # Stop counting a term's passages here; such a common term is uninformative.
TABLES = (
    "CREATE TABLE settings (model TEXT, baseline REAL, trouble TEXT, is_full INTEGER)",
    "INSERT INTO settings VALUES ('', NULL, '', 0)",
    "CREATE TABLE folders (id INTEGER PRIMARY KEY, name TEXT UNIQUE, directories DEFAULT 0,"
    " names DEFAULT 0, files DEFAULT 0, waiting DEFAULT 0, passages DEFAULT 0, vectors DEFAULT 0)",
    "CREATE TABLE directories (path TEXT PRIMARY KEY, folder INTEGER, digest INTEGER)",
    # `after` is the cursor at which reading resumes.
    "CREATE TABLE entries (id INTEGER PRIMARY KEY, folder INTEGER, directory TEXT, path TEXT,"
    " stamp TEXT, size INTEGER, state INTEGER, problem TEXT, after DEFAULT '', passages DEFAULT 0)",
    "CREATE INDEX entries_of_directory ON entries (directory)",
    "CREATE INDEX entries_by_path ON entries (path)",
    "CREATE INDEX entries_waiting ON entries (size) WHERE state = 0",
    "CREATE INDEX entries_named ON entries (folder) WHERE problem <> '' AND state < 4",
    "CREATE TABLE texts (id INTEGER PRIMARY KEY, entry INTEGER, page INTEGER, text TEXT)",
    "CREATE INDEX texts_of_entry ON texts (entry)",
    "CREATE VIRTUAL TABLE terms USING fts5(stems, content = '', contentless_delete = 1,"
    " tokenize = \"ascii tokenchars '~'\")",
    "CREATE TABLE vectors (id INTEGER PRIMARY KEY, vector BLOB)",  # NULL: the model refuses it
)


class Counts(NamedTuple):
    """Totals for a set of folders. `files` counts only documents."""

    directories: int = 0
    names: int = 0
    files: int = 0
    waiting: int = 0
    passages: int = 0
    vectors: int = 0


@dataclass
class Settings:
    """Index-wide state.

    Attributes:
        model: The embedding model that was used, or empty if the node has none.
        baseline: The model's cosine similarity for unrelated text.
        trouble: Why the last indexing task could not compute embeddings.
    """

    model: str = ""
    baseline: float | None = None
    trouble: str = ""
    is_full: bool = False


class Index:
    """A read-only view of the index for the folders in `names`. It is empty before indexing."""

    def __init__(self, names: Sequence[str]) -> None:
        self.names = names
        self.exists = bool(rows("SELECT 1 FROM sqlite_master WHERE name = 'settings'"))
        self.settings = Settings(*rows("SELECT * FROM settings")[0]) if self.exists else Settings()
        known = rows("SELECT * FROM folders") if self.exists else []
        known = [row for row in known if row[1] in names]
        self.ids: dict[str, int] = {name: id for id, name, *_ in known}
        self.counts = Counts(*map(sum, zip(*(row[2:] for row in known), strict=True)))
        self._seen = f"({','.join(map(str, self.ids.values()))})"

    def digests(self) -> dict[str, int]:
        """Return the digest of each directory, as it was when it was last listed."""
        found = self._all("path, digest", "directories", f"folder IN {self._seen}")
        return {path: digest for _, path, digest in found}

    def entries(self, directory: str) -> Iterator[tuple[int, ListedName]]:
        columns = ", ".join(ListedName._fields)
        for id, *values in self._all(columns, "entries", "directory = ?", directory):
            yield id, ListedName(*values)

    def changes(self, listing: DirectoryListing) -> tuple[dict[int, ListedName], list[ListedName]]:
        """Compare a directory's current `listing` with the index.

        Return the indexed entries that changed or disappeared, by id, and the entries to add.
        """
        new = {entry.path: entry for entry in listing.entries()}
        outdated = {}
        for id, known in self.entries(listing.path):
            if known.path in new and is_same_version(new[known.path].stamp, known.stamp):
                del new[known.path]
            else:
                outdated[id] = known
        return outdated, list(new.values())

    def problems(self, most: int) -> dict[str, str]:
        """Return up to `most` paths that could not be read completely, with the reason for each."""
        where = f"problem <> '' AND state < 4 AND folder IN {self._seen}"
        found = self._all("path, problem", "entries INDEXED BY entries_named", where)
        return {row[1]: row[2] for _, row in zip(range(most), found, strict=False)}

    def left_out(self, most: int) -> list[tuple[str, int, list[str]]]:
        """Return (reason, file count, up to `most` example paths) for each kind of skipped file."""
        if not self.ids:
            return []
        these = f"FROM entries WHERE state = {State.LEFT_OUT:d} AND folder IN {self._seen}"
        first = f"SELECT path {these} AND problem = ? LIMIT {most}"
        counted = rows(f"SELECT problem, count(*) {these} GROUP BY 1")
        return [(why, count, [path for (path,) in rows(first, why)]) for why, count in counted]

    def _all(self, columns: str, table: str, where: str, *values: str) -> Iterator[list[Any]]:
        sql = f"SELECT rowid, {columns} FROM {table} WHERE {where} AND rowid > ? ORDER BY rowid"
        last = 0
        while self.ids:
            found = rows(f"{sql} LIMIT {ROWS_AT_ONCE}", *values, last)
            yield from found
            if len(found) < ROWS_AT_ONCE:
                return
            last = found[-1][0]

    # --- search ---------------------------------------------------------------------------------

    @property
    def _matching(self) -> str:
        return f"terms.rowid >> {FOLDER_SHIFT} IN {self._seen} AND terms MATCH"

    def frequencies(self, phrases: Sequence[str]) -> list[int]:
        """Return the number of passages that match each FTS5 phrase, capped at COUNT_MAX."""
        if not self.counts.passages:
            return [0] * len(phrases)
        some = f"SELECT 1 FROM terms WHERE {self._matching} value LIMIT {COUNT_MAX}"
        sql = f"SELECT (SELECT count(*) FROM ({some})) FROM json_each(?)"
        return [count for (count,) in rows(sql, json.dumps(phrases))]

    def matches(self, phrases: Iterable[str], most: int) -> list[Passage]:
        """Return the passages with any of these phrases, the best first."""
        if not (self.counts.passages and (any_of := " OR ".join(phrases))):
            return []
        best = f"SELECT rowid AS number, rank AS score FROM terms WHERE {self._matching} ?"
        return list(self._passages(f"{best} ORDER BY rank LIMIT {most}", any_of))

    def nearest(self, vector: bytes, most: int) -> dict[Passage, float]:
        """Return up to `most` passages closest to the embedding `vector`, with similarities."""
        distance = "vec_distance_cosine(vec_int8(vector), vec_int8(?))"
        where = f"id >> {FOLDER_SHIFT} IN {self._seen} AND vector NOT NULL"
        best = f"SELECT id AS number, {distance} AS score FROM vectors WHERE {where}"
        found = self._passages(f"{best} ORDER BY score LIMIT {most}", vector)
        return {passage: 1 - distance for passage, distance in found.items()}

    def _passages(self, best: str, value: str | bytes) -> dict[Passage, float]:
        found = rows(
            f"SELECT path, page, text, score FROM ({best}) CROSS JOIN texts ON texts.id = number"
            " CROSS JOIN entries ON entries.id = entry ORDER BY score, number",
            value,
        )
        return {Passage(path, page, text): score for path, page, text, score in found}

    def stamp_of(self, path: str) -> str | None:
        found = rows("SELECT stamp FROM entries WHERE path = ?", path)
        return str(found[0][0]) if found else None


def rows(sql: str, *values: Any) -> list[list[Any]]:
    return list(akshi.database.query(sql, *values).rows)
