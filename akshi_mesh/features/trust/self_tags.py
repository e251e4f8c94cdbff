"""Store the tags that the owner gave to this node itself.

They only make the node a candidate for its own pool tasks. They are kept apart from the trust file
and from fleet memberships, so that permission checks and broker subscriptions never see them.
"""

from typing import Final

from sync.storage.database import Database

TABLE: Final = "CREATE TABLE IF NOT EXISTS self_tags (tag TEXT PRIMARY KEY) STRICT"


def load(database: Database) -> frozenset[str]:
    if not database.has_table("self_tags"):
        return frozenset()
    return frozenset(tag for (tag,) in database.rows("SELECT tag FROM self_tags"))


def save(database: Database, tags: frozenset[str]) -> None:
    database.create([TABLE])
    with database.transaction(fsync=True):
        database.execute("DELETE FROM self_tags")
        for tag in tags:
            database.execute("INSERT INTO self_tags VALUES (?)", (tag,))
