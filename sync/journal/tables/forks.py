"""Store fork proofs, and decide which entries they hide."""
# ruff: noqa: S608 - only constants are interpolated into SQL

from collections import Counter
from collections.abc import Mapping, Set

from sync.journal.entry import ForkProof, LogName
from sync.journal.tables.arrivals import ArrivalTable
from sync.journal.tables.rows import Log
from sync.journal.tables.schema import JOURNAL_ID
from sync.sql import SqlConnection

_OPEN_FORKS = (
    "SELECT l.previous_epoch, l.journal FROM journal_forks f CROSS JOIN journal_logs l"
    f" ON l.id = f.log WHERE f.author = ? AND NOT f.accepted AND l.journal = {JOURNAL_ID}"
)


class ForkTable:
    """Stores fork proofs, and maintains `journal_logs.visible`, which limits what readers see.

    It adds the IDs of the logs that a fork hides or shows to `changed`.
    """

    def __init__(self, database: SqlConnection, changed: set[bytes]) -> None:
        self._db = database
        self._changed = changed
        self.arrivals = ArrivalTable(database)

    def proof(self, log: Log) -> bytes | None:
        found: bytes | None = self._db.value(
            "SELECT proof FROM journal_forks WHERE log = ?", (log.row,)
        )
        return found

    def lacks(self, log: Log, proof: ForkProof) -> bool:
        """Return whether this proof of conflicting histories in `log` should be stored.

        That is the case if the log has no proof yet, or if `proof` locates the conflict earlier or
        more precisely than the stored proof.
        """
        row = self._db.row(
            "SELECT fork_index, rootless, provisional FROM journal_forks WHERE log = ?", (log.row,)
        )
        return row is None or proof.rank < (row[0], not row[1], bool(row[2]))

    def keep(self, log: Log, proof: ForkProof) -> None:
        """Store the `proof` of a log that was just frozen, and hide the entries that it affects."""
        author = log.name.author
        is_provisional = proof.frontier is None
        self._db.execute(
            "INSERT OR REPLACE INTO journal_forks VALUES (?, ?, ?, ?, ?, 0, ?)",
            (log.row, author, proof.index, proof.rootless, is_provisional, proof.raw),
        )
        self._show(log.name.journal, author)

    def is_open(self, log: Log) -> bool:
        """Return whether `log` has conflicting histories that the operator has not yet accepted."""
        sql = "SELECT 1 FROM journal_forks WHERE log = ? AND NOT accepted"
        return log.frozen_at is not None and self._db.value(sql, (log.row,)) is not None

    def hide_any(self, journal: str) -> bool:
        """Return whether a fork hides stored entries that count toward the journal's size."""
        sql = (
            "SELECT 1 FROM journal_logs WHERE author IN (SELECT author FROM journal_forks)"
            f" AND journal = {JOURNAL_ID} AND size > max(visible, removed)"
        )
        return self._db.value(sql, (journal,)) is not None

    def accept(self, author: bytes) -> None:
        """Tolerate the conflicting histories (forks) that `author` is known to have signed.

        This makes the author's later logs visible again.
        """
        self._db.execute("UPDATE journal_forks SET accepted = 1 WHERE author = ?", (author,))
        for (journal,) in self._db.rows(
            "SELECT DISTINCT n.name FROM journal_logs l JOIN journal_names n ON n.id = l.journal"
            " WHERE l.author = ?",
            (author,),
        ):
            self._show(journal, author)

    def show_appended(self, log: Log, size: int) -> None:
        """Show the entries that have grown `log` to `size`, unless a fork hides them."""
        if log.frozen_at is not None:
            self._show(log.name.journal, log.name.author)
        elif log.visible or not self._db.row(_OPEN_FORKS, (log.name.author, log.name.journal)):
            self._db.execute("UPDATE journal_logs SET visible = size WHERE id = ?", (log.row,))
            self.arrivals.add(log.name.journal, [(log.row, log.visible, size)])
        elif log.size == log.whole_from and self._precedes_fork(log.name):
            # `_show` reads all of the author's logs, so only call it if its result can change.
            self._show(log.name.journal, log.name.author)

    def _precedes_fork(self, name: LogName) -> bool:
        """Return whether a log is a direct or indirect predecessor of one with an open fork."""
        sql = (
            f"WITH RECURSIVE chain (epoch, journal) AS ({_OPEN_FORKS} UNION"
            " SELECT l.previous_epoch, l.journal FROM chain CROSS JOIN journal_logs l"
            " USING (epoch, journal) WHERE l.author = ?1) SELECT 1 FROM chain WHERE epoch = ?3"
        )
        return self._db.row(sql, (name.author, name.journal, name.epoch)) is not None

    def _show(self, journal: str, author: bytes) -> None:
        """Recompute which of `author`'s entries in `journal` are visible after a fork.

        A fork means that the author signed two conflicting histories of one log. Only their common
        prefix stays visible. Until the operator accepts the fork, the author's other logs are
        visible only if they precede the forked log, so that the author cannot simply continue in a
        new one. The result does not depend on the order in which proofs arrived, so all nodes
        agree.
        """
        logs = self._db.rows(
            "SELECT l.id, l.epoch, l.previous_epoch, f.fork_index, f.rootless, f.accepted,"
            " l.disputed, l.size, l.visible, l.key"
            " FROM journal_logs l LEFT JOIN journal_forks f ON f.log = l.id"
            " WHERE l.author = ? AND l.journal = (SELECT id FROM journal_names WHERE name = ?)",
            (author, journal),
        )
        open_forks = {
            epoch: not rootless
            for _, epoch, _, at, rootless, accepted, *_ in logs
            if at is not None and not accepted
        }
        previous = {epoch: before for _, epoch, before, *_ in logs}
        named = _count_forked_descendants(
            previous, {epoch for epoch, has_root in open_forks.items() if has_root}
        )
        changed = []
        for row, epoch, _, fork_index, _, _, disputed, size, visible, key in logs:
            is_certain = named[epoch] == len(open_forks) - (epoch in open_forks)
            shown = size if fork_index is None else min(size, fork_index)
            if disputed or not is_certain:
                shown = 0
            if shown != visible:
                self._db.execute("UPDATE journal_logs SET visible = ? WHERE id = ?", (shown, row))
                changed.append((row, visible, shown))
                self._changed.add(key)
        self.arrivals.withdraw(journal, [row for row, _, shown in changed if not shown])
        self.arrivals.add(journal, [(row, old, new) for row, old, new in changed if old < new])


def has_forked(database: SqlConnection, author: bytes) -> bool:
    """Return whether the database has proof that `author` signed two histories of one log."""
    if not database.has_table("journal_forks"):
        return False  # no node has used this database yet
    return bool(database.value("SELECT 1 FROM journal_forks WHERE author = ?", (author,)))


def _count_forked_descendants(
    previous: Mapping[bytes, bytes | None], forked: Set[bytes]
) -> Counter[bytes]:
    """Count, for each log, how many of its direct or indirect successors are in `forked`.

    `previous` maps each log to its predecessor. Each log is visited only once, which bounds the
    work that a malicious author can cause. Counts do not propagate around a cycle.
    """
    followers = Counter(previous.values())
    found = Counter[bytes]()
    ends = [epoch for epoch in previous if not followers[epoch]]
    while ends:
        epoch = ends.pop()
        before = previous.get(epoch)
        if before is not None:
            found[before] += found[epoch] + (epoch in forked)
            followers[before] -= 1
            if not followers[before]:
                ends.append(before)
    return found
