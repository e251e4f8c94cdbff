"""Delete the copy of node.db that a migration leaves behind, since it keeps erased text."""

import time
from contextlib import closing
from pathlib import Path
from typing import Final

from sync.errors import DatabaseDamaged
from sync.storage.database import Database
from sync.storage.migrations import protected_copy

KEPT_S: Final = 7 * 86_400.0  # long enough to notice that an upgrade has gone wrong


def upgrade_copies(database: Database) -> list[Path]:
    """Return the copies that still wait to be deleted."""
    path = Path(database.path)
    copies = path.parent.glob(f"{path.name}.format-*")
    return [copy for copy in copies if copy != protected_copy(path)]


def delete_upgrade_copies(database: Database, *, older_than_s: float | None) -> None:
    """Delete the copies of that age, or of any age, if `database` is intact. Call this in a thread.

    Raises:
        DatabaseDamaged: The copies were kept, because they may be the last good ones.
    """
    copies = [
        copy
        for copy in upgrade_copies(database)
        if older_than_s is None or time.time() - copy.stat().st_mtime > older_than_s
    ]
    if not copies:
        return
    with closing(database.reader()) as reader:
        if problems := reader.check():
            raise DatabaseDamaged(database.path, f"{problems[0]}; so {copies[0].name} was kept")
    for copy in copies:
        copy.unlink(missing_ok=True)
