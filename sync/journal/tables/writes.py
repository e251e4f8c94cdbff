"""The tables about this node's own writes: idempotency keys, API clients and delivery.

No name starts with `journal_`, because a repair must copy these tables row by row.
"""

from collections.abc import Iterable
from typing import Final

from identity.keys import Did
from sync.journal.entry import LogName
from sync.sql import SqlConnection

WRITES_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS idempotency_keys (
        key BLOB NOT NULL UNIQUE, client TEXT NOT NULL, request BLOB NOT NULL,
        outcome TEXT NOT NULL,  -- JSON: the first place, the count, the anchors and the result
        running_ms INTEGER NOT NULL
    ) STRICT""",
    "CREATE INDEX IF NOT EXISTS idempotency_keys_age ON idempotency_keys (running_ms)",
    """CREATE TABLE IF NOT EXISTS idempotency_clock (
        id INTEGER PRIMARY KEY, running_ms INTEGER NOT NULL
    ) STRICT""",
    """CREATE TABLE IF NOT EXISTS idempotency_usage (
        client TEXT PRIMARY KEY, bytes INTEGER NOT NULL
    ) STRICT, WITHOUT ROWID""",
    # What a client wrote in one block of a log. It counts until the log is trimmed to `stop`.
    """CREATE TABLE IF NOT EXISTS client_entries (
        log BLOB NOT NULL, block INTEGER NOT NULL, client TEXT NOT NULL,
        stop INTEGER NOT NULL, bytes INTEGER NOT NULL, PRIMARY KEY (log, block, client)
    ) STRICT, WITHOUT ROWID""",
    # The journals in which this node's key signed an API client's text.
    "CREATE TABLE IF NOT EXISTS client_journals (journal TEXT PRIMARY KEY) STRICT, WITHOUT ROWID",
    """CREATE TABLE IF NOT EXISTS delivered_logs (  -- see `delivered.py`
        peer BLOB NOT NULL, log BLOB NOT NULL, size INTEGER NOT NULL,
        gaps TEXT NOT NULL, doubted_from INTEGER, PRIMARY KEY (peer, log)
    ) STRICT, WITHOUT ROWID""",
)


def note_returned(database: SqlConnection, log: LogName, entries: Iterable[bytes]) -> None:
    """Mark the journal if a peer has returned entries that this node signed for an API client."""
    originator = f"{Did(log.author)}/client.".encode()
    if any(originator in data for data in entries):
        database.execute("INSERT OR IGNORE INTO client_journals VALUES (?)", (log.journal,))
