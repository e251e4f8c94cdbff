"""The tables about this node's own writes: idempotency keys, API clients and delivery."""

import json
import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from identity.keys import PUBLIC_KEY_BYTES, Did
from sync.clock import DAY_MS
from sync.journal.content import PATCH_MARK
from sync.journal.entry import Entry, EntryPlace, LogName
from sync.sql import SqlConnection

KEPT_MS: Final = 30 * DAY_MS  # of running time, for a key and for a returned mark
KEY_MAC_CHARS: Final = 16
ENTRY_MARK_BYTES: Final = 8  # at the start of a plain entry's nonce
_KEY_MAC: Final = re.compile(r'"_(?:key|undo|redo)":\{"([\w-]{16})')  # in a patch's `seen`
WRITES_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS idempotency_keys (
        key BLOB NOT NULL UNIQUE, client TEXT NOT NULL, request BLOB NOT NULL,
        outcome TEXT NOT NULL,  -- JSON: the first place, the count, the anchors and the result
        running_ms INTEGER NOT NULL
    ) STRICT""",
    "CREATE INDEX IF NOT EXISTS idempotency_keys_age ON idempotency_keys (running_ms)",
    # This node's keyed patches and its plain entries that a peer has returned, by their marks.
    """CREATE TABLE IF NOT EXISTS idempotency_returns (
        mac TEXT NOT NULL, log BLOB NOT NULL, seq INTEGER NOT NULL, running_ms INTEGER NOT NULL,
        PRIMARY KEY (mac, log, seq)
    ) STRICT""",
    # The records that `sync/records/repeats.py` has yet to check, because such patches returned.
    """CREATE TABLE IF NOT EXISTS idempotency_checks (
        journal TEXT NOT NULL, record TEXT NOT NULL, returns INTEGER NOT NULL,
        PRIMARY KEY (journal, record)
    ) STRICT, WITHOUT ROWID""",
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
# An entry in `tree_bin` is hidden, but an undo brings it back.
_POSSIBLE_CLIENT_ENTRIES: Final = """
    WITH logs AS (
        SELECT l.id, key, name, author FROM journal_logs l JOIN journal_names n ON n.id = journal
    )
    SELECT * FROM (
        SELECT name, author, data FROM logs JOIN journal_entries ON log = id
        UNION ALL SELECT name, author, data FROM logs JOIN tree_bin ON log = key
        UNION ALL SELECT journal, author, data FROM journal_unsealed
    ) WHERE instr(data, CAST('/client.' AS BLOB))
"""


class PendingCheck(NamedTuple):
    """A row of `idempotency_checks`."""

    journal: str
    record: str
    returns: int


def note_returned(
    database: SqlConnection, log: LogName, start: int, entries: Sequence[bytes], *, me: bytes
) -> None:
    """Note the API clients and the idempotency keys in own entries that a peer has returned."""
    originator = _client_prefix(log.author)
    if any(originator in data for data in entries):
        add_client_journal(database, log.journal)
    # The message may repeat entries that were stored before, and only the stored ones are verified.
    for seq, data in database.rows(
        "SELECT seq, data FROM journal_logs CROSS JOIN journal_entries ON log = id"
        " WHERE key = ? AND seq >= ? AND seq < ?",
        (log.id, start, start + len(entries)),
    ):
        if Entry.field_of(data, "originator").endswith(PATCH_MARK):
            mac = key_mac_of(data)
            if mac:
                database.execute(
                    "INSERT INTO idempotency_checks VALUES (?, ?, 1)"
                    " ON CONFLICT DO UPDATE SET returns = returns + 1",
                    (log.journal, Entry.tag_of(data)),
                )
        else:  # without its key, a mark looks like any other ID
            mac = Entry.nonce_of(data)[:ENTRY_MARK_BYTES].hex() if log.author == me else None
        if mac:
            database.execute(
                "INSERT OR IGNORE INTO idempotency_returns"
                " SELECT ?, ?, ?, coalesce(max(running_ms), 0) FROM idempotency_clock",
                (mac, log.id, seq),
            )


def key_mac_of(patch: bytes) -> str | None:
    """Return the MAC of the key with which a patch, or the patch that it corrects, was written."""
    # `seen` precedes the values, which a caller chooses.
    seen = Entry.field_of(patch, "text").partition('},"set":{')[0]
    found = _KEY_MAC.search(seen)
    return found[1] if found else None


def has_returned(database: SqlConnection, mac: str, place: EntryPlace) -> bool:
    sql = "SELECT 1 FROM idempotency_returns WHERE (mac, log, seq) = (?, ?, ?)"
    return bool(database.value(sql, (mac, *place)))


def returned_elsewhere(database: SqlConnection, mac: str, log: bytes) -> bool:
    """Return whether a patch with the key `mac` has returned in another log than `log`."""
    sql = (
        "SELECT EXISTS (SELECT 1 FROM idempotency_returns WHERE mac = ?1 AND log < ?2)"
        " OR EXISTS (SELECT 1 FROM idempotency_returns WHERE mac = ?1 AND log > ?2)"
    )
    return bool(database.value(sql, (mac, log)))


def last_returned(database: SqlConnection, marks: Sequence[bytes]) -> tuple[int, EntryPlace] | None:
    """Return the index of the last of `marks` that a returned entry has, and that entry's place."""
    row = database.row(
        "SELECT marks.key, log, seq FROM json_each(?) marks CROSS JOIN idempotency_returns r"
        " ON mac = value ORDER BY marks.key DESC, r.rowid DESC LIMIT 1",
        (json.dumps([mark.hex() for mark in marks]),),
    )
    return (row[0], EntryPlace(*row[1:])) if row else None


