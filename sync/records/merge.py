"""Merge patches into a record. Their order does not change the result.

Each field is a register (`register.py`), and a counter or a set also has an accumulator
(`accumulator.py`). An addition is not idempotent, so each patch must be added exactly once.

A state is bounded, so some late patches cannot be added to it. The record then stops being exact,
and the caller adds all patches again to `restarted()`, which can take them in any order.
"""

import base64
import hashlib
import json
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Self

from sync.journal.content import canonical_json
from sync.records.accumulator import Accumulator
from sync.records.operations import OperationKind
from sync.records.patch import DELETED, ERASED, FALSE, NULL, RESET, TRUE, FieldValue, Patch
from sync.records.register import LOG_BYTES, FieldWrite, MergedField, size_of

RECORD_BYTES_MAX: Final = 1 << 20  # a record is loaded, compared and sent without a pause
LOGS_KEPT: Final = 16  # per field of a stored record, besides its current writes' logs
_SUM_BYTES: Final = 160  # a sum of hashes resists collisions only if they are long


class PlacedPatch(NamedTuple):
    """The patch in the entry `seq` of the log whose ID, in hex, is `log`."""

    log: str
    seq: int
    patch: Patch

    @property
    def version(self) -> str:
        """The version of a record without operations whose current writes are from this patch."""
        return _digest(f"{self.log}:{self.seq}".encode())


