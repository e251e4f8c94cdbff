"""Notice a lost write-ahead log (WAL), which SQLite takes for an empty one.

The database's header has a counter, in the field `application_id`. The first commit after each
checkpoint increments it, so the new value is only in the WAL. Once that commit is on disk, the
value is also written to a file beside the database. If the database is later found with a lower
value than the file, its WAL was lost. The file is not flushed: an old value in it can only
hide a loss. This applies to the node's database and to those of its agents.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

COUNTER: Final = "PRAGMA application_id"


def counter_path(database_path: str) -> Path:
    return Path(f"{database_path}-counter")


def read_counter(database_path: str) -> int:
    """Return the value in the file, or 0 if it is absent or unreadable."""
    try:
        return int(counter_path(database_path).read_bytes())
    except OSError, ValueError:
        return 0


def write_counter(database_path: str, value: int) -> None:
    with suppress(OSError):  # a full disk must not fail a commit that is already durable
        # Truncating the file would make some file systems flush it, so the width is fixed instead.
        descriptor = os.open(counter_path(database_path), os.O_WRONLY | os.O_CREAT, 0o600)
        with os.fdopen(descriptor, "w") as file:
            file.write(f"{value:10}\n")
