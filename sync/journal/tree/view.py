"""Read names, the bin and history lines. This needs no engine, so a stopped node can use it."""

from typing import Any, Final, NamedTuple

from sync.journal.entry import EntryPlace
from sync.journal.tree.nodes import LEVELS_MAX
from sync.sql import SqlConnection

LINES_MAX: Final = 5_000  # of one history, because a thief can write any number of patches


class BinCount(NamedTuple):
    """The hidden entries for which `signer` is responsible."""

    signer: bytes
    entries: int
    is_cut: bool
    needs_owner: bool  # no timer destroys them


class HistoryLine(NamedTuple):
    """An erased or cut patch."""

    place: EntryPlace
    author: bytes
    time: int
    decider: bytes
    is_cut: bool


class TreeView:
    """Read-only queries. A `journal` of None means any journal."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database

    def _rows(self, sql: str, *params: object) -> list[tuple[Any, ...]]:
        # Only a running node creates the tables.
        return self._db.rows(sql, params) if self._db.has_table("tree_history") else []

    def inviter_of(self, journal: str, node: bytes) -> bytes | None:
        sql = "SELECT inviter FROM tree_nodes WHERE journal = ? AND node = ?"
        return next((inviter for (inviter,) in self._rows(sql, journal, node)), None)

    def path_of(self, journal: str | None, node: bytes) -> str | None:
        """Return a name such as `north/n1`. The top of the tree adds nothing to the paths below."""
        sql = "SELECT inviter, name, label FROM tree_nodes WHERE journal = ? AND node = ?"
        for name in self._journals(journal):
            parts: list[str] = []
            label = None
            key = node
            while len(parts) < LEVELS_MAX and (rows := self._rows(sql, name, key)):
                ((inviter, part, label),) = rows
                if inviter is None:
                    break
                parts.insert(0, part)
                key = inviter
            if path := "/".join(parts) or label:
                return path
        return None

    def paths(self, journal: str | None) -> dict[bytes, str]:
        sql = "SELECT node FROM tree_nodes WHERE journal = ? AND coalesce(name, label) NOT NULL"
        return {
            node: path
            for name in reversed(self._journals(journal))
            for (node,) in self._rows(sql, name)
            if (path := self.path_of(name, node))
        }

    def _journals(self, journal: str | None) -> list[str]:
        sql = "SELECT journal FROM tree_journals ORDER BY journal"
        return [journal] if journal else [name for (name,) in self._rows(sql)]

    def malformed(self, journal: str) -> int:
        """Count the records of the journal's erasure logs that are not a valid ruling."""
        sql = "SELECT count(*) FROM tree_rulings WHERE journal = ? AND kind = 'malformed'"
        return sum(count for (count,) in self._rows(sql, journal))

    def bin(self, journal: str) -> list[BinCount]:
        rows = self._rows(
            "SELECT decider, count(*), is_cut, since_ms IS NULL FROM tree_bin WHERE journal = ?"
            " GROUP BY 1, 3, 4",
            journal,
        )
        return [BinCount(key, count, bool(cut), bool(waits)) for key, count, cut, waits in rows]

    def awaiting_owner(self, journal: str, *, is_forever: bool) -> list[EntryPlace]:
        """Return the erased entries without a timer, or all of them if the undo time is forever."""
        sql = "SELECT log, seq FROM tree_bin WHERE journal = ? AND NOT is_cut"
        rows = self._rows(f"{sql} AND (since_ms IS NULL OR ?)", journal, is_forever)
        return list(map(EntryPlace._make, rows))

    def awaiting_records(self, journal: str, limit: int) -> list[str]:
        """Return the first IDs of the records that have an erased patch without a timer."""
        sql = "SELECT DISTINCT record FROM tree_bin WHERE journal = ? AND record NOT NULL"
        sql += " AND NOT is_cut AND since_ms IS NULL ORDER BY 1 LIMIT ?"
        return [record for (record,) in self._rows(sql, journal, limit)]

    def hidden(self, journal: str, record_id: str) -> list[EntryPlace]:
        """Return the places of a record's patches in the bin."""
        sql = "SELECT log, seq FROM tree_bin WHERE journal = ? AND record = ?"
        return list(map(EntryPlace._make, self._rows(sql, journal, record_id)))

    def hidden_with_id(self, journal: str, entry_id: str) -> list[EntryPlace]:
        """Return the places of the bin's entries that have an ID, in hex. This reads the bin."""
        sql = "SELECT log, seq FROM tree_bin WHERE journal = ? AND hex(substr(data, 14, 16)) = ?"
        return list(map(EntryPlace._make, self._rows(sql, journal, entry_id.upper())))

    def is_hidden(self, place: EntryPlace) -> bool:
        return bool(self._rows("SELECT 1 FROM tree_bin WHERE log = ? AND seq = ?", *place))

    def records_with_history(self, journal: str, after: str, limit: int) -> list[str]:
        """Return the next IDs that have a line, in order."""
        sql = "SELECT DISTINCT record FROM tree_history WHERE journal = ? AND record > ? ORDER BY 1"
        return [record for (record,) in self._rows(f"{sql} LIMIT ?", journal, after, limit)]

    def lines_after(
        self, journal: str, after: EntryPlace | None, limit: int
    ) -> list[tuple[str, HistoryLine]]:
        """Return the next lines of all records, each with its record's ID, in order of place."""
        rows = self._rows(
            "SELECT record, log, seq, author, time, decider, is_cut FROM tree_history"
            " WHERE +journal = ? AND (log, seq) > (?, ?) ORDER BY log, seq LIMIT ?",
            *(journal, *(after or (b"", 0)), limit),
        )
        return [
            (record, HistoryLine(EntryPlace(log, seq), author, time, decider, bool(is_cut)))
            for record, log, seq, author, time, decider, is_cut in rows
        ]

    def history(self, journal: str, record_id: str, limit: int = LINES_MAX) -> list[HistoryLine]:
        """Return the latest `limit` lines of a record, oldest first."""
        rows = self._rows(
            "SELECT log, seq, author, time, decider, is_cut FROM tree_history"
            " WHERE journal = ? AND record = ? ORDER BY time DESC, log DESC, seq DESC LIMIT ?",
            *(journal, record_id, limit),
        )
        return [
            HistoryLine(EntryPlace(log, seq), author, time, decider, bool(is_cut))
            for log, seq, author, time, decider, is_cut in reversed(rows)
        ]
