"""Verify stored journals against their signatures, and remove what cannot be verified.

The check hashes a log's entries in order, skipping gaps, and compares the Merkle root at each
checkpoint with the signed root. It also verifies the author's stored fleet membership.

`repair_journals` deletes the batches that fail, and reconciliation fetches them again from peers.
If a database page is unreadable, `salvage_journals` copies the other batches to a new database,
because a corrupt file is never written to.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from typing import Final

from identity.errors import IdentityError
from identity.keys import Did
from identity.membership import Membership
from sync.errors import DatabaseDamaged, EntriesRemoved, JournalError
from sync.journal.entry import (
    SIZE_MAX,
    TOMBSTONE_BYTES,
    Checkpoint,
    ForkProof,
    base_journal,
    is_erasures,
    is_tombstone,
    leaves_of,
    times_of,
)
from sync.journal.members import open_any_time
from sync.journal.merge import Erasers, MayErase, merge_batch, without_erased
from sync.journal.store import JournalStore
from sync.journal.tables.entries import SUBTREE, complete_subtrees
from sync.journal.tables.holes import COUNT_HOLES
from sync.journal.tables.rows import Batch, Hole, Log
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.journal.tables.tombstones import ENTRIES_AND_TOMBSTONES
from sync.journal.unsynced import UnsyncedEntries
from sync.merkle import Frontier, peak_ranges
from sync.sql import SqlConnection

# A row that is read without its checksum can have any value, of any type.
UNREADABLE: Final = (DatabaseDamaged, JournalError, IdentityError, TypeError, ValueError)
_BAD_MEMBERSHIP: Final = "the author's membership is corrupt"
_CHUNK: Final = 1_024  # entries read at a time
type _Verified = tuple[Frontier, Batch, Checkpoint]  # with the frontier before the batch


@dataclass(frozen=True, slots=True)
class LogCheck:
    """The result of verifying one journal log against its author's signatures."""

    log: bytes
    journal: str
    author: bytes
    epoch: bytes
    size: int  # stored entries; like `proven`, this excludes gaps and tombstones
    proven: int  # entries that passed verification
    why: str | None  # the problem that was found
    membership: Membership | None = None  # the author's fleet membership, if stored and valid

    @property
    def is_sound(self) -> bool:
        return self.why is None

    @property
    def title(self) -> str:
        kind = "erasure log" if is_erasures(self.journal) else "log"
        return f"journal {base_journal(self.journal)}, {kind} of {Did(self.author)}"

    @property
    def lost(self) -> int:
        """The number of entries that a repair deletes; peers may still have them."""
        return self.size - self.proven


@dataclass(frozen=True, slots=True)
class JournalCheck:
    """The results for all logs that were checked."""

    logs: tuple[LogCheck, ...]
    unreadable: int = 0  # additional logs, which a salvage could not even identify

    @property
    def is_sound(self) -> bool:
        return all(log.is_sound for log in self.logs)

    @property
    def shown(self) -> list[LogCheck]:
        """The logs to report. An erasure log stays hidden unless it is damaged."""
        return [log for log in self.logs if not (log.is_sound and is_erasures(log.journal))]

    @property
    def entries(self) -> int:
        return sum(log.proven for log in self.logs if not is_erasures(log.journal))

    @property
    def lost(self) -> int:
        return sum(log.lost for log in self.logs)


def check_journals(
    database: SqlConnection, *, network: str, journal: str | None = None
) -> JournalCheck:
    """Verify the signatures of all stored journals, or only of `journal`.

    Call this in a thread, with a read-only connection. It takes about 3 µs per entry and 60 µs per
    signed checkpoint.

    Raises:
        DatabaseDamaged: the list of logs cannot be read.
    """
    if not database.has_table("journal_logs"):
        return JournalCheck(())
    store = JournalStore(database, network=network)
    logs = [
        log for log in _logs(database, store) if journal in (None, base_journal(log.name.journal))
    ]
    return JournalCheck(tuple(_check(database, store, log, network)[0] for log in logs))


