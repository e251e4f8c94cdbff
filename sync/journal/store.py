"""The journal tables: their schema, row types and queries.

Storing an entry inserts into two B-trees, the log and the time index. `sync.search` indexes words
and IDs later.

A log may have gaps (called holes in the schema) where entries were removed or no peer had them.
Each gap stores the Merkle frontiers at both ends, so later entries can still be verified.

Every method runs in the caller's transaction. The engine caches the log states that nodes compare,
and `changed_states` keeps that cache correct, even after a rollback.
"""
# ruff: noqa: S608 - only this file's constants are interpolated into SQL

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from dataclasses import astuple, dataclass, replace
from typing import Any, Final

from sync.errors import DatabaseDamaged, EntriesRemoved
from sync.journal.entry import (
    BATCH_BYTES_MAX,
    BATCH_ENTRIES_MAX,
    Checkpoint,
    Entry,
    ForkProof,
    LogName,
    Previous,
)
from sync.merkle import Frontier, leaf_hash, peak_ranges, root, split
from sync.sql import SqlConnection

SUBTREE: Final = 256  # leaves covered by one stored hash
_OLDEST_MAX: Final = 256  # as many entries as retention removes at a time
_ROWS_A_STATEMENT: Final = 64

JOURNALS_SCHEMA: Final = (
    "CREATE TABLE IF NOT EXISTS journal_names (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE)"
    " STRICT",
    """CREATE TABLE IF NOT EXISTS journal_logs (
        id INTEGER PRIMARY KEY,
        key BLOB NOT NULL UNIQUE,           -- 16 bytes, LogName.id
        journal INTEGER NOT NULL,
        author BLOB NOT NULL,
        epoch BLOB NOT NULL,
        size INTEGER NOT NULL,              -- entries covered by a signature, and not beyond a fork
        frontier BLOB NOT NULL,             -- the peaks of these entries
        root BLOB NOT NULL,
        total_bytes INTEGER NOT NULL,       -- of these entries
        previous_epoch BLOB,
        previous_size INTEGER,
        previous_root BLOB,
        run BLOB,                           -- the run of this node that writes it, if it is ours
        frozen_at INTEGER,                  -- first entry that a fork proof takes away
        disputed INTEGER NOT NULL DEFAULT 0, -- frozen, and what we hold may not be the common part
        visible INTEGER NOT NULL,           -- entries in the view, as far as they are due
        last_time INTEGER NOT NULL,
        missing INTEGER NOT NULL DEFAULT 0, -- entries in holes
        whole_from INTEGER NOT NULL DEFAULT 0,      -- the end of the last hole
        removed INTEGER NOT NULL DEFAULT 0, -- the first entries, which this node does not want
        removed_bytes INTEGER NOT NULL DEFAULT 0,   -- of `total_bytes`
        filled INTEGER NOT NULL DEFAULT 0,  -- entries that came after later ones
        unsynced_from INTEGER               -- see `unsynced.py`
    ) STRICT""",
    "CREATE INDEX IF NOT EXISTS journal_logs_unsynced ON journal_logs (journal)"
    " WHERE unsynced_from IS NOT NULL",
    """CREATE TABLE IF NOT EXISTS journal_holes (
        id INTEGER PRIMARY KEY, log INTEGER NOT NULL, start INTEGER NOT NULL,
        start_peaks BLOB NOT NULL, stop INTEGER NOT NULL, stop_peaks BLOB NOT NULL
    ) STRICT""",
    "CREATE INDEX IF NOT EXISTS journal_holes_log ON journal_holes (log, start)",
    "CREATE INDEX IF NOT EXISTS journal_logs_author ON journal_logs (author, journal)",
    "CREATE INDEX IF NOT EXISTS journal_logs_epoch ON journal_logs (author, epoch, journal)",
    "CREATE INDEX IF NOT EXISTS journal_logs_latest ON journal_logs (journal, author, last_time)",
    "CREATE INDEX IF NOT EXISTS journal_logs_run ON journal_logs (run, author, journal)"
    " WHERE run IS NOT NULL",
    # The merged view is ordered by (time, author, epoch, seq). Equal times are rare, so the index
    # holds only the time, and SQLite sorts the rest.
    """CREATE TABLE IF NOT EXISTS journal_entries (
        log INTEGER NOT NULL, seq INTEGER NOT NULL, journal INTEGER NOT NULL, time INTEGER NOT NULL,
        data BLOB NOT NULL, PRIMARY KEY (log, seq)
    ) STRICT, WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS journal_entries_order ON journal_entries (journal, time)",
    """CREATE TABLE IF NOT EXISTS journal_checkpoints (
        log INTEGER NOT NULL, size INTEGER NOT NULL, total_bytes INTEGER NOT NULL,
        data BLOB NOT NULL, PRIMARY KEY (log, size)
    ) STRICT, WITHOUT ROWID""",
    # The root of each complete subtree of 256 entries. A proof about one entry of a million then
    # reads a few thousand hashes instead of a million entries.
    """CREATE TABLE IF NOT EXISTS journal_subtrees (
        log INTEGER NOT NULL, number INTEGER NOT NULL, hash BLOB NOT NULL,
        PRIMARY KEY (log, number)
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS journal_forks (
        log INTEGER PRIMARY KEY, author BLOB NOT NULL, fork_index INTEGER NOT NULL,
        rootless INTEGER NOT NULL, provisional INTEGER NOT NULL, accepted INTEGER NOT NULL,
        proof BLOB NOT NULL
    ) STRICT""",
    "CREATE INDEX IF NOT EXISTS journal_forks_author ON journal_forks (author)",
    """CREATE TABLE IF NOT EXISTS journal_attestations (
        author BLOB PRIMARY KEY, node BLOB NOT NULL, data BLOB NOT NULL,
        mutual INTEGER NOT NULL DEFAULT 0   -- the author's key has signed for the node, too
    ) STRICT, WITHOUT ROWID""",
    # The latest membership of each node with a stored log. It is kept after it expires.
    """CREATE TABLE IF NOT EXISTS journal_members (
        node BLOB PRIMARY KEY, chain BLOB NOT NULL
    ) STRICT, WITHOUT ROWID""",
    # Counted on arrival: a fork shortens a log, but its entries stay on disk.
    """CREATE TABLE IF NOT EXISTS journal_received (
        sponsor BLOB PRIMARY KEY, bytes INTEGER NOT NULL
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS journal_unsealed (
        id INTEGER PRIMARY KEY, journal TEXT NOT NULL, author BLOB NOT NULL, time INTEGER NOT NULL,
        data BLOB NOT NULL
    ) STRICT""",
    """CREATE TABLE IF NOT EXISTS journal_staged (
        task BLOB NOT NULL, number INTEGER NOT NULL, journal TEXT NOT NULL, author BLOB NOT NULL,
        nonce BLOB NOT NULL, originator TEXT NOT NULL, tag TEXT NOT NULL, text TEXT NOT NULL,
        PRIMARY KEY (task, number)
    ) STRICT, WITHOUT ROWID""",
    # Successful tasks, in order. Later flushes append their staged entries to the journal.
    "CREATE TABLE IF NOT EXISTS journal_committed (number INTEGER PRIMARY KEY,"
    " task BLOB NOT NULL UNIQUE) STRICT",
)


@dataclass(frozen=True, slots=True)
class Log:
    """The stored state of one author's append-only log.

    If the author signed two conflicting histories, `frozen_at` is the index at which they split.
    """

    row: int
    id: bytes
    name: LogName
    frontier: Frontier
    previous: Previous | None
    frozen_at: int | None
    disputed: bool  # frozen, and our entries may not match the fork's common prefix
    total_bytes: int
    visible: int
    whole_from: int = 0  # the end of the last gap
    removed: int = 0  # leading entries that were deleted and must not be fetched again

    @property
    def size(self) -> int:
        return self.frontier.size

    @property
    def root(self) -> bytes:
        return self.frontier.root


@dataclass(frozen=True, slots=True)
class Hole:
    """A gap in a log, described by the Merkle frontiers before and after the missing entries."""

    before: Frontier
    after: Frontier

    @property
    def start(self) -> int:
        return self.before.size

    @property
    def end(self) -> int:
        return self.after.size


@dataclass(frozen=True, slots=True)
class LogState:
    """The summary of a log that two nodes compare during reconciliation."""

    journal: str
    author: bytes
    size: int
    root: bytes
    previous: Previous | None
    frozen_at: int | None
    disputed: bool
    vouched_by: bytes | None = None
    whole_from: int = 0
    is_of_member: bool = False


@dataclass(frozen=True, slots=True)
class Batch:
    """Consecutive log entries, their timestamps and hashes, and the Merkle frontier after them."""

    times: Sequence[int]
    entries: Sequence[bytes]
    leaves: Sequence[bytes]
    frontier: Frontier


@dataclass(frozen=True, slots=True)
class Stretch:
    """A range of log entries to send, with the signed checkpoint or fork proof that verifies it."""

    entries: tuple[bytes, ...]
    checkpoint: bytes | None
    proof: bytes | None
    base: Frontier | None = None  # the starting frontier, if the range follows a gap


@dataclass(frozen=True, slots=True)
class Staged:
    """An unpublished journal entry, visible only to the task that wrote it until that task ends."""

    journal: str
    author: bytes
    nonce: bytes
    originator: str
    tag: str
    text: str


@dataclass(frozen=True, slots=True)
class Released:
    """A batch of journal entries from finished tasks, ready to be published.

    `is_all` is false if more are waiting.
    """

    entries: list[tuple[bytes, Staged]]
    is_all: bool


_LOG = (
    "SELECT l.id, l.key, n.name, l.author, l.epoch, l.size, l.frontier, l.previous_epoch,"
    " l.previous_size, l.previous_root, l.frozen_at, l.disputed, l.total_bytes, l.visible,"
    " l.whole_from, l.removed FROM journal_logs l JOIN journal_names n ON n.id = l.journal"
)
_STATE = (
    "SELECT l.key, n.name, l.author, l.size, l.root, l.frozen_at, l.disputed, a.node,"
    " l.whole_from, m.node IS NOT NULL, l.previous_epoch, l.previous_size, l.previous_root"
    " FROM journal_logs l JOIN journal_names n ON n.id = l.journal"
    " LEFT JOIN journal_attestations a ON a.author = l.author"
    " LEFT JOIN journal_members m ON m.node = coalesce(a.node, l.author)"
)
COUNT_HOLES: Final = (
    "UPDATE journal_logs SET (missing, whole_from) = (SELECT coalesce(sum(stop - start), 0),"
    " coalesce(max(stop), 0) FROM journal_holes WHERE log = ?1) WHERE id = ?1"
)
_HELD_BYTES = (
    "SELECT total(total_bytes - removed_bytes + (size - missing) * ?) FROM journal_logs WHERE"
)
_NUMBER = "(SELECT id FROM journal_names WHERE name = ?)"
_OPEN_FORKS = (
    "SELECT l.previous_epoch, l.journal FROM journal_forks f CROSS JOIN journal_logs l"
    f" ON l.id = f.log WHERE f.author = ? AND NOT f.accepted AND l.journal = {_NUMBER}"
)
_STAGED = "SELECT journal, author, nonce, originator, tag, text FROM journal_staged WHERE task = ?"


class JournalStore:
    """Queries and updates for the journal tables."""

    def __init__(self, database: SqlConnection, *, network: str) -> None:
        self.database = self._db = database
        self._network = network
        self.changed: set[bytes] = set()  # logs that the next `changed_states` returns
        self._uncommitted: set[bytes] = set()  # logs already reported that a rollback may revert
        self._commits = 0  # the database's commit count when they were returned

    # --- logs ---------------------------------------------------------------------------------

    def journals(self) -> Collection[str]:
        return [name for (name,) in self._db.rows("SELECT name FROM journal_names ORDER BY name")]

    def log(self, log_id: bytes) -> Log | None:
        return _log(self._db.row(f"{_LOG} WHERE l.key = ?", (log_id,)))

    def shared_log(self, log_id: bytes, journals: frozenset[str]) -> Log | None:
        """Return a log only if it belongs to one of `journals`.

        A log's ID is a hash of its name. Private logs must look nonexistent, or a peer could test
        guesses at their names.
        """
        log = self.log(log_id)
        return log if log is not None and log.name.journal in journals else None

    def own_log(self, journal: str, author: bytes, run: bytes) -> Log | None:
        """Return the log that `author` is writing to `journal` in the node run with ID `run`.

        Return None if there is no such log, or if it is frozen because of conflicting histories.
        """
        return _log(
            self._db.row(
                f"{_LOG} WHERE l.author = ? AND n.name = ? AND l.run = ? AND l.frozen_at IS NULL",
                (author, journal, run),
            )
        )

    def has_log(self, journal: str, author: bytes) -> bool:
        sql = f"SELECT 1 FROM journal_logs WHERE author = ? AND journal = {_NUMBER} LIMIT 1"
        return bool(self._db.value(sql, (author, journal)))

    def last_head(self, journal: str, author: bytes) -> Previous | None:
        """Return the epoch, size and Merkle root of the author's latest nonempty log, or None."""
        row = self._db.row(
            "SELECT l.epoch, l.size, l.root FROM journal_logs l"
            " JOIN journal_names n ON n.id = l.journal"
            " WHERE l.author = ? AND n.name = ? AND l.size > 0"
            " ORDER BY l.last_time DESC, l.id DESC LIMIT 1",
            (author, journal),
        )
        return None if row is None else Previous(*row)

    def epochs(self, author: bytes) -> int:
        sql = "SELECT count(DISTINCT epoch) FROM journal_logs WHERE author = ?"
        return int(self._db.value(sql, (author,)))

    def log_count(self, author: bytes) -> int:
        return int(self._db.value("SELECT count(*) FROM journal_logs WHERE author = ?", (author,)))

    def received_bytes(self, sponsor: bytes) -> int:
        """Return the bytes of received entries charged to `sponsor`'s quota."""
        sql = "SELECT bytes FROM journal_received WHERE sponsor = ?"
        return int(self._db.value(sql, (sponsor,)) or 0)

    def count_received_bytes(self, sponsor: bytes, size: int) -> None:
        self._db.execute(
            "INSERT INTO journal_received VALUES (?1, max(0, ?2))"
            " ON CONFLICT DO UPDATE SET bytes = max(0, bytes + ?2)",
            (sponsor, size),
        )

    def forget_received_bytes(self) -> None:
        self._db.execute("DELETE FROM journal_received")

    def written_bytes(self, author: bytes, *, overhead_bytes: int) -> int:
        """Return the total size of `author`'s signed entries, plus `overhead_bytes` per entry."""
        return int(self._db.value(f"{_HELD_BYTES} author = ?", (overhead_bytes, author)))

    def held_bytes(self, journal: str, *, overhead_bytes: int) -> int:
        """Return the total size of `journal`'s stored entries, plus `overhead_bytes` per entry."""
        return int(self._db.value(f"{_HELD_BYTES} journal = {_NUMBER}", (overhead_bytes, journal)))

    def create(self, name: LogName, previous: Previous | None, run: bytes | None) -> Log:
        self._db.execute("INSERT OR IGNORE INTO journal_names (name) VALUES (?)", (name.journal,))
        before = (None, None, None) if previous is None else astuple(previous)
        self._db.execute(
            "INSERT INTO journal_logs (key, journal, author, epoch, size, frontier, root,"
            " total_bytes, previous_epoch, previous_size, previous_root, run, visible,"
            " last_time) VALUES (?, (SELECT id FROM journal_names WHERE name = ?), ?, ?, 0, x'', ?,"
            " 0, ?, ?, ?, ?, 0, 0)",
            (name.id, name.journal, name.author, name.epoch, Frontier().root, *before, run),
        )
        return self._written(name.id)

    def watch_states(self) -> Iterator[tuple[bytes, LogState]]:
        """Return the states of all logs, and start tracking their changes for `changed_states`.

        A log also counts as changed if a change to it is rolled back.
        """
        self._db.after_rollback.append(lambda: self.changed.update(self._uncommitted))
        return ((row[0], _state(row)) for row in self._db.execute(_STATE))

    def changed_states(self) -> dict[bytes, LogState | None]:
        """Return the states of logs changed since the last call, with None for a deleted log."""
        states = {key: self._state(key) for key in self.changed}
        if self._commits != self._db.commits:
            self._commits = self._db.commits
            self._uncommitted = set()
        if self._db.in_transaction:
            self._uncommitted |= self.changed
        self.changed.clear()
        return states

    def _state(self, key: bytes) -> LogState | None:
        row = self._db.row(f"{_STATE} WHERE l.key = ?", (key,))
        return None if row is None else _state(row)

    def _written(self, log_id: bytes) -> Log:
        """Mark the log `log_id` as changed, and return its current state."""
        self.changed.add(log_id)
        log = self.log(log_id)
        assert log is not None
        return log

    # --- entries ------------------------------------------------------------------------------

    def extend(self, log: Log, batch: Batch, checkpoint: Checkpoint | None) -> Log:
        """Append verified entries to a log.

        The checkpoint, if given, must end at the last entry.
        """
        self._insert(log, batch)
        size = batch.frontier.size
        total = log.total_bytes + sum(map(len, batch.entries))
        if checkpoint is not None:
            self._thin(log, size, total)
            self._db.execute(
                "INSERT OR REPLACE INTO journal_checkpoints VALUES (?, ?, ?, ?)",
                (log.row, size, total, checkpoint.raw),
            )
        last = max(batch.times, default=0)
        self._db.execute(
            "UPDATE journal_logs SET size = ?, frontier = ?, root = ?, total_bytes = ?,"
            " last_time = max(last_time, ?) WHERE id = ?",
            (size, bytes(batch.frontier), batch.frontier.root, total, last, log.row),
        )
        if log.frozen_at is not None:
            self._show(log.name.journal, log.name.author)
        elif log.visible or not self._db.row(_OPEN_FORKS, (log.name.author, log.name.journal)):
            self._db.execute("UPDATE journal_logs SET visible = size WHERE id = ?", (log.row,))
        elif log.size == log.whole_from and self._precedes_fork(log.name):
            # `_show` reads all of the author's logs, so only call it if its result can change.
            self._show(log.name.journal, log.name.author)
        return self._written(log.id)

    def _insert(self, log: Log, batch: Batch) -> None:
        """Store the entries after `log.frontier`, and the roots of the subtrees they complete."""
        journal = self._db.value("SELECT journal FROM journal_logs WHERE id = ?", (log.row,))
        # Entries after a fork are moved aside, not deleted, and are never mixed with the common
        # part.
        rows = list(zip(batch.times, batch.entries, strict=True))
        for first in range(0, len(rows), _ROWS_A_STATEMENT):
            part = rows[first : first + _ROWS_A_STATEMENT]
            params: list[Any] = []
            for seq, (time, data) in enumerate(part, log.size + first):
                params += (log.row, seq, journal, time, data)
            values = ",".join(["(?,?,?,?,?)"] * len(part))
            self._db.execute(f"INSERT INTO journal_entries VALUES {values}", params)
        for number, head in complete_subtrees(log.frontier, batch.leaves):
            self._db.execute(
                "INSERT OR REPLACE INTO journal_subtrees VALUES (?, ?, ?)", (log.row, number, head)
            )

    def _thin(self, log: Log, size: int, total: int) -> None:
        """Delete the log's latest checkpoint if a new one makes it unnecessary.

        The new checkpoint covers `size` entries and `total` bytes. The entries between the
        remaining checkpoints must still fit in one message.
        """
        last = self._db.rows(
            "SELECT size, total_bytes FROM journal_checkpoints WHERE log = ? AND size <= ?"
            " ORDER BY size DESC LIMIT 2",
            (log.row, log.size),
        )
        before = last[1] if len(last) == 2 else (0, 0)
        if before[0] < log.whole_from:
            return  # checkpoints next to a gap are needed to verify the adjacent entries
        if last and size - before[0] <= BATCH_ENTRIES_MAX and total - before[1] <= BATCH_BYTES_MAX:
            self._db.execute(
                "DELETE FROM journal_checkpoints WHERE log = ? AND size = ?", (log.row, last[0][0])
            )

    def stretch(self, log: Log, start: int) -> Stretch | None:
        """Return the next batch of `log`'s entries to send to a peer, beginning at index `start`.

        The batch fits in one message, and ends at a signed checkpoint or fork proof, so that the
        peer can verify it. Return None if there is no such batch. If entry `start` is missing
        locally, the batch begins after the gap and may be empty.
        """
        base = None
        end = log.size
        for hole in self.holes(log) if start < log.whole_from else ():
            if hole.start > start:
                end = hole.start
                break
            if hole.end > start:
                base = hole.after
                start = hole.end
        entries: list[bytes] = []
        total = 0
        for data in self._entries(log, start, min(start + BATCH_ENTRIES_MAX, end)):
            total += len(data)
            if total > BATCH_BYTES_MAX:
                break
            entries.append(data)
        found = self._db.row(
            "SELECT size, data FROM journal_checkpoints WHERE log = ? AND size > ? AND size <= ?"
            " ORDER BY size DESC LIMIT 1",
            (log.row, start - (base is not None), start + len(entries)),
        )
        if found is not None:
            return Stretch(tuple(entries[: found[0] - start]), found[1], None, base)
        if log.frozen_at == start + len(entries) and not log.disputed and base is None:
            return Stretch(tuple(entries), None, self.proof(log))
        return None

    def checkpoint_over(self, log: Log, index: int) -> Checkpoint | None:
        """Return the earliest stored checkpoint that covers entry `index` of `log`, or None.

        If the log has forked, the checkpoint may belong to any branch.
        """
        data = self._db.value(
            "SELECT data FROM journal_checkpoints WHERE log = ? AND size > ? ORDER BY size LIMIT 1",
            (log.row, index),
        )
        return None if data is None else Checkpoint.open(data, network=self._network)

    def contradicting(self, log: Log, head: Checkpoint) -> Checkpoint | None:
        """Return a stored checkpoint of `log` that contradicts the checkpoint `head`, or None.

        Two checkpoints contradict each other here if they name different predecessor logs.
        """
        held = self.checkpoint_over(log, 0)
        proof = self.proof(log)
        signed = [] if held is None else [held]
        if proof is not None:  # the fork proof may be all that we have of this log
            signed.append(ForkProof.parse(proof, network=self._network).head)
        return next((other for other in signed if other.previous != head.previous), None)

    def subtree(self, log: Log, start: int, end: int) -> bytes:
        """Return the Merkle root of the leaves from `start` to `end`.

        Raises:
            DatabaseDamaged: A leaf is missing.
            EntriesRemoved: The root depends on a leaf before the end of the last gap.
        """
        if start < log.whole_from:
            return self._subtree_over_hole(log, self.holes(log)[-1].after, start, end)
        if start % SUBTREE or end - start < SUBTREE:
            return root(self._leaves(log, start, end))
        first = start // SUBTREE
        last = end // SUBTREE
        hashes = [
            found
            for (found,) in self._db.rows(
                "SELECT hash FROM journal_subtrees WHERE log = ? AND number >= ? AND number < ?"
                " ORDER BY number",
                (log.row, first, last),
            )
        ]
        if len(hashes) != last - first:
            raise DatabaseDamaged(f"journal {log.name.journal}", "a stored hash is missing")
        rest = self._leaves(log, last * SUBTREE, end)
        # An unpaired last node moves up a level unhashed, as in RFC 6962.
        return root([*hashes, root(rest)] if rest else hashes)

    def _subtree_over_hole(self, log: Log, base: Frontier, start: int, end: int) -> bytes:
        if start >= base.size:
            return self.subtree(log, start, end)
        if end > base.size:
            middle = start + split(end - start)
            halves = ((start, middle), (middle, end))
            return root([self._subtree_over_hole(log, base, *half) for half in halves])
        for place, peak in zip(peak_ranges(base.size), base.peaks, strict=True):
            if place == (start, end - start):
                return peak
        raise EntriesRemoved(
            f"the required entries of journal {log.name.journal} are not stored on this node"
        )

    def _entries(self, log: Log, start: int, end: int) -> Iterator[bytes]:
        rows = self._db.execute(
            "SELECT data FROM journal_entries WHERE log = ? AND seq >= ? AND seq < ? ORDER BY seq",
            (log.row, start, end),
        )
        return (data for (data,) in rows)

    def _leaves(self, log: Log, start: int, end: int) -> list[bytes]:
        leaves = [leaf_hash(data) for data in self._entries(log, start, end)]
        if len(leaves) != max(0, end - start):
            raise DatabaseDamaged(f"journal {log.name.journal}", "an entry is missing")
        return leaves

    # --- holes --------------------------------------------------------------------------------

    def holes(self, log: Log) -> list[Hole]:
        """Return the ranges of entries that are missing from a log, in order."""
        rows = self._db.rows(
            "SELECT start, start_peaks, stop, stop_peaks FROM journal_holes WHERE log = ?"
            " ORDER BY start",
            (log.row,),
        )
        return [Hole(Frontier.parse(*row[:2]), Frontier.parse(*row[2:])) for row in rows]

    def holes_to_fill(self, after: int, limit: int) -> list[tuple[int, bytes, int]]:
        """Return (gap ID, log ID, first index) for ranges of missing entries to request from peers.

        Only gap IDs above `after` are listed. Entries that this node removed itself are left out.
        """
        return self._db.rows(
            "SELECT h.id, l.key, h.start FROM journal_holes h CROSS JOIN journal_logs l"
            " ON l.id = h.log WHERE h.id > ? AND h.start >= l.removed AND l.frozen_at IS NULL"
            " ORDER BY h.id LIMIT ?",
            (after, limit),
        )

    def last_hole_id(self) -> int:
        return int(self._db.value("SELECT coalesce(max(id), 0) FROM journal_holes"))

    def skip(self, log: Log, base: Frontier, *, is_removed: bool = False) -> Log:
        """Advance a log to `base.size` entries, recording the skipped entries as a gap.

        `base` is the Merkle frontier at that size. If `is_removed`, the entries count as
        deliberately removed.
        """
        self._db.execute(
            "UPDATE journal_logs SET size = ?1, frontier = ?2, root = ?3,"
            " removed = iif(?4, ?1, removed) WHERE id = ?5",
            (base.size, bytes(base), base.root, is_removed, log.row),
        )
        return self._replace_holes(log, (), [Hole(log.frontier, base)])

    def fill(self, log: Log, hole: Hole, edge: Frontier, batch: Batch, over: Checkpoint) -> Log:
        """Store a verified `batch` of entries in the gap `hole`, and return the updated log.

        `edge` is the Merkle frontier just before the batch, and `over` is a checkpoint that covers
        it.
        """
        self._insert(replace(log, frontier=edge), batch)
        self._db.execute(
            "INSERT OR IGNORE INTO journal_checkpoints VALUES (?, ?, 0, ?)",
            (log.row, over.size, over.raw),
        )
        self._db.execute(
            "UPDATE journal_logs SET total_bytes = total_bytes + ?, filled = filled + ?"
            " WHERE id = ?",
            (sum(map(len, batch.entries)), len(batch.entries), log.row),
        )
        left = [Hole(hole.before, edge), Hole(batch.frontier, hole.after)]
        return self._replace_holes(log, [hole], left)

    def remove(self, log: Log, end: int, count_max: int) -> tuple[int, int]:
        """Remove up to `count_max` entries before index `end`.

        Return their count and total bytes.
        """
        if end <= log.removed:
            return 0, 0
        rows = self._db.rows(
            "SELECT seq, data FROM journal_entries WHERE log = ? AND seq < ? ORDER BY seq LIMIT ?",
            (log.row, end, count_max + 1),
        )
        if len(rows) > count_max:
            end = rows.pop()[0]
        holes = [hole for hole in self.holes(log) if hole.start < end]
        base = holes[-1].after if holes else Frontier()
        base = base.extended(leaf_hash(data) for seq, data in rows if seq >= base.size)
        length = sum(len(data) for _, data in rows)
        for table, column, below in (
            ("journal_entries", "seq", base.size),
            ("journal_checkpoints", "size", base.size),
            ("journal_subtrees", "number", base.size // SUBTREE),
        ):
            self._db.execute(
                f"DELETE FROM {table} WHERE log = ? AND {column} < ?", (log.row, below)
            )
        if base.size == log.size and log.frozen_at is not None:  # also delete what the fork hid
            self._db.execute("DELETE FROM journal_entries WHERE log = ?", (log.row,))
            sql = "DELETE FROM journal_checkpoints WHERE log = ? AND size > ?"
            self._db.execute(sql, (log.row, log.size))
        self._db.execute(
            "UPDATE journal_logs SET removed = ?, removed_bytes = removed_bytes + ? WHERE id = ?",
            (base.size, length, log.row),
        )
        self._replace_holes(log, holes, [Hole(Frontier(), base)])
        return len(rows), length

    def want_again(self, log: Log) -> None:
        """Turn a log's removed entries into an ordinary gap, and request all its gaps anew."""
        holes = self.holes(log)
        joined: list[Hole] = []
        for hole in holes:  # a batch cannot fill two gaps
            is_adjacent = joined and joined[-1].end == hole.start
            joined.append(Hole(joined.pop().before, hole.after) if is_adjacent else hole)
        self._db.execute("UPDATE journal_logs SET removed = 0 WHERE id = ?", (log.row,))
        self._replace_holes(log, holes, joined)

    def _replace_holes(self, log: Log, old: Sequence[Hole], new: Sequence[Hole]) -> Log:
        """Replace the gaps (missing entry ranges) `old` with `new`, and return the updated log.

        New gaps get higher IDs, so that they are requested from every peer.
        """
        last = self.last_hole_id()
        for hole in old:
            sql = "DELETE FROM journal_holes WHERE log = ? AND start = ?"
            self._db.execute(sql, (log.row, hole.start))
        for number, hole in enumerate(new, start=last + 1):
            if hole.start < hole.end:
                self._db.execute(
                    "INSERT INTO journal_holes VALUES (?, ?, ?, ?, ?, ?)",
                    (number, log.row, hole.start, bytes(hole.before), hole.end, bytes(hole.after)),
                )
        self._db.execute(COUNT_HOLES, (log.row,))
        return self._written(log.id)

    def logs_starting_outside(
        self, journal: str, first: int, last: int, *, if_synced: bool = False
    ) -> Iterator[Log]:
        """Yield the journal's logs whose first entry has a timestamp outside `first` to `last`.

        Logs without any entry before `first` may be omitted. Those with the oldest entries come
        first, so that the caller rarely needs the scan of all logs that follows.
        """
        oldest = self._db.rows(
            f"SELECT log FROM journal_entries WHERE journal = {_NUMBER} AND time < ?"
            " ORDER BY time LIMIT ?",
            (journal, first, _OLDEST_MAX),
        )
        rows = ",".join({str(row) for (row,) in oldest})
        for operator in ("IN", "NOT IN") if len(oldest) == _OLDEST_MAX else ("IN",):
            for (key,) in self._db.rows(
                f"SELECT key FROM journal_logs l WHERE journal = {_NUMBER} AND size > missing AND"
                f" id {operator} (SELECT value FROM json_each(?)) AND"
                " NOT (? AND coalesce(unsynced_from, size) <= removed) AND"
                " (SELECT time FROM journal_entries WHERE log = l.id ORDER BY seq LIMIT 1)"
                " NOT BETWEEN ? AND ?",
                (journal, f"[{rows}]", if_synced, first, last),
            ):
                if (log := self.log(key)) is not None:
                    yield log

    def first_times(self, log: Log, limit: int) -> list[tuple[int, int]]:
        """Return (sequence number, time) for a log's first stored entries."""
        sql = "SELECT seq, time FROM journal_entries WHERE log = ? AND seq < ? ORDER BY seq LIMIT ?"
        return self._db.rows(sql, (log.row, log.size, limit))

    def oldest(
        self, journal: str, limit: int, *, if_synced: bool = False
    ) -> list[tuple[bytes, int, int]]:
        """Return (log ID, sequence number, size) for the journal's oldest entries."""
        return self._db.rows(
            "SELECT l.key, e.seq, length(e.data) FROM journal_entries e"
            " INDEXED BY journal_entries_order CROSS JOIN journal_logs l ON l.id = e.log"
            f" WHERE e.journal = {_NUMBER} AND e.seq < l.size"
            " AND NOT (? AND l.unsynced_from IS NOT NULL) ORDER BY e.time LIMIT ?",
            (journal, if_synced, limit),
        )

    def has_entries(self, log: Log, start: int, entries: Sequence[bytes]) -> bool:
        """Return whether `entries` match the stored entries starting at index `start`."""
        return list(self._entries(log, start, start + len(entries))) == list(entries)

    # --- forks --------------------------------------------------------------------------------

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

    def freeze(self, log: Log, proof: ForkProof) -> Log:
        """Store `proof` that `log` has conflicting histories, and freeze it where they split.

        Any earlier proof is replaced.
        """
        size = log.size
        edge = log.frontier
        total = log.total_bytes
        holds_common = self._holds_common(log, proof)
        if holds_common and proof.frontier is not None and proof.index < size:
            size = proof.index
            edge = proof.frontier
            total = self._bytes_of_first(log, size)
        author = log.name.author
        is_provisional = proof.frontier is None
        self._db.execute(
            "INSERT OR REPLACE INTO journal_forks VALUES (?, ?, ?, ?, ?, 0, ?)",
            (log.row, author, proof.index, proof.rootless, is_provisional, proof.raw),
        )
        self._db.execute(
            "UPDATE journal_logs SET frozen_at = ?, disputed = ?, size = ?, frontier = ?, root = ?,"
            " total_bytes = ? WHERE id = ?",
            (proof.index, not holds_common, size, bytes(edge), edge.root, total, log.row),
        )
        self._show(log.name.journal, author)
        return self._written(log.id)

    def has_open_fork(self, log: Log) -> bool:
        """Return whether `log` has conflicting histories that the operator has not yet accepted."""
        sql = "SELECT 1 FROM journal_forks WHERE log = ? AND NOT accepted"
        return log.frozen_at is not None and self._db.value(sql, (log.row,)) is not None

    def _bytes_of_first(self, log: Log, count: int) -> int:
        """Return the total size in bytes of the first `count` entries of `log`."""
        checkpoint = self._db.row(
            "SELECT size, total_bytes FROM journal_checkpoints WHERE log = ? AND size <= ?"
            " ORDER BY size DESC LIMIT 1",
            (log.row, count),
        )
        start, total = checkpoint or (0, 0)
        rest: int = self._db.value(
            "SELECT coalesce(sum(length(data)), 0) FROM journal_entries"
            " WHERE log = ? AND seq >= ? AND seq < ?",
            (log.row, start, count),
        )
        return int(total) + rest

    def _holds_common(self, log: Log, proof: ForkProof) -> bool:
        """Return whether our copy of `log` matches the entries before the conflict in `proof`.

        `proof` shows that the author signed two histories, and records their common prefix.
        """
        if proof.frontier is None or proof.index < log.whole_from:
            return False
        if proof.index > log.size:
            return True  # assume so; the missing entries are checked when they arrive
        peaks = tuple(
            self.subtree(log, start, start + count) for start, count in peak_ranges(proof.index)
        )
        return peaks == proof.frontier.peaks

    def accept_forks(self, author: bytes) -> None:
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
            " l.disputed, l.size, l.visible"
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
        for row, epoch, _, fork_index, _, _, disputed, size, visible in logs:
            is_certain = named[epoch] == len(open_forks) - (epoch in open_forks)
            shown = size if fork_index is None else min(size, fork_index)
            if disputed or not is_certain:
                shown = 0
            if shown != visible:
                self._db.execute("UPDATE journal_logs SET visible = ? WHERE id = ?", (shown, row))

    # --- attestations -------------------------------------------------------------------------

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
            self.changed.update(key for (key,) in logs)
        self._db.execute(
            "INSERT OR REPLACE INTO journal_attestations (author, node, data, mutual)"
            " VALUES (?, ?, ?, ?)",
            (author, node, data, is_mutual),
        )

    def forget_attestation(self, author: bytes) -> None:
        """Delete the record of which node runs the agent `author`, if the agent has no stored
        log.
        """
        self._db.execute(
            "DELETE FROM journal_attestations WHERE author = ?1"
            " AND NOT EXISTS (SELECT 1 FROM journal_logs WHERE author = ?1)",
            (author,),
        )

    # --- memberships --------------------------------------------------------------------------

    def membership(self, node: bytes) -> bytes | None:
        """Return the stored fleet membership certificate for `node`."""
        sql = "SELECT chain FROM journal_members WHERE node = ?"
        found: bytes | None = self._db.value(sql, (node,))
        return found

    def keep_membership(self, node: bytes, chain: bytes) -> None:
        self._db.execute("INSERT OR REPLACE INTO journal_members VALUES (?, ?)", (node, chain))

    def forget_membership(self, node: bytes) -> None:
        self._db.execute("DELETE FROM journal_members WHERE node = ?", (node,))

    # --- unsigned local entries ---------------------------------------------------------------

    def append(self, journal: str, author: bytes, entry: Entry) -> None:
        """Store an entry of this node until the next flush signs it."""
        self._db.execute(
            "INSERT INTO journal_unsealed (journal, author, time, data) VALUES (?, ?, ?, ?)",
            (journal, author, entry.time, entry.encode()),
        )

    def unsealed(self) -> list[tuple[str, bytes, int, bytes]]:
        """Return (journal, author, time, data) for each unsigned entry, in order."""
        return self._db.rows("SELECT journal, author, time, data FROM journal_unsealed ORDER BY id")

    def forget_unsealed(self) -> None:
        self._db.execute("DELETE FROM journal_unsealed")

    def last_time(self, until: int) -> int:
        """Return the latest timestamp in any journal that is not after `until`, or 0 if none is."""
        found = 0
        for (journal,) in self._db.rows("SELECT id FROM journal_names"):
            last = self._db.value(
                "SELECT max(time) FROM journal_entries WHERE journal = ? AND time <= ?",
                (journal, until),
            )
            found = max(found, last or 0)
        return found

    def stage(self, task_id: bytes, number: int, staged: Staged) -> Staged:
        """Store and return the unpublished journal entry written by a task's host call `number`.

        If that call has already stored an entry, return the earlier one instead.
        """
        self._db.execute(
            "INSERT OR IGNORE INTO journal_staged VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
            (
                *(task_id, number, staged.journal, staged.author),
                *(staged.nonce, staged.originator, staged.tag, staged.text),
            ),
        )
        row = self._db.row(f"{_STAGED} AND number = ?", (task_id, number))
        assert row is not None
        return Staged(*row)

    def staged(self, task_id: bytes) -> list[Staged]:
        rows = self._db.rows(f"{_STAGED} ORDER BY number", (task_id,))
        return [Staged(*row) for row in rows]

    def staging_tasks(self) -> set[bytes]:
        """Return the tasks that have unpublished (staged) journal entries."""
        return {row[0] for row in self._db.rows("SELECT DISTINCT task FROM journal_staged")}

    def staged_bytes(self, task_id: bytes) -> int:
        sql = "SELECT coalesce(sum(length(text)), 0) FROM journal_staged WHERE task = ?"
        return int(self._db.value(sql, (task_id,)))

    def drop_staged(self, task_id: bytes) -> None:
        """Delete a task's unpublished journal entries, unless `commit` was called for the task."""
        self._db.execute(
            "DELETE FROM journal_staged WHERE task = ?1"
            " AND NOT EXISTS (SELECT 1 FROM journal_committed WHERE task = ?1)",
            (task_id,),
        )

    def commit(self, task_id: bytes) -> list[bytes]:
        """Mark a task's staged journal entries as committed, so that `release` returns them.

        Return the entries' nonces, or [] if they were already marked.
        """
        rows = self._db.rows(
            "SELECT nonce FROM journal_staged WHERE task = ? ORDER BY number", (task_id,)
        )
        if rows:
            self._db.execute(
                "INSERT OR IGNORE INTO journal_committed (task) VALUES (?)", (task_id,)
            )
        return [nonce for (nonce,) in rows] if rows and self._db.changes() else []

    def release(self, *, entries_max: int, bytes_max: int) -> Released:
        """Remove and return the oldest entries that `commit` marked for publishing.

        At least one is returned if any exists, even if it exceeds the limits.
        """
        entries: list[tuple[bytes, Staged]] = []
        size = 0
        for (task_id,) in self._db.rows("SELECT task FROM journal_committed ORDER BY number"):
            rows = self._db.rows(
                "SELECT number, journal, author, nonce, originator, tag, text FROM journal_staged"
                " WHERE task = ? ORDER BY number LIMIT ?",
                (task_id, entries_max + 1),
            )
            for number, *staged in rows:
                size += len(staged[-1])
                if entries and (len(entries) == entries_max or size > bytes_max):
                    self._db.execute(
                        "DELETE FROM journal_staged WHERE task = ? AND number < ?",
                        (task_id, number),
                    )
                    return Released(entries, is_all=False)
                entries.append((task_id, Staged(*staged)))
            self._db.execute("DELETE FROM journal_staged WHERE task = ?", (task_id,))
            self._db.execute("DELETE FROM journal_committed WHERE task = ?", (task_id,))
        return Released(entries, is_all=True)


def complete_subtrees(edge: Frontier, leaves: Sequence[bytes]) -> Iterator[tuple[int, bytes]]:
    """Yield (block number, Merkle root) for each block that appending `leaves` completes.

    A block is an aligned range of SUBTREE leaves. `edge` is the tree's Merkle frontier before the
    append.
    """
    begun = edge.size % SUBTREE
    # The last peaks belong to the incomplete subtree.
    subtree = Frontier(begun, edge.peaks[len(edge.peaks) - begun.bit_count() :])
    for number in range(edge.size // SUBTREE, (edge.size + len(leaves)) // SUBTREE):
        lacking = SUBTREE - subtree.size
        yield number, subtree.extended(leaves[:lacking]).root
        subtree = Frontier()
        leaves = leaves[lacking:]


def has_forked(database: SqlConnection, author: bytes) -> bool:
    """Return whether the database has proof that `author` signed two histories of one log."""
    if not database.has_table("journal_forks"):
        return False  # no node has used this database yet
    return bool(database.value("SELECT 1 FROM journal_forks WHERE author = ?", (author,)))


def _state(row: Sequence[Any]) -> LogState:
    _, name, author, size, head, frozen_at, disputed, node, whole_from, is_member, *previous = row
    before = None if previous[0] is None else Previous(*previous)
    return LogState(
        *(name, author, size, head, before, frozen_at, bool(disputed)),
        *(node, whole_from, bool(is_member)),
    )


def _log(row: tuple[Any, ...] | None) -> Log | None:
    if row is None:
        return None
    number, key, journal, author, epoch, size, frontier, *more = row
    *previous, frozen, disputed, total, visible, whole_from, removed = more
    before = None if previous[0] is None else Previous(*previous)
    name = LogName(journal, author, epoch)
    edge = Frontier.parse(size, frontier)
    return Log(
        number, key, name, edge, before, frozen, bool(disputed), total, visible, whole_from, removed
    )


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