def next_check(database: SqlConnection) -> PendingCheck | None:
    row = database.row("SELECT journal, record, returns FROM idempotency_checks LIMIT 1")
    return PendingCheck(*row) if row else None


def is_current(database: SqlConnection, check: PendingCheck) -> bool:
    """Return False if more patches of the record have returned since `check` was read."""
    sql = "SELECT 1 FROM idempotency_checks WHERE (journal, record, returns) = (?, ?, ?)"
    return bool(database.value(sql, check))


def finish_check(database: SqlConnection, check: PendingCheck) -> None:
    """Delete `check`, unless more patches of its record have returned meanwhile."""
    sql = "DELETE FROM idempotency_checks WHERE (journal, record, returns) = (?, ?, ?)"
    database.execute(sql, check)


def stored_running_ms(database: SqlConnection) -> int | None:
    sql = "SELECT running_ms FROM idempotency_clock"
    found: int | None = database.value(sql)
    return found


def find_key(database: SqlConnection, key: bytes) -> tuple[bytes, str] | None:
    """Return the digest of the request that used an idempotency key, and its outcome."""
    sql = "SELECT request, outcome FROM idempotency_keys WHERE key = ?"
    return database.row(sql, (key,))


def returned_places(database: SqlConnection, key_mac: str) -> list[tuple[bytes, int]]:
    sql = "SELECT log, seq FROM idempotency_returns WHERE mac = ? ORDER BY log, seq"
    return database.rows(sql, (key_mac,))


def add_key(
    database: SqlConnection,
    key: bytes,
    client: str,
    digest: bytes,
    outcome: str,
    *,
    running_ms: int,
) -> None:
    sql = "INSERT INTO idempotency_keys VALUES (?, ?, ?, ?, ?)"
    database.execute(sql, (key, client, digest, outcome, running_ms))


def delete_key(database: SqlConnection, key: bytes) -> list[tuple[str, int]]:
    """Delete a key, and return its client and the size of its outcome."""
    sql = "DELETE FROM idempotency_keys WHERE key = ? RETURNING client, length(outcome)"
    return database.rows(sql, (key,))


def forget_keys_of(database: SqlConnection, client: str) -> None:
    """Delete a removed client's keys, which a new client with its name must not meet."""
    for table in ("idempotency_keys", "idempotency_usage"):
        if database.has_table(table):  # a node that has never run lacks them
            database.execute(f"DELETE FROM {table} WHERE client = ?", (client,))  # noqa: S608


def key_bytes_of(database: SqlConnection, client: str) -> int | None:
    sql = "SELECT bytes FROM idempotency_usage WHERE client = ?"
    found: int | None = database.value(sql, (client,))
    return found


def expired_keys(database: SqlConnection, before_ms: int, limit: int) -> list[tuple[bytes]]:
    sql = "SELECT key FROM idempotency_keys WHERE running_ms < ? LIMIT ?"
    return database.rows(sql, (before_ms, limit))


def store_running_ms(database: SqlConnection, running_ms: int) -> None:
    sql = "REPLACE INTO idempotency_clock VALUES (0, ?)"
    database.execute(sql, (running_ms,))


def delete_old_returns(database: SqlConnection, before_ms: int, limit: int) -> None:
    # Rows are inserted in the order of their age, so this looks only at the oldest.
    sql = (
        "DELETE FROM idempotency_returns WHERE running_ms < ? AND rowid IN"
        " (SELECT rowid FROM idempotency_returns ORDER BY rowid LIMIT ?)"
    )
    database.execute(sql, (before_ms, limit))


def charge_for_keys(database: SqlConnection, client: str, size_bytes: int) -> None:
    sql = (
        "INSERT INTO idempotency_usage VALUES (?1, ?2) ON CONFLICT DO UPDATE SET bytes = bytes + ?2"
    )
    database.execute(sql, (client, size_bytes))


def add_client_journal(database: SqlConnection, journal: str) -> None:
    sql = "INSERT OR IGNORE INTO client_journals VALUES (?)"
    database.execute(sql, (journal,))


def rebuild_client_journals(database: SqlConnection) -> None:
    """Add each journal that has an API client's entry, after a repair or a recovery.

    The mark is permanent, so marking all journals would be too coarse. Signed entries name their
    client, and those that peers return later pass through `note_returned`.
    """
    for journal, author, data in database.execute(_POSSIBLE_CLIENT_ENTRIES):
        if len(author) == PUBLIC_KEY_BYTES and _client_prefix(author) in data:
            add_client_journal(database, journal)


def _client_prefix(author: bytes) -> bytes:
    """Return how the originator begins in an entry that `author` has signed for an API client."""
    return f"{Did(author)}/client.".encode()


def charge_for_entries(
    database: SqlConnection, log: bytes, block: int, client: str, *, stop: int, size_bytes: int
) -> None:
    sql = (
        "INSERT INTO client_entries VALUES (?1, ?2, ?3, ?4, ?5)"
        " ON CONFLICT DO UPDATE SET stop = ?4, bytes = bytes + ?5"
    )
    database.execute(sql, (log, block, client, stop, size_bytes))


def entry_bytes_by_client(database: SqlConnection) -> list[tuple[str, int]]:
    sql = (
        "SELECT client, sum(bytes) FROM client_entries CROSS JOIN journal_logs ON key = log"
        " WHERE stop > removed GROUP BY client"
    )
    return database.rows(sql)