@dataclass(slots=True)
class MergedRecord:
    """The state of one record. It has no fields if it has no patches.

    Attributes:
        fields: The register of each field, in which an operation is a write like any other.
        horizon: Only a patch with a higher rank may be added, because `dump` omitted old logs.
        is_exact: If False, the values, the conflicts and the size are meaningless.
        size_bytes: The size of the current writes and members, which `RECORD_BYTES_MAX` limits.
        memory_bytes: The size with the bookkeeping, which depends on the order of the patches.
    """

    fields: dict[str, MergedField] = field(default_factory=dict)
    accumulators: dict[str, Accumulator] = field(default_factory=dict)
    horizon: int = 0
    is_exact: bool = True
    size_bytes: int = 0
    memory_bytes: int = 0
    _has_operations: bool = False
    _history: int = 0  # the sum of the hashes of all patches' places
    _sum: int = 0  # the same for the current writes
    _places: dict[str, int] = field(default_factory=dict)  # counts each patch's current writes

    @classmethod
    def of(cls, patches: Iterable[PlacedPatch]) -> MergedRecord:
        """Merge patches, of which any may be repeated. The result is exact."""
        distinct = {(placed.log, placed.seq): placed for placed in patches}
        record: MergedRecord = cls()
        while True:
            for placed in distinct.values():
                record.add(placed)
            if record.is_exact:
                return record
            record = record.restarted()

    def restarted(self) -> MergedRecord:
        """Return an empty record that stays exact while it is given the same patches again."""
        cuts = {name: Accumulator(known.cut) for name, known in self.accumulators.items()}
        return MergedRecord(accumulators=cuts)

    def add(self, placed: PlacedPatch) -> None:
        """Merge a new patch, in amortized time proportional to its size. Check `is_exact` after."""
        log, seq, patch = placed
        if patch.rank <= self.horizon:
            self.is_exact = False
        self._history += _long_hash(f"{log}:{seq}")
        applied = set(patch.applied)
        resets = patch.seen.get(RESET, ())
        for name, value in {DELETED: FALSE, **patch.values}.items():
            write = FieldWrite(patch.rank, log, seq, value, name in applied, patch.is_ahead)
            register = self.fields.get(name) or self.fields.setdefault(name, MergedField())
            is_reset = name in resets and name not in {DELETED, ERASED}
            if write.is_operation or is_reset or name in self.accumulators:
                self._accumulate(name, write, patch)
            logs = len(register.replaced)
            for changed, sign in register.add(write, patch.seen.get(name, {})):
                self._count(name, changed, sign)
            self.memory_bytes += (len(register.replaced) - logs) * LOG_BYTES

    def _accumulate(self, name: str, write: FieldWrite, patch: Patch) -> None:
        if accumulator := self.accumulators.get(name):
            self._count_accumulator(accumulator, -1)
        else:
            accumulator = self.accumulators[name] = Accumulator.after(self.fields[name])
        if not accumulator.add(name, write, patch, self.fields[name]):
            self.is_exact = False
        self._count_accumulator(accumulator, +1)

    def _count_accumulator(self, accumulator: Accumulator, sign: int) -> None:
        self.size_bytes += sign * accumulator.size_bytes
        self.memory_bytes += sign * (accumulator.size_bytes + accumulator.bookkeeping_bytes)
        if accumulator.operations:
            self._has_operations = True

    def _count(self, name: str, write: FieldWrite, sign: int) -> None:
        place = write.place
        if count := self._places.pop(place, 0) + sign:
            self._places[place] = count
        self._sum += sign * _long_hash(f"{place}:{name}")
        growth = sign * size_of(write.value)
        self.size_bytes += growth
        self.memory_bytes += growth

    def dump(self) -> str:
        """Encode an exact state without its oldest logs. Each restart of a writer adds a log."""
        horizon = self.horizon
        fields = {}
        for name, register in self.fields.items():
            fields[name], omitted = register.to_json(LOGS_KEPT)
            horizon = max(horizon, omitted)
        accumulators = {}
        for name, accumulator in self.accumulators.items():
            accumulators[name], omitted = accumulator.to_json(LOGS_KEPT)
            horizon = max(horizon, omitted)
        history = base64.b64encode(self._history.to_bytes(_SUM_BYTES + 8)).decode()
        return canonical_json([horizon, fields, accumulators, history])

    @classmethod
    def load(cls, dumped: str) -> Self:
        horizon, fields, accumulators, history = json.loads(dumped)
        record = cls(horizon=horizon, _history=int.from_bytes(base64.b64decode(history)))
        for name, state in fields.items():
            register = record.fields[name] = MergedField.from_json(state)
            record.memory_bytes += len(register.replaced) * LOG_BYTES
            for write in register.current:
                record._count(name, write, +1)
        for name, state in accumulators.items():
            accumulator = record.accumulators[name] = Accumulator.from_json(state)
            record._count_accumulator(accumulator, +1)
        return record

    def current(self, name: str) -> set[FieldWrite]:
        return self.fields[name].current if name in self.fields else set()

    def winner(self, name: str) -> FieldValue:
        """Return the value of a field, which is null if the field is missing."""
        return self._winning_write(name).value if name in self.fields else NULL

    def _winning_write(self, name: str) -> FieldWrite:
        accumulator = self.accumulators.get(name)
        return accumulator.winner() if accumulator else max(self.current(name))

    def plain_writes(self, name: str) -> list[FieldWrite]:
        """Return the plain writes of a field that only operations have replaced, the cut first."""
        accumulator = self.accumulators.get(name)
        writes = accumulator.below.current if accumulator else self.current(name)
        return sorted((write for write in writes if not write.is_operation), reverse=True)

    def operations(self, name: str) -> int:
        """Count the operations of a field, including those below its cut."""
        return self.accumulators[name].operations if name in self.accumulators else 0

    def is_total(self, name: str) -> bool:
        """Return whether operations have contributed to the value of a field."""
        return name in self.accumulators and self.accumulators[name].is_total

    @property
    def has_counter(self) -> bool:
        """Whether the value of a field may include additions."""
        return any(OperationKind.ADD in known.above.latest for known in self.accumulators.values())

    def places(self) -> set[str]:
        """Return the places of the patches whose values a reader of the record is shown."""
        return set(self._places).union(*(known.places() for known in self.accumulators.values()))

    def deletes(self) -> set[FieldWrite]:
        return {write for write in self.current(DELETED) if write.value == TRUE}

    @property
    def is_visible(self) -> bool:
        """False if the record is missing, or is deleted without a conflicting edit."""
        return self.current(DELETED) != self.deletes()

    def winners(self) -> dict[str, FieldWrite]:
        """Return the winning write of each of the user's fields, with totals, sorted by name."""
        names = sorted(self.fields.keys() - {DELETED, ERASED})
        return {name: self._winning_write(name) for name in names}

    def conflicts(self) -> dict[str, list[FieldWrite]]:
        """Return each field in conflict, with its winner and then the writes that contest it.

        DELETED means that a delete met an edit.
        """
        conflicts = {}
        for name, register in sorted(self.fields.items()):
            if accumulator := self.accumulators.get(name):
                if rivals := accumulator.rivals():
                    conflicts[name] = [accumulator.winner(), *rivals]
            elif len(register.current) > 1 and len(writes := register.distinct()) > 1:
                conflicts[name] = writes
        return conflicts

    @property
    def version(self) -> str:
        """A digest of the current writes' places, or empty if the record has no patches.

        It omits the values, because they may be erased later. It hashes a running sum, so that
        searching a record's history for a version takes linear time.

        Once a record has an operation, the digest covers all patches instead. A late addition
        changes a total even if a known write has already replaced it.
        """
        if self._has_operations:
            return _digest(b"all" + self._history.to_bytes(_SUM_BYTES + 8))
        if len(self._places) == 1:
            return _digest(next(iter(self._places)).encode())
        return _digest(self._sum.to_bytes(_SUM_BYTES + 8)) if self.fields else ""


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:32]


def _long_hash(text: str) -> int:
    return int.from_bytes(hashlib.shake_128(text.encode()).digest(_SUM_BYTES))
