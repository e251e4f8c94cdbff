"""Write to the index. A task that writes holds the database's write lock until it finishes."""

# ruff: noqa: S608 - only constants and numbers are interpolated; strings are parameters

import json
from collections.abc import Iterable, Sequence
from dataclasses import astuple
from itertools import islice
from typing import Any

import akshi

from sandbox.builtin.documents.fault_reasons import DATABASE_BUSY, READ_AGAIN
from sandbox.builtin.documents.folders import FORMAT, DirectoryListing, ListedName, State
from sandbox.builtin.documents.index import FOLDER_SHIFT, TABLES, Settings, rows
from sandbox.builtin.documents.passages import Passage

_PARAMETERS_MAX = 240  # per statement, with a total size of at most 1 MiB
_STATEMENT_BYTES_MAX = 900_000
_DELETED_AT_ONCE = 2_000  # keeps each statement within its 5 s limit
_MERGED_PAGES = 500
_ROOM_FACTOR = 3  # allows for the full-text terms and partly filled pages
_ROOM_BYTES_KEPT = 256 << 10  # headroom that FTS5 needs for merges and deletions
_GIVEN = "(SELECT value FROM json_each(?))"
execute = akshi.database.execute


class IndexFull(Exception):
    """The database has no space for a change, and none of the change was written."""


def begin() -> bool:
    """Acquire the write lock and create the tables. Return False if another task has the lock.

    Anything that the caller read before this call may be out of date.
    """
    try:
        # This table and `files` are the index of release 0.2.
        execute("DROP TABLE IF EXISTS passages")
    except akshi.Fault as fault:
        if fault.code == "unavailable" and fault.why == DATABASE_BUSY:
            return False
        if fault.code == "unavailable" and fault.why.endswith(READ_AGAIN):
            return begin()
        raise
    if not rows("SELECT 1 FROM sqlite_master WHERE name = 'settings'"):
        for statement in ("DROP TABLE IF EXISTS files", *TABLES):
            execute(statement)
    return True


def end(settings: Settings) -> None:
    """Finish an index update: store `settings`, and recount each folder's files and passages."""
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
    """Add new folders to the index. If `are_all`, also delete the folders not in `names`."""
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
    """Delete files from the index, along with their text passages."""
    entries = iter(entries)
    while ids := list(islice(entries, _DELETED_AT_ONCE)):
        _delete_passages(ids)
        execute(f"DELETE FROM entries WHERE id IN {_GIVEN}", json.dumps(ids))


def _delete_passages(entries: Sequence[int]) -> None:
    given = json.dumps(entries)
    some = f"IN (SELECT id FROM texts WHERE entry IN {_GIVEN} LIMIT {_DELETED_AT_ONCE})"
    has_more = True
    while has_more:
        execute(f"DELETE FROM terms WHERE rowid {some}", given)
        execute(f"DELETE FROM vectors WHERE id {some}", given)
        has_more = execute(f"DELETE FROM texts WHERE id {some}", given).changes > 0


def queue_older_formats() -> None:
    """Queue for reindexing the files that were indexed in an older index format.

    Their text stays in the index until they are read again.
    """
    execute(
        f"UPDATE entries SET state = {State.WAITING:d}, problem = '', after = '',"
        f" stamp = '{FORMAT}' || substr(stamp, instr(stamp, ' '))"
        f" WHERE stamp GLOB '[0-9]* *' AND stamp NOT GLOB '{FORMAT} *'"
    )


def drop_replaced_passages(entries: Sequence[int]) -> None:
    """Delete the old passages of those `entries` whose file is being reread from the start."""
    where = f"id IN {_GIVEN} AND after = '' AND passages > 0"
    given = json.dumps(entries)
    replaced = [id for (id,) in rows(f"SELECT id FROM entries WHERE {where}", given)]
    if replaced:
        _delete_passages(replaced)
        execute(f"UPDATE entries SET passages = 0 WHERE {where}", given)


def forget_problems(folders: Iterable[int]) -> None:
    """Remove the entries of files that had read errors, so that they are indexed again."""
    these = f"FROM entries WHERE folder IN {_GIVEN} AND problem <> '' AND state = {State.READ:d}"
    given = json.dumps(list(folders))
    execute(f"UPDATE directories SET digest = 0 WHERE path IN (SELECT directory {these})", given)
    remove(id for (id,) in rows(f"SELECT id {these} LIMIT {10 * _DELETED_AT_ONCE}", given))


