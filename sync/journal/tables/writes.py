"""The tables about this node's own writes: idempotency keys, API clients and delivery.

No name starts with `journal_`, because a repair must copy these tables row by row.
"""

import re
from collections.abc import Sequence
from typing import Final

from identity.keys import Did
from sync.journal.content import PATCH_MARK
from sync.journal.entry import Entry, LogName
from sync.sql import SqlConnection

KEY_MAC_CHARS: Final = 16
_KEY_MAC: Final = re.compile(r'"_key":\{"([\w-]{16})')  # in a patch's `seen`
WRITES_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS idempotency_keys (
        key BLOB NOT NULL UNIQUE, client TEXT NOT NULL, request BLOB NOT NULL,
        outcome TEXT NOT NULL,  -- JSON: the first place, the count, the anchors and the result
        running_ms INTEGER NOT NULL
    ) STRICT""",
    "CREATE INDEX IF NOT EXISTS idempotency_keys_age ON idempotency_keys (running_ms)",
    # This node's patches that were written with a key, and that a peer has returned.
    """CREATE TABLE IF NOT EXISTS idempotency_returns (
        mac TEXT NOT NULL, log BLOB NOT NULL, seq INTEGER NOT NULL, running_ms INTEGER NOT NULL,
        PRIMARY KEY (mac, log, seq)
    ) STRICT""",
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


def note_returned(
    database: SqlConnection, log: LogName, start: int, entries: Sequence[bytes]
) -> None:
    """Note the API clients and the idempotency keys in own entries that a peer has returned."""
    originator = f"{Did(log.author)}/client.".encode()
    if any(originator in data for data in entries):
        database.execute("INSERT OR IGNORE INTO client_journals VALUES (?)", (log.journal,))
    # The message may repeat entries that were stored before, and only the stored ones are verified.
    for seq, data in database.rows(
        "SELECT seq, data FROM journal_logs CROSS JOIN journal_entries ON log = id"
        " WHERE key = ? AND seq >= ? AND seq < ?",
        (log.id, start, start + len(entries)),
    ):
        is_patch = Entry.field_of(data, "originator").endswith(PATCH_MARK)
        # `seen` precedes the values, which a caller chooses.
        seen = Entry.field_of(data, "text").partition('},"set":{')[0] if is_patch else ""
        if found := _KEY_MAC.search(seen):
            database.execute(
                "INSERT OR IGNORE INTO idempotency_returns"
                " SELECT ?, ?, ?, coalesce(max(running_ms), 0) FROM idempotency_clock",
                (found[1], log.id, seq),
            )
