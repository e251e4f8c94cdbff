"""Compute the value of a counter or a set. Spec: docs/spec/records.md §6.

Order a field's writes by (rank, log, index). The *cut* is the greatest plain write, such as a
stock-take. The field's value is the cut's value with all greater operations applied. The writes up
to the cut merge in a register of their own, so an addition that the stock-take has not seen is an
ordinary conflict.

A counter can have millions of operations from thousands of logs, so the state keeps none of them:
only their sum, and the greatest operation on each member. Both can be built in any order, but
neither can be split. If a new cut arrives below a known operation, it is therefore unknown which
part of the sum is above it. `add` then reports failure, and the caller merges the record again with
the cut known from the start. The rejected alternative, a subtotal for each log, would grow with
every restart of a writer, and still could not split a log.
"""

import heapq
import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from decimal import Decimal
from typing import Any, Final, NamedTuple, Self

from sync.records.amounts import NumberForm, Total
from sync.records.operations import OperationKind, PatchOperation, fitting_kinds
from sync.records.patch import NULL, RESET, FieldValue, Patch
from sync.records.register import LOG_BYTES, FieldWrite, MergedField, size_of

MEMBER_OVERHEAD_BYTES: Final = 128  # so a set is limited to about 3,800 short members
EXCLUDED_KEPT: Final = 32  # members in a stored state; a patch older than these is merged again
# A new cut copies the field's register. Beyond this many logs, one more merge costs less than the
# copies that a writer could cause by alternating cuts and operations.
COPIED_LOGS_MAX: Final = 256
# Clocks differ, so they cannot order an operation and a cut whose ranks are this close.
DOUBT_MS: Final = 3_600_000


class MemberDecision(NamedTuple):
    """The greatest operation on one member."""

    rank: int
    log: str
    seq: int
    is_included: bool


@dataclass(slots=True)
class AppliedOperations:
    """What the operations above the cut amount to.

    Attributes:
        latest: The greatest operation of each kind.
        first_unaware: The least operation whose writer had nothing as recent as the cut.
        included_bytes: The size of the included members.
        excluded_bytes: The size of the others, of which a stored state omits the oldest.
    """

    total: Total = field(default_factory=Total)
    members: dict[str, MemberDecision] = field(default_factory=dict)
    latest: dict[OperationKind, FieldWrite] = field(default_factory=dict)
    first_unaware: FieldWrite | None = None
    included_bytes: int = 0
    excluded_bytes: int = 0

    def apply(self, write: FieldWrite, *, is_unaware: bool) -> None:
        kind, operand = PatchOperation.parse(write.value)
        self.latest[kind] = max(self.latest.get(kind, write), write)
        if is_unaware:
            self.first_unaware = min(self.first_unaware or write, write)
        if kind is OperationKind.ADD:
            self.total.add(operand)
        elif kind is OperationKind.MEMBERS:
            for member, is_included in operand.items():
                self.decide(member, MemberDecision(write.rank, write.log, write.seq, is_included))

    def decide(self, member: str, decision: MemberDecision) -> None:
        if old := self.members.get(member):
            if old > decision:
                return
            self._count(member, old, -1)
        self.members[member] = decision
        self._count(member, decision, +1)

    def _count(self, member: str, decision: MemberDecision, sign: int) -> None:
        if decision.is_included:
            self.included_bytes += sign * member_size(member)
        else:
            self.excluded_bytes += sign * member_size(member)


