"""Store journal logs and their checkpoints, and make the changes that span several tables.

Entries enter a log through `extend`, `fill` and `supply`, and leave it through `remove`, or as
tombstones (`tables/tombstones.py`).

Every method runs in the caller's transaction. The engine caches the log states that nodes compare,
and `changed_states` keeps that cache correct, even after a rollback.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

from collections.abc import Collection, Iterator, Sequence
from dataclasses import astuple, replace
from typing import Any, Final

from sync.journal.entry import (
    BATCH_BYTES_MAX,
    BATCH_ENTRIES_MAX,
    SIZE_MAX,
    TOMBSTONE_BYTES,
    Checkpoint,
    Entry,
    ForkProof,
    LogName,
    Previous,
    has_tombstones,
    is_erasures,
    leaves_of,
    tombstone_of,
)
from sync.journal.tables.arrival_marks import ArrivalMarks
from sync.journal.tables.authors import AuthorTable
from sync.journal.tables.bin import BinTable
from sync.journal.tables.differences import DifferenceTable
from sync.journal.tables.entries import SUBTREE, EntryTable
from sync.journal.tables.files import FileTable, may_have_files
from sync.journal.tables.forks import ForkTable
from sync.journal.tables.handled import HandledTable
from sync.journal.tables.holes import HoleTable
from sync.journal.tables.pending import PendingEntries
from sync.journal.tables.permits import PermitTable
from sync.journal.tables.rows import Batch, Hole, Log, LogState, Stretch
from sync.journal.tables.schema import JOURNAL_ID
from sync.journal.tables.tombstones import ENTRIES_AND_TOMBSTONES, TombstoneTable
from sync.merkle import Frontier
from sync.sql import SqlConnection

_OLDEST_MAX: Final = 256  # as many entries as retention removes at a time
_LOG = (
    "SELECT l.id, l.key, n.name, l.author, l.epoch, l.size, l.frontier, l.previous_epoch,"
    " l.previous_size, l.previous_root, l.frozen_at, l.disputed, l.total_bytes, l.visible,"
    " l.whole_from, l.removed FROM journal_logs l JOIN journal_names n ON n.id = l.journal"
)
_STATE = (
    "SELECT l.key, n.name, l.author, l.size, l.root, l.frozen_at, l.disputed, a.node,"
    " l.whole_from, m.node IS NOT NULL,"
    " l.erased OR l.withheld OR l.visible < l.size OR l.frozen_at IS NOT NULL"
    " OR (l.whole_from AND EXISTS (SELECT 1 FROM erasures WHERE log = l.key)),"
    " l.previous_epoch, l.previous_size, l.previous_root"
    " FROM journal_logs l JOIN journal_names n ON n.id = l.journal"
    " LEFT JOIN journal_attestations a ON a.author = l.author"
    " LEFT JOIN journal_members m ON m.node = coalesce(a.node, l.author)"
)
_HELD_BYTES = (
    "SELECT total(total_bytes - removed_bytes + (size - missing) * ?) FROM journal_logs WHERE"
)


class JournalStore:
    """The logs of all journals. Its attributes give access to the other journal tables."""

    def __init__(self, database: SqlConnection, *, network: str) -> None:
        self.database = self._db = database
        self._network = network
        self.changed: set[bytes] = set()  # logs that the next `changed_states` returns
        self._uncommitted: set[bytes] = set()  # logs already reported that a rollback may revert
        self._commits = 0  # the database's commit count when they were returned
        self.holes = HoleTable(database)
        self.entries = EntryTable(database, self.holes)
        self.tombstones = TombstoneTable(database, self.changed)
        self.files = FileTable(database)
        self.forks = ForkTable(database, self.changed)
        self.arrivals = self.forks.arrivals
        self.authors = AuthorTable(database, self.changed)
        self.pending = PendingEntries(database)
        self.permits = PermitTable(database)
        self.differences = DifferenceTable(database)
        self.bin = BinTable(database)
        self.marks = ArrivalMarks(database)

    # --- logs ---------------------------------------------------------------------------------

    def journals(self) -> Collection[str]:
        rows = self._db.rows("SELECT name FROM journal_names ORDER BY name")
        return [name for (name,) in rows if not is_erasures(name)]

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
        sql = f"SELECT 1 FROM journal_logs WHERE author = ? AND journal = {JOURNAL_ID} LIMIT 1"
        return bool(self._db.value(sql, (author, journal)))

    def has_log_from(self, journal: str, node: bytes) -> bool:
        """Return whether `node` or one of its agents has a log in `journal`."""
        sql = (
            f"SELECT 1 FROM journal_logs WHERE journal = {JOURNAL_ID} AND author IN"
            " (SELECT ?2 UNION ALL SELECT author FROM journal_attestations WHERE node = ?2) LIMIT 1"
        )
        return bool(self._db.value(sql, (journal, node)))

    def has_relayed_log(self, journal: str, author: bytes) -> bool:
        """Return whether a log of `author` last grew here while that author could not write."""
        sql = (
            "SELECT 1 FROM journal_logs CROSS JOIN journal_relayed USING (key)"
            f" WHERE journal = {JOURNAL_ID} AND author = ? LIMIT 1"
        )
        return bool(self._db.value(sql, (journal, author)))

    def last_head(self, journal: str, author: bytes) -> Previous | None:
        """Return the epoch, size and Merkle root of the author's latest nonempty log, or None.

        That is the last log written here, unless more have arrived since, as after a restore.
        Time decides only among logs without a successor, because the clock may have been wrong.
        """
        logs = (
            "journal_logs INDEXED BY journal_logs_author WHERE author = ?1 AND size > 0"
            " AND journal = (SELECT id FROM journal_names WHERE name = ?2)"
        )
        row = self._db.row(
            f"WITH recent AS (SELECT * FROM {logs} AND id >= coalesce("
            f"(SELECT id FROM {logs} AND run IS NOT NULL ORDER BY id DESC), 0))"
            " SELECT epoch, size, root FROM recent ORDER BY"
            " (epoch IN (SELECT previous_epoch FROM recent)) IS TRUE,"
            " last_time DESC, id DESC LIMIT 1",
            (author, journal),
        )
        return None if row is None else Previous(*row)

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

    def relayed_quota(self, log_id: bytes) -> bytes | None:
        """Return the quota that a relayed log uses, or None if the log uses its author's."""
        sql = "SELECT sponsor FROM journal_relayed WHERE key = ?"
        found: bytes | None = self._db.value(sql, (log_id,))
        return found

    def set_relayed_quota(self, log_id: bytes, sponsor: bytes | None) -> None:
        self._db.execute("DELETE FROM journal_relayed WHERE key = ?", (log_id,))
        if sponsor is not None:
            self._db.execute("INSERT INTO journal_relayed VALUES (?, ?)", (log_id, sponsor))

    def log_bytes(self, log_id: bytes, *, overhead_bytes: int) -> int:
        """Return the total size of a log's stored entries, plus `overhead_bytes` per entry."""
        return int(self._db.value(f"{_HELD_BYTES} key = ?", (overhead_bytes, log_id)))

    def written_bytes(self, author: bytes, *, overhead_bytes: int) -> int:
        """Return the total size of `author`'s signed entries, plus `overhead_bytes` per entry."""
        return int(self._db.value(f"{_HELD_BYTES} author = ?", (overhead_bytes, author)))

    def held_bytes(self, journal: str, *, overhead_bytes: int) -> int:
        """Return the total size of `journal`'s stored entries, plus `overhead_bytes` per entry."""
        sql = (  # tombstones must not push entries out of a journal with a size limit
            "SELECT total(total_bytes - removed_bytes + (size - missing) * ?1"
            f" - (erased + withheld) * (?1 + ?2)) FROM journal_logs WHERE journal = {JOURNAL_ID}"
        )
        return int(self._db.value(sql, (overhead_bytes, TOMBSTONE_BYTES, journal)))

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
        if not is_erasures(log.name.journal):
            self.forks.show_appended(log, size)
        return self._written(log.id)

    def _insert(self, log: Log, batch: Batch) -> None:
        self.entries.insert(log, batch)
        if may_have_files(b"".join(batch.entries)):
            self.files.add(log, enumerate(batch.entries, batch.start))
        if batch.has_erasures:
            self.tombstones.refresh(log, batch.start, batch.frontier.size)

    def supply(self, log: Log, entries: dict[int, bytes]) -> None:
        """Replace the tombstones of withheld entries with the verified `entries`, by index."""
        for seq, data in entries.items():
            key = (log.row, seq)
            self._db.execute("DELETE FROM journal_tombstones WHERE log = ? AND seq = ?", key)
            sql = f"INSERT INTO journal_entries VALUES (?, ?, {JOURNAL_ID}, ?, ?)"
            self._db.execute(sql, (*key, log.name.journal, Entry.time_of(data), data))
            if seq < log.visible:
                self.arrivals.add(log.name.journal, [(*key, seq + 1)])
        self._db.execute(
            "UPDATE journal_logs SET total_bytes = total_bytes + ?, filled = filled + ?"
            " WHERE id = ?",
            (sum(len(data) - TOMBSTONE_BYTES for data in entries.values()), len(entries), log.row),
        )
        self.files.add(log, entries.items())
        self.tombstones.refresh(log, min(entries), max(entries) + 1)
        HandledTable(self._db).enqueue_log(log.row)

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
        fits = size - before[0] <= BATCH_ENTRIES_MAX and total - before[1] <= BATCH_BYTES_MAX
        # The entry behind a tombstone has an unknown size, and may still arrive.
        if last and fits and not self.tombstones.any_between(log, before[0], size):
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
        for hole in self.holes.of(log) if start < log.whole_from else ():
            if hole.start > start:
                end = hole.start
                break
            if hole.end > start:
                base = hole.after
                start = hole.end
        entries: list[bytes] = []
        total = 0
        for data in self.entries.read(log, start, min(start + BATCH_ENTRIES_MAX, end)):
            total += len(data)
            if total > BATCH_BYTES_MAX:
                break
            entries.append(data)
        # A peer that later gets the entries behind tombstones must still be able to send the batch,
        # so do not span checkpoints then.
        order = "ASC" if has_tombstones(entries) else "DESC"
        found = self._db.row(
            "SELECT size, data FROM journal_checkpoints WHERE log = ?1 AND size > ?2 AND size <= ?3"
            f" ORDER BY size = ?4, size {order} LIMIT 1",
            (log.row, start - (base is not None), start + len(entries), start),
        )
        if found is not None:
            return Stretch(tuple(entries[: found[0] - start]), found[1], None, base)
        if log.frozen_at == start + len(entries) and not log.disputed and base is None:
            return Stretch(tuple(entries), None, self.forks.proof(log))
        return self._oversized(log, start, end, base) if total > BATCH_BYTES_MAX else None

    def _oversized(self, log: Log, start: int, end: int, base: Frontier | None) -> Stretch | None:
        """Return a batch that is too large, with tombstones for the peer to ask about later.

        A dishonest peer causes this by withholding entries and the checkpoints between them.
        """
        over = self.checkpoint_over(log, start)
        if over is None or over.size > min(end, start + BATCH_ENTRIES_MAX):
            return None
        first, *rest = self.entries.read(log, start, over.size)
        return Stretch((first, *map(tombstone_of, rest)), over.raw, None, base)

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
        proof = self.forks.proof(log)
        signed = [] if held is None else [held]
        if proof is not None:  # the fork proof may be all that we have of this log
            signed.append(ForkProof.parse(proof, network=self._network).head)
        return next((other for other in signed if other.previous != head.previous), None)

    # --- holes --------------------------------------------------------------------------------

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
        filled = self._replace_holes(log, [hole], left)
        shown = min(batch.frontier.size, filled.visible)
        self.arrivals.add(log.name.journal, [(log.row, edge.size, shown)])
        return filled

    def remove(self, log: Log, end: int, count_max: int) -> tuple[int, int]:
        """Remove up to `count_max` entries before index `end`.

        Return their count and total bytes, including their copies in the bin.
        """
        if end <= log.removed:
            return 0, 0
        rows = self._db.rows(f"{ENTRIES_AND_TOMBSTONES} LIMIT ?4", (log.row, 0, end, count_max + 1))
        if len(rows) > count_max:
            end = rows.pop()[0]
        holes = [hole for hole in self.holes.of(log) if hole.start < end]
        base = holes[-1].after if holes else Frontier()
        base = base.extended(leaves_of([data for seq, data in rows if seq >= base.size]))
        length = sum(len(data) for _, data in rows)
        for table, column, below in (
            ("journal_entries", "seq", base.size),
            ("journal_tombstones", "seq", base.size),
            ("journal_returns", "seq", base.size),
            ("journal_checkpoints", "size", base.size),
            ("journal_subtrees", "number", base.size // SUBTREE),
        ):
            self._db.execute(
                f"DELETE FROM {table} WHERE log = ? AND {column} < ?", (log.row, below)
            )
        sql = "DELETE FROM client_entries WHERE log = ? AND stop <= ?"
        self._db.execute(sql, (log.id, base.size))
        is_all = base.size == log.size
        hidden_bytes = self.bin.delete(log.id, 0, SIZE_MAX if is_all else base.size)
        self.files.delete(log, 0, base.size)
        self.arrivals.remove_before(log.row, base.size)
        self.tombstones.refresh(log, log.removed, base.size)
        if is_all and log.frozen_at is not None:  # also delete what the fork hid
            self.files.delete(log, base.size, SIZE_MAX)
            self.arrivals.remove_from(log.row, base.size)
            self._db.execute("DELETE FROM journal_entries WHERE log = ?", (log.row,))
            self._db.execute("DELETE FROM journal_tombstones WHERE log = ?", (log.row,))
            self.tombstones.refresh(log, base.size, SIZE_MAX)
            sql = "DELETE FROM journal_checkpoints WHERE log = ? AND size > ?"
            self._db.execute(sql, (log.row, log.size))
        self._db.execute(
            "UPDATE journal_logs SET removed = ?, removed_bytes = removed_bytes + ? WHERE id = ?",
            (base.size, length, log.row),
        )
        self._replace_holes(log, holes, [Hole(Frontier(), base)])
        return len(rows), length + hidden_bytes

    def want_again(self, log: Log) -> None:
        """Turn a log's removed entries into an ordinary gap, and request all its gaps anew."""
        holes = self.holes.of(log)
        joined: list[Hole] = []
        for hole in holes:  # a batch cannot fill two gaps
            is_adjacent = joined and joined[-1].end == hole.start
            joined.append(Hole(joined.pop().before, hole.after) if is_adjacent else hole)
        self._db.execute("UPDATE journal_logs SET removed = 0 WHERE id = ?", (log.row,))
        self._replace_holes(log, holes, joined)

    def _replace_holes(self, log: Log, old: Sequence[Hole], new: Sequence[Hole]) -> Log:
        self.holes.replace(log, old, new)
        return self._written(log.id)

    def logs_starting_outside(
        self, journal: str, first: int, last: int, *, if_synced: bool = False
    ) -> Iterator[Log]:
        """Yield the journal's logs whose first entry has a timestamp outside `first` to `last`.

        Logs without any entry before `first` may be omitted. Those with the oldest entries come
        first, so that the caller rarely needs the scan of all logs that follows.
        """
        oldest = self._db.rows(
            f"SELECT log FROM journal_entries WHERE journal = {JOURNAL_ID} AND time < ?"
            " ORDER BY time LIMIT ?",
            (journal, first, _OLDEST_MAX),
        )
        rows = ",".join({str(row) for (row,) in oldest})
        for operator in ("IN", "NOT IN") if len(oldest) == _OLDEST_MAX else ("IN",):
            for (key,) in self._db.rows(
                f"SELECT key FROM journal_logs l WHERE journal = {JOURNAL_ID} AND size > missing"
                f" AND id {operator} (SELECT value FROM json_each(?)) AND"
                " NOT (? AND coalesce(unsynced_from, size) <= removed) AND"
                " (SELECT time FROM journal_entries WHERE log = l.id ORDER BY seq LIMIT 1)"
                " NOT BETWEEN ? AND ?",
                (journal, f"[{rows}]", if_synced, first, last),
            ):
                if (log := self.log(key)) is not None:
                    yield log

    # --- forks --------------------------------------------------------------------------------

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
        self._db.execute(
            "UPDATE journal_logs SET frozen_at = ?, disputed = ?, size = ?, frontier = ?, root = ?,"
            " total_bytes = ? WHERE id = ?",
            (proof.index, not holds_common, size, bytes(edge), edge.root, total, log.row),
        )
        self.forks.keep(log, proof)
        return self._written(log.id)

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
        return self.entries.frontier(log, proof.index) == proof.frontier


def _state(row: Sequence[Any]) -> LogState:
    _, name, author, size, root, frozen_at, disputed, node, whole_from, member, partial = row[:11]
    previous = None if row[11] is None else Previous(*row[11:])
    return LogState(
        name,
        author,
        size,
        root,
        previous,
        frozen_at,
        bool(disputed),
        node,
        whole_from,
        bool(member),
        bool(partial),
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
