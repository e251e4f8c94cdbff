"""Merge patches into a record. Neither their order nor a repetition changes the result."""

import hashlib
import heapq
import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Self

from sync.journal.content import canonical_json
from sync.records.patch import DELETED, ERASED, FALSE, NULL, TRUE, FieldValue, Patch

RECORD_BYTES_MAX: Final = 1 << 20  # a record is loaded, compared and sent without a pause
WRITE_OVERHEAD_BYTES: Final = 384  # so a record is limited to 2,700 current writes
LOG_BYTES: Final = 64  # of memory for each log that a field remembers
LOGS_KEPT: Final = 16  # per field of a stored record, besides its current writes' logs
_SUM_BYTES: Final = 160  # a sum of hashes resists collisions only if they are long


class PlacedPatch(NamedTuple):
    """The patch in the entry `seq` of the log whose ID, in hex, is `log`."""

    log: str
    seq: int
    patch: Patch

    @property
    def version(self) -> str:
        """The version of a record whose current writes all come from this patch."""
        return _digest(f"{self.log}:{self.seq}".encode())


class FieldWrite(NamedTuple):
    """One patch's value for one field. The greatest write wins."""

    rank: int
    log: str
    seq: int
    value: FieldValue

    @property
    def place(self) -> str:
        return f"{self.log}:{self.seq}"


@dataclass(slots=True)
class MergedField:
    """The writes of a field that no other has replaced, of which each log normally has one."""

    by_log: dict[str, set[FieldWrite]] = field(default_factory=dict)  # each set has one rank
    replaced: dict[str, int] = field(default_factory=dict)  # each log's writes up to this rank

    @property
    def current(self) -> set[FieldWrite]:
        return set().union(*self.by_log.values())

    def distinct(self) -> list[FieldWrite]:
        """Return the winner, followed by one write of each value that conflicts with it."""
        best = {write.value: write for write in sorted(self.current)}
        return sorted(best.values(), reverse=True)

    def seen(self, own_log: str, older_max: int) -> dict[str, int]:
        """Return what a new write names: the current writes, and up to `older_max` more logs.

        The older logs prevent a false conflict on a node that is missing a write in between.
        """
        named = {write.log: write.rank for write in sorted(self.current) if write.log != own_log}
        older = [log for log in self.older(older_max + 1) if log != own_log]
        return named | {log: self.replaced[log] for log in older[:older_max]}

    def older(self, count: int) -> list[str]:
        """Return the most recent logs that have no current write."""
        logs = self.replaced.keys() - self.by_log.keys()
        return heapq.nsmallest(count, logs, key=lambda log: (-self.replaced[log], log))


@dataclass(slots=True)
class MergedRecord:
    """The state of one record. It has no fields if it has no patches.

    Attributes:
        horizon: Only a patch with a higher rank may be added, because `dump` omitted old logs.
        size_bytes: The size of the current writes, to which `RECORD_BYTES_MAX` applies.
    """

    fields: dict[str, MergedField] = field(default_factory=dict)
    horizon: int = 0
    size_bytes: int = 0
    _logs: int = 0
    _sum: int = 0
    _places: dict[str, int] = field(default_factory=dict)  # counts each patch's current writes

    @classmethod
    def of(cls, patches: Iterable[PlacedPatch]) -> Self:
        record = cls()
        for placed in patches:
            record.add(placed)
        return record

    def add(self, placed: PlacedPatch) -> None:
        """Merge a patch, in amortized time proportional to the size of the patch."""
        log, seq, patch = placed
        for name, value in {DELETED: FALSE, **patch.values}.items():
            self._add(name, FieldWrite(patch.rank, log, seq, value), patch.seen.get(name, {}))

    def _add(self, name: str, write: FieldWrite, seen: Mapping[str, int]) -> None:
        merged = self.fields.get(name) or self.fields.setdefault(name, MergedField())
        known = len(merged.replaced)
        for log, rank in {**seen, write.log: write.rank - 1}.items():
            # A log's current writes have the rank just above `replaced`, so any rise ends them.
            if rank > merged.replaced.get(log, -1):
                merged.replaced[log] = rank
                for old in merged.by_log.pop(log, ()):
                    self._count(name, old, -1)
        self._logs += len(merged.replaced) - known
        if write.rank > merged.replaced[write.log] and write not in merged.by_log.get(
            write.log, ()
        ):
            merged.by_log.setdefault(write.log, set()).add(write)
            self._count(name, write, +1)

    def _count(self, name: str, write: FieldWrite, sign: int) -> None:
        place = write.place
        if count := self._places.pop(place, 0) + sign:
            self._places[place] = count
        hashed = hashlib.shake_128(f"{place}:{name}".encode())
        self._sum += sign * int.from_bytes(hashed.digest(_SUM_BYTES))
        self.size_bytes += sign * size_of(write.value)

    @property
    def memory_bytes(self) -> int:
        return self.size_bytes + self._logs * LOG_BYTES

    def dump(self) -> str:
        """Encode the state without its oldest logs, of which each restart of a writer adds one."""
        horizon = self.horizon
        fields = {}
        for name, merged in self.fields.items():
            older = merged.older(LOGS_KEPT + 1)
            if len(older) > LOGS_KEPT:
                horizon = max(horizon, merged.replaced[older.pop()])
            fields[name] = (sorted(merged.current), {log: merged.replaced[log] for log in older})
        return canonical_json([horizon, fields])

    @classmethod
    def load(cls, dumped: str) -> Self:
        horizon, fields = json.loads(dumped)
        record = cls(horizon=horizon)
        for name, (writes, older) in fields.items():
            for rank, log, seq, value in writes:
                record._add(name, FieldWrite(rank, log, seq, FieldValue(*value)), older)
        return record

    def current(self, name: str) -> set[FieldWrite]:
        return self.fields[name].current if name in self.fields else set()

    def winner(self, name: str) -> FieldValue:
        """Return the value of a field, which is null if the field is missing."""
        return max(self.current(name)).value if name in self.fields else NULL

    def deletes(self) -> set[FieldWrite]:
        return {write for write in self.current(DELETED) if write.value == TRUE}

    @property
    def is_visible(self) -> bool:
        """False if the record is missing, or is deleted without a conflicting edit."""
        return self.current(DELETED) != self.deletes()

    def winners(self) -> dict[str, FieldWrite]:
        """Return the winning write of each of the user's fields, sorted by name."""
        names = sorted(self.fields.keys() - {DELETED, ERASED})
        return {name: max(self.current(name)) for name in names}

    def conflicts(self) -> dict[str, list[FieldWrite]]:
        """Return the fields with several values. DELETED means that a delete met an edit."""
        contested = (name for name, merged in self.fields.items() if len(merged.current) > 1)
        values = {name: self.fields[name].distinct() for name in sorted(contested)}
        return {name: writes for name, writes in values.items() if len(writes) > 1}

    @property
    def version(self) -> str:
        """A digest of the current writes' places, or empty if the record has no patches.

        It omits the values, because they may be erased later. It hashes a running sum, so that
        searching a record's history for a version takes linear time.
        """
        if len(self._places) == 1:
            return _digest(next(iter(self._places)).encode())
        return _digest(self._sum.to_bytes(_SUM_BYTES + 8)) if self.fields else ""


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:32]


def size_of(value: FieldValue) -> int:
    return len(value.text.encode()) + WRITE_OVERHEAD_BYTES