def repair_journals(database: SqlConnection, *, network: str) -> JournalCheck:
    """Delete every log's unverifiable entries. Call this in a transaction.

    Returns the check results from before the repair, in which `lost` counts the deleted entries.
    """
    if not database.has_table("journal_logs"):
        return JournalCheck(())
    for statement in JOURNALS_SCHEMA:  # the node may not have started since an upgrade
        database.execute(statement)
    store = JournalStore(database, network=network)
    checks = []
    for log in _logs(database, store):
        check, edge = _check(database, store, log, network)
        checks.append(check)
        if check.why == _BAD_MEMBERSHIP:  # the entries verify without the membership
            store.authors.forget_membership(store.authors.node_of(log.name.author))
        elif not check.is_sound:
            holes = store.holes.of(log)
            later = list(_later_batches(store, log, edge, network))
            _cut(database, log, holes, edge)
            store.arrivals.remove_from(log.row, edge.size)
            store.tombstones.refresh(log, edge.size, SIZE_MAX)
            _add_batches(store, store.log(log.id) or log, log, holes, later)
            store.forget_received_bytes()  # peers must be able to send the lost entries again
    return JournalCheck(tuple(checks))


def salvage_journals(
    damaged: SqlConnection,
    fresh: SqlConnection,
    *,
    network: str,
    skipped: Collection[str] = (),
    may_erase: MayErase | None = None,
) -> JournalCheck:
    """Copy missing, verifiable entries from a corrupt database to `fresh`, in a transaction.

    This leaves out the journals `skipped` and, with `may_erase`, whatever `fresh` knows to be
    erased. An erasure that waited for the owner still does, as do new ones over the daily limit.

    Raises:
        DatabaseDamaged: The list of logs is unreadable, so everything must come from peers.
    """
    source = JournalStore(damaged, network=network)
    target = JournalStore(fresh, network=network)
    keys = damaged.rows("SELECT CAST(key AS BLOB) FROM journal_logs ORDER BY id")
    logs = []
    for (key,) in keys:
        with suppress(*UNREADABLE):
            if (log := source.log(key)) and log.name.id == key:
                logs.append(log)
    checks = []
    erasers = Erasers(may_erase) if may_erase else None
    for log in sorted(logs, key=lambda log: not is_erasures(log.name.journal)):
        if base_journal(log.name.journal) in skipped:
            continue
        check, edge = _check(damaged, source, log, network)
        _copy_author(source, target, check)
        try:
            with fresh.transaction():
                _copy_log(source, target, log, edge, network, erasers=erasers)
        except UNREADABLE as failure:
            check = replace(check, proven=0, why=str(failure))
        checks.append(check)
    for log in _logs(fresh, target):
        target.tombstones.refresh(log, 0, SIZE_MAX)
    fresh.execute("UPDATE retired_records SET sweep_at = 0")  # patches may have been added
    return JournalCheck(tuple(checks), len(keys) - len(logs))


def _copy_author(source: JournalStore, target: JournalStore, log: LogCheck) -> None:
    authors = target.authors
    if log.membership is not None and authors.membership(log.membership.key) is None:
        authors.keep_membership(log.membership.key, log.membership.raw)
    with suppress(*UNREADABLE):  # peers will resend the attestation
        vouched = source.authors.attestation(log.author)
        node = source.authors.vouched_by(log.author)
        if vouched is not None and node is not None and authors.vouched_by(log.author) is None:
            is_mutual = source.authors.is_mutual(log.author)
            authors.keep_attestation(log.author, node, vouched, is_mutual=is_mutual)


def _copy_log(
    source: JournalStore,
    target: JournalStore,
    log: Log,
    edge: Frontier,
    network: str,
    *,
    erasers: Erasers | None,
) -> None:
    """Copy the verifiable entries of `log` to `target`, where they are missing.

    `edge` ends its verified prefix. `erasers` is for `without_erased`, or None to ignore erasures.
    """
    damaged = source.database
    copy = target.log(log.id) or target.create(log.name, log.previous, None)
    old_size = copy.size
    if copy.frozen_at is not None or copy.previous != log.previous:
        raise JournalError("its author has signed conflicting histories")
    holes: list[Hole] = []
    with suppress(*UNREADABLE):  # then no prefix has verified
        holes = source.holes.of(log)
    prefix = _batches(damaged, log, holes, edge.size, network) if edge.size else ()
    batches = chain(prefix, _later_batches(source, log, edge, network))
    select = partial(without_erased, target, old=source, erasers=erasers) if erasers else None
    copy = _add_batches(target, copy, log, holes, batches, select=select)
    with suppress(*UNREADABLE):
        sql = "SELECT 1 FROM pragma_table_info('journal_logs') WHERE name = 'unsynced_from'"
        first = UnsyncedEntries(damaged).first_of(log) if damaged.value(sql) else copy.size
        if max(first, old_size) < copy.size:
            UnsyncedEntries(target.database).written(copy, first)
    with suppress(*UNREADABLE):  # peers will resend the fork proof
        if proof := source.forks.proof(log):
            target.freeze(copy, ForkProof.parse(proof, network=network))


