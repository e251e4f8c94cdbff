"""Compute a counter or a set from what its users meant, as a single machine would.

It shares no code with the merge. It keeps every write, uses fractions, and knows what each writer
really had instead of reading `seen`.
"""

import json
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from fractions import Fraction
from typing import Any, Literal, NamedTuple

from sync.records.merge import MergedRecord

AHEAD_MS = 300_000
DOUBT_MS = 3_600_000
Order = tuple[int, str, int]  # a write's rank, log and index
Verb = Literal["set", "add", "members"]


class Intent(NamedTuple):
    """One write of the field."""

    order: Order
    verb: Verb
    value: Any
    past: frozenset[Order]  # the writes that led to it
    is_informed: bool  # its writer could show a total, and had an operation
    is_ahead: bool  # its rank is far ahead of its writer's clock
    has_gap: bool  # its writer had lost an earlier write of the same log


@dataclass(eq=False, repr=False)
class CounterOracle:
    """The true history of the field `name` of one record."""

    name: str
    intents: dict[Order, Intent] = field(default_factory=dict)
    _views: dict[str, tuple[str, bool]] = field(default_factory=dict)  # by version

    def wrote(
        self,
        order: Order,
        verb: Verb,
        value: Any,
        held: Iterable[tuple[str, int]],
        *,
        at_ms: int,
        is_old: bool = False,
    ) -> None:
        """Note a write. `held` has the writer's logs and indexes, and `is_old` means 0.10."""
        had = self._among(held)
        own = {earlier for earlier in self.intents if earlier[1] == order[1]}
        parents = own.union(intent.order for intent in had)
        past = frozenset(parents).union(*(self.intents[parent].past for parent in parents))
        is_informed = not is_old and any(intent.verb != "set" for intent in had)
        is_ahead = order[0] > at_ms + AHEAD_MS
        has_gap = len(parents) > len(had)
        self.intents[order] = Intent(order, verb, value, past, is_informed, is_ahead, has_gap)

    def _among(self, held: Iterable[tuple[str, int]]) -> list[Intent]:
        places = set(held)
        return [intent for order, intent in sorted(self.intents.items()) if order[1:] in places]

    def fault(self, record: MergedRecord, held: Iterable[tuple[str, int]]) -> str:
        """Return what is wrong with a merge of the patches `held`, if anything."""
        intents = self._among(held)
        orders = {intent.order for intent in intents}
        end = max((n + 1 for n, intent in enumerate(intents) if intent.verb == "set"), default=0)
        early = intents[:end]
        late = intents[end:]
        value, applied = _run(early[-1].value if early else None, late)
        is_conflict = applied < len(late) or _is_contested(early) or _is_blind(early, late, orders)
        view = (record.winner(self.name).text, self.name in record.conflicts())
        if _exact(json.loads(view[0])) != _exact(value):
            return f"a wrong value: {view[0]} instead of {value}"
        if is_conflict and not view[1]:
            return "a silent loss"
        is_complete = all(intent.past <= orders and not intent.has_gap for intent in intents)
        if view[1] and is_complete and not is_conflict:
            return "a false conflict"
        if self._views.setdefault(record.version, view) != view:
            return "a reused version"
        return ""


def _exact(value: Any) -> Any:
    return Fraction(str(value)) if isinstance(value, int | float | str) else value


def _run(value: Any, operations: list[Intent]) -> tuple[Any, int]:
    """Return the result of the operations that fit `value`, and their number."""
    amounts = [intent.value for intent in operations if intent.verb == "add"]
    if amounts and not isinstance(value, list | dict):
        return sum(map(_exact, [*amounts, value or 0])), len(amounts)
    changes = [intent.value for intent in operations if intent.verb == "members"]
    if not changes or not isinstance(value, list | None):
        return value, 0
    members = set(value or ())
    for change in changes:
        members -= change.keys()
        members |= {member for member, is_included in change.items() if is_included}
    return sorted(members), len(changes)


def _is_contested(early: list[Intent]) -> bool:
    """Return whether a write up to the last plain one was lost without any node noticing."""
    known: set[Order] = set().union(*(intent.past for intent in early))
    heads = {(i.verb, json.dumps(i.value)) for i in early if i.order not in known}
    deciding = [intent.verb for intent in early if intent.verb != "set" or intent.is_informed]
    return len(heads) > 1 or deciding[-1:] not in ([], ["set"])


def _is_blind(early: list[Intent], late: list[Intent], held: Collection[Order]) -> bool:
    """Return whether a doubtful clock put an operation after a count that it did not see."""
    if not early:
        return False
    count = early[-1]
    # Another write of the same rank is either an equal count, or a conflict anyway.
    counts = {intent.order for intent in early if intent.order[0] == count.order[0]}
    return any(
        intent.past.isdisjoint(counts) and intent.past.issubset(held)
        for intent in late
        if count.is_ahead or intent.order[0] <= count.order[0] + DOUBT_MS
    )
