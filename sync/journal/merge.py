"""Add verified entries from another database to a log that may already have some of them."""

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

from sync.errors import DatabaseDamaged, JournalError
from sync.journal.entry import Checkpoint, is_tombstone, tombstone_of
from sync.journal.erasures import DAILY_MAX, with_tombstones
from sync.journal.store import JournalStore
from sync.journal.tables.rows import Batch, Log
from sync.journal.tables.tombstones import OWNER
from sync.merkle import Frontier

type MayErase = Callable[[str, bytes], bool]  # takes a journal and a node


@dataclass(slots=True)
class Erasers:
    """Whose new erasures a recovery obeys, and how many it has obeyed of each node."""

    may_erase: MayErase
    obeyed: Counter[bytes] = field(default_factory=Counter)


def without_erased(
    store: JournalStore, log: Log, batch: Batch, old: JournalStore, erasers: Erasers
) -> Batch:
    """Return `batch` with tombstones for what was erased after the database `old` had stored it.

    An author's erasure that found no entry here has not been judged yet. It is ignored if its
    signer is blocked, and beyond the daily limit, it is left to wait for the owner.
    """
    node = store.authors.node_of(log.name.author)
    valid = {OWNER, node}
    span = (log.name.journal, log.id, batch.start, batch.frontier.size)
    erasures = {found for found in store.tombstones.erasers(*span) if found[1] in valid}
    granted = store.tombstones.check_granted(log.name, batch)
    erasures.update(granted)
    with suppress(DatabaseDamaged):
        if old.database.has_table("erasures"):  # one that is stored with its entry was not approved
            erasures -= {found for found in old.tombstones.erasers(*span) if found[1] != OWNER}
    erased = {seq for seq, eraser in erasures if eraser != node or (seq, eraser) in granted}
    erased |= store.tombstones.applied(log.name, batch.start, batch.frontier.size, node)
    new = sorted({seq for seq, _ in erasures} - erased)
    new = [seq for seq in new if not is_tombstone(batch.entries[seq - batch.start])]
    if new and not erasers.may_erase(log.name.journal, node):
        new = []
    del new[DAILY_MAX - erasers.obeyed[node] :]
    erasers.obeyed[node] += len(new)
    store.tombstones.note_applied(log.name.journal, log.id, new, node)
    return with_tombstones(batch, erased.union(new))


def merge_batch(
    store: JournalStore, log: Log, base: Frontier, batch: Batch, checkpoint: Checkpoint
) -> Log:
    """Store the entries of `batch` that are missing from `log`, unless it removed them.

    `base` is the frontier before the batch, and `log` must reach that far.

    Raises:
        JournalError: The batch belongs to another history of the log.
    """

    def part(start: int, stop: int, *known: Frontier) -> tuple[Frontier, Batch]:
        """Return a part of the batch and the frontier before it, if they agree with `known`."""
        span = slice(start - base.size, stop - base.size)
        before = base.extended(batch.leaves[: span.start])
        after = before.extended(batch.leaves[span])
        if any(edge.size in (start, stop) and edge not in (before, after) for edge in known):
            raise JournalError("this node has a different history of the log")
        return before, Batch(batch.times[span], batch.entries[span], batch.leaves[span], after)

    end = batch.frontier.size
    for seq, tombstone in store.tombstones.withheld(log, base.size, end):
        data = batch.entries[seq - base.size]
        if data != tombstone and tombstone_of(data) == tombstone:
            store.supply(log, {seq: data})
            log = store.log(log.id) or log
    for hole in store.holes.of(log):
        start = max(hole.start, base.size)
        stop = min(hole.end, end)
        if log.removed <= start < stop:
            log = store.fill(log, hole, *part(start, stop, hole.before, hole.after), checkpoint)
    if log.size < end or log.size == base.size:  # an empty batch signs the gap before it
        log = store.extend(log, part(log.size, end, log.frontier)[1], checkpoint)
    return log
