"""Restrict a connection to an agent's database to the SQL that `sandbox.rules.sql` allows.

- An authorizer denies everything that is not listed: other files, pragmas, most virtual tables,
  temporary objects, transaction control and our own table. SQLite does not ask it about the
  columns of a join with NATURAL or USING, so such a statement must not name one of these tables.
  It also judges the statements that FTS5 and sqlite-vec run for a guest.
- Functions that are not listed are replaced by one that fails, because defaults and checks in an
  existing schema do not always call the authorizer again.
- SQLite's own limits apply to the parser and to every value.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import cast

import apsw

from sandbox.errors import ActFailed, FaultCode
from sandbox.rules.sql import (
    COLUMNS_MAX,
    FORMAT,
    HIDDEN_TABLE,
    PARAMETERS_MAX,
    ROOM,
    SQL_BYTES_MAX,
    VALUE_BYTES_MAX,
)
from sandbox.rules.sql_allowlist import FUNCTIONS, MODULES, TABLE_FUNCTIONS
from sandbox.worker import sql_vectors

PAGE_BYTES = 4_096
TRIMMED_MAX = 64  # different characters in the second argument of trim()
BUSY_MS = 1_000  # how long to wait for a previous process to exit
CHECKPOINT_PAGES = 256
WAL_BYTES_KEPT = 1 << 20  # the WAL's size after a checkpoint
CACHE_KIB = 4_096
_WORD = re.compile(r"[a-z0-9_]+")
_OF_FTS5 = ("data_version", "encoding")  # the pragmas that FTS5 reads for a guest
_OURS = "that table belongs to the node"

_LIMITS = (
    (apsw.SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX),
    (apsw.SQLITE_LIMIT_SQL_LENGTH, SQL_BYTES_MAX),
    (apsw.SQLITE_LIMIT_COLUMN, COLUMNS_MAX),
    (apsw.SQLITE_LIMIT_EXPR_DEPTH, 100),
    (apsw.SQLITE_LIMIT_COMPOUND_SELECT, 50),
    (apsw.SQLITE_LIMIT_VDBE_OP, 25_000),
    (apsw.SQLITE_LIMIT_FUNCTION_ARG, 32),
    (apsw.SQLITE_LIMIT_ATTACHED, 0),
    (apsw.SQLITE_LIMIT_LIKE_PATTERN_LENGTH, 256),
    (apsw.SQLITE_LIMIT_VARIABLE_NUMBER, PARAMETERS_MAX),
    (apsw.SQLITE_LIMIT_TRIGGER_DEPTH, 8),
    (apsw.SQLITE_LIMIT_WORKER_THREADS, 0),
)
_CONFIG = (
    (apsw.SQLITE_DBCONFIG_DEFENSIVE, 1),
    (apsw.SQLITE_DBCONFIG_WRITABLE_SCHEMA, 0),
    (apsw.SQLITE_DBCONFIG_TRUSTED_SCHEMA, 0),
    (apsw.SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION, 0),
    (apsw.SQLITE_DBCONFIG_ENABLE_FTS3_TOKENIZER, 0),
    (apsw.SQLITE_DBCONFIG_ENABLE_ATTACH_CREATE, 0),
    (apsw.SQLITE_DBCONFIG_ENABLE_ATTACH_WRITE, 0),
    (apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1),
    (apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 1),
    (apsw.SQLITE_DBCONFIG_ENABLE_QPSG, 1),
    (apsw.SQLITE_DBCONFIG_DQS_DML, 0),
    (apsw.SQLITE_DBCONFIG_DQS_DDL, 0),
)
_PRAGMAS: tuple[tuple[str, str | int, str | int], ...] = (
    ("busy_timeout", BUSY_MS, BUSY_MS),
    ("journal_mode", "WAL", "wal"),
    ("temp_store", "MEMORY", 2),
    ("cache_size", -CACHE_KIB, -CACHE_KIB),
    ("cell_size_check", "ON", 1),
    ("wal_autocheckpoint", CHECKPOINT_PAGES, CHECKPOINT_PAGES),
    ("journal_size_limit", WAL_BYTES_KEPT, WAL_BYTES_KEPT),
    ("mmap_size", 0, 0),
    ("recursive_triggers", "OFF", 0),
)
_SYNCHRONOUS = {"normal": ("NORMAL", 1), "power": ("FULL", 2)}

# Options that let a statement on one table change another.
_CASCADING_OPTIONS = (apsw.SQLITE_DBCONFIG_ENABLE_FKEY, apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER)

READS = frozenset(
    {apsw.SQLITE_SELECT, apsw.SQLITE_READ, apsw.SQLITE_FUNCTION, apsw.SQLITE_RECURSIVE}
)
WRITES = READS | {
    apsw.SQLITE_INSERT,
    apsw.SQLITE_UPDATE,
    apsw.SQLITE_DELETE,
    apsw.SQLITE_CREATE_TABLE,
    apsw.SQLITE_CREATE_INDEX,
    apsw.SQLITE_CREATE_VIEW,
    apsw.SQLITE_CREATE_TRIGGER,
    apsw.SQLITE_CREATE_VTABLE,
    apsw.SQLITE_DROP_VTABLE,
    apsw.SQLITE_DROP_TABLE,
    apsw.SQLITE_DROP_INDEX,
    apsw.SQLITE_DROP_VIEW,
    apsw.SQLITE_DROP_TRIGGER,
    apsw.SQLITE_ALTER_TABLE,
    apsw.SQLITE_REINDEX,  # needed by CREATE INDEX
}


class Fence:
    """Enforces the SQL allowlist on a connection. `denied` explains the last refusal."""

    def __init__(self, db: apsw.Connection, *, pages: int, durability: str) -> None:
        """Restrict the SQLite connection `db` for untrusted SQL, and limit its size to `pages`.

        Raises ActFailed if a later release wrote the database, and apsw.Error if SQLite fails.
        """
        self.denied = ""
        self._allowed: frozenset[int] | None = None  # None: the node's own statements run
        self._db = db
        self._pages = pages
        self._named_pragmas: list[str] = []
        _check_format(db)
        sql_vectors.load(db)
        _configure(db, pages, durability)
        # Not SELECT … FROM pragma_function_list, because a guest may have created a table of that
        # name.
        functions = cast(list[tuple[str, int]], _listed(db, "function_list", "name", "narg"))
        for function, arguments in dict.fromkeys(functions):
            if function not in FUNCTIONS:
                db.create_scalar_function(function, _refuse, arguments)
        # SQLite's versions of these two compare every character of both strings. One step can take
        # 14 s (measured), without a call of the progress handler.
        db.create_scalar_function("unhex", _refuse, 2)
        for function, strip in _STRIPS.items():
            db.create_scalar_function(function, partial(_stripped, strip), 2, deterministic=True)
        db.create_scalar_function(ROOM, self._room, 0)
        modules = cast(list[tuple[str]], _listed(db, "module_list", "name"))
        self._modules = {module for (module,) in modules} - TABLE_FUNCTIONS - MODULES
        # Set the limits last, because SQLite creates its own tables for the queries above.
        for limit, value in _LIMITS:
            db.limit(limit, value)
        db.authorizer = self._authorize

    def check_joins(self, sql: str) -> None:
        """Raise `ActFailed` if `sql` might use a NATURAL or USING join on one of the node's tables.

        SQLite does not ask its authorizer about the columns of such a join, so the statement's text
        has to be checked instead.
        """
        low = sql.lower()
        self._named_pragmas = [name for name in _OF_FTS5 if name in low and "pragma" in low]
        if ("natural" in low or "using" in low) and any(map(self._is_ours, _WORD.findall(low))):
            raise ActFailed(FaultCode.NOT_ALLOWED, _OURS)

    @contextmanager
    def only(self, allowed: frozenset[int]) -> Iterator[None]:
        """Allow only the actions in `allowed` within the block, for a guest's statement."""
        self.denied = ""
        self._allowed = allowed
        try:
            yield
        finally:
            self._allowed = None

    @contextmanager
    def alone(self) -> Iterator[None]:
        """Disable triggers and foreign keys during the block, for the node's own statements.

        An agent's table may have a trigger, and a foreign key to an internal table. The node's
        DELETE would then run that trigger without the SQLite authorizer or resource limits.
        """
        for option in _CASCADING_OPTIONS:
            self._db.config(option, 0)
        try:
            yield
        finally:
            for option in _CASCADING_OPTIONS:
                self._db.config(option, 1)

    def _authorize(
        self,
        action: int,
        first: str | None,
        second: str | None,
        database: str | None,
        _trigger: str | None,
    ) -> int:
        if self._allowed is None:
            return apsw.SQLITE_OK
        if action == apsw.SQLITE_PRAGMA and first in _OF_FTS5 and first not in self._named_pragmas:
            return apsw.SQLITE_OK
        if action not in self._allowed:
            word = str(apsw.mapping_authorizer_function[action]).removeprefix("SQLITE_")
            self.denied = f"{word.lower().replace('_', ' ')} is not allowed"
        elif database not in {None, "main"} and not _is_altering(action, first):
            # `CREATE TABLE temp.x` is not reported as CREATE TEMP TABLE, and no page limit applies
            # to it.
            self.denied = "temporary tables are not allowed"
        elif action == apsw.SQLITE_CREATE_VTABLE and str(second).lower() not in MODULES:
            self.denied = f"a virtual table of {second} is not allowed"
        elif action == apsw.SQLITE_FUNCTION:
            if second not in FUNCTIONS:
                self.denied = f"function {second} is not allowed"
        elif self._is_ours(first) or self._is_ours(second):
            self.denied = _OURS
        return apsw.SQLITE_DENY if self.denied else apsw.SQLITE_OK

    def _room(self, *_: object) -> int:
        allowed = self._allowed
        self._allowed = None
        try:
            used = self._db.pragma("page_count") - self._db.pragma("freelist_count")
        finally:
            self._allowed = allowed
        return int(max(0, self._pages - used)) * PAGE_BYTES

    def _is_ours(self, name: str | None) -> bool:
        if name is None:
            return False
        low = name.lower()
        return low == HIDDEN_TABLE or low in self._modules or low.startswith("pragma_")


