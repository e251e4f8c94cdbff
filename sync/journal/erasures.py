"""Decide which erasures take effect on this node. Spec: docs/spec/erasures.md.

    record ─▶ from the author's node? ─▶ may it erase? ─▶ within the daily limit? ─▶ tombstone
                                                                 └─▶ waits for `release`

A node signs its erasures as the entries ("records") of a hidden journal, so they replicate like any
others. A record can arrive before the entry that it names, which `mask` then keeps from storage.
"""

from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from sync.errors import JournalError
from sync.hook import Hook
from sync.journal.entry import (
    BATCH_ENTRIES_MAX,
    TOMBSTONE_BYTES,
    EntryPlace,
    LogName,
    base_journal,
    tombstone_of,
)
from sync.journal.quota import NodeQuotas
from sync.journal.store import JournalStore
from sync.journal.tables.rows import Batch, Log
from sync.journal.tables.set_aside import SetAsideTable
from sync.journal.tables.tombstones import OWNER, named_places

ERASED_MAX: Final = BATCH_ENTRIES_MAX  # entries per call, to keep a transaction short
DAILY_MAX: Final = 100  # stored entries per node, so that a stolen device cannot wipe its history
DAY_MS: Final = 86_400_000
_WAITING: Final = "FROM erasures INDEXED BY erasures_waiting WHERE unapplied = 'valid'"


