"""Remember the journal offers that the owner has declined or revoked. The peer is not told."""

from typing import Final

from sync.storage.database import Database

DECLINED_OFFERS: Final = """CREATE TABLE IF NOT EXISTS declined_offers (
    peer BLOB NOT NULL, journal TEXT NOT NULL, PRIMARY KEY (peer, journal)
) STRICT, WITHOUT ROWID"""


def of_peer(database: Database, peer: bytes) -> set[str]:
    rows = database.rows("SELECT journal FROM declined_offers WHERE peer = ?", (peer,))
    return {journal for (journal,) in rows}


def add(database: Database, peer: bytes, journal: str) -> None:
    with database.transaction():
        database.execute("INSERT OR IGNORE INTO declined_offers VALUES (?, ?)", (peer, journal))


def remove(database: Database, peer: bytes, journal: str) -> None:
    with database.transaction():
        database.execute(
            "DELETE FROM declined_offers WHERE peer = ? AND journal = ?", (peer, journal)
        )
