"""Fingerprint the entries that each author's logs show, as far as a digest does not cover that.

Matching digests prove that two nodes store the same *compared* logs, but not that they show them
alike, and they prove nothing about the logs that are *left out*. So each log has a fingerprint:

- For a compared log, it covers the places of the entries that are not shown.
- For a log that is left out, it covers the entries that are shown. The log is cut after the last
  of them, so a copy whose tail is erased equals a copy that never had that tail.

A fingerprint is zero if there is nothing to cover, and an author's fingerprint is the sum of those
of its logs. Two authors' sums are therefore equal exactly if both nodes show the same entries, and
an ordinary write to a compared log changes nothing. A sum can also be updated when one of 40,000
logs changes, without reading the others. An author could search for logs whose sums collide, but
would only suppress a report about its own entries.

Nothing is computed until a tally needs it, and then in steps. Spec: docs/spec/tallies.md.
"""

import hashlib
import heapq
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import chain, islice
from typing import Final, NamedTuple

from sync.journal.messages import FINGERPRINT_BYTES
from sync.journal.store import JournalStore
from sync.journal.summaries import LogSource, LogTable, content_tag
from sync.journal.tables.rows import Log

# The hidden places that are hashed per log. Beyond them only the count is, which bounds the work
# that an author can cause by erasing.
PLACES_MAX: Final = 1_024
STEP_UNITS: Final = 4_096  # the work per step, about 10 ms; a wholly shown log costs one unit
PARTIAL_LOG_UNITS: Final = 32  # reading a log that is not wholly shown, and hashing part of it
PLACES_A_UNIT: Final = 4
_MODULUS: Final = 1 << (8 * FINGERPRINT_BYTES)
_ERASED_IN_HOLES: Final = """
SELECT DISTINCT seq FROM journal_holes h CROSS JOIN erasures e
ON e.log = ?2 AND seq >= start AND seq < min(stop, ?3) WHERE h.log = ?1 AND journal = ?4
AND (eraser IN (x'', ?5) OR is_granted) ORDER BY start, seq LIMIT ?6
"""


class Measure(NamedTuple):
    """How a link looks at an author's logs.

    Attributes:
        is_compared: The digest includes them.
        is_trimmed: One side removes old entries of the journal. A hole then counts as shown, unless
            it was erased, and no root is hashed, because the root at a hole is unknown.
    """

    is_compared: bool
    is_trimmed: bool


class Shown(NamedTuple):
    """The fingerprint and counts of one log, or their sum over several."""

    fingerprint: int = 0
    hidden: int = 0  # entries
    logs_with_erasures: int = 0
    logs_with_forks: int = 0

    def plus(self, other: Shown, sign: int = 1) -> Shown:
        return Shown(
            (self.fingerprint + sign * other.fingerprint) % _MODULUS,
            self.hidden + sign * other.hidden,
            self.logs_with_erasures + sign * other.logs_with_erasures,
            self.logs_with_forks + sign * other.logs_with_forks,
        )


WHOLLY_SHOWN: Final = Shown()


@dataclass(slots=True)
class _Sum:
    """The sum over one author's logs. It is correct once no log is `stale`."""

    stale: set[bytes]
    total: Shown = WHOLLY_SHOWN
    parts: dict[bytes, Shown] = field(default_factory=dict)  # by log; only the nonzero ones


