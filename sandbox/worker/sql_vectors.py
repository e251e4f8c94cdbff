"""Load the sqlite-vec extension into an agent's database connections.

A jailed process cannot open the library, so `preload` maps it in advance. SQLite's `dlopen` then
finds it by name without a system call.
"""

import ctypes
import re
from contextlib import suppress
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import Final

import apsw

# vec0 stores each chunk as one value, and its default of 1,024 vectors exceeds our value limit.
CHUNK_VECTORS: Final = 8
_CREATE: Final = re.compile(r"\s*create\s+virtual\s+table\b", re.IGNORECASE)
_MODULE: Final = re.compile(r"\bvec0\s{0,16}\(", re.IGNORECASE)


@cache
def preload() -> str | None:
    """Load the sqlite-vec shared library, and return its path, or None if it is unavailable."""
    package = find_spec("sqlite_vec")  # importing it would also load numpy
    if package is None or package.origin is None:
        return None
    for name in ("vec0.so", "vec0.dylib"):
        path = str(Path(package.origin).with_name(name))
        with suppress(OSError):
            ctypes.CDLL(path)
            return path
    return None


def load(db: apsw.Connection) -> None:
    """Add the functions and the module of sqlite-vec to a connection, if it is installed."""
    if (path := preload()) is not None:
        db.enable_load_extension(True)
        try:
            db.load_extension(path, "sqlite3_vec_init")
        finally:
            db.enable_load_extension(False)


def with_small_chunks(sql: str) -> str:
    """Add a small `chunk_size` to `sql` if it creates a vec0 table without one.

    >>> with_small_chunks("CREATE VIRTUAL TABLE v USING vec0(a float[384])")
    'CREATE VIRTUAL TABLE v USING vec0(chunk_size=8, a float[384])'
    """
    if not _CREATE.match(sql) or "chunk_size" in sql.lower():
        return sql
    return _MODULE.sub(rf"\g<0>chunk_size={CHUNK_VECTORS}, ", sql, count=1)
