"""Choose the oldest entries of a journal, and remove them. Spec: docs/spec/journal.md §7.

Each call removes a few entries in the caller's transaction, always from the beginning of a log.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from sync.journal.entry import due_until, time_at
from sync.journal.quota import ENTRY_OVERHEAD_BYTES, NodeQuotas
from sync.journal.store import JournalStore, Log
from sync.keep import Keep

REMOVED_MAX: Final = 256  # entries per call: 2 ms, or 20 ms at the maximum entry size
LOGS_MAX: Final = 16  # per call


class JournalRetention:
    """Removes old journal entries, and frees the storage quota that they used."""

    def __init__(self, store: JournalStore, quotas: NodeQuotas) -> None:
        self._store = store
        self._quotas = quotas

    def trim(self, journal: str, keep: Keep, *, now_ms: int) -> int:
        """Remove one batch of entries that exceed the retention limit `keep`, and return the
        count.
        """
        if keep.age_ms:
            return self._remove(self._too_old(journal, now_ms - keep.age_ms, now_ms))
        return self._remove(self._too_many(journal, keep.size_bytes))

    def drop(self, journal: str, sizes: dict[bytes, int]) -> int:
        """Remove one batch of entries from the start of the journal's logs, and return the count.

        `sizes` maps each log ID to the index of the first entry to keep. A log is deleted from
        `sizes` once it has nothing left to remove.
        """
        logs = [
            self._store.shared_log(key, frozenset([journal])) for key in islice(sizes, LOGS_MAX)
        ]
        count = self._remove((log, sizes[log.id]) for log in logs if log is not None)
        for key in list(islice(sizes, LOGS_MAX)):
            log = self._store.log(key)
            if log is None or log.removed >= min(sizes[key], log.size):
                del sizes[key]
        return count

    def _too_old(self, journal: str, before_ms: int, now_ms: int) -> Iterator[tuple[Log, int]]:
        """Yield (log, index of the first entry to keep) for logs with entries before `before_ms`.

        An entry dated in the future is removed only if a later entry in its log is too old.
        """
        before = time_at(before_ms)
        due = due_until(now_ms)
        for log in self._store.logs_starting_outside(journal, before, due):
            end = 0
            for seq, time in self._store.first_times(log, REMOVED_MAX):
                if time < before:
                    end = seq + 1
                elif time <= due:
                    break
            if end:
                yield log, end

    def _too_many(self, journal: str, size_bytes: int) -> Iterator[tuple[Log, int]]:
        """Select the oldest entries to remove so that `journal` shrinks toward `size_bytes`.

        Yield (log, index of the first entry to keep) pairs, for at most one batch of entries.
        """
        surplus = self._store.held_bytes(journal, overhead_bytes=ENTRY_OVERHEAD_BYTES) - size_bytes
        ends: dict[bytes, int] = {}
        for key, seq, length in self._store.oldest(journal, REMOVED_MAX) if surplus > 0 else ():
            ends[key] = max(seq + 1, ends.get(key, 0))
            surplus -= length + ENTRY_OVERHEAD_BYTES
            if surplus <= 0:
                break
        for key, end in ends.items():
            log = self._store.log(key)
            assert log is not None, "a log with entries exists"
            yield log, end

    def _remove(self, ends: Iterator[tuple[Log, int]]) -> int:
        total = 0
        for log, end in islice(ends, LOGS_MAX):
            count, length = self._store.remove(log, min(end, log.size), REMOVED_MAX - total)
            self._quotas.release(log.name.author, length + count * ENTRY_OVERHEAD_BYTES)
            total += count
            if total >= REMOVED_MAX:
                break
        return total
