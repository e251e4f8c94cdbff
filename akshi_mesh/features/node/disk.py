"""Measure a home's disk usage, and warn about a nearly full disk or a lost database."""

import math
import os
import shutil
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import trio

from akshi_mesh.api.findings import failed
from akshi_mesh.api.shapes import DiskInfo, Finding
from akshi_mesh.presentation.human import size
from akshi_mesh.process.home import DATABASE_LOST, LOSS_REMEDY, Home
from sync.errors import StoreError
from sync.storage.database import Database

FRESH_S: Final = 5.0
WAIT_S: Final = 0.5  # a slower measurement finishes in the background, for the next request
# Measuring the tables reads every page, so wait until node.db's size changes by this fraction.
CHANGE: Final = 0.02
FREE_BYTES_MIN: Final = 256 << 20
FREE_SHARE_MIN: Final = 0.25  # relative to the home's size: three months of growth after a year
_BLOCK_BYTES: Final = 512
# Usage categories by table name prefix. The first match wins.
_TABLES: Final = {
    "audit_receipts": "receipts",
    "audit": "audit log",
    "journal": "journals",
    "task": "tasks",
    "blob": "files of tasks",
}
_REMEDIES: Final = {
    "audit log": "; set [audit] keep, then: akshi-node audit export DIRECTORY",
    "journals": "; set keep in [[journals]], or: akshi-node journal remove JOURNAL",
    "tasks": "; set [tasks] keep",
    "sealed copies": "; see them with: akshi-node backup --list",
    "copy before an upgrade": "; delete node.db.format-* once the upgrade works",
}
_REUSABLE: Final = "free in node.db"


def check_presence(home: Home) -> list[Finding]:
    """Return a finding if node.db was lost and the owner has not acknowledged the loss."""
    return [failed("database", DATABASE_LOST, LOSS_REMEDY)] if home.has_lost_database else []


class DiskUse:
    """Measures the disk usage of a node's home directory in a thread, and caches the result."""

    def __init__(self, home: Home, database: Database) -> None:
        self._home = home
        self._database = database
        self._parts = Counter[str]()
        self._tables = Counter[str]()
        self._measured_at = -math.inf
        self._is_measuring = False

    def info(self) -> DiskInfo:
        """Return the current free space and the last measured usage by category, largest first."""
        parts = {name: count for name, count in self._parts.most_common() if count > 0}
        return {"used_bytes": sum(parts.values()), "free_bytes": self._free(), "parts": parts}

    def warnings(self) -> Iterator[str]:
        """Yield a warning if disk space is low, naming the category that uses the most."""
        free = self._free()
        parts = self._parts
        if free is None:
            return
        if free + parts[_REUSABLE] < max(FREE_BYTES_MIN, FREE_SHARE_MIN * parts.total()):
            largest = "".join(
                f"; the largest part here is {name}, {size(count)}{_REMEDIES.get(name, '')}"
                for name, count in parts.most_common(1)
            )
            yield f"the disk is nearly full: {size(free)} free{largest}"

    async def measure(self) -> None:
        """Refresh the measurement if it is stale, waiting at most WAIT_S for the result."""
        if self._is_measuring or trio.current_time() - self._measured_at < FRESH_S:
            return
        self._measured_at = trio.current_time()
        with trio.move_on_after(WAIT_S):
            await trio.to_thread.run_sync(self._measure, abandon_on_cancel=True)

    def _free(self) -> int | None:
        with suppress(OSError):
            return shutil.disk_usage(self._home.path).free
        return None

    def _measure(self) -> None:
        self._is_measuring = True
        try:
            with suppress(StoreError), closing(self._database.reader()) as reader:
                page_bytes, pages, unused = (
                    reader.value(f"PRAGMA {name}")
                    for name in ("page_size", "page_count", "freelist_count")
                )
                used = (pages - unused) * page_bytes
                if abs(used - self._tables.total()) > CHANGE * used:
                    self._tables = _table_bytes(reader)
                self._parts = (
                    self._files() + self._tables + Counter({_REUSABLE: unused * page_bytes})
                )
        finally:
            self._is_measuring = False

    def _files(self) -> Counter[str]:
        found = Counter[str]()
        for folder, _, names in os.walk(self._home.path):
            for path in (Path(folder, name) for name in names):
                if path != self._home.database_path:
                    with suppress(OSError, ZeroDivisionError):
                        info = path.lstat()  # sealed copies share files through hard links
                        found[self._part_of(path)] += info.st_blocks * _BLOCK_BYTES // info.st_nlink
        return found

    def _part_of(self, path: Path) -> str:
        home = self._home
        if path.is_relative_to(home.databases_path):
            return "databases of agents"
        if path.is_relative_to(home.files_path):
            return "files of journals"
        if path.is_relative_to(home.copies_path):
            return "sealed copies"
        if path.is_relative_to(home.cache_path):
            return "search index" if path.name.startswith("search-") else "cache"
        if path.name.startswith(f"{home.database_path.name}.format-"):
            return "copy before an upgrade"
        return "reserve" if path == home.reserve_path else "other"


def _table_bytes(reader: Database) -> Counter[str]:
    """Return node.db's size in bytes by category. Each b-tree is read in its own transaction."""
    found = Counter[str]()
    trees = reader.rows("SELECT name, tbl_name FROM sqlite_schema WHERE rootpage")
    for tree, table in (*trees, ("sqlite_schema", "")):
        part = next((part for start, part in _TABLES.items() if table.startswith(start)), "other")
        sql = "SELECT pgsize FROM dbstat WHERE aggregate = 1 AND name = ?"
        found[part] += reader.value(sql, (tree,)) or 0
    return found
