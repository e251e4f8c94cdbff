"""Merge patches into a record. Neither their order nor a repetition changes the result."""

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, Self

from sync.journal.content import canonical_json
from sync.records.patch import DELETED, ERASED, FALSE, NULL, TRUE, FieldValue, Patch


class PlacedPatch(NamedTuple):
    """The patch in the entry `seq` of the log whose ID, in hex, is `log`."""

    log: str
    seq: int
    patch: Patch


class FieldWrite(NamedTuple):
    """One patch's value for one field. The greatest write wins."""

    rank: int
    log: str
    seq: int
    value: FieldValue


@dataclass(slots=True)
class MergedField:
    """The writes of a field that no other has replaced, of which each log normally has one."""

    current: set[FieldWrite] = field(default_factory=set)
    replaced: dict[str, int] = field(default_factory=dict)  # each log's writes up to this rank

    def add(self, write: FieldWrite, seen: Mapping[str, int]) -> None:
        for log, rank in {**seen, write.log: write.rank - 1}.items():
            self.replaced[log] = max(rank, self.replaced.get(log, 0))
        self.current.add(write)
        self.current = {kept for kept in self.current if kept.rank > self.replaced[kept.log]}

    def distinct(self) -> list[FieldWrite]:
        """Return the winner, followed by one write of each value that conflicts with it."""
        best = {write.value: write for write in sorted(self.current)}
        return sorted(best.values(), reverse=True)

    def seen(self, own_log: str, older_max: int) -> dict[str, int]:
        """Return what a new write names: the current writes, and up to `older_max` more logs.

        The older logs prevent a false conflict on a node that lacks a write in between.
        """
        named = {write.log: write.rank for write in sorted(self.current) if write.log != own_log}
        older = self.replaced.keys() - named.keys() - {own_log}
        newest = sorted(older, key=lambda log: (-self.replaced[log], log))[:older_max]
        return named | {log: self.replaced[log] for log in newest}


@dataclass(slots=True)
class MergedRecord:
    """The state of one record. It has no fields if it has no patches."""

    fields: dict[str, MergedField] = field(default_factory=dict)

    @classmethod
    def of(cls, patches: Iterable[PlacedPatch]) -> Self:
        record = cls()
        for placed in patches:
            record.add(placed)
        return record

    def add(self, placed: PlacedPatch) -> None:
        log, seq, patch = placed
        for name, value in {DELETED: FALSE, **patch.values}.items():
            write = FieldWrite(patch.rank, log, seq, value)
            self.fields.setdefault(name, MergedField()).add(write, patch.seen.get(name, {}))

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

        It omits the values, because they may be erased later.
        """
        places = sorted(
            (name, write.log, write.seq, write.rank)
            for name, merged in self.fields.items()
            for write in merged.current
        )
        return hashlib.sha256(canonical_json(places).encode()).hexdigest()[:32] if places else ""