def _add_batches(
    target: JournalStore,
    copy: Log,
    log: Log,
    holes: Sequence[Hole],
    batches: Iterable[_Verified],
    *,
    select: Callable[[Log, Batch], Batch] | None = None,
) -> Log:
    """Add `batches` of `log`, whose gaps are `holes`, to its `copy`, and return the new copy."""
    for base, batch, checkpoint in batches:
        if not copy.size and holes and 0 < log.removed <= base.size:
            copy = target.skip(copy, holes[0].after, is_removed=True)
        if copy.size < base.size:
            copy = target.skip(copy, base)
        copy = merge_batch(target, copy, base, select(copy, batch) if select else batch, checkpoint)
        if is_erasures(log.name.journal):
            target.tombstones.index(copy, batch.start, batch.entries)
    return copy


def entry_counts(database: SqlConnection) -> Counter[bytes]:
    """Count the entries that are stored of each log, by its key."""
    sql = "SELECT key, size - missing - erased - withheld FROM journal_logs"
    return Counter(dict(database.rows(sql)))


def kept_membership(database: SqlConnection, node: bytes, *, network: str) -> Membership | None:
    """Return the stored fleet membership of `node`, even if expired.

    Raises IdentityError if corrupt.
    """
    if not database.has_table("journal_members"):  # older releases did not create it
        return None
    raw = JournalStore(database, network=network).authors.membership(node)
    return None if raw is None else open_any_time(raw, network=network, holder=node)


def _logs(database: SqlConnection, store: JournalStore) -> list[Log]:
    keys = [key for (key,) in database.rows("SELECT key FROM journal_logs ORDER BY id")]
    logs = [store.log(key) for key in keys]
    return [log for log in logs if log is not None]


def _check(
    database: SqlConnection, store: JournalStore, log: Log, network: str
) -> tuple[LogCheck, Frontier]:
    """Verify one log. Return the result and the Merkle frontier of its verified prefix."""
    proven = Frontier()
    why = None
    holes: list[Hole] = []
    tombstones: list[int] = []
    with suppress(DatabaseDamaged):  # reading the entries reports it, if it affects this log
        if database.has_table("journal_tombstones"):
            sql = "SELECT seq FROM journal_tombstones WHERE log = ?"
            tombstones = [seq for (seq,) in database.rows(sql, (log.row,))]
    try:
        holes = store.holes.of(log)
        for _, batch, _ in _batches(database, log, holes, log.size, network):
            proven = batch.frontier
        if proven != log.frontier and not log.disputed:
            proven, why = _by_proof(database, store, log, proven, network)
        elif not _subtrees_match(database, log, holes):
            why = "stored hashes of complete subtrees do not match the entries"
    except UNREADABLE as failure:
        why = str(failure)
    name = log.name
    membership = None
    try:
        membership = kept_membership(database, store.authors.node_of(name.author), network=network)
    except DatabaseDamaged, IdentityError:
        why = why or _BAD_MEMBERSHIP
    held, sound = (
        size
        - sum(hole.end - hole.start for hole in holes if hole.end <= size)
        - sum(seq < size for seq in tombstones)
        for size in (log.size, proven.size)
    )
    for _, batch, _ in _later_batches(store, log, proven, network):
        sound += sum(not is_tombstone(data) for data in batch.entries)
    check = LogCheck(log.id, name.journal, name.author, name.epoch, held, sound, why, membership)
    return check, proven


def _batches(
    database: SqlConnection, log: Log, holes: Sequence[Hole], size: int, network: str
) -> Iterator[_Verified]:
    """Verify the first `size` entries of `log`, in batches that each end at a signed checkpoint.

    Yield (Merkle frontier before the batch, batch, checkpoint). `holes` are the ranges of entries
    that are not stored.

    Raises JournalError at the first batch that fails verification.
    """
    edge = Frontier()
    checkpoints = database.execute(
        "SELECT size, data FROM journal_checkpoints WHERE log = ? AND size <= ? ORDER BY size",
        (log.row, size),
    )
    behind = {hole.start: hole.after for hole in holes}
    for end, raw in checkpoints:
        while edge.size in behind and edge.size < behind[edge.size].size <= end:
            edge = behind[edge.size]
        batch, signed = _verify(database, log, edge, end, raw, network=network)
        yield edge, batch, signed
        edge = batch.frontier