@dataclass(slots=True)
class Accumulator:
    """The state of a field that has operations, beside the register of all its writes.

    Attributes:
        cut: The greatest plain write.
        below: The register of the writes up to the cut.
        absorbed: The greatest operation below the cut.
        reset: The greatest plain write whose writer knew of an operation.
        operations: The number of all operations of the field.
    """

    cut: FieldWrite | None = None
    below: MergedField = field(default_factory=MergedField)
    above: AppliedOperations = field(default_factory=AppliedOperations)
    absorbed: FieldWrite | None = None
    reset: FieldWrite | None = None
    operations: int = 0
    _below_bytes: int = 0

    @classmethod
    def after(cls, plain: MergedField) -> Self:
        """Start from the register of a field that has had only plain writes."""
        accumulator = cls(cut=max(plain.current, default=None))
        accumulator._set_below(plain.copy())
        return accumulator

    def _set_below(self, register: MergedField) -> None:
        self.below = register
        self._below_bytes = sum(size_of(write.value) for write in register.current)

    def add(self, name: str, write: FieldWrite, patch: Patch, every: MergedField) -> bool:
        """Merge a write that is not yet in `every`, the register of all the field's writes.

        Return False if the record must be merged again. Only `cut` and `operations` stay valid.
        """
        is_exact = True
        if write.is_operation:
            self.operations += 1
            if self.cut is None or write > self.cut:
                is_unaware = self.cut is not None and patch.had_rank(name) < self.cut.rank
                self.above.apply(write, is_unaware=is_unaware)
                return True
            self.absorbed = _greater(self.absorbed, write)
        else:
            if name in patch.seen.get(RESET, ()):
                self.reset = _greater(self.reset, write)
            if self.cut is None or write > self.cut:
                is_exact = self._move_cut(write, every)
        for changed, sign in self.below.add(write, patch.seen.get(name, {})):
            self._below_bytes += sign * size_of(changed.value)
        return is_exact

    def _move_cut(self, cut: FieldWrite, every: MergedField) -> bool:
        self.cut = cut
        if not self.above.latest:
            return True
        greatest = max(self.above.latest.values())
        self.above = AppliedOperations()
        if greatest > cut or len(every.replaced) > COPIED_LOGS_MAX:
            return False
        self.absorbed = greatest
        self._set_below(every.copy())
        return True

    def _base(self) -> Any:
        return json.loads(self.cut.value.text) if self.cut else None

    def _applied_kind(self) -> OperationKind | None:
        return next(filter(self.above.latest.__contains__, fitting_kinds(self._base())), None)

    @property
    def is_total(self) -> bool:
        """Whether operations have contributed to the value."""
        return self._applied_kind() is not None

    def accepts(self, kind: OperationKind) -> bool:
        """Return whether an operation of this kind fits the value that is shown."""
        return kind in fitting_kinds(self._base()) and self._applied_kind() in {None, kind}

    def winner(self) -> FieldWrite:
        """Return the value, at the place of the greatest write that has contributed to it."""
        kind = self._applied_kind()
        if kind is None:
            unfit = self.above.latest.values()
            return self.cut or max(unfit)._replace(value=NULL, is_operation=False)
        value = self._total() if kind is OperationKind.ADD else self._members()
        return self.above.latest[kind]._replace(value=FieldValue.of(value), is_operation=False)

    def _total(self) -> object:
        total = replace(self.above.total)
        total.add(self._base())
        return total.value

    def _members(self) -> list[str]:
        included = dict.fromkeys(self._base() or (), True)
        for member, decision in self.above.members.items():
            included[member] = decision.is_included
        return sorted(member for member, is_included in included.items() if is_included)

    def rivals(self) -> list[FieldWrite]:
        """Return the writes that put the field in conflict, the greatest first."""
        rivals = set(self.below.distinct()[1:])
        # Release 0.10 cannot show a total, so its write has not taken the operation into account.
        if self.absorbed and (self.reset is None or self.absorbed > self.reset):
            rivals.add(self.absorbed)
        applied = self._applied_kind()
        rivals.update(write for kind, write in self.above.latest.items() if kind is not applied)
        # An operation that has not seen the cut may really be the earlier one: if a fast clock gave
        # it its rank, or if the cut's rank is inherited, and so counts writes instead of time.
        unaware = self.above.first_unaware
        if self.cut and unaware and (self.cut.is_ahead or unaware.rank <= self.cut.rank + DOUBT_MS):
            rivals.add(unaware)
        return sorted(rivals, reverse=True)

    def places(self) -> Iterator[str]:
        """Yield the places of the writes whose values are shown. Single amounts are not."""
        for write in (*self.below.current, *self.above.latest.values(), *self.rivals()):
            yield write.place
        for decision in self.above.members.values():
            if decision.is_included:
                yield f"{decision.log}:{decision.seq}"

    @property
    def size_bytes(self) -> int:
        return self._below_bytes + self.above.included_bytes

    @property
    def bookkeeping_bytes(self) -> int:
        """The memory that does not count toward `size_bytes`, because a stored state trims it."""
        return len(self.below.replaced) * LOG_BYTES + self.above.excluded_bytes

    def to_json(self, older_max: int) -> tuple[list[Any], int]:
        """Return a state of bounded size, and the highest rank that it has forgotten."""
        below, omitted = self.below.to_json(older_max)
        above = self.above
        base = self._base()
        in_base = set(base) if fitting_kinds(base) == (OperationKind.MEMBERS,) else set()
        members = dict(above.members)
        # Such an exclusion matters only to an older inclusion that has not arrived yet.
        excluded = [
            (decision.rank, member)
            for member, decision in members.items()
            if not decision.is_included and member not in in_base
        ]
        for rank, member in heapq.nsmallest(len(excluded) - EXCLUDED_KEPT, excluded):
            omitted = max(omitted, rank)
            del members[member]
        total = [str(above.total.exact), above.total.form]
        writes = [self.cut, self.absorbed, self.reset]
        effects = [total, members, above.latest, above.first_unaware]
        return [writes, below, effects, self.operations], omitted

    @classmethod
    def from_json(cls, state: Sequence[Any]) -> Self:
        writes, below, ((exact, form), members, latest, unaware), operations = state
        above = AppliedOperations(Total(Decimal(exact), NumberForm(form)))
        above.latest = {
            OperationKind(kind): FieldWrite.from_json(write) for kind, write in latest.items()
        }
        above.first_unaware = unaware and FieldWrite.from_json(unaware)
        for member, decision in members.items():
            above.decide(member, MemberDecision(*decision))
        cut, absorbed, reset = (write and FieldWrite.from_json(write) for write in writes)
        accumulator = cls(cut, above=above, absorbed=absorbed, reset=reset, operations=operations)
        accumulator._set_below(MergedField.from_json(below))
        return accumulator


def member_size(member: str) -> int:
    return len(member.encode()) + MEMBER_OVERHEAD_BYTES


def _greater(known: FieldWrite | None, write: FieldWrite) -> FieldWrite:
    return write if known is None else max(known, write)
