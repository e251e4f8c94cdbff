"""The multi-value register behind each field: the writes that no other write has replaced.

A write replaces the earlier writes of its own log, and those of other logs that its patch names in
`seen`. Two writes that did not see each other therefore both stay *current*. The highest one wins,
and the others are a conflict if their values differ.

Patches arrive in any order, so a write can be replaced before it arrives. The register therefore
remembers, for each log, the highest rank that any write has replaced. A write is current exactly if
its rank is above that mark. A mark is a maximum, so the order of the patches does not change the
result, and adding a write twice has no effect.
"""

import heapq
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, Self

from sync.records.patch import FieldValue

WRITE_OVERHEAD_BYTES: Final = 384  # so a record is limited to 2,700 current writes
LOG_BYTES: Final = 64  # of memory for each log that a field remembers


class FieldWrite(NamedTuple):
    """One patch's value or operation for one field. Writes are ordered by (rank, log, seq).

    Attributes:
        is_ahead: The patch's rank is inherited from a clock that is ahead of its writer's.
    """

    rank: int
    log: str
    seq: int
    value: FieldValue
    is_operation: bool = False
    is_ahead: bool = False

    @property
    def place(self) -> str:
        return f"{self.log}:{self.seq}"

    @classmethod
    def from_json(cls, items: Sequence[Any]) -> Self:
        rank, log, seq, value, is_operation, is_ahead = items
        return cls(rank, log, seq, FieldValue(*value), is_operation, is_ahead)


@dataclass(slots=True)
class MergedField:
    """The writes of a field that no other has replaced, of which each log normally has one."""

    by_log: dict[str, set[FieldWrite]] = field(default_factory=dict)  # each set has one rank
    replaced: dict[str, int] = field(default_factory=dict)  # each log's writes up to this rank

    @property
    def current(self) -> set[FieldWrite]:
        return set().union(*self.by_log.values())

    def add(self, write: FieldWrite, seen: Mapping[str, int]) -> list[tuple[FieldWrite, int]]:
        """Merge a write. Return each write that has become current with +1, or ended with -1."""
        changes: list[tuple[FieldWrite, int]] = []
        for log, rank in {**seen, write.log: write.rank - 1}.items():
            # A log's current writes have the rank just above `replaced`, so any rise ends them.
            if rank > self.replaced.get(log, -1):
                self.replaced[log] = rank
                for old in self.by_log.pop(log, ()):
                    changes.append((old, -1))
        if write.rank > self.replaced[write.log] and write not in self.by_log.get(write.log, ()):
            self.by_log.setdefault(write.log, set()).add(write)
            changes.append((write, +1))
        return changes

    def copy(self) -> MergedField:
        by_log = {log: set(writes) for log, writes in self.by_log.items()}
        return MergedField(by_log, dict(self.replaced))

    def distinct(self) -> list[FieldWrite]:
        """Return the winner, followed by one write of each value that conflicts with it."""
        best = {(write.value, write.is_operation): write for write in sorted(self.current)}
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

    def to_json(self, older_max: int) -> tuple[list[Any], int]:
        """Return the state with up to `older_max` older logs, and the highest rank it omits."""
        older = self.older(older_max + 1)
        omitted = self.replaced[older.pop()] if len(older) > older_max else 0
        return [sorted(self.current), {log: self.replaced[log] for log in older}], omitted

    @classmethod
    def from_json(cls, state: Sequence[Any]) -> Self:
        writes, older = state
        register = cls(replaced=older)
        for write in map(FieldWrite.from_json, writes):
            register.add(write, {})
        return register


def size_of(value: FieldValue) -> int:
    return len(value.text.encode()) + WRITE_OVERHEAD_BYTES