def add_entries(folder: int, listing: DirectoryListing, entries: Sequence[ListedName]) -> None:
    """Add a directory's new `entries` to the index, and store the checksum of its `listing`.

    Raises IndexFull.
    """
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
    """Run `sql` with the parameters `first` (?1) and `values` encoded as a JSON array (?2).

    If `values` is too large, or the node rejects it for containing a secret, it is split in half
    and retried. A single row that still fails is skipped.
    """
    text = json.dumps(values) if len(values) <= _DELETED_AT_ONCE else ""
    is_small = 0 < len(text) < 100_000
    if values and not (is_small and _unless_secret(sql, first, text)) and len(values) > 1:
        _insert_json(sql, first, values[: len(values) // 2])
        _insert_json(sql, first, values[len(values) // 2 :])


def note_read(files: Sequence[tuple[int, int, str, str, int]]) -> None:
    """Store the indexing progress of `files`.

    Each item is (file id, state, error message, cursor to resume from, number of new passages).
    """
    _insert_json(
        "UPDATE entries SET state = value ->> 1, problem = value ->> 2, after = value ->> 3,"
        " passages = passages + (value ->> 4) FROM json_each(?2)"
        " WHERE entries.id = value ->> 0 AND ?1 = ''",
        "",
        files,
    )


def add_passages(folder: int, passages: Sequence[tuple[int, Passage]]) -> None:
    """Add text passages to a folder's index. Each comes with its file's id. Raises IndexFull."""
    _require_room(sum(len(passage.text.encode()) for _, passage in passages))
    last = rows(f"SELECT max(id) FROM texts WHERE {_within(folder)}")[0][0]
    numbered = list(enumerate(passages, (last or folder << FOLDER_SHIFT) + 1))
    _insert("texts", [(f"{id},{entry},{item.page}", item.text) for id, (entry, item) in numbered])
    _insert("terms (rowid, stems)", [(str(id), item.terms) for id, (_, item) in numbered])


def without_vectors(folder: int, most: int) -> list[tuple[int, str]]:
    """Return the ids and text of up to `most` passages in a folder that have no embedding."""
    done = (
        f"SELECT coalesce(max(id), {folder << FOLDER_SHIFT}) FROM vectors WHERE {_within(folder)}"
    )
    where = f"id > ({done}) AND id < {folder + 1 << FOLDER_SHIFT}"
    found = rows(f"SELECT id, text FROM texts WHERE {where} ORDER BY id LIMIT {most}")
    return [(id, text) for id, text in found]


def add_vectors(vectors: Sequence[tuple[int, bytes | None]]) -> None:
    """Store embeddings by passage id. Raises IndexFull."""
    _require_room(sum(len(vector or b"") for _, vector in vectors))
    _insert("vectors", [(str(id), vector) for id, vector in vectors])


def drop_vectors() -> None:
    execute("DELETE FROM vectors")


def _require_room(size: int) -> None:
    if size and rows("SELECT akshi_room()")[0][0] < _ROOM_FACTOR * size + _ROOM_BYTES_KEPT:
        raise IndexFull


def _insert(table: str, values: Sequence[tuple[str, str | bytes | None]]) -> None:
    """Insert rows into `table`, skipping those that the node rejects for containing a secret.

    Each row is a pair: its leading numeric columns as SQL text, and the value of its last column.
    """
    for at in range(0, len(values), _PARAMETERS_MAX):
        some = values[at : at + _PARAMETERS_MAX]
        size = sum(len(value or "") * (2 if value and value.isascii() else 12) for _, value in some)
        sql = f"INSERT INTO {table} VALUES " + ",".join(f"({numbers},?)" for numbers, _ in some)
        is_done = size < _STATEMENT_BYTES_MAX and _unless_secret(sql, *(value for _, value in some))
        if not is_done and len(some) > 1:
            _insert(table, some[: len(some) // 2])
            _insert(table, some[len(some) // 2 :])


def _unless_secret(sql: str, *values: Any) -> bool:
    """Run a statement. Return False if the node rejects it for containing a stored secret."""
    try:
        execute(sql, *values)
    except akshi.Fault as fault:
        if fault.code != "not-allowed":
            raise
        # If a write without values succeeds, the values were the problem. Otherwise this raises.
        execute("DELETE FROM settings WHERE 0")
        return False
    return True
