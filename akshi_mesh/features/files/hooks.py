"""The part of files in `fsck` and `backup`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.config.model import Config
    from akshi_mesh.context.home_hooks import HomeHooks, StoredFile
    from akshi_mesh.process.home import Home
    from sync.storage.database import Database


def check(
    hooks: HomeHooks, home: Home, config: Config, database: Database, *, hashes: bool
) -> tuple[list[Finding], list[str]]:
    from akshi_mesh.features.files.checks import check_files
    from sync.journal.tables.files import has_file_tables

    if not has_file_tables(database):
        return [], []
    return check_files(hooks, home, database, hashes=hashes, config=config)


def fill(hooks: HomeHooks) -> None:
    hooks.on_restore.append(_note_absent_files)


def _note_absent_files(database: Database) -> list[str]:
    from akshi_mesh.features.files.checks import mark_absent
    from sync.journal.tables.files import has_file_tables

    count = mark_absent(database) if has_file_tables(database) else 0
    note = (
        f"the backup omits {count} of the journals' files; the node fetches those that peers have"
    )
    return [note] if count else []


def to_back_up(home: Home, database: Database) -> list[StoredFile]:
    from akshi_mesh.features.files.checks import files_to_back_up
    from sync.journal.tables.files import has_file_tables

    return files_to_back_up(database, home.files_path) if has_file_tables(database) else []