class ShownEntries:
    """Keeps the sums that tallies have asked for up to date."""

    def __init__(self, store: JournalStore, logs: LogTable) -> None:
        self._store = store
        self._logs = logs
        self._sums: dict[LogSource, dict[Measure, _Sum]] = {}
        self._units = STEP_UNITS  # left in the current step
        logs.on_change.fill(self._note_change)

    def begin_step(self) -> None:
        self._logs.refresh()
        self._units = STEP_UNITS

    def of(self, source: LogSource, measure: Measure) -> Shown | None:
        """Return the sum over the logs of `source`, or None if it needs another step."""
        sums = self._sums.setdefault(source, {})
        if measure not in sums:
            if self._units <= 0:
                return None
            log_ids = self._logs.ids_of(source)
            self._units -= PARTIAL_LOG_UNITS  # that searches all shards
            if measure.is_compared:
                log_ids = [log_id for log_id in log_ids if self._is_partial(log_id, measure)]
            sums[measure] = _Sum(set(log_ids))
        found = sums[measure]
        while found.stale and self._units > 0:
            log_id = found.stale.pop()
            part = self._of_log(log_id, source, measure)
            found.total = found.total.plus(part).plus(found.parts.pop(log_id, WHOLLY_SHOWN), -1)
            if part != WHOLLY_SHOWN:
                found.parts[log_id] = part
        return None if found.stale else found.total

    def _note_change(self, log_id: bytes, source: LogSource) -> None:
        for found in self._sums.get(source, {}).values():
            found.stale.add(log_id)

    def _is_partial(self, log_id: bytes, measure: Measure) -> bool:
        has_holes = log_id in self._logs.whole_from and not measure.is_trimmed
        return has_holes or log_id in self._logs.partial

    def _of_log(self, log_id: bytes, source: LogSource, measure: Measure) -> Shown:
        self._units -= 1
        row = self._logs.row_of(log_id, source)
        if row is None:  # the log is gone, or now belongs to another node
            return WHOLLY_SHOWN
        if self._is_partial(log_id, measure):
            log = self._store.log(log_id)
            assert log is not None, "the table of logs is refreshed"
            return self._of_partial_log(log, source, measure)
        if measure.is_compared or not row.size:
            return WHOLLY_SHOWN
        tag = b"" if measure.is_trimmed else row.tag
        return Shown(log_fingerprint(log_id, tag, end=row.size, hidden=0, places=()))

    def _of_partial_log(self, log: Log, source: LogSource, measure: Measure) -> Shown:
        visible = min(log.visible, log.size)
        tombstones = self._store.tombstones.first_places(log, visible, PLACES_MAX)
        holes = [range(hole.start, min(hole.end, visible)) for hole in self._store.holes.of(log)]
        erased, withheld = self._store.tombstones.count_before(log, visible)
        absent: Iterable[int] = chain.from_iterable(holes)
        if measure.is_trimmed:
            values = (log.row, log.id, visible, source.journal, source.node, PLACES_MAX)
            absent = [seq for (seq,) in self._store.database.rows(_ERASED_IN_HOLES, values)]
            erased += len(absent)
        merged = heapq.merge(tombstones, absent, range(visible, log.size))
        places = list(islice(merged, PLACES_MAX))
        self._units -= PARTIAL_LOG_UNITS + len(places) // PLACES_A_UNIT
        if measure.is_trimmed:
            hidden = len(places)
        else:
            hidden = erased + withheld + sum(map(len, holes)) + log.size - visible
        if not measure.is_compared:
            fingerprint = self._of_shown_part(log, places, hidden, measure)
        elif hidden:
            fingerprint = log_fingerprint(log.id, b"", end=0, hidden=hidden, places=places)
        else:
            fingerprint = 0
        has_fork = log.frozen_at is not None or visible < log.size
        return Shown(fingerprint, hidden, int(erased > 0), int(has_fork))

    def _of_shown_part(self, log: Log, places: list[int], hidden: int, measure: Measure) -> int:
        """Fingerprint a log that is left out, as if it ended after its last shown entry."""
        end = min(log.visible, log.size)
        tag = b""
        if measure.is_trimmed:
            unshown = set(places)
            while end - 1 in unshown:
                end -= 1
            hidden = sum(seq < end for seq in places)
        else:
            end = self._store.entries.end_before(log, end)
            hidden -= log.size - end
            if end:
                edge = log.frontier if end == log.size else self._store.entries.frontier(log, end)
                tag = content_tag(edge.root, log.previous)
        before_end = [seq for seq in places if seq < end]
        return log_fingerprint(log.id, tag, end=end, hidden=hidden, places=before_end) if end else 0


def log_fingerprint(
    log_id: bytes, tag: bytes, *, end: int, hidden: int, places: Iterable[int]
) -> int:
    """Hash what one log shows. A compared log has no `tag`, and its `end` is 0."""
    numbers = b"".join([number.to_bytes(8) for number in (end, hidden, *places)])
    return int.from_bytes(hashlib.sha256(log_id + numbers + tag).digest()[:FINGERPRINT_BYTES])