def _verify(
    database: SqlConnection, log: Log, edge: Frontier, end: int, raw: bytes, *, network: str
) -> tuple[Batch, Checkpoint]:
    """Verify the entries from `edge` to `end` against the checkpoint `raw`. Raises JournalError."""
    entries = _entries(database, log, edge.size, end)
    leaves = leaves_of(entries)
    grown = edge.extended(leaves)
    signed = Checkpoint.open(raw, network=network)
    if (signed.log, signed.size, signed.previous) != (log.name, end, log.previous):
        raise JournalError(
            f"the signed checkpoint stored at entry {end} is for a different log or position"
        )
    if signed.root != grown.root:
        raise JournalError(f"entries {edge.size} to {end - 1} do not match the signed root")
    batch = Batch(times_of(entries), entries, leaves, grown)
    _check_times(database, log, batch)
    return batch, signed


def _later_batches(
    store: JournalStore, log: Log, edge: Frontier, network: str
) -> Iterator[_Verified]:
    """Yield the batches that verify after the damage at which the prefix `edge` ends.

    A batch needs the Merkle frontier before it. Past a lost entry, that comes from stored hashes,
    which need no trust, because a wrong one cannot lead to a signed root.
    """
    if edge.size >= log.size or log.frozen_at is not None:
        return
    start = edge.size
    for end, raw in _readable_checkpoints(store.database, log, start):
        for base in _frontiers(store, log, edge, start, end):
            try:
                batch, signed = _verify(store.database, log, base, end, raw, network=network)
            except UNREADABLE:
                continue
            yield base, batch, signed
            edge = batch.frontier
            break
        start = end


def _readable_checkpoints(database: SqlConnection, log: Log, after: int) -> list[tuple[int, bytes]]:
    """Return (size, data) in order, reading from both ends to get past a corrupt page."""
    sql = "SELECT size, data FROM journal_checkpoints WHERE log = ? AND size > ? AND size <= ?"
    found = {}
    for order in (" ORDER BY size", " ORDER BY size DESC"):
        with suppress(*UNREADABLE):
            for size, raw in database.execute(sql + order, (log.row, after, log.size)):
                if isinstance(size, int) and after < size <= log.size:
                    found[size] = raw
            break
    return sorted(found.items())


def _frontiers(
    store: JournalStore, log: Log, edge: Frontier, start: int, end: int
) -> Iterator[Frontier]:
    """Yield the known frontiers from which a batch could lead to `end`, earliest first."""
    known = {}
    with suppress(*UNREADABLE):
        known = {hole.end: hole.after for hole in store.holes.of(log) if hole.end <= end}
    for index, (first, count) in enumerate(peak_ranges(log.size), start=1):
        if first + count < end:
            known[first + count] = Frontier(first + count, log.frontier.peaks[:index])
    known[edge.size] = edge
    blocks = range(start - start % SUBTREE, end, SUBTREE)
    for size in sorted(size for size in {start, *blocks, *known} if size >= start):
        with suppress(EntriesRemoved, *UNREADABLE):
            yield known.get(size) or store.entries.frontier(log, size)


def _by_proof(
    database: SqlConnection, store: JournalStore, log: Log, proven: Frontier, network: str
) -> tuple[Frontier, str | None]:
    """Verify the last entries of a log whose author signed two conflicting histories.

    No signed checkpoint covers these entries, so they are checked against the stored proof of that
    conflict. `proven` is the Merkle frontier of the entries verified so far. Return the new
    frontier, and an error message or None.
    """
    raw = store.forks.proof(log)
    if raw is None:
        return proven, f"no signature covers entries {proven.size} to {log.size - 1}"
    proof = ForkProof.parse(raw, network=network)
    edge = store.holes.of(log)[-1].after if proven.size < log.whole_from == log.removed else proven
    entries = _entries(database, log, edge.size, log.size)
    grown = edge.extended(leaves_of(entries))
    if grown == log.frontier == proof.frontier:
        return grown, None
    return (
        proven,
        f"entries {proven.size} to {log.size - 1} do not match the history before the fork",
    )


