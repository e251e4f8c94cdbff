"""Remember the entries that were erased on a node before it could show them.

Such an entry is *discarded*. The usual case is a late patch of a record that the node has erased.
Its tombstone makes the log as long as the writer's, so a size would confirm it as delivered. An
entry that its own writer erased is not discarded, because it is not expected to arrive.

Spec: docs/spec/journal.md, "Confirming delivery".
"""

import json
from collections.abc import Sequence
from typing import Final

from sync.sql import SqlConnection

DISCARDS_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS discarded_entries (  -- on this node; `node` wrote them
        node BLOB NOT NULL, log BLOB NOT NULL, seq INTEGER NOT NULL, PRIMARY KEY (node, log, seq)
    ) STRICT, WITHOUT ROWID""",
    # Erasing a stored entry inserts a tombstone that is already marked as erased. So only one that
    # arrived in place of its entry is marked later, whichever erasure then accounts for it.
    """CREATE TRIGGER IF NOT EXISTS journal_tombstone_discarded
    AFTER UPDATE OF is_erased ON journal_tombstones WHEN new.is_erased BEGIN
        INSERT OR IGNORE INTO discarded_entries SELECT coalesce(node, author), key, new.seq
        FROM journal_logs LEFT JOIN journal_attestations USING (author)
        WHERE id = new.log AND NOT EXISTS (SELECT 1 FROM erasures e
            WHERE e.log = key AND e.seq = new.seq AND eraser = coalesce(node, author));
    END""",
    """CREATE TABLE IF NOT EXISTS discarded_by_peers (  -- of own logs; see `HeldEntries`
        peer BLOB NOT NULL, log BLOB NOT NULL, indexes TEXT NOT NULL, PRIMARY KEY (peer, log)
    ) STRICT, WITHOUT ROWID""",
)


class DiscardTable:
    """What this node has discarded, and what peers have discarded of this node's entries."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database

    def has_any_of(self, node: bytes) -> bool:
        """Return whether this node has discarded an entry of `node` or of its agents."""
        return bool(self._db.value("SELECT 1 FROM discarded_entries WHERE node = ?", (node,)))

    def latest(self, node: bytes, log_id: bytes, limit: int) -> list[int]:
        """Return the last `limit` indexes that this node has discarded in a log, ascending."""
        sql = "SELECT seq FROM discarded_entries WHERE node = ? AND log = ? ORDER BY 1 DESC LIMIT ?"
        return [seq for (seq,) in reversed(self._db.rows(sql, (node, log_id, limit)))]

    def by_peer(self, peer: bytes, log_id: bytes) -> set[int]:
        sql = "SELECT indexes FROM discarded_by_peers WHERE peer = ? AND log = ?"
        return set(json.loads(self._db.value(sql, (peer, log_id)) or "[]"))

    def in_journal(self, peer: bytes, journal: str) -> dict[bytes, list[int]]:
        """Map the own logs of `journal` to the indexes that `peer` has discarded, if any."""
        rows = self._db.rows(
            "SELECT log, indexes FROM discarded_by_peers CROSS JOIN journal_logs ON key = log"
            " WHERE peer = ? AND journal = (SELECT id FROM journal_names WHERE name = ?)",
            (peer, journal),
        )
        return {log_id: json.loads(indexes) for log_id, indexes in rows}

    def keep(self, peer: bytes, log_id: bytes, indexes: Sequence[int]) -> None:
        """Replace what `peer` has said about a log, because it may have been restored."""
        key = (peer, log_id)
        self._db.execute("DELETE FROM discarded_by_peers WHERE peer = ? AND log = ?", key)
        if indexes:
            sql = "INSERT INTO discarded_by_peers VALUES (?, ?, ?)"
            self._db.execute(sql, (*key, json.dumps(indexes)))