def _listed(db: apsw.Connection, pragma: str, *columns: str) -> list[tuple[object, ...]]:
    """Run a pragma, and return the selected columns of each row."""
    cursor = db.execute(f"PRAGMA {pragma}")
    names = [name for name, *_ in cursor.get_description()]
    wanted = [names.index(column) for column in columns]
    return [tuple(row[at] for at in wanted) for row in cursor]


def _is_altering(action: int, table: str | None) -> bool:
    """Return whether a SQLite authorizer action reads or updates the temporary schema table.

    ALTER TABLE does that internally, to find views and triggers that refer to the altered table.
    """
    return table in {"sqlite_temp_master", "sqlite_temp_schema"} and (
        action in {apsw.SQLITE_READ, apsw.SQLITE_UPDATE}
    )


def _check_format(db: apsw.Connection) -> None:
    """Raise `ActFailed` if a later release of akshi-node wrote the database.

    Call this before anything else is read or changed.
    """
    db.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
    db.set_busy_timeout(BUSY_MS)
    found = db.pragma("user_version")
    if found > FORMAT:
        why = f"a later release of akshi-node (format {found}, this one reads {FORMAT})"
        raise ActFailed(FaultCode.UNAVAILABLE, f"the agent's database was written by {why}")


def _configure(db: apsw.Connection, pages: int, durability: str) -> None:
    for option, setting in _CONFIG:
        is_set = db.config(option, setting)
        assert is_set == setting, f"option {option} is {is_set}, not {setting}"
    db.execute(f"PRAGMA page_size = {PAGE_BYTES}")
    pages = max(pages, db.pragma("page_count"))  # a file above its limit opens, and cannot grow
    more = (("synchronous", *_SYNCHRONOUS[durability]), ("max_page_count", pages, pages))
    if db.execute("PRAGMA journal_mode").fetchone() != ("wal",):
        db.execute("PRAGMA journal_mode = MEMORY")  # otherwise the change to WAL needs a file
    for name, value, want in _PRAGMAS + more:
        db.execute(f"PRAGMA {name} = {value}").fetchall()
        got = db.execute(f"PRAGMA {name}").fetchone()
        assert got == (want,), f"pragma {name} is {got}, not {want}"
    db.execute(
        f"CREATE TABLE IF NOT EXISTS {HIDDEN_TABLE}"
        " (task BLOB PRIMARY KEY, result BLOB NOT NULL) STRICT, WITHOUT ROWID"
    )
    if db.pragma("user_version") != FORMAT:  # earlier releases wrote 1 there
        db.execute(f"PRAGMA user_version = {FORMAT}")
        # The node reads the header of the file.
        db.wal_checkpoint("main", apsw.SQLITE_CHECKPOINT_TRUNCATE)


_STRIPS: dict[str, Callable[[str, str], str]] = {
    "trim": str.strip,
    "ltrim": str.lstrip,
    "rtrim": str.rstrip,
}


def _stripped(strip: Callable[[str, str], str], text: object, characters: object) -> str | None:
    if text is None or characters is None:
        return None
    if not isinstance(text, str | int) or not isinstance(characters, str):
        raise apsw.SQLError("trim expects string arguments")
    if len(characters) > TRIMMED_MAX:
        raise apsw.SQLError(f"expected at most {TRIMMED_MAX} characters to trim")
    return strip(str(text), characters) if characters else str(text)


def _refuse(*_: object) -> None:
    raise apsw.AuthError("this SQL function is not allowed in an agent's database")