def _entries(database: SqlConnection, log: Log, start: int, end: int) -> list[bytes]:
    found: list[bytes] = []
    for first in range(start, end, _CHUNK):
        rows = database.rows(
            "SELECT data FROM journal_entries WHERE log = ? AND seq >= ? AND seq < ? ORDER BY seq",
            (log.row, first, min(first + _CHUNK, end)),
        )
        found += [data for (data,) in rows]
    if len(found) != end - start and database.has_table("journal_tombstones"):
        found = [data for _, data in database.rows(ENTRIES_AND_TOMBSTONES, (log.row, start, end))]
    if len(found) != end - start:
        raise JournalError(
            f"{end - start - len(found)} entries are missing after index {start} of the journal log"
        )
    return found


def _check_times(database: SqlConnection, log: Log, batch: Batch) -> None:
    """Check that the indexed timestamps match the timestamps inside the entries."""
    rows = database.rows(
        "SELECT e.time FROM journal_entries e JOIN journal_logs l"
        " ON l.id = e.log AND l.journal = e.journal"
        " WHERE e.log = ? AND e.seq >= ? AND e.seq < ? ORDER BY e.seq",
        (log.row, batch.start, batch.frontier.size),
    )
    pairs = zip(batch.times, batch.entries, strict=True)
    times = [time for time, data in pairs if not is_tombstone(data)]
    if [time for (time,) in rows] != times:
        raise JournalError(f"entries starting at {batch.start} are indexed under the wrong time")


def _subtrees_match(database: SqlConnection, log: Log, holes: Sequence[Hole]) -> bool:
    stored: dict[int, bytes] = dict(
        database.rows("SELECT number, hash FROM journal_subtrees WHERE log = ?", (log.row,))
    )
    subtrees = _subtrees(database, log, holes, log.size)
    return all(stored.get(number) == head for number, head in subtrees)


def _subtrees(
    database: SqlConnection, log: Log, holes: Sequence[Hole], size: int
) -> Iterator[tuple[int, bytes]]:
    """Yield (block number, Merkle root) for each full block in a log's first `size` entries.

    A block is an aligned range of SUBTREE entries. Blocks that end in `holes`, the ranges of
    missing entries, are skipped.
    """
    holes = [hole for hole in holes if hole.end <= size]
    begins = [Frontier(), *(hole.after for hole in holes)]
    for begin, end in zip(begins, [*(hole.start for hole in holes), size], strict=True):
        edge = begin
        while edge.size < end:
            entries = _entries(database, log, edge.size, min(edge.size + _CHUNK, end))
            leaves = leaves_of(entries)
            yield from complete_subtrees(edge, leaves)
            edge = edge.extended(leaves)


def _cut(database: SqlConnection, log: Log, holes: Sequence[Hole], edge: Frontier) -> None:
    """Truncate a log to its first `edge.size` entries. `edge` is their Merkle frontier."""
    database.execute("DELETE FROM journal_entries WHERE log = ? AND seq >= ?", (log.row, edge.size))
    if database.has_table("journal_files"):  # the bytes stay, because the entries may return
        sql = "DELETE FROM journal_files WHERE log = ? AND seq >= ?"
        database.execute(sql, (log.id, edge.size))
    sql = "DELETE FROM journal_tombstones WHERE log = ? AND seq >= ?"
    database.execute(sql, (log.row, edge.size))
    database.execute(
        "DELETE FROM journal_checkpoints WHERE log = ? AND size > ?", (log.row, edge.size)
    )
    database.execute("DELETE FROM journal_holes WHERE log = ? AND stop > ?", (log.row, edge.size))
    database.execute(COUNT_HOLES, (log.row,))
    database.execute("DELETE FROM journal_subtrees WHERE log = ?", (log.row,))
    for number, head in _subtrees(database, log, holes, edge.size):
        database.execute("INSERT INTO journal_subtrees VALUES (?, ?, ?)", (log.row, number, head))
    # This process must not append to a truncated log, because that would fork it.
    database.execute(
        "UPDATE journal_logs SET size = ?1, frontier = ?2, root = ?3, run = NULL,"
        " removed = min(removed, ?1), removed_bytes = 0,"
        " visible = min(visible, ?1), last_time = (SELECT coalesce(max(time), 0)"
        " FROM journal_entries WHERE log = ?4), total_bytes = (SELECT coalesce(sum(length(data)),"
        " 0) FROM journal_entries WHERE log = ?4) + (erased + withheld) * ?5 WHERE id = ?4",
        (edge.size, bytes(edge), edge.root, log.row, TOMBSTONE_BYTES),
    )