@dataclass(eq=False, repr=False)
class JournalErasures:
    """Applies erasures, in the caller's transaction.

    Attributes:
        may_erase: Returns whether the node of an author may delete its entries in a journal.
        may_release: The same, if the owner approves.
        on_erased: Called before the commit, with a journal and the (log row ID, index) of erased
            entries that are or once were stored here.
        before_apply: Called with the arguments of `apply`, while the entries are still stored.
    """

    store: JournalStore
    quotas: NodeQuotas
    me: bytes
    may_erase: Callable[[str, bytes], bool]
    may_release: Callable[[str, bytes], bool]
    on_erased: Hook[[str, Sequence[tuple[int, int]]], None] = field(
        default_factory=lambda: Hook(lambda _journal, _entries: None)
    )
    before_apply: Hook[[str, Sequence[tuple[Log, int]]], None] = field(
        default_factory=lambda: Hook(lambda _journal, _due: None)
    )

    def locate(self, journal: str, place: EntryPlace) -> Log:
        """Return the log of an entry, which may no longer be stored. Raises JournalError."""
        log = self.store.shared_log(place.log, frozenset([journal]))
        if log is None or not (place.seq < log.size or self.store.checkpoint_over(log, place.seq)):
            hint = f"list the entries with: akshi-node journal read {journal} --json"
            raise JournalError(f"journal {journal} has no entry {place}", hint=hint)
        return log

    def is_own(self, log: Log) -> bool:
        """Return whether this node or one of its agents wrote `log`."""
        return self.store.authors.node_of(log.name.author) == self.me

    def is_erased(self, journal: str, place: EntryPlace) -> bool:
        log = self.locate(journal, place)
        valid = {OWNER, self.store.authors.node_of(log.name.author)}
        erasers = self.store.tombstones.erasers(journal, *place, place.seq + 1)
        is_named = any(eraser in valid for _, eraser in erasers)
        is_named |= self.store.tombstones.is_granted(journal, place)
        copy = self.store.tombstones.stored(log, place.seq) or self.store.bin.entry(place)
        return is_named and copy is None

    def erase_here(self, journal: str, places: Sequence[EntryPlace]) -> list[EntryPlace]:
        """Erase entries for the owner, and return those that still need a signed record."""
        logs = {place: self.locate(journal, place) for place in places}
        new = [place for place in logs if not self.is_erased(journal, place)]
        for place in logs:
            self.store.tombstones.add_for_owner(journal, place)
        self.apply(journal, [(logs[place], place.seq) for place in new])
        return [
            place
            for place, log in logs.items()
            if self.is_own(log) and not self.store.tombstones.source_of(journal, place, self.me)
        ]

    def receive(self, source: Log, places: Sequence[EntryPlace], now_ms: int) -> None:
        """Act on the `places` that a peer's new records in the erasure log `source` name."""
        database = self.store.database
        journal = base_journal(source.name.journal)
        eraser = source.name.author
        sql = "SELECT count(*) FROM erasures WHERE eraser = ? AND applied_ms > ?"
        sql += " AND is_granted IS NOT true"  # those have their own limit
        allowance = DAILY_MAX - database.value(sql, (eraser, now_ms - DAY_MS))
        due = []
        for log, seq in self._located(journal, places):
            self.store.tombstones.refresh(log, seq, seq + 1)
            is_granted = self.store.tombstones.is_granted(journal, EntryPlace(log.id, seq))
            if is_granted or not self._obeys(eraser, log.name):
                continue
            if seq < log.removed:  # other parts of the node may still have a copy
                due.append((log, seq))
            elif allowance > 0 and self.store.entries.has(log, seq):
                allowance -= 1
                due.append((log, seq))
                database.execute(
                    "UPDATE erasures SET applied_ms = ?"
                    " WHERE log = ? AND journal = ? AND seq = ? AND source = ?",
                    (now_ms, log.id, journal, seq, source.id),
                )
        self.apply(journal, due)

    def mask(self, name: LogName, batch: Batch) -> Batch:
        """Return a verified `batch` with tombstones in place of the entries that were erased."""
        end = batch.frontier.size
        erasers = self.store.tombstones.erasers(name.journal, name.id, batch.start, end)
        if not erasers:
            return batch
        obeyed = {key for key in {eraser for _, eraser in erasers} if self._obeys(key, name)}
        erased = {seq for seq, eraser in erasers if eraser in obeyed}
        node = self.store.authors.node_of(name.author)
        if node in obeyed:
            self.store.tombstones.note_applied(name.journal, name.id, erased, node)
        else:  # its revocation does not bring back what it had erased before
            erased |= self.store.tombstones.applied(name, batch.start, end, node)
        granted = self.store.tombstones.check_granted(name, batch)
        erased |= {seq for seq, eraser in granted if self.may_release(name.journal, eraser)}
        return with_tombstones(batch, erased)

    def name_stored_entries(self, source: LogName, records: Sequence[bytes]) -> bool:
        """Return whether each record is the first valid erasure of a different stored entry."""
        journal = base_journal(source.journal)
        named = self._located(journal, (place for _, place in named_places(records)))
        return len(named) == len(records) and all(
            self._obeys(source.author, log.name)
            and self.store.entries.has(log, seq)
            and not self.store.tombstones.source_of(journal, EntryPlace(log.id, seq), source.author)
            for log, seq in named
        )

    def waiting(self) -> dict[tuple[str, bytes], int]:
        """Count the erasures that wait for the owner, by journal and by the node that signed."""
        rows = self.store.database.rows(
            f"SELECT journal, eraser, count(*) {_WAITING} GROUP BY 1, 2"
        )
        return {(name, node): count for name, node, count in rows if self.may_release(name, node)}

    def release(self, journal: str, node: bytes) -> int:
        """Apply up to ERASED_MAX of the erasures that are `waiting`, and return their number."""
        if not self.may_release(journal, node):
            return 0
        sql = f"SELECT log, seq {_WAITING} AND journal = ? AND eraser = ? LIMIT ?"
        rows = self.store.database.rows(sql, (journal, node, ERASED_MAX))
        due = self._located(journal, map(EntryPlace._make, rows))
        self.apply(journal, due)
        return len(due)

    def _obeys(self, eraser: bytes, name: LogName) -> bool:
        if eraser == OWNER:
            return True
        is_valid = eraser == self.store.authors.node_of(name.author)
        return is_valid and self.may_erase(name.journal, name.author)

    def _located(self, journal: str, places: Iterable[EntryPlace]) -> list[tuple[Log, int]]:
        """Return (log, index) for the distinct `places` in the known logs of `journal`."""
        distinct = dict.fromkeys(places)
        keys = {place.log for place in distinct}
        logs = {key: self.store.shared_log(key, frozenset([journal])) for key in keys}
        return [(log, seq) for key, seq in distinct if (log := logs[key])]

    def destroy_hidden(self, log: Log, seq: int) -> None:
        """Delete the bin's copy of an entry, and its files."""
        if freed_bytes := self.store.bin.delete(log.id, seq, seq + 1):
            self.quotas.release(log.name, freed_bytes)
            self.store.files.erase(log, seq)

    def apply(self, journal: str, due: Sequence[tuple[Log, int]]) -> None:
        """Delete the entries at each (log, index), for which the caller stored an erasure."""
        self.before_apply(journal, due)
        self.store.tombstones.reports.add(journal, (EntryPlace(log.id, seq) for log, seq in due))
        aside = SetAsideTable(self.store.database, self.store.files)
        aside.erase(EntryPlace(log.id, seq) for log, seq in due)
        for log, seq in due:
            if data := self.store.tombstones.replace_entry(log, seq):
                self.quotas.release(log.name, len(data) - TOMBSTONE_BYTES)
                self.store.files.erase(log, seq)
            else:
                self.destroy_hidden(log, seq)
            node = self.store.authors.node_of(log.name.author)
            self.store.tombstones.note_applied(journal, log.id, [seq], node)
            self.store.tombstones.refresh(log, seq, seq + 1)
        if due:
            self.store.database.require_flush()
            self.on_erased(journal, [(log.row, seq) for log, seq in due])


def with_tombstones(batch: Batch, erased: Container[int]) -> Batch:
    """Return `batch` with tombstones at the indexes `erased`."""
    entries = [
        tombstone_of(data) if seq in erased else data
        for seq, data in enumerate(batch.entries, batch.start)
    ]
    return replace(batch, entries=entries, has_erasures=True)
