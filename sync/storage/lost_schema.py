"""Find the tables of a database whose schema table is damaged, and copy their rows.

The schema table says at which page each table begins. Its surviving pages are used first. The other
tables are looked for among the b-trees that nothing points to, with the help of the known schema:
either all of them are where a new database has them, or a table is recognized by the types of its
columns. A b-tree that two tables could own is left out.
"""
# ruff: noqa: S608 - only the names of known tables and columns are interpolated into SQL

from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from itertools import islice
from typing import Final

import apsw

from sync.storage.database import Database
from sync.storage.raw_pages import RawPages, RawRow

_SAMPLE_ROWS: Final = 20
_TYPES: Final = {"INTEGER": int, "INT": int, "REAL": int | float, "TEXT": str, "BLOB": bytes}


@dataclass(frozen=True, slots=True)
class _Column:
    name: str
    type: str
    is_required: bool
    is_rowid: bool


@dataclass(frozen=True, slots=True)
class _Table:
    """A table's root page, and its columns in the order in which a record stores them."""

    root: int
    has_rowids: bool
    columns: tuple[_Column, ...]

    def fits(self, row: RawRow) -> bool:
        rowid, values = row
        if self.has_rowids != (rowid is not None) or len(values) != len(self.columns):
            return False
        return all(
            (column.is_rowid or not column.is_required)
            if value is None
            else not column.is_rowid and isinstance(value, _TYPES.get(column.type, object))
            for column, value in zip(self.columns, values, strict=True)
        )


def copy_tables(pages: RawPages, target: Database) -> set[str]:
    """Copy the tables that can be found to the new database `target`. Call this in a transaction.

    Returns:
        The tables that were not found, or have lost rows.
    """
    with closing(apsw.Connection(":memory:")) as scratch:
        known = {}
        sql = "SELECT name, rootpage, sql FROM sqlite_schema WHERE type = 'table'"
        for name, root, definition in target.rows(f"{sql} AND name NOT LIKE 'sqlite%'"):
            scratch.execute(definition)
            known[name] = _describe(scratch, name, root)
    roots = pages.roots()
    found = {}
    unclaimed = set(roots)
    for name, root, definition in _surviving_schema(pages, roots):
        unclaimed.discard(root)
        if name in known:  # a migration may have put its columns in another order
            with suppress(apsw.Error), closing(apsw.Connection(":memory:")) as scratch:
                scratch.limit(apsw.SQLITE_LIMIT_ATTACHED, 0)
                scratch.set_progress_handler(lambda: True, 10_000)  # a definition needs few steps
                scratch.execute(definition)
                found[name] = _describe(scratch, name, root)
    missing = {name: table for name, table in known.items() if name not in found}
    found |= _recognize(pages, missing, unclaimed)
    whole = {
        name for name, table in found.items() if _copy(pages, table, target, name, known[name])
    }
    return known.keys() - whole


def _describe(connection: apsw.Connection, name: str, root: int) -> _Table:
    sql = 'SELECT name, type, "notnull", pk FROM pragma_table_info(?)'
    rows = connection.execute(sql, (name,)).fetchall()
    has_rowids = not connection.execute("SELECT wr FROM pragma_table_list(?)", (name,)).get
    key_types = [type_ for _, type_, _, key in rows if key]
    if not has_rowids:  # the key comes first
        rows.sort(key=lambda row: (not row[3], row[3]))
    has_alias = has_rowids and key_types == ["INTEGER"]
    columns = (
        _Column(str(column), str(type_), bool(is_required or key), has_alias and bool(key))
        for column, type_, is_required, key in rows
    )
    return _Table(root, has_rowids, tuple(columns))


def _surviving_schema(pages: RawPages, roots: Sequence[int]) -> Iterator[tuple[str, int, str]]:
    """Yield the name, root page and definition of each table and index that is still listed."""
    for root in roots:
        for _, values in pages.rows(root):
            match values:
                case ["table" | "index", str(name), str(), int(page), str() | None as definition]:
                    yield name, page, definition or ""
                case ["trigger" | "view", *_]:
                    pass
                case _:
                    break  # this b-tree is not part of the schema table


def _recognize(pages: RawPages, tables: dict[str, _Table], roots: set[int]) -> dict[str, _Table]:
    """Return the `tables` that can be recognized among `roots`, with their root pages."""
    samples = {root: list(islice(pages.rows(root), _SAMPLE_ROWS)) for root in roots}

    def fits(table: _Table, root: int) -> bool:
        is_same_kind = root in samples and pages.has_rowids(root) == table.has_rowids
        return is_same_kind and all(map(table.fits, samples[root]))

    if all(fits(table, table.root) for table in tables.values()):
        return tables
    candidates = {
        name: [root for root in roots if samples[root] and fits(table, root)]
        for name, table in tables.items()
    }
    claims = [root for found in candidates.values() for root in found]
    return {
        name: _Table(found[0], tables[name].has_rowids, tables[name].columns)
        for name, found in candidates.items()
        if len(found) == 1 and claims.count(found[0]) == 1
    }


def _copy(pages: RawPages, table: _Table, target: Database, name: str, known: _Table) -> bool:
    """Copy the rows of `table` to the table `name`, and return whether those were all."""
    faults = pages.faults
    wanted = {column.name for column in known.columns}
    is_whole = bool(table.columns)
    for rowid, values in pages.rows(table.root):
        # A row from before a migration lacks the added columns, which get their defaults.
        row = {
            f'"{column.name}"': rowid if column.is_rowid else value
            for column, value in zip(table.columns, values, strict=False)
            if column.name in wanted
        }
        sql = f'INSERT INTO "{name}" ({", ".join(row)}) VALUES ({", ".join("?" * len(row))})'
        try:
            target.execute(sql, list(row.values()))
        except apsw.Error:
            is_whole = False
    return is_whole and pages.faults == faults
