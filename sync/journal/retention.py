"""Choose the oldest entries of a journal, and remove them. Spec: docs/spec/journal.md §7.

Each call removes a few entries in the caller's transaction, always from the beginning of a log.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Final

from sync.hook import Hook
from sync.journal.entry import TIME_MAX, due_until, time_at
from sync.journal.file_copies import FileCopies
from sync.journal.quota import ENTRY_OVERHEAD_BYTES, NodeQuotas
from sync.journal.relay_holds import RelayHolds, Taker
from sync.journal.store import JournalStore
from sync.journal.tables.handled import HandledTable
from sync.journal.tables.rows import Log
from sync.journal.tables.schema import JOURNAL_ID
from sync.journal.unsynced import UnsyncedEntries
from sync.keep import Keep

REMOVED_MAX: Final = 256  # entries per call: 2 ms, or 20 ms at the maximum entry size
LOGS_MAX: Final = 16  # per call
SPARED_LOGS_MAX: Final = 64  # examined per call; any others wait until those are released


class JournalRetention:
    """Removes old journal entries, and frees the storage quota that they used."""

    def __init__(
        self, store: JournalStore, quotas: NodeQuotas, copies: FileCopies, relay: RelayHolds
    ) -> None:
        self._store = store
        self._quotas = quotas
        self._copies = copies
        self.relay = relay
        self.unsynced = UnsyncedEntries(store.database)
        self._handled = HandledTable(store.database)
        self.spared: set[str] = set()  # the journals that exceed their limit because of a consumer
        self.spared_for_files: set[str] = set()  # or because no peer has one of their files
        self.spared_for_peers: dict[str, set[bytes]] = {}  # or for these, which take all writers
        self.is_shared: Hook[[str], bool] = Hook(lambda _journal: False)
        # Called before `trim` removes entries by their timestamps, with the arguments of `remove`.
        self.on_trim: Hook[[Log, int, int], None] = Hook(lambda _log, _end, _count_max: None)
        self.on_too_old: Hook[[Log, int, int], None] = Hook(lambda _log, _end, _count_max: None)

    def trim(
        self,
        journal: str,
        keep: Keep,
        *,
        now_ms: int,
        last_expired: int | None = None,
        spare_unsynced: bool = False,
        spare_relayed: bool = False,
        on_loss: Callable[[int], None] | None = None,
    ) -> int:
        """Remove one batch of entries that exceed the limit `keep`, and return the count.

        Entries that no peer has confirmed stay if `spare_unsynced` is set. Otherwise, `on_loss` is
        called with their number. Entries that a consumer has yet to handle always stay, and so do
        own entries of a shared journal whose files no peer has. With `spare_relayed`, an entry also
        stays until each peer that takes all writers from this node has it.

        If `last_expired` is given, the order of arrival replaces the timestamps, and an age limit
        removes the arrivals up to that number.
        """
        self.spared.discard(journal)
        self.spared_for_files.discard(journal)
        self.spared_for_peers.pop(journal, None)
        if count := self._trim_bin(journal, keep, now_ms, if_synced=spare_unsynced):
            return count
        ends = self._over(journal, keep, now_ms, last_expired, spare_unsynced=spare_unsynced)
        by_arrival = last_expired is not None
        is_too_old = bool(keep.age_ms) and not by_arrival
        takers = self.relay.takers(journal) if spare_relayed else []
        if not spare_unsynced:
            return self._remove(self._relayed_part(ends, takers), on_loss, is_too_old=is_too_old)
        ends = self._relayed_part(self._synced_part(ends), takers)
        count = self._remove(ends, is_too_old=is_too_old)
        if count or keep.age_ms:
            return count
        # The oldest entries have to stay. That must not stop the limit from applying to other logs.
        spared_bytes = self.unsynced.log_bytes(journal, overhead_bytes=ENTRY_OVERHEAD_BYTES)
        if not spared_bytes:
            return 0
        ends = self._too_many(
            journal, keep.size_bytes + spared_bytes, by_arrival=by_arrival, if_synced=True
        )
        return self._remove(self._relayed_part(self._handled_part(ends), takers))

    def _trim_bin(self, journal: str, keep: Keep, now_ms: int, *, if_synced: bool) -> int:
        """Destroy one batch of the hidden entries that exceed `keep`, and return the count.

        A tombstone only goes with a later entry of its log, and a cut log has none.
        """
        store = self._store
        before = time_at(max(0, now_ms - keep.age_ms)) if keep.age_ms else TIME_MAX
        oldest = store.bin.oldest(journal, before, REMOVED_MAX, if_synced=if_synced)
        if not oldest:
            return 0
        surplus = math.inf
        if not keep.age_ms:
            surplus = store.bin.size_bytes(journal) - keep.size_bytes
            sql = f"SELECT min(time) FROM journal_entries WHERE journal = {JOURNAL_ID}"  # noqa: S608
            first_shown = store.database.value(sql, (journal,)) or TIME_MAX
            # Shown entries count only against the hidden ones that are older than all of them.
            if older := store.bin.oldest(journal, first_shown, REMOVED_MAX, if_synced=if_synced):
                oldest = older
                surplus += store.held_bytes(journal, overhead_bytes=ENTRY_OVERHEAD_BYTES)
        count = 0
        for place, size_bytes in oldest:
            if surplus <= 0:
                break
            freed_bytes = store.bin.delete(place.log, place.seq, place.seq + 1)
            if log := store.log(place.log):
                self._quotas.release(log.name, freed_bytes)
                store.files.erase(log, place.seq)
                store.tombstones.refresh(log, place.seq, place.seq + 1)
            surplus -= size_bytes
            count += 1
        return count

    def is_over(
        self, journal: str, keep: Keep, *, now_ms: int, last_expired: int | None = None
    ) -> bool:
        """Return whether any entry exceeds the limit `keep`."""
        return any(self._over(journal, keep, now_ms, last_expired, spare_unsynced=False))

    def _over(
        self,
        journal: str,
        keep: Keep,
        now_ms: int,
        last_expired: int | None,
        *,
        spare_unsynced: bool,
    ) -> Iterator[tuple[Log, int]]:
        if not keep.age_ms:
            ends = self._too_many(journal, keep.size_bytes, by_arrival=last_expired is not None)
        elif last_expired is None:
            ends = self._too_old(journal, now_ms - keep.age_ms, now_ms, if_synced=spare_unsynced)
        else:
            ends = self._arrived_by(journal, last_expired, if_synced=spare_unsynced)
        return self._handled_part(ends)

    def _arrived_by(self, journal: str, last: int, *, if_synced: bool) -> Iterator[tuple[Log, int]]:
        """Yield (log, index of the first entry to keep) for the arrivals up to number `last`."""
        arrivals = self._store.arrivals
        for limit in (REMOVED_MAX, -1):  # scanning all expired arrivals is the last resort
            keys = arrivals.logs_up_to(journal, last, limit, if_synced=if_synced)
            for log in filter(None, map(self._store.log, keys)):
                end = min(arrivals.prefix_up_to(log.row, last, REMOVED_MAX), log.size)
                if end > log.removed:
                    yield log, end

    def _handled_part(self, ends: Iterator[tuple[Log, int]]) -> Iterator[tuple[Log, int]]:
        spared_logs = 0
        for log, end in ends:
            needed = self._handled.first_needed(log.id)
            if needed is None or needed >= end:
                needed = end
            else:
                self.spared.add(log.name.journal)
            only_here = self._copies.first_only_here(log, needed)
            if only_here < needed and self.is_shared(log.name.journal):
                self.spared_for_files.add(log.name.journal)
                needed = only_here
            if needed == end:
                yield log, end
                continue
            ((first_stored, _),) = self._store.entries.first_times(log, 1)
            if first_stored < needed:
                yield log, needed
            spared_logs += 1
            if spared_logs == SPARED_LOGS_MAX:
                return

    def _synced_part(self, ends: Iterator[tuple[Log, int]]) -> Iterator[tuple[Log, int]]:
        for log, end in ends:
            synced_end = min(end, self.unsynced.first_of(log))
            if synced_end > log.removed:
                yield log, synced_end

    def _relayed_part(
        self, ends: Iterator[tuple[Log, int]], takers: Sequence[Taker]
    ) -> Iterator[tuple[Log, int]]:
        spared_logs = 0
        for log, end in ends:
            held = self.relay.first_held(log, end, takers)
            if held is None:
                yield log, end
                continue
            first, peer = held
            self.spared_for_peers.setdefault(log.name.journal, set()).add(peer)
            if any(seq < first for seq, _ in self._store.entries.first_times(log, 1)):
                yield log, first
            spared_logs += 1
            if spared_logs == SPARED_LOGS_MAX:
                return

    def drop(self, journal: str, sizes: dict[bytes, int]) -> int:
        """Remove one batch of entries from the start of the journal's logs, and return the count.

        `sizes` maps each log ID to the index of the first entry to keep. A log is deleted from
        `sizes` once it has nothing left to remove.
        """
        logs = [
            self._store.shared_log(key, frozenset([journal])) for key in islice(sizes, LOGS_MAX)
        ]
        ends = ((log, sizes[log.id]) for log in logs if log is not None)
        count = self._remove(ends, is_dropped=True)
        for key in list(islice(sizes, LOGS_MAX)):
            log = self._store.log(key)
            if log is None or log.removed >= min(sizes[key], log.size):
                del sizes[key]
        return count

    def _too_old(
        self, journal: str, before_ms: int, now_ms: int, *, if_synced: bool
    ) -> Iterator[tuple[Log, int]]:
        """Yield (log, index of the first entry to keep) for logs with entries before `before_ms`.

        An entry dated in the future is removed only if a later entry in its log is too old.
        """
        before = time_at(before_ms)
        due = due_until(now_ms)
        for log in self._old_logs(journal, before, due, if_synced=if_synced):
            end = 0
            for seq, time in self._store.entries.first_times(log, REMOVED_MAX):
                if time < before:
                    end = seq + 1
                elif time <= due:
                    break
            if end:
                yield log, end

    def _old_logs(self, journal: str, before: int, due: int, *, if_synced: bool) -> Iterator[Log]:
        """Yield the logs that may start with old entries. Scanning all logs is the last resort."""
        rows = self._store.database.rows(
            "SELECT key FROM journal_logs WHERE id IN (SELECT log FROM journal_entries WHERE"
            " journal = (SELECT id FROM journal_names WHERE name = ?) AND time < ? LIMIT ?)",
            (journal, before, REMOVED_MAX),
        )
        yield from filter(None, (self._store.log(key) for (key,) in rows))
        if rows:
            yield from self._store.logs_starting_outside(journal, before, due, if_synced=if_synced)

    def _too_many(
        self, journal: str, size_bytes: int, *, by_arrival: bool, if_synced: bool = False
    ) -> Iterator[tuple[Log, int]]:
        """Select the oldest entries to remove so that `journal` shrinks toward `size_bytes`.

        Yield (log, index of the first entry to keep) pairs, for at most one batch of entries.
        """
        surplus = self._store.held_bytes(journal, overhead_bytes=ENTRY_OVERHEAD_BYTES) - size_bytes
        if surplus <= 0:
            return
        ends: dict[bytes, int] = {}
        # Hidden entries are not in the feed, and must not push out all the others.
        has_order = by_arrival and not self._store.forks.hide_any(journal)
        table = self._store.arrivals if has_order else self._store.entries
        for key, seq, length in table.oldest(journal, REMOVED_MAX, if_synced=if_synced):
            ends[key] = max(seq + 1, ends.get(key, 0))
            surplus -= length + ENTRY_OVERHEAD_BYTES
            if surplus <= 0:
                break
        for key, end in ends.items():
            log = self._store.log(key)
            assert log is not None, "a log with entries exists"
            yield log, end

    def _remove(
        self,
        ends: Iterator[tuple[Log, int]],
        on_loss: Callable[[int], None] | None = None,
        *,
        is_too_old: bool = False,
        is_dropped: bool = False,
    ) -> int:
        total = 0
        for log, end in islice(ends, LOGS_MAX):
            if not is_dropped:
                self.on_trim(log, end, REMOVED_MAX - total)
            if is_too_old:
                self.on_too_old(log, end, REMOVED_MAX - total)
            count, length = self._store.remove(log, min(end, log.size), REMOVED_MAX - total)
            self._quotas.release(log.name, length + count * ENTRY_OVERHEAD_BYTES)
            lost = self.unsynced.note_removal(log)
            if lost and on_loss:
                on_loss(lost)
            total += count
            if total >= REMOVED_MAX:
                break
        return total
