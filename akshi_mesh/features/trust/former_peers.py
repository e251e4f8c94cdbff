"""Remember the nodes that the owner no longer trusts, and what they were called.

Such a node keeps dialing. Without this record, the owner would be invited to accept it as an
unknown node, and its tasks and audit records would lose their name.
"""

from contextlib import suppress
from typing import Final

from identity.trust import TrustStore
from sync.errors import StorageUnavailable
from sync.storage.database import Database

TABLE: Final = """CREATE TABLE IF NOT EXISTS former_peers (  -- the oldest come first
    id INTEGER PRIMARY KEY, peer BLOB NOT NULL UNIQUE, name TEXT NOT NULL
) STRICT"""
KEPT_MAX: Final = 1_024  # far more than an owner removes; each dashboard page reads them all


def note_changes(database: Database, before: TrustStore, after: TrustStore) -> None:
    """Record the nodes that `after` lacks, and forget those that it trusts again."""
    removed = [entry for entry in before if after.get(entry.public_key) is None]
    added = [entry for entry in after if before.get(entry.public_key) is None]
    if not (removed or added):
        return
    # A full disk must not keep a node trusted.
    with suppress(StorageUnavailable), database.transaction():
        database.execute(TABLE)
        for entry in (*removed, *added):
            database.execute("DELETE FROM former_peers WHERE peer = ?", (entry.public_key,))
        for entry in removed:
            database.execute(
                "INSERT INTO former_peers (peer, name) VALUES (?, ?)",
                (entry.public_key, entry.petname or ""),
            )
        database.execute(
            "DELETE FROM former_peers WHERE id <= (SELECT max(id) FROM former_peers) - ?",
            (KEPT_MAX,),
        )


def last_named(database: Database, name: str) -> bytes | None:
    """Return the key of the node that was last removed under `name`."""
    if not database.has_table("former_peers"):
        return None
    sql = "SELECT peer FROM former_peers WHERE name = ? ORDER BY id DESC LIMIT 1"
    peer: bytes | None = database.value(sql, (name,))
    return peer


def name_of(database: Database, peer: bytes) -> str:
    """Return the name under which `peer` was removed, or an empty string."""
    if not database.has_table("former_peers"):
        return ""
    return database.value("SELECT name FROM former_peers WHERE peer = ?", (peer,)) or ""


def load(database: Database) -> dict[bytes, str]:
    """Return a label for each former peer, or "" if it had no name.

    A label is never a valid name, because another node may have that name by now.
    """
    if not database.has_table("former_peers"):  # a reader does not migrate
        return {}
    rows = database.rows("SELECT peer, name FROM former_peers")
    return {peer: f"{name} (removed)" if name else "" for peer, name in rows}
