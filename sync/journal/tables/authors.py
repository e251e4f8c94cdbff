"""Store the attestations of agents, and the fleet memberships of nodes."""

from sync.sql import SqlConnection


class AuthorTable:
    """Records who vouches for each author, and adds the IDs of affected logs to `changed`."""

    def __init__(self, database: SqlConnection, changed: set[bytes]) -> None:
        self._db = database
        self._changed = changed

    def attestation(self, author: bytes) -> bytes | None:
        sql = "SELECT data FROM journal_attestations WHERE author = ?"
        found: bytes | None = self._db.value(sql, (author,))
        return found

    def vouched_by(self, author: bytes) -> bytes | None:
        """Return the node that signed a statement that it runs the agent `author`, or None."""
        sql = "SELECT node FROM journal_attestations WHERE author = ?"
        found: bytes | None = self._db.value(sql, (author,))
        return found

    def node_of(self, author: bytes) -> bytes:
        """Return the node that runs the agent `author`, or `author` itself if none is known."""
        return self.vouched_by(author) or author

    def is_mutual(self, author: bytes) -> bool:
        """Return whether the agent `author` countersigned its node's claim to run it."""
        sql = "SELECT mutual FROM journal_attestations WHERE author = ?"
        return bool(self._db.value(sql, (author,)))

    def keep_attestation(self, author: bytes, node: bytes, data: bytes, *, is_mutual: bool) -> None:
        if self.vouched_by(author) != node:
            logs = self._db.rows("SELECT key FROM journal_logs WHERE author = ?", (author,))
            self._changed.update(key for (key,) in logs)
        self._db.execute(
            "INSERT OR REPLACE INTO journal_attestations (author, node, data, mutual)"
            " VALUES (?, ?, ?, ?)",
            (author, node, data, is_mutual),
        )

    def forget_attestation(self, author: bytes) -> None:
        """Delete the record of which node runs the agent `author`, unless it has a stored log."""
        self._db.execute(
            "DELETE FROM journal_attestations WHERE author = ?1"
            " AND NOT EXISTS (SELECT 1 FROM journal_logs WHERE author = ?1)",
            (author,),
        )

    def membership(self, node: bytes) -> bytes | None:
        """Return the stored fleet membership certificate for `node`."""
        sql = "SELECT chain FROM journal_members WHERE node = ?"
        found: bytes | None = self._db.value(sql, (node,))
        return found

    def keep_membership(self, node: bytes, chain: bytes) -> None:
        self._db.execute("INSERT OR REPLACE INTO journal_members VALUES (?, ?)", (node, chain))

    def forget_membership(self, node: bytes) -> None:
        self._db.execute("DELETE FROM journal_members WHERE node = ?", (node,))
