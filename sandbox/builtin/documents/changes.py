"""Change the index. A task that uses this has the database for itself until it ends."""

# ruff: noqa: S608 - only constants and numbers are written into SQL; texts are parameters

import json
from collections.abc import Iterable, Sequence
from dataclasses import astuple
from itertools import islice
from typing import Any

import akshi

from sandbox.builtin.documents.folders import DirectoryListing, ListedName, State
from sandbox.builtin.documents.index import FOLDER_SHIFT, TABLES, Settings, rows
from sandbox.builtin.documents.passages import Passage

_PARAMETERS_MAX = 240  # of a statement, which also has at most 1 MiB of them
_STATEMENT_BYTES_MAX = 900_000
_DELETED_AT_ONCE = 2_000  # a statement has 5 s
_MERGED_PAGES = 500
_ROOM_FACTOR = 3  # a text needs room for its terms, too, and pages are not full
_ROOM_BYTES_KEPT = 256 << 10  # FTS5 needs it to merge, and to delete
_GIVEN = "(SELECT value FROM json_each(?))"
execute = akshi.database.execute


class IndexFull(Exception):
    """The database has no room for a change. Nothing of it was written."""


def begin() -> bool:
    """Become the only writer, and create the tables; return False if another task writes."""
    try:
        execute("DROP TABLE IF EXISTS passages")  # with `files`, the index of release 0.2
    except akshi.Fault as fault:
        if fault.code == "unavailable" and fault.why.startswith("another task"):
            return False
        raise
    if not rows("SELECT 1 FROM sqlite_master WHERE name = 'settings'"):
        for statement in ("DROP TABLE IF EXISTS files", *TABLES):
            execute(statement)
    return True


def end(settings: Settings) -> None:
    """Store the settings, and count anew what each folder has."""
    execute(
        "UPDATE settings SET (model, baseline, trouble, is_full) = (?,?,?,?)", *astuple(settings)
    )
    execute(
        "UPDATE folders SET (names, files, waiting, passages) = (SELECT count(*),"
        f" coalesce(sum(state < {State.NAMED:d}), 0), coalesce(sum(state = {State.WAITING:d}), 0),"
        " coalesce(sum(entries.passages), 0) FROM entries WHERE folder = folders.id),"
        " directories = (SELECT count(*) FROM directories WHERE folder = folders.id),"
        f" vectors = (SELECT count(*) FROM vectors WHERE {_within('folders.id')})"
    )


def _within(folder: int | str, id: str = "id") -> str:
    return f"{id} >= ({folder} << {FOLDER_SHIFT}) AND {id} < ({folder} + 1 << {FOLDER_SHIFT})"


def set_folders(names: Sequence[str], *, are_all: bool) -> None:
    """Add new folders. If `names` are all that the agent may read, delete the others."""
    given = json.dumps(names)
    execute(f"INSERT OR IGNORE INTO folders (name) SELECT * FROM {_GIVEN}", given)
    others = rows(f"SELECT id FROM folders WHERE name NOT IN {_GIVEN}", given) if are_all else []
    for (folder,) in others:
        some = f"SELECT id FROM entries WHERE folder = {folder} LIMIT {_DELETED_AT_ONCE}"
        while found := rows(some):
            remove(id for (id,) in found)
        execute("DELETE FROM directories WHERE folder = ?", folder)
        execute("DELETE FROM folders WHERE id = ?", folder)
    # FTS5 keeps the terms of deleted rows until it merges their segments.
    merge = "INSERT INTO terms (terms, rank) VALUES ('merge', ?)"
    pages = -_MERGED_PAGES
    while others and execute(merge, pages).changes > 2:
        pages = _MERGED_PAGES


def remove(entries: Iterable[int]) -> None:
    """Delete entries with their passages."""
    entries = iter(entries)
    while ids := list(islice(entries, _DELETED_AT_ONCE)):
        given = json.dumps(ids)
        some = f"IN (SELECT id FROM texts WHERE entry IN {_GIVEN} LIMIT {_DELETED_AT_ONCE})"
        has_more = True
        while has_more:
            execute(f"DELETE FROM terms WHERE rowid {some}", given)
            execute(f"DELETE FROM vectors WHERE id {some}", given)
            has_more = execute(f"DELETE FROM texts WHERE id {some}", given).changes > 0
        execute(f"DELETE FROM entries WHERE id IN {_GIVEN}", given)


def forget_problems(folders: Iterable[int]) -> None:
    """Let each file that has a problem be read again."""
    these = f"FROM entries WHERE folder IN {_GIVEN} AND problem <> '' AND state = {State.READ:d}"
    given = json.dumps(list(folders))
    execute(f"UPDATE directories SET digest = 0 WHERE path IN (SELECT directory {these})", given)
    remove(id for (id,) in rows(f"SELECT id {these} LIMIT {10 * _DELETED_AT_ONCE}", given))


