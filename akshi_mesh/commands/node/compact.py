"""Return the unused space in the node's database to the file system, for `fsck --compact`."""

import contextlib
import shutil
from pathlib import Path
from typing import Final

from akshi_mesh.errors import Refused
from sync.record_tables import discard_index
from sync.search import forget_index
from sync.storage.database import Database

# VACUUM writes the data twice: to a temporary file, and from there to the write-ahead log. The
# excess covers the log's frame headers and its index.
_SPACE_FACTOR: Final = 2.1


def compact_store(path: Path) -> tuple[int, int]:
    """Rewrite the database at `path`, and return its size in bytes before and after.

    The caller must hold the home's lock. The rewrite is one transaction, and SQLite unlinks its
    temporary file at once, so a kill loses nothing and leaves no copy behind. Pages get their
    checksums as in any other write. Rows keep their rowids, because VACUUM only renumbers tables
    that have neither a primary key nor an index, and the node has none.

    Raises:
        Refused: The disk has too little free space. Nothing was changed.
        StoreError: The database could not be read or written.
    """
    with contextlib.closing(Database.open(str(path), schemas=())) as database:
        database.empty_log()
        before_bytes = path.stat().st_size
        used_pages = database.value("PRAGMA page_count") - database.value("PRAGMA freelist_count")
        needed_bytes = _SPACE_FACTOR * used_pages * database.value("PRAGMA page_size")
        free_bytes = shutil.disk_usage(path.parent).free
        if free_bytes < needed_bytes:
            raise Refused(
                f"could not compact {path}: that needs {needed_bytes / 1e6:,.1f} MB of free disk"
                f" space, and there are {free_bytes / 1e6:,.1f} MB",
                hint="free disk space, then: akshi-node fsck --compact",
            )
        # An index can also hold a stale copy of an erased text. The node rebuilds them all.
        for index in (path.parent / "cache").glob("search-*.db"):
            forget_index(index)
        with database.transaction():
            discard_index(database)
        database.empty_log()
        # The temporary file is as large and as private as the database, so it belongs on the same
        # disk, not in memory or /tmp. The directory is a setting of the whole process.
        directory = str(path.parent).replace("'", "''")
        database.execute("PRAGMA temp_store = FILE")
        database.execute(f"PRAGMA temp_store_directory = '{directory}'")
        try:
            database.execute("VACUUM")
        finally:
            database.execute("PRAGMA temp_store_directory = ''")
        database.empty_log()
    return before_bytes, path.stat().st_size