def add_entries(folder: int, listing: DirectoryListing, entries: Sequence[ListedName]) -> None:
    """Add the new entries of a directory, and note that it is up to date. Raises IndexFull."""
    _require_room(sum(2 * len(entry.path) + 60 for entry in entries))
    fields = ", ".join(f"value ->> {at}" for at in range(len(ListedName._fields)))
    _insert_json(
        f"INSERT INTO entries (folder, directory, {', '.join(ListedName._fields)})"
        f" SELECT {folder}, ?1, {fields} FROM json_each(?2)",
        listing.path,
        entries,
    )
    _unless_secret(
        "INSERT OR REPLACE INTO directories VALUES (?, ?, ?)", listing.path, folder, listing.digest
    )


def _insert_json(sql: str, first: str, values: Sequence[Sequence[Any]]) -> None:
    """Run `sql` for parts of `values` that are small enough, and hold no secret of the node."""
    text = json.dumps(values) if len(values) <= _DELETED_AT_ONCE else ""
    is_small = 0 < len(text) < 100_000
    if values and not (is_small and _unless_secret(sql, first, text)) and len(values) > 1:
        _insert_json(sql, first, values[: len(values) // 2])
        _insert_json(sql, first, values[len(values) // 2 :])


def note_read(files: Sequence[tuple[int, int, str, str, int]]) -> None:
    """Store id, state, problem, the place to go on, and the number of new passages of files."""
    _insert_json(
        "UPDATE entries SET state = value ->> 1, problem = value ->> 2, after = value ->> 3,"
        " passages = passages + (value ->> 4) FROM json_each(?2)"
        " WHERE entries.id = value ->> 0 AND ?1 = ''",
        "",
        files,
    )


def add_passages(folder: int, passages: Sequence[tuple[int, Passage]]) -> None:
    """Add passages of one folder, each with the id of its entry. Raises IndexFull."""
    _require_room(sum(len(passage.text.encode()) for _, passage in passages))
    last = rows(f"SELECT max(id) FROM texts WHERE {_within(folder)}")[0][0]
    numbered = list(enumerate(passages, (last or folder << FOLDER_SHIFT) + 1))
    _insert("texts", [(f"{id},{entry},{one.page}", one.text) for id, (entry, one) in numbered])
    _insert("terms (rowid, stems)", [(str(id), one.terms) for id, (_, one) in numbered])


def without_vectors(folder: int, most: int) -> list[tuple[int, str]]:
    """Return the next passages of a folder that have no vector, with their ids."""
    done = (
        f"SELECT coalesce(max(id), {folder << FOLDER_SHIFT}) FROM vectors WHERE {_within(folder)}"
    )
    where = f"id > ({done}) AND id < {folder + 1 << FOLDER_SHIFT}"
    found = rows(f"SELECT id, text FROM texts WHERE {where} ORDER BY id LIMIT {most}")
    return [(id, text) for id, text in found]


def add_vectors(vectors: Sequence[tuple[int, bytes | None]]) -> None:
    """Add the vectors of passages. Raises IndexFull."""
    _require_room(sum(len(vector or b"") for _, vector in vectors))
    _insert("vectors", [(str(id), vector) for id, vector in vectors])


def drop_vectors() -> None:
    execute("DELETE FROM vectors")


def _require_room(size: int) -> None:
    if size and rows("SELECT akshi_room()")[0][0] < _ROOM_FACTOR * size + _ROOM_BYTES_KEPT:
        raise IndexFull


def _insert(table: str, values: Sequence[tuple[str, str | bytes | None]]) -> None:
    """Insert rows of some numbers as SQL and one value, but none with a secret of the node."""
    for at in range(0, len(values), _PARAMETERS_MAX):
        some = values[at : at + _PARAMETERS_MAX]
        size = sum(len(one or "") * (2 if one and one.isascii() else 12) for _, one in some)
        sql = f"INSERT INTO {table} VALUES " + ",".join(f"({numbers},?)" for numbers, _ in some)
        is_done = size < _STATEMENT_BYTES_MAX and _unless_secret(sql, *(one for _, one in some))
        if not is_done and len(some) > 1:
            _insert(table, some[: len(some) // 2])
            _insert(table, some[len(some) // 2 :])


def _unless_secret(sql: str, *values: Any) -> bool:
    """Run a statement; return False if the node refuses it because it holds a secret."""
    try:
        execute(sql, *values)
    except akshi.Fault as fault:
        if fault.code != "not-allowed" or "secret" not in fault.why:
            raise
        return False
    return True
